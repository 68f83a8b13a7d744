"""Rows that hold a question of a benchmark, which a model would be measured by after it has learned from them.

Row in: a record. Out: what was found of it. A question is in a row if runs of eight words that both have cover more
than half of its words; a shorter question only if it is the whole prompt, with or without the instruction that
`published` puts around it. Tasks that are published without their instruction, as MBPP's, are often one sentence that
begins like hundreds of others: of those, 16 words or all must be covered. An instruction that many of a benchmark's
questions share is no part of them. In a script without spaces each character is a word.

Source: the matching of n-grams by which the data of Tulu 3 was cleaned, arXiv:2411.15124.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable
from itertools import chain
from typing import NamedTuple

from rayflow.core.rows import Example, Prompt
from rayflow.core.text import split_unspaced
from rayflow.sources.dedup import normalized
from rayflow.sources.published import original_questions

IN_BENCHMARK = "in a benchmark"
_SIZE, _SHARE = 8, 0.5
_MANY, _MANY_FRACTION = 10, 0.05
"""A run of words is an instruction if most questions of a file have it, or this many and this fraction of them."""


class Question(NamedTuple):
    """A question of a benchmark and its file; `is_terse` where one run of words is no evidence of it."""

    text: str
    file: str
    is_terse: bool = False


class Benchmarks:
    """The questions of some files, in memory.

    Args:
        questions: a text each, and the file that it is from.
    """

    def __init__(self, questions: Iterable[Question | tuple[str, str]]) -> None:
        self._questions: list[tuple[str, str, int]] = []  # with the number of words
        self._short: dict[tuple[str, ...], int] = {}
        self._places: dict[tuple[str, ...], list[tuple[int, int]]] = defaultdict(list)
        self._terse: set[int] = set()
        given = [Question(*question) for question in questions]
        all_words, instructions = [_words(each.text) for each in given], {}
        for file, size in Counter(each.file for each in given).items():
            own_words = (words for words, each in zip(all_words, given, strict=True) if each.file == file)
            counts = Counter(chain.from_iterable(set(_runs(words)) for words in own_words))
            most, many = max(1, size / 2), max(_MANY, _MANY_FRACTION * size)
            instructions[file] = {run for run, count in counts.items() if count > most or count >= many}
        self._shared: dict[int, set[int]] = {}
        for number, (text, file, is_terse) in enumerate(given):
            words, shared, common = all_words[number], set[int](), instructions[file]
            for place, run in enumerate(_runs(words)):
                if common and run in common:
                    shared.update(range(place, place + _SIZE))
                else:
                    self._places[run].append((number, place))
            own = words
            if shared:
                own = tuple(word for place, word in enumerate(words) if place not in shared) or words
            self._questions.append((text, file, len(own)))
            if shared:
                self._shared[number] = shared
            if is_terse or len(own) < _SIZE:
                self._terse.add(number)
            if len(own) < _SIZE or len(shared) == len(words):
                self._short.setdefault(own, number)

    def found_in(self, row: Prompt) -> str:
        """Which question stands in a row, in words; "" for none."""
        said = row.prompt if row.prompt is not None else row.messages[-1]["content"] if row.messages else ""
        originals = original_questions(row)[:1] if self._short else ()
        for asked in map(_words, dict.fromkeys((said, *originals)) if self._short else ()):
            if asked and asked in self._short:
                return self._told(self._short[asked], 1.0)
        covered: dict[int, set[int]] = defaultdict(set)
        answers = row.responses if isinstance(row, Example) else ()
        for text in (row.text, *answers, row.target or ""):
            for places in filter(None, map(self._places.get, _runs(_words(text)) if text else ())):
                for number, place in places:
                    covered[number].update(range(place, place + _SIZE))
        if not covered:
            return ""
        for number in covered.keys() & self._shared:
            covered[number] -= self._shared[number]
        shares = {number: len(places) / self._questions[number][2] for number, places in covered.items()}
        for number in self._terse.intersection(covered):
            if len(covered[number]) < min(self._questions[number][2], 2 * _SIZE):
                del shares[number]
        most = max(shares, key=lambda number: shares[number], default=None)
        return self._told(most, shares[most]) if most is not None and shares[most] > _SHARE else ""

    def _told(self, number: int, share: float) -> str:
        text, file, _ = self._questions[number]
        return f"{share:.0%} of '{text[:80]}' in {file}"


def _words(text: str) -> tuple[str, ...]:
    return tuple(split_unspaced(normalized(text)))


def _runs(words: tuple[str, ...]) -> list[tuple[str, ...]]:
    return list(zip(*(words[place:] for place in range(_SIZE)), strict=False))
