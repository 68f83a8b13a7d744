"""Loading a tokenizer so that it encodes what its files describe, with its chat template wherever that is stored.

Use `read_tokenizer` instead of `AutoTokenizer`. If `tokenizer_class` would drop whitespace, as `LlamaTokenizerFast`
does on a byte-level vocabulary, tokenizer.json is loaded unchanged, and trained models are saved with that tokenizer.
The template may be in chat_template.json or processor_config.json. Mistral's tekken.json is ignored.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

from rayflow.models.chat.special_tokens import decode
from rayflow.runtime.main_memory import rare_garbage_collection

PROBE_TEXT = "name the film\nand say why it was good"
EXPORTED_TEMPLATE = "{#- rayflow: this preamble adds the prompt format of training. -#}"
ORIGINAL_TEMPLATE = "original_chat_template"
"""The first line of an exported model's chat template, and the key of tokenizer_config.json with the model's own."""
_ENCODER_DECODER = "_rayflow_encoder_decoder"
_PROCESSOR_FILES = ("chat_template.json", "processor_config.json")
"""Where the processors of vision-language models keep the chat template. Tokenizers do not read these files."""


@rare_garbage_collection()
def read_tokenizer(path: str, trust_remote_code: bool = False, local_files_only: bool = False) -> Any:
    """The tokenizer in a directory or Hub repository. Use this instead of `AutoTokenizer.from_pretrained`.

    Raises:
        OSError, ValueError: transformers cannot load it.
    """
    from transformers import AutoTokenizer

    # Mistral's own backend has no Jinja template, and does not encode the text of special tokens.
    tokenizer = AutoTokenizer.from_pretrained(
        path, trust_remote_code=trust_remote_code, local_files_only=local_files_only, mistral_format=False
    )
    tokenizer = _lossless(tokenizer, path, local_files_only)
    _restore_template(tokenizer)
    if tokenizer.chat_template is None:
        tokenizer.chat_template = _processor_template(path, local_files_only)
    config = _file(path, "config.json", local_files_only)
    if config is not None and json.loads(config.read_bytes()).get("is_encoder_decoder"):
        vars(tokenizer)[_ENCODER_DECODER] = True
    return tokenizer


def _restore_template(tokenizer: Any) -> None:
    """rayflow builds its prompts itself, so an exported model's template must not add an earlier format to them."""
    if ORIGINAL_TEMPLATE not in tokenizer.init_kwargs:
        return
    original, current = tokenizer.init_kwargs.pop(ORIGINAL_TEMPLATE), tokenizer.chat_template
    default = current.get("default") if isinstance(current, dict) else current
    if str(default).startswith(EXPORTED_TEMPLATE):
        tokenizer.init_kwargs.pop("chat_template", None)
        tokenizer.chat_template = original


def has_encoder(tokenizer: Any) -> bool:
    """Whether the tokenizer's model is an encoder-decoder, for which prompt and response are separate texts."""
    return _ENCODER_DECODER in vars(tokenizer)


def round_trip(tokenizer: Any) -> str:
    """`PROBE_TEXT`, encoded and decoded."""
    return decode(tokenizer, tokenizer(PROBE_TEXT, add_special_tokens=False)["input_ids"])


def _fidelity(tokenizer: Any) -> tuple[bool, bool]:
    """Whether a round trip keeps the words apart, and whether it also keeps the line break."""
    text = round_trip(tokenizer).strip().lower()
    return text.split() == PROBE_TEXT.split(), text == PROBE_TEXT


def _lossless(tokenizer: Any, path: str, local_files_only: bool) -> Any:
    """The tokenizer, or the one serialized in tokenizer.json if that keeps more of a text.

    A class such as LlamaTokenizer takes only the vocabulary from tokenizer.json and builds its own pipeline around it.
    With a byte-level vocabulary, as DeepSeek's models have, that pipeline drops all whitespace.
    """
    from transformers import TokenizersBackend

    fidelity = _fidelity(tokenizer)
    if all(fidelity) or type(tokenizer) is TokenizersBackend:
        return tokenizer
    if _file(path, "tokenizer.json", local_files_only) is None:
        return tokenizer
    serialized = TokenizersBackend.from_pretrained(path, local_files_only=local_files_only)
    if _fidelity(serialized) <= fidelity:
        return tokenizer
    # The class may have supplied special tokens that tokenizer_config.json does not name.
    vocabulary, named = serialized.get_vocab(), serialized.special_tokens_map
    defaults = tokenizer.special_tokens_map.items()
    serialized.add_special_tokens(
        {name: token for name, token in defaults if name not in named and token in vocabulary}
    )
    return serialized


def _processor_template(path: str, local_files_only: bool) -> str | None:
    for name in _PROCESSOR_FILES:
        if (file := _file(path, name, local_files_only)) is not None:
            template = json.loads(file.read_text(encoding="utf-8")).get("chat_template")
            if template and isinstance(template, str):
                return template
    return None


def _file(path: str, name: str, local_files_only: bool) -> Path | None:
    from transformers.utils import cached_file

    try:
        found = cached_file(path, name, local_files_only=local_files_only)
    except OSError:
        return None
    return None if found is None else Path(found)
