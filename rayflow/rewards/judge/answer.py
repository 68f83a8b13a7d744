"""A judge's answer as a number: from the probabilities of its labels, or from its text. Unreadable answers are NaN.

The expected value is sum(value * p) / sum(p), and sum(p) is the label mass. All spellings of a label count, such as
"Yes" and " yes". Only the judge's output is parsed. After reasoning, only its last line counts, such as "Verdict: 4",
and not if that line quotes the response.
"""

from __future__ import annotations

import math
import re
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import accumulate
from typing import NamedTuple

import numpy as np

from rayflow.judges.base import GeneratedToken
from rayflow.models.chat.reasoning import KNOWN

_CUE = r"(?:(?:final|overall|my)[ \t]+)?(?:verdict|rating|score|answer|grade)(?:[ \t]+is\b|[*_\"]*[ \t]*[:=])"
_OPEN = r"[ \t*_#`\[({\"]*"
_CLOSE = r"[ \t*_`\])}\"]*"
_LABEL = r"(?P<label>yes|no|\d+(?:\.\d+)?)(?:[ \t]*(?:/|out of)[ \t]*(?P<top>\d+))?"
# An explanation may follow after punctuation, but no second label as in "3, 4" or "Yes, or no".
_THEN = r"(?:[.!,]?[ \t*_]*$|(?:[.!,;:(]|[ \t][-–—])[ \t]*(?=[^\W\d])(?!(?:or|to|yes)\b|no\W*$))"
_AT_START = re.compile(
    rf"\s*{_OPEN}(?:{_CUE}\s*{_OPEN})?{_LABEL}{_CLOSE}{_THEN}", re.IGNORECASE | re.MULTILINE
)
_AT_END = re.compile(
    rf"(?:^|(?<=[.!?][ \t]))(?P<line>[ \t*_#]*{_CUE}\s*{_OPEN}{_LABEL}{_CLOSE})[.!]?[\s*_]*\Z",
    re.IGNORECASE | re.MULTILINE,
)
_NUMBERED = re.compile(
    rf"[ \t*_#`\[({{\"-]*(?:verdict:[ \t]*)?(?:criterion[ \t]*)?(?P<number>\d+)[*_\"]*(?:[:)\]]|\.[ \t]|[ \t]-)"
    rf"{_OPEN}{_LABEL}{_CLOSE}{_THEN}",
    re.IGNORECASE,
)


@dataclass(frozen=True)
class Scale:
    """The answers that a judge may give: whole numbers from `low` to `high`, or No (0) and Yes (1)."""

    low: int = 0
    high: int = 1
    is_yes_no: bool = False

    @property
    def values(self) -> np.ndarray:
        """[l] float64, the value of each label."""
        return np.arange(self.low, self.high + 1, dtype=np.float64)

    @property
    def labels(self) -> tuple[tuple[str, ...], ...]:
        """The spellings of each label."""
        if self.is_yes_no:
            return ("No", "no", "NO"), ("Yes", "yes", "YES")
        return tuple((str(value),) for value in range(self.low, self.high + 1))

    @property
    def fits_one_token(self) -> bool:
        """Many tokenizers split numbers into digits."""
        return self.high <= 9

    def value_of(self, found: re.Match[str]) -> float:
        """NaN for a label of another scale."""
        label = found["label"].lower()
        if self.is_yes_no:
            return {"no": 0.0, "yes": 1.0}.get(label, math.nan)
        if label.isalpha() or (found["top"] and float(found["top"]) != self.high):
            return math.nan
        return float(label) if self.low <= float(label) <= self.high else math.nan

    def probabilities(self, top_logprobs: Mapping[str, float]) -> np.ndarray:
        """[l] float64: each label's probability, summed over the tokens that spell it."""
        index = {label[0].lower(): place for place, label in enumerate(self.labels)}
        summed = np.zeros(len(index))
        for token, logprob in top_logprobs.items():
            # Some servers return a token's leading space as it stands in the vocabulary.
            if (place := index.get(token.strip(" \t\n*_\"'`.,:[]()Ġ▁").lower())) is not None:
                summed[place] += math.exp(min(logprob, 0.0))
        return summed


YES_NO = Scale(is_yes_no=True)


class Rating(NamedTuple):
    """What a judge said about one response and one criterion.

    Attributes:
        expected: the mean of the labels' values; NaN without any label.
        likeliest: the value of the most probable or most frequent label.
        mass: the probability of all labels together, or the fraction of samples that could be read.
    """

    expected: float = math.nan
    likeliest: float = math.nan
    mass: float = 0.0

    @classmethod
    def of_probabilities(cls, probabilities: np.ndarray, scale: Scale) -> Rating:
        """sum(value x p) / sum(p), from each label's probability [l]."""
        mass = float(probabilities.sum())
        if not mass > 0:
            return cls()
        values = scale.values
        return cls(
            float(values @ probabilities / mass), float(values[probabilities.argmax()]), min(mass, 1.0)
        )

    @classmethod
    def of_samples(cls, values: Sequence[float]) -> Rating:
        """The mean of the samples that are not NaN."""
        read = [value for value in values if not math.isnan(value)]
        if not read:
            return cls()
        return cls(float(np.mean(read)), Counter(read).most_common(1)[0][0], len(read) / len(values))


def without_reasoning(answer: str) -> str:
    """What follows a model's thinking block; "" if that never ends."""
    for each in KNOWN:
        if answer.lstrip().startswith(each.opened) and each.closed not in answer:
            return ""
        answer = answer.rpartition(each.closed)[2]  # a server may omit the opening marker
    return answer


def read_answer(answer: str, count: int, scale: Scale, reasons_first: bool, response: str) -> list[float]:
    """The values in a sampled answer to `count` criteria.

    Args:
        answer: what the judge wrote.
        count: with more than one, the verdicts are numbered lines.
        scale: of the labels.
        reasons_first: the verdicts end the answer. Otherwise they begin it.
        response: the judged text. A verdict that is merely quoted from it does not count.
    """
    text = without_reasoning(answer)
    found = _verdicts(text, count, reasons_first)
    if reasons_first and _is_quoted(text, found, response):
        return [math.nan] * count
    return [math.nan if each is None else scale.value_of(each) for each in found]


def read_tokens(tokens: Sequence[GeneratedToken], count: int, scale: Scale) -> list[Rating]:
    """The ratings in a greedy answer to `count` criteria, each from the alternatives at its label's position."""
    ends = list(accumulate(len(token.text) for token in tokens))
    ratings = []
    for found in _verdicts("".join(token.text for token in tokens), count, reasons_first=False):
        if found is not None and not math.isnan(scale.value_of(found)):
            token = tokens[int(np.searchsorted(ends, found.start("label"), side="right"))]
        elif count == 1 and tokens and not scale.probabilities({tokens[0].text: 0.0}).any():
            token = tokens[0]  # the labels together may outweigh the likeliest token
        else:
            token = GeneratedToken("", {})
        ratings.append(Rating.of_probabilities(scale.probabilities(token.top_logprobs), scale))
    return ratings


def _verdicts(text: str, count: int, reasons_first: bool) -> list[re.Match[str] | None]:
    if count > 1:
        return _numbered(text, count, reasons_first)
    if reasons_first:
        # A model that has reasoned in a thinking block may answer with the label alone.
        return [_AT_END.search(text) or (None if len(text.split()) > 1 else _AT_START.match(text))]
    return [None if re.match(r"\s*1[.)][ \t]+\w", text) else _AT_START.match(text)]  # "1. " begins a list


def _numbered(text: str, count: int, reasons_first: bool) -> list[re.Match[str] | None]:
    """Each criterion's line; after an explanation, only the block of lines that ends the answer."""
    by_number: dict[str, list[re.Match[str]]] = {}
    for line in reversed([line for line in re.finditer(r"[^\n]+", text) if re.search(r"\w", line[0])]):
        if found := _NUMBERED.match(text, *line.span()):
            by_number.setdefault(found["number"], []).append(found)
        elif reasons_first:
            break
    lines = (by_number.get(str(number + 1), []) for number in range(count))
    return [each[0] if len({found["label"].lower() for found in each}) == 1 else None for each in lines]


def _is_quoted(text: str, verdicts: Sequence[re.Match[str] | None], response: str) -> bool:
    """Whether the verdicts stand in the response too, together with the words that precede them."""
    read = [each for each in verdicts if each is not None]
    if not read:
        return False
    start, end = min(each.start() for each in read), max(each.end("label") for each in read)
    before = text[:start].split()[-4:]
    return bool(before) and " ".join([*before, *text[start:end].split()]) in " ".join(response.split())
