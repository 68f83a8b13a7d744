"""Finding text that a chat template or a tokenizer loses. Case, accents, whitespace and Unicode form may change.

A row fails if the vocabulary cannot represent more than a tenth of its prompt's letters and digits.
"""

from __future__ import annotations

import re
import unicodedata
from collections import Counter
from collections.abc import Sequence
from typing import Any

from rayflow.errors import DataError
from rayflow.models.chat.rendering import DroppedMessageError, Turn
from rayflow.models.chat.special_tokens import unmarked

_MAX_LOST_LETTERS = 0.1
"""Fraction of a prompt's letters and digits. Many vocabularies lack a few rare characters, which fails no row."""
_MAX_REMOVED_WORDS = 3
"""Words that a template may always take out of a message: switches such as /no_think, placeholders such as <image>."""


def lost_characters(tokenizer: Any, text: str, ids: Sequence[int]) -> Counter[str]:
    """The visible characters of a text that its decoded tokens lack."""
    text, decoded = unmarked(text), tokenizer.decode(ids, skip_special_tokens=False)
    # "<unk>" would make up for the "<" that it stands for. A plugin's tokenizer may list no special tokens.
    for token in getattr(tokenizer, "all_special_tokens", ()):
        decoded = decoded if token in text else decoded.replace(token, "")
    return Counter() if text in decoded else _characters(text) - _characters(decoded)


def check_tokens(tokenizer: Any, text: str, ids: Sequence[int], written: Sequence[str]) -> None:
    """Refuse a prompt that the vocabulary cannot represent.

    Args:
        tokenizer: of the model.
        text: the prompt, with what a template adds.
        ids: its tokens.
        written: the texts in it that come from the data.

    Raises:
        DataError: too many letters are lost.
    """
    lost = Counter({each: n for each, n in lost_characters(tokenizer, text, ids).items() if each.isalnum()})
    if not lost:
        return
    own = _characters("".join(written))
    lost &= own
    if lost.total() > _MAX_LOST_LETTERS * sum(n for each, n in own.items() if each.isalnum()):
        raise DataError(
            f"The tokenizer of {tokenizer.name_or_path} has no tokens for {lost.total()} letters of the prompt, such "
            f"as {examples(lost)}. Use a model whose vocabulary covers this text, or remove such rows."
        )


def check_messages(tokenizer: Any, turns: Sequence[Turn], text: str) -> None:
    """Refuse a rendered prompt that lacks most of a message, as when a template truncates long ones.

    The assistant's messages are exempt: templates remove earlier reasoning.

    Raises:
        DroppedMessageError: names the message.
    """
    for number, turn in enumerate(turns, start=1):
        content = turn.get("content")
        if turn["role"] == "assistant" or not isinstance(content, str) or content.strip() in text:
            continue
        words, kept = (set(re.findall(r"\w+", _normalized(each))) for each in (content, text))
        whole = " ".join(kept)  # an escaped line break joins the word after it
        if sum(word not in whole for word in words - kept) > max(_MAX_REMOVED_WORDS, len(words) / 2):
            raise DroppedMessageError(
                f"The chat template of {tokenizer.name_or_path} drops most of message {number} (role "
                f"'{turn['role']}'). Correct the model's chat template, or remove such rows."
            )


def examples(lost: Counter[str]) -> str:
    """The most frequent lost characters, for a message."""
    return ", ".join(repr(each) for each, _ in lost.most_common(3))


def _normalized(text: str) -> str:
    return unicodedata.normalize("NFKD", text).casefold()


def _characters(text: str) -> Counter[str]:
    """Without marks (M), separators (Z) and control characters (C)."""
    counts = Counter(_normalized(text))
    return Counter({each: n for each, n in counts.items() if unicodedata.category(each)[0] not in "MZC"})
