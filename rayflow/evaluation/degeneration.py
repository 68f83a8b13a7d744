"""Responses that no reward makes right: they are truncated, they loop, or they echo the prompt.

Each test must pass right answers of any kind, such as SQL, code, a worked solution or a quote. The tests for prose
alone are in `collapse.py`.

truncation   reaches `max_tokens`, or never leaves its reasoning trace
loops        repeats over 30% of its word 3-grams, or over 60% under a verifier other than `chrf`; repeats characters,
             words or lines back to back, for a fifth of its length or 100 bytes; or doubles a word that the prompt
             does not double
echo         has all words of the prompt in their order, in any case, and adds few; or is the prompt without its
             template, which is checked only with gold answers


"Few" is 12 words, or half the length of a long prompt. For a prompt of under ten words, it is the prompt's length
plus two. A response may complete a bare sum or unfinished code.

If most gold answers are small edits of their input, as in grammar correction, an unchanged input counts only from 90%
of the responses. Without gold answers, it passes if the model makes more small edits than it leaves inputs unchanged.

An episode is truncated only if it was cut inside a turn. Loops and echoes are fractions of the final answers, and an
answer that quotes a tool's result does not loop.
"""

from __future__ import annotations

import os
import re
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import pairwise, zip_longest
from typing import NamedTuple

import numpy as np

from rayflow.core.rows import Prompt, Responses
from rayflow.core.text import is_unspaced, repeated_fraction, split_words
from rayflow.environments.episode import SampledEpisode
from rayflow.evaluation.episodes import episodes_in, has_answer, is_exhausted
from rayflow.rewards.guards import Guards
from rayflow.training.options import Fault


class Symptom(NamedTuple):
    """One way to show a fault. `text` follows "80% of responses"."""

    fault: Fault
    text: str


TRUNCATED = Symptom("truncation", "are truncated")
REPETITIVE = Symptom("loops", "are repetitive")
LOOPING = Symptom("loops", "repeat a passage back to back")
DOUBLED = Symptom("loops", "double a word")
ECHOED = Symptom("echo", "echo the prompt")
UNCHANGED = Symptom("echo", "echo the input")
SYMPTOMS = (TRUNCATED, REPETITIVE, LOOPING, DOUBLED, ECHOED, UNCHANGED)

_MAX_REPETITION = 0.6
"""Of the word 3-grams. Right code and worked solutions often exceed the guard's threshold for prose."""
_MAX_PERIOD = 400
"""Bytes. A loop of a longer passage makes the response repetitive."""
_SHORTEST_LOOP, _LONG_LOOP, _LOOP_FRACTION = 12, 100, 0.2
"""The repeats must fill this fraction of the response, within these bounds in bytes."""
_RULE = re.compile(r"^[-=:+| ]+$", re.MULTILINE)
_DOUBLED = re.compile(r"(?<![\w'’.-])([^\W\d_]{2,30}) \1(?![\w'’(-]|\.\w)")
_DOUBLED_UNSPACED = re.compile(r"([^\W\d_a-z]{2,4})\1")
_FEW_WORDS = 12
_SHORTEST_INPUT = 5
"""Words. A right answer may well name a shorter input, and add little."""


@dataclass(frozen=True)
class Detector:
    """Finds the symptoms in the responses to one task.

    Attributes:
        is_prose: whether the responses may repeat only as much as prose does.
        template: how many words all prompts share at their start and at their end. The rest of a prompt is its input.
        has_gold: only gold answers can tell whether the task is to return the input without its template.
    """

    is_prose: bool
    template: tuple[int, int]
    has_gold: bool

    def rates(self, rows: Sequence[Responses]) -> dict[Symptom, float]:
        """The fraction of the responses with each symptom."""
        counts = Counter(symptom for row in rows for symptom in self._symptoms(row))
        total = max(1, sum(len(row.responses) for row in rows))
        answers = max(1, total - sum(not has_answer(each) for row in rows for each in episodes_in(row)))
        return {each: counts[each] / (total if each == TRUNCATED else answers) for each in SYMPTOMS}

    def kept_fraction(self, rows: Sequence[Responses]) -> float:
        """The fraction of the responses that keep most of their input in its order, as corrections do."""
        are_kept = []
        for row in rows:
            before = Counter(pairwise(self._input(split_words(row.question))))
            for text in row.responses:
                after = Counter(pairwise(split_words(text)))
                are_kept.append(2 * (before & after).total() > max(before.total(), after.total()))
        return float(np.mean(are_kept))

    def _symptoms(self, row: Responses) -> Iterator[Symptom]:
        max_repetition = (Guards().max_repetition or 1) if self.is_prose else _MAX_REPETITION
        originals, asked = self._originals(row), row.text.casefold()
        for text, is_cut, episode in zip_longest(row.responses, row.cut | row.unfinished, episodes_in(row)):
            words = split_words(text)
            if is_cut and not (episode and (episode.has_failed or is_exhausted(episode))):
                yield TRUNCATED
            yield from {symptom for symptom, original, more in originals if _is_echo(words, original, more)}
            if episode and _quotes_result(words, episode):
                continue
            if repeated_fraction(words) > max_repetition:
                yield REPETITIVE
            if _has_loop(text):
                yield LOOPING
            if any(double not in asked for double in _doubled_words(text.casefold())):
                yield DOUBLED

    def _originals(self, row: Prompt) -> list[tuple[Symptom, list[str], int]]:
        """The texts that a response may echo, each with the number of words that an echo may add."""
        question, is_open = split_words(row.question), _is_to_be_completed(row.question)
        own = self._input(question)
        originals = [(UNCHANGED if own == question else ECHOED, question, _few_more(question))]
        if len(row.messages) > 1:
            turns = [word for turn in row.messages for word in split_words(turn["content"])]
            originals.append((ECHOED, turns, _few_more(turns)))
        if self.has_gold:
            originals.append((UNCHANGED, own, 2 if self.is_prose and len(own) >= _SHORTEST_INPUT else 0))
        return [(symptom, words, 0 if is_open else max_added) for symptom, words, max_added in originals]

    def _input(self, question: list[str]) -> list[str]:
        start, end = self.template
        return question[start : len(question) - end]


def template_of(rows: Sequence[Prompt]) -> tuple[int, int]:
    """See `Detector.template`."""
    questions = [split_words(row.question) for row in rows]
    backwards = [words[::-1] for words in questions]
    return len(os.path.commonprefix(questions)), len(os.path.commonprefix(backwards))


def _quotes_result(words: Sequence[str], episode: SampledEpisode) -> bool:
    """The rows of a query may well repeat."""
    results = (split_words(turn["content"]) for turn in episode.turns if turn["role"] == "tool")
    return bool(words) and any(f" {' '.join(words)} " in f" {' '.join(each)} " for each in results)


def _has_loop(text: str) -> bool:
    """By bytes, so that loops of characters, words and lines are one case in every script."""
    # The rules of a table and indentation repeat by design.
    plain = " ".join(_RULE.sub("", text).casefold().split()) + " "
    data = np.frombuffer(plain.encode(errors="replace"), np.uint8)
    shortest = max(_SHORTEST_LOOP, min(_LONG_LOOP, int(_LOOP_FRACTION * len(data))))
    for period in range(1, min(_MAX_PERIOD, len(data) // 2 + 1) + 1):
        # The last repeat may lack its separator, such as ", ".
        if b"\1" * max(shortest, period - 2) in (data[period:] == data[:-period]).tobytes():
            return True
    return False


def _doubled_words(text: str) -> Iterator[str]:
    """Numbers may follow each other. So may one character of Chinese, where many words are formed that way."""
    yield from (match[0] for match in _DOUBLED.finditer(text))
    if not text.isascii():
        yield from (match[0] for match in _DOUBLED_UNSPACED.finditer(text) if is_unspaced(match[1]))


def _is_echo(words: Sequence[str], original: Sequence[str], max_added: int) -> bool:
    """Whether the words hold all of the original's, in their order, and few others."""
    remaining = iter(words)
    return 0 < len(original) <= len(words) <= len(original) + max_added and all(
        word in remaining for word in original
    )


def _few_more(words: Sequence[str]) -> int:
    """A response that adds more has restated the prompt, and then answered it."""
    return min(len(words) + 2, max(_FEW_WORDS, len(words) // 2))


def _is_to_be_completed(question: str) -> bool:
    """A sum without words, or code that ends inside a block. A right response repeats it, and adds little."""
    last_line = question.rstrip().removesuffix("```").rstrip().rpartition("\n")[2]
    return not any(map(str.isalpha, question)) or last_line.startswith(("  ", "\t"))
