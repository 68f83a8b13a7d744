"""What kind of task a table holds, judged by its whole column of answers, and the reward that suits it."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any

from rayflow.core.formatting import count, percent
from rayflow.core.text import split_words
from rayflow.evaluation.classification import MAX_LABELS, is_closed
from rayflow.rewards.verifiers.gold import listed_in_text
from rayflow.rewards.verifiers.json_fields import json_object
from rayflow.sources.prompt_template import target_text

_SHORT_WORDS = 5
_MOST_LISTED = 30
_CODE = re.compile(
    r"""\s--?[A-Za-z]|[|{}\\`]|\$[({A-Za-z]|\w\(.*\)|[=<>]=|\w\s?=\s?[\w'"]|\s[~.]?/\w|(?i:\Aselect\s.*\sfrom\s)"""
)
"""Options, pipes, variables, calls, assignments, paths and SQL."""


@dataclass
class Answers:
    """Counts over the filled cells of a column.

    Attributes:
        shapes: cells that are an "object", a "list" of alternatives, a "list in text", "code" or "long".
        texts: how often each answer occurs; counting ends where there are too many for labels.
        longest: in bytes, which bound the tokens.
    """

    total: int = 0
    shapes: Counter[str] = field(default_factory=Counter)
    texts: Counter[str] = field(default_factory=Counter)
    longest: int = 0

    def add(self, value: Any) -> None:
        """Count one cell."""
        listed = listed_in_text(value)
        text = target_text(listed or value).strip()
        self.total += 1
        self.longest = max(self.longest, len(text.encode(errors="replace")))
        if len(self.texts) <= 4 * MAX_LABELS:
            self.texts[text] += 1
        self.shapes["object"] += json_object(text) is not None
        self.shapes["list"] += bool(listed) or isinstance(value, list)
        self.shapes["list in text"] += bool(listed)
        self.shapes["code"] += _CODE.search(text[:1000]) is not None
        self.shapes["long"] += len(split_words(text[:1000])) > _SHORT_WORDS

    def are_mostly(self, shape: str) -> bool:
        """Whether over half of the cells have this shape."""
        return 2 * self.shapes[shape] > self.total

    @property
    def labels(self) -> Counter[str]:
        """Each under its commonest spelling; "Billing." is "billing". Empty if the answers are no closed set."""
        spellings: dict[str, str] = {}
        labels: Counter[str] = Counter()
        for text, number in self.texts.most_common():
            labels[spellings.setdefault(_plain(text), text)] += number
        return labels if is_closed(len(labels), self.total) else Counter()


@dataclass(frozen=True)
class Task:
    """What `init` took a table for.

    Attributes:
        description: follows "The answers are".
        reward: its settings, without the column.
        labels: those that the prompt lists. The starting model could not know them.
        has_labels: the answers are a closed set, even if it is too large to list.
    """

    description: str
    reward: dict[str, Any]
    labels: tuple[str, ...] = ()
    has_labels: bool = False


def task_of(answers: Answers) -> Task:
    """The first kind that fits: JSON objects, labels, commands or code, free text, or short answers."""
    if answers.are_mostly("object"):
        return Task("JSON objects. Each field counts, in any order (F1).", {"kind": "json_fields"})
    alternatives = " Any item of a list counts as right, and the first one is trained." * bool(
        answers.shapes["list"]
    )
    exact = {"kind": "exact", "ignore_case": True, "ignore_punctuation": _has_no_symbols(answers.texts)}
    if labels := answers.labels:
        ((commonest, number),) = labels.most_common(1)
        told = f"{count(len(labels), 'label')}; {percent(number / answers.total, 0)} are '{commonest}'.{alternatives}"
        if len(labels) > _MOST_LISTED:
            return Task(
                f"{told} They are too many to list in each prompt, so the starting model cannot know them.",
                exact,
                has_labels=True,
            )
        return Task(told, exact, tuple(sorted(labels)), has_labels=True)
    if answers.are_mostly("code"):
        return Task(
            f"commands or code. Only the exact text counts, with its case and punctuation.{alternatives}",
            {"kind": "exact"},
        )
    if answers.are_mostly("long"):
        return Task(
            f"free text. Similarity to the reference counts (chrF++).{alternatives}", {"kind": "chrf"}
        )
    return Task(f"short texts. An exact match counts, in any case.{alternatives}", exact)


def _plain(text: str) -> str:
    return " ".join(text.casefold().split()).removesuffix(".")


def _has_no_symbols(texts: Iterable[str]) -> bool:
    """Whether punctuation can be ignored: no answer is like "C#", "A-" or ":)", and no two differ only in it."""
    distinct = set(map(_plain, texts))
    bare = {re.sub(r"(?![-.,/:]\d)[^\w\s]|_", "", text).strip() for text in distinct} - {""}
    return len(bare) == len(distinct) and not any(text.endswith(("#", "-", "*")) for text in distinct)
