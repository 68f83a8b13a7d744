"""Measures of a text by its words: how much it repeats, how much it copies, and what it is about."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence

# Chinese, Japanese, Thai, Lao, Burmese and Khmer are written without spaces: each character counts as a word.
_ALPHABETS = "\u0e00-\u0eff\u1000-\u109f\u1780-\u17ff"
_UNSPACED = f"{_ALPHABETS}\u3005\u3040-\u30ff\u3400-\u9fff\uff66-\uff9f"
ATTACHED = f"{_UNSPACED}\uac00-\ud7a3"
"""For a character class: the scripts, Korean too, that put no space beside a number or a Latin word."""
_EDGE = re.compile(rf"(?<=[{ATTACHED}])(?=[-+.(\\$]?[0-9A-Za-z])|(?<=[0-9A-Za-z%)$])(?=[{ATTACHED}])")
_WIDE = {code: chr(code - 0xFEE0) for code in range(0xFF03, 0xFF5F) if chr(code) != "？"} | {
    **dict.fromkeys(map(ord, "，、"), ", "),
    ord("\u3000"): " ",
}
# `\w` leaves out combining marks, which would split the words of Indic and Arabic scripts at their vowels.
_LETTER = rf"(?:[^\W_{_UNSPACED}]|[\u0300-\u036f\u064b-\u065f\u0900-\u0963\u0966-\u0dff])"
_WORD = re.compile(rf"[{_UNSPACED}]|{_LETTER}+(?:(?:['’-]|(?<=\d)[.,](?=\d)){_LETTER}+)*")
_FUNCTION_WORDS = """
a about after again all also am an and any are as at be because been before being both but by can could did do does
don't each every few for from get had has have he her here him his how i i'm if in into is it it's its just least
less may me more most much must my no nor not of off on once one only or other our out over own please same shall
she should so some such than that the their them then there these they this those through to too two under up us
very was we were what when where which while who why will with without would you your
"""
_INSTRUCTION_WORDS = """
answer describe explain give include letter list make reply respond response say sentence tell text use using word write
"""
"""Words that tell how to answer, not what about."""
_ENDING = re.compile(r"(?<=\w{3})(?:ies|ied|ing|es|ed|e|y|(?<!s)s)$")


def find_words(text: str) -> list[str]:
    """The words of a text as they are written; "it's", "well-known" and "1,000" are one word each."""
    return _WORD.findall(text)


def split_words(text: str) -> list[str]:
    """The words of a text in lower case."""
    return find_words(text.casefold().replace("’", "'"))


def is_unspaced(character: str) -> bool:
    """Whether a character belongs to a script that is written without spaces."""
    return re.match(f"[{_UNSPACED}]", character) is not None


def with_spaces(text: str) -> str:
    """A text with ASCII for its full-width characters, and a space between "18" and "元" as a word boundary."""
    return text if text.isascii() else _EDGE.sub(" ", text.translate(_WIDE))


def split_unspaced(text: str) -> list[str]:
    """The matches of `\\w+`, with each character of a script without spaces by itself."""
    return re.findall(rf"[{_UNSPACED}]|[^\W{_UNSPACED}]+", text)


def repeated_fraction(words: Sequence[str], size: int = 3) -> float:
    """The fraction of the runs of `size` words that repeat an earlier run; 0 of a shorter text."""
    runs = _runs(words, size * _word_length(words))
    return 1 - len(set(runs)) / len(runs) if runs else 0.0


def copied_fraction(words: Sequence[str], source: Sequence[str], size: int = 4) -> float:
    """The fraction of the runs of `size` words that also stand in `source`; 0 of a shorter text."""
    size *= _word_length(words)
    runs, known = _runs(words, size), set(_runs(source, size))
    return sum(run in known for run in runs) / len(runs) if runs else 0.0


def phrases(words: Sequence[str], size: int, like: Sequence[str]) -> set[str]:
    """The runs of `size` words, where a word has as many characters as in the script of `like`."""
    return {" ".join(run) for run in _runs(words, size * _word_length(like))}


def content_words(words: Iterable[str]) -> set[str]:
    """The stems of lower-case words, without English function words; "cities" and "city" have one stem."""
    return {_stem(word) for word in words if word not in _FUNCTION} - _INSTRUCTION


def _stem(word: str) -> str:
    return _ENDING.sub("", word.removesuffix("'s"))


def _word_length(words: Sequence[str]) -> int:
    """About how many of `words` make one real word: more than one where most are single characters."""
    characters = "".join(word for word in words if len(word) == 1 and not word.isascii())
    for script, length in ((_ALPHABETS, 4), (_UNSPACED, 2)):
        if 2 * len(re.findall(f"[{script}]", characters)) > len(words):
            return length
    return 1


def _runs(words: Sequence[str], size: int) -> list[tuple[str, ...]]:
    return list(zip(*(words[start:] for start in range(size)), strict=False))


_FUNCTION = frozenset(_FUNCTION_WORDS.split())
_INSTRUCTION = frozenset(map(_stem, _INSTRUCTION_WORDS.split()))
