"""What people write stays text where it looks like a special token: a question about "<|im_end|>" ends no turn.

A tokenizer takes such a piece for the token, wherever it stands. So a mark is put into it (`as_text`) before a chat
template writes the real tokens around it, and the text is tokenised in parts that end at the marks (`token_ids`).
The exception is `content_tags`, such as <answer>: a model has them in order to read and write them.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from functools import lru_cache
from typing import Any

from rayflow.errors import ModelError

_MARK = "\udfff"
"""Half of a surrogate pair, which no valid text holds."""


def as_text(tokenizer: Any, text: str) -> str:
    """The text with a mark in whatever the tokenizer would take for a special token, except for content tags."""
    pattern = _special(tokenizer, content_tags(tokenizer))
    return text if pattern is None else pattern.sub(lambda found: found[0][0] + _MARK + found[0][1:], text)


def spaced(tokenizer: Any, text: str) -> str:
    """`as_text` with a space for each mark, for tokenizers such as T5's, which cannot continue a text exactly."""
    return as_text(tokenizer, text).replace(_MARK, " ")


def has_special(tokenizer: Any, text: str) -> bool:
    """Whether the tokenizer would find a special token in a text."""
    pattern = _special(tokenizer)
    return pattern is not None and pattern.search(text) is not None


def has_control_token(tokenizer: Any, text: str) -> bool:
    """Whether a text holds a special token other than a content tag."""
    pattern = _special(tokenizer, content_tags(tokenizer))
    return pattern is not None and pattern.search(text) is not None


def unmarked(text: str) -> str:
    """The text as it was written."""
    return text.replace(_MARK, "")


def token_ids(tokenizer: Any, text: str, add_special_tokens: bool = False) -> list[int]:
    """Ids of a text; a piece that `as_text` has marked is tokenised as the characters that it is."""
    if not add_special_tokens and _MARK not in text:
        return _ids(tokenizer, text)
    first, *following = text.split(_MARK)
    ids = list(tokenizer(first, add_special_tokens=add_special_tokens)["input_ids"])
    if not following:
        return ids
    # The tokenizer may write a BOS before a text and an EOS behind it.
    written = list(tokenizer(first, add_special_tokens=False)["input_ids"])
    places = range(len(ids) - len(written) + 1)
    end = len(written) + next((at for at in places if ids[at : at + len(written)] == written), 0)
    return [
        *ids[:end],
        *(each for part in following for each in continuation_ids(tokenizer, part)),
        *ids[end:],
    ]


def token_ids_of_all(tokenizer: Any, texts: Sequence[str], add_special_tokens: bool) -> list[list[int]]:
    """The same of several texts, at once where none is marked; however long they are, nothing is said of it."""
    if any(_MARK in text for text in texts):
        return [token_ids(tokenizer, text, add_special_tokens) for text in texts]
    return tokenizer(texts, add_special_tokens=add_special_tokens, verbose=False)["input_ids"]


def continuation_ids(tokenizer: Any, text: str) -> list[int]:
    """Ids of a text that goes on behind another.

    Raises:
        ModelError: whatever stands before, the tokens do not continue a text exactly.
    """
    anchor = _anchor(tokenizer)
    if anchor is None:
        raise ModelError(
            f"The tokenizer of {tokenizer.name_or_path} cannot encode a continuation exactly: it changes the "
            "appended text."
        )
    return [each for part in text.split(_MARK) for each in _behind(tokenizer, anchor, part)]


@lru_cache(maxsize=16)
def special_texts(tokenizer: Any) -> frozenset[str]:
    """What a tokenizer's special tokens are written as."""
    return frozenset(token.content for token in _added(tokenizer).values() if token.special)


@lru_cache(maxsize=16)
def added_token_ids(tokenizer: Any) -> Mapping[str, int]:
    """The id of every added token, special or not, by its text."""
    return {token.content: index for index, token in _added(tokenizer).items()}


@lru_cache(maxsize=16)
def paired_tags(tokenizer: Any) -> frozenset[str]:
    """Special tokens that open and close a span, such as <answer> and </answer>, or [CODE] and [/CODE]."""
    special = special_texts(tokenizer)
    pairs = [{token.replace("/", "", 1), token} for token in special if "/" in token[1:3]]
    return frozenset(token for pair in pairs if pair <= special for token in pair)


def content_tags(tokenizer: Any) -> frozenset[str]:
    """The paired tags that have no part in the structure of a conversation."""
    tags = paired_tags(tokenizer)
    return _content_tags(tokenizer, str(tokenizer.chat_template)) if tags else tags


@lru_cache(maxsize=16)
def _content_tags(tokenizer: Any, template: str) -> frozenset[str]:
    named = {"<s>", "</s>", "[INST]", "[/INST]", *map(str, tokenizer.special_tokens_map.values())}
    tags = paired_tags(tokenizer)
    structural = {tag.replace("/", "", 1) for tag in tags if tag in named or tag in template}
    return frozenset(tag for tag in tags if tag.replace("/", "", 1) not in structural)


def _added(tokenizer: Any) -> Mapping[int, Any]:
    return getattr(tokenizer, "added_tokens_decoder", {})  # which not every engine's tokenizer has


@lru_cache(maxsize=16)
def _special(tokenizer: Any, without: frozenset[str] = frozenset()) -> re.Pattern[str] | None:
    """Every special token of more than one character; the longest first, since one may begin with another."""
    texts = special_texts(tokenizer) - without
    longest = sorted((text for text in texts if len(text) > 1), key=len, reverse=True)
    return re.compile("|".join(map(re.escape, longest))) if longest else None


@lru_cache(maxsize=16)
def _anchor(tokenizer: Any) -> str | None:
    """What to put before a text so that it is tokenised as a continuation: mostly nothing.

    Tokenizers of the SentencePiece kind put a space before the first word of every text; behind another
    token they do not. None where no text is continued exactly, whatever stands before.
    """
    ids = list(tokenizer("a:", add_special_tokens=False)["input_ids"])
    start = decode(tokenizer, ids)
    for anchor in ("", tokenizer.eos_token or "", "\n"):
        if all(
            decode(tokenizer, [*ids, *_behind(tokenizer, anchor, text)]) == start + text
            for text in ("b c", " b", "\nb", ".")
        ):
            return anchor
    return None


def _behind(tokenizer: Any, anchor: str, text: str) -> list[int]:
    """Ids of `text` behind `anchor`, whose own ids are cut off."""
    ids = _ids(tokenizer, anchor + text)
    return ids[len(_ids(tokenizer, anchor)) :] if anchor else ids


def _ids(tokenizer: Any, text: str) -> list[int]:
    """Without added tokens. transformers' own call also computes offsets and masks, which doubles its time."""
    backend = _backend(tokenizer)
    # An earlier call may have left these settings in the backend.
    if backend is None or backend.truncation or backend.padding or backend.encode_special_tokens:
        return list(tokenizer(text, add_special_tokens=False)["input_ids"])
    return backend.encode_batch_fast([text], add_special_tokens=False)[0].ids


@lru_cache(maxsize=16)
def _backend(tokenizer: Any) -> Any:
    """The Rust tokenizer, if the tokenizer's class passes it every text unchanged."""
    if not hasattr(tokenizer, "backend_tokenizer") or tokenizer.split_special_tokens:
        return None
    from transformers import TokenizersBackend

    for method in ("__call__", "_encode_plus"):
        if getattr(type(tokenizer), method, None) is not getattr(TokenizersBackend, method):
            return None
    return tokenizer.backend_tokenizer


def decode(tokenizer: Any, ids: Sequence[int]) -> str:
    """The text of token ids, with special tokens and with every space."""
    return tokenizer.decode(ids, skip_special_tokens=False, clean_up_tokenization_spaces=False)
