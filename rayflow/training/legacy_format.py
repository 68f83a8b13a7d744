"""Additions to a saved model's JSON files with which transformers 4 reads the same model as transformers 5.

transformers 4 ignores `rope_parameters` without a warning and takes its default RoPE base. It also fails on the
tokenizer class `TokenizersBackend` and on a list in `extra_special_tokens`. Many serving and conversion tools use it.

So config.json also has `rope_theta` and `rope_scaling`. To change RoPE afterwards, change both these and
`rope_parameters`.
"""

from __future__ import annotations

import copy
import json
from pathlib import Path
from typing import Any

_GENERIC_TOKENIZER = "PreTrainedTokenizerFast"
"""Both versions know this class, which takes tokenizer.json as it is."""
_SAVED_AS_GENERIC = ("TokenizersBackend", "LlamaTokenizer")
"""transformers 4 rebuilds a LlamaTokenizer from tokenizer.model, which transformers 5 does not save."""
_ROPE_NAMES = {"gpt_neox": {"rope_theta": "rotary_emb_base", "partial_rotary_factor": "rotary_pct"}}
_LOCAL_ROPE_BASE = {
    "gemma3_text": "rope_local_base_freq",
    "gemma3n_text": "rope_local_base_freq",
    "olmo3": None,
}
"""Families of transformers 4 with RoPE parameters for each layer type, and the key for the sliding layers' base."""


def add_legacy_config_keys(directory: Path, config: Any) -> None:
    """Repeat settings in config.json under the keys that transformers 4 reads.

    Args:
        directory: of the saved model.
        config: the transformers configuration that was saved there.
    """
    path = directory / "config.json"
    saved = json.loads(path.read_text(encoding="utf-8"), object_hook=_plain_float)
    extended = _with_legacy_keys(saved, config)
    # transformers 5 reads some of the old keys too, and must get the same positions from them.
    if _rope_as_read(extended, config) == _rope_as_read(saved, config):
        _write(path, extended)


def _plain_float(value: dict[str, Any]) -> Any:
    """transformers 5 wraps infinity, a limit of Mamba layers, in an object that transformers 4 cannot read."""
    return float(value["__float__"]) if value.keys() == {"__float__"} else value


def _rope_as_read(settings: dict[str, Any], config: Any) -> Any:
    return vars(type(config).from_dict(copy.deepcopy(settings)).get_text_config()).get("rope_parameters")


def _with_legacy_keys(saved: dict[str, Any], config: Any) -> dict[str, Any]:
    own = vars(config)
    nested = {
        name: _with_legacy_keys(saved[name], own[name]) for name in config.sub_configs if saved.get(name)
    }
    renamed = {old: saved[new] for old, new in config.attribute_map.items() if new in saved}
    return renamed | _legacy_rope(saved.get("rope_parameters") or {}, config.model_type) | saved | nested


def _legacy_rope(parameters: dict[str, Any], family: str) -> dict[str, Any]:
    keys = {}
    if family in _LOCAL_ROPE_BASE and "full_attention" in parameters:
        if (name := _LOCAL_ROPE_BASE[family]) and (sliding := parameters.get("sliding_attention")):
            keys[name] = sliding["rope_theta"]
        parameters = parameters["full_attention"]
    if "rope_theta" not in parameters:  # no RoPE, or a family that transformers 4 does not have
        return {}
    scaling = dict(parameters)
    keys["rope_theta"] = scaling.pop("rope_theta")
    if "partial_rotary_factor" in scaling:
        keys["partial_rotary_factor"] = scaling.pop("partial_rotary_factor")
    if scaling.get("rope_type") == "longrope" and family == "phi3":  # it accepts exactly these three keys
        scaling = {"type": "longrope"} | {name: scaling[name] for name in ("short_factor", "long_factor")}
    if scaling.keys() - {"rope_type", "type"}:
        keys["rope_scaling"] = scaling
    return {_ROPE_NAMES.get(family, {}).get(name, name): value for name, value in keys.items()}


def use_legacy_tokenizer_keys(directory: Path, tokenizer: Any) -> None:
    """Rewrite tokenizer_config.json in the form that both versions read.

    Args:
        directory: of the saved model.
        tokenizer: the one that was saved there.
    """
    path = directory / "tokenizer_config.json"
    if not path.is_file() or not (directory / "tokenizer.json").is_file():
        return
    saved = json.loads(path.read_text(encoding="utf-8"))
    # Ollama reads the template only here. With several named ones, this is the default.
    if (template := directory / "chat_template.jinja").is_file():
        saved["chat_template"] = template.read_text(encoding="utf-8")
    if isinstance(saved.get("extra_special_tokens"), list):
        saved["additional_special_tokens"] = saved.pop("extra_special_tokens")
    if named := saved.get("model_specific_special_tokens"):
        saved["extra_special_tokens"] = named
    if saved.get("tokenizer_class") in _SAVED_AS_GENERIC:
        saved["tokenizer_class"] = _GENERIC_TOKENIZER
        # The generic class has other defaults. In transformers 4 it returns token_type_ids, which `generate` refuses.
        saved |= {"model_input_names": tokenizer.model_input_names, "padding_side": tokenizer.padding_side}
    else:  # some classes of transformers 4 replace the post-processor of tokenizer.json according to these two
        ids = tokenizer.encode("a")
        saved["add_bos_token"] = len(ids) > 1 and ids[0] == tokenizer.bos_token_id
        saved["add_eos_token"] = len(ids) > 1 and ids[-1] == tokenizer.eos_token_id
    _write(path, saved)


def _write(path: Path, settings: dict[str, Any]) -> None:
    path.write_text(
        json.dumps(settings, indent=2, sort_keys=True, ensure_ascii=False) + "\n", encoding="utf-8"
    )
