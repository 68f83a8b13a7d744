"""Whether a checkpoint's tensors are the model's: none is missing, none is left unused, and all shapes match.

transformers initializes a missing tensor at random and skips an unknown one, and only logs either.

Tensors may be unused only if they do not affect the output on text: image and audio encoders with their projectors,
multi-token prediction heads, a PPO value head, saved buffers, quantization scales of activations and of the KV cache,
and a classifier's pretraining head and unused pooler.

If config.json declares tied embeddings but the checkpoint has a different `lm_head`, that layer is used. vLLM would
ignore it, so sampling with vLLM fails until `tie_word_embeddings` is false.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from functools import cache
from typing import Any

from rayflow.errors import ModelError
from rayflow.models.resolve import (
    Tensors,
    config_path,
    file_tensors,
    hub_tensors,
    is_hub_id,
    resolve_model,
)
from rayflow.storage.files import read_json
from rayflow.storage.paths import Place, as_place

TOWER = re.compile(
    r"(^|\.)(visual|(vision|audio)_(tower|model|encoder|adapter)|embed_(vision|audio)|multi_modal_projector|"
    r"mm_projector|image_newline|(image|audio)_embed)(\.|$)"
)
"""Encoders and projectors of images and audio. Text does not pass through them."""
MTP = re.compile(r"(^|\.)(mtp|mtp_\w+|nextn)\.")
"""Multi-token prediction heads, which only speculative decoding reads."""

_BUFFERS = re.compile(
    r"\.(inv_freq|cos_cached|sin_cached|position_ids|token_type_ids|masked_bias|causal_mask|_extra_state|"
    r"embed_positions\.(weights|_float_tensor)|(attn|attention|crossattention)\.bias)$"
)
_ACTIVATION_SCALES = re.compile(r"[._](input|output|activation|q|k|v|kv|prob)_scale(_ub)?$")
_VALUE_HEAD = re.compile(r"(^|\.)(v_head|value_head)\.")
_PRETRAINING_HEADS = re.compile(
    r"(^|\.)(lm_head|embed_out|cls|pooler|(lm|mask|discriminator)_predictions|vocab_(transform|projector|layer_norm))\."
)
_ENCODER_HEADS = re.compile(
    r"(head|decoder|predictions|sop_classifier|generator_predictions|generator_lm_head)\."
)
"""The pretraining heads of ModernBERT, ALBERT and ELECTRA. Inside a base model, these names are its layers."""
_LAYER = re.compile(r"(?:^|\.)layers\.(\d+)\.")


def checkpoint_tensors(model: str) -> Tensors:
    """The headers of the files that transformers reads for a model; empty where they cannot be had."""
    path = resolve_model(model)
    if not is_hub_id(path):
        return _directory_tensors(as_place(path))
    config = config_path(path)
    return {} if config is None else _directory_tensors(config.parent) or _remote_tensors(path)


@cache
def _remote_tensors(model: str) -> Tensors:
    return hub_tensors(model)


def _directory_tensors(directory: Place) -> Tensors:
    files, index = [directory / "model.safetensors"], directory / "model.safetensors.index.json"
    if not files[0].is_file() and index.is_file():
        files = [directory / name for name in sorted(set(read_json(index)["weight_map"].values()))]
    return file_tensors(files) if all(file.is_file() for file in files) else {}


def check_loading_info(
    name: str, model: Any, info: Mapping[str, Any], *, supplied: Collection[str] = ()
) -> None:
    """Refuse a model that is not what its checkpoint holds.

    Args:
        name: the model's directory or Hub id.
        model: as `from_pretrained` returned it, also on the meta device.
        info: the loading info of that call.
        supplied: the names, or their prefixes, of parameters that get their values from an adapter or from training.

    Raises:
        ModelError: a tensor is missing, unused without a known reason, or of another shape.
    """
    missing = {key for key in info["missing_keys"] if not key.startswith(tuple(supplied))}
    unused = {key for key in info["unexpected_keys"] if not _is_harmless(key, model)}
    mismatched = sorted(each for each in info["mismatched_keys"] if not each[0].startswith(tuple(supplied)))
    if missing:
        raise ModelError(
            f"The files of model '{name}' lack {len(missing)} of its weights, such as {min(missing)}, which would "
            f"be randomly initialized. {_advice(model, missing, unused)}"
        )
    if mismatched:
        key, stored, expected = mismatched[0]
        raise ModelError(
            f"Model '{name}' has {len(mismatched)} weights whose shape does not match its config.json: {key} is "
            f"{list(stored)}, not {list(expected)}. {_shape_advice(key, tuple(stored))}"
        )
    if unused:
        raise ModelError(
            f"Model '{name}' has {len(unused)} weights that {type(model).__name__} would not use, such as "
            f"{min(unused)}. {_advice(model, missing, unused)}"
        )


def _is_classifier(model: Any) -> bool:
    return type(model).__name__.endswith(("ForSequenceClassification", "ForTokenClassification"))


def _is_harmless(key: str, model: Any) -> bool:
    """Whether the model computes on text what its authors' did, without this tensor of the checkpoint."""
    if any(kind.search(key) for kind in (TOWER, MTP, _BUFFERS, _ACTIVATION_SCALES, _VALUE_HEAD)):
        return True
    if _is_classifier(model) and (_PRETRAINING_HEADS.search(key) or _ENCODER_HEADS.match(key)):
        return True
    if type(model).__name__.endswith("ForTokenClassification") and key.startswith(
        ("classifier.", "pre_classifier.")
    ):
        return True  # a ranker starts from a sequence classifier whose head has two layers
    text = model.config.get_text_config().to_dict()
    if text.get("position_biased_input") is False and key.endswith("position_embeddings.weight"):
        return True  # DeBERTa with relative positions alone
    # DeepSeek and GLM store their multi-token prediction heads as further layers.
    layer, last = _LAYER.search(key), text.get("num_hidden_layers") or 0
    extra = text.get("num_nextn_predict_layers") or text.get("num_mtp_layers") or 0
    return layer is not None and last <= int(layer[1]) < last + extra


def _advice(model: Any, missing: set[str], unused: set[str]) -> str:
    heads = ("score.", "classifier.")
    if any(".lora_" in key or ".base_layer." in key for key in unused):
        return "It still has its PEFT layers: save it after merge_and_unload(), or save the adapter alone."
    if not _is_classifier(model) and any(key.startswith(heads) for key in unused):
        return "It is a sequence classifier, such as a reward model: a language model is needed here."
    if _is_classifier(model) and missing and all(key.startswith((*heads, "pooler.")) for key in missing):
        other = f" Its own head, {min(unused)}, is not supported by transformers." if unused else ""
        return f"It has no trained head: use a model saved from AutoModelForSequenceClassification.{other}"
    if missing == {"lm_head.weight"}:
        return (
            "It has no output layer: use a model saved from AutoModelForCausalLM. If it was trained with tied "
            "embeddings, set tie_word_embeddings to true in its config.json."
        )
    if missing and unused:
        return (
            f"The files have {min(unused)} instead: save the unwrapped model, not a compiled or wrapped one."
        )
    if missing:
        return "Download or copy the model again, with the config.json that belongs to these weights."
    return (
        "Check that config.json belongs to these weights (number of layers, biases, model_type). If the weights are "
        "not needed, load the model in transformers and save it again, which drops them."
    )


def _shape_advice(key: str, stored: tuple[int, ...]) -> str:
    if 0 in stored:
        return "It was saved from a ZeRO-3 or FSDP shard: gather the weights before saving."
    if key.startswith(("score.", "classifier.")):
        return f"Its head has {stored[0]} labels: list as many in id2label in config.json."
    if "embed" in key or "lm_head" in key:
        return f"If the embeddings were resized, set vocab_size to {stored[0]} in config.json."
    return "Use the config.json that belongs to these weights."
