"""What kind of task a table holds, judged by its whole column of answers, and the reward that suits it."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any, NamedTuple

from rayflow.core.formatting import count, percent
from rayflow.core.text import split_words
from rayflow.evaluation.classification import MAX_LABELS, is_closed
from rayflow.rewards.verifiers.gold import listed_in_text
from rayflow.rewards.verifiers.json_fields import json_object
from rayflow.sources.prompt_template import written_target

_SHORT_WORDS = 5
_STRAY_FRACTION = 0.02
_MOST_LISTED, _LONGEST_LIST = 30, 1200
"""Labels and characters. Canned replies are a closed set too."""
_SEPARATORS = (";", "|", ",")
_CODE = re.compile(
    r"""\s--?[A-Za-z]|[|{}\\`]|\$[({A-Za-z]|\w\(.*\)|[=<>]=|\w\s?=\s?[\w'"]|\s[~.]?/\w|(?i:\Aselect\s.*\sfrom\s)"""
)
"""Options, pipes, variables, calls, assignments, paths and SQL."""


class _Cell(NamedTuple):
    """What `Answers` counts of one cell; `items` are those of a JSON list."""

    text: str
    tokens: int
    all_tokens: int
    items: list[Any] | None
    shapes: list[str]


def _cell(value: Any) -> _Cell:
    listed, items = listed_in_text(value), json_object(value)
    text, whole = written_target(listed or value).strip(), written_target(value, True).strip()
    shapes = {
        "JSON list": isinstance(items, list),
        "empty list": text == "[]",
        "decimal": re.fullmatch(r"-?\d*\.\d+", text) is not None,
        "object": json_object(text) is not None,
        "list": bool(listed) or isinstance(value, list),
        "list in text": bool(listed),
        "code": _CODE.search(text[:1000]) is not None and not _is_prose(text),
        "long": len(split_words(text[:1000])) > _SHORT_WORDS,
    }
    found = [name for name, has_it in shapes.items() if has_it]
    return _Cell(
        text, _most_tokens(text), _most_tokens(whole), items if isinstance(items, list) else None, found
    )


_CACHED_CHARACTERS = 200
_short_cell = lru_cache(maxsize=1024)(_cell)
"""A column of labels repeats a few cells."""


@dataclass
class Answers:
    """Counts over the filled cells of a column.

    Attributes:
        shapes: cells that are an "object", a "list" of alternatives, a "list in text", "code" or "long".
        texts: how often each answer occurs; counting ends where there are too many for labels.
        longest, longest_list: of the first item and of the entire cell, as a generous number of tokens.
        items: how often each item of a list occurs.
    """

    total: int = 0
    shapes: Counter[str] = field(default_factory=Counter)
    texts: Counter[str] = field(default_factory=Counter)
    longest: int = 0
    longest_list: int = 0
    items: Counter[str] = field(default_factory=Counter)

    def add(self, value: Any) -> None:
        """Count one cell."""
        is_short = type(value) is str and len(value) <= _CACHED_CHARACTERS
        cell = _short_cell(value) if is_short else _cell(value)
        self.total += 1
        self.longest, self.longest_list = (
            max(self.longest, cell.tokens),
            max(self.longest_list, cell.all_tokens),
        )
        if len(self.items) <= MAX_LABELS and cell.items is not None:
            self.items.update({str(each) for each in cell.items if not isinstance(each, dict | list)})
            self.shapes["several"] += len(cell.items) != 1
        if len(self.texts) <= 4 * MAX_LABELS:
            self.texts[cell.text] += 1
        for shape in cell.shapes:
            self.shapes[shape] += 1

    def are_mostly(self, shape: str) -> bool:
        """Whether over half of the cells have this shape."""
        return 2 * self.shapes[shape] > self.total

    def is_common(self, number: int) -> bool:
        """Whether so many cells are more than a few stray ones."""
        return number > _STRAY_FRACTION * self.total

    @property
    def labels(self) -> Counter[str]:
        """Each under its commonest spelling; "Billing." is "billing". Empty if the answers are no closed set."""
        spellings: dict[str, str] = {}
        labels: Counter[str] = Counter()
        for text, number in self.texts.most_common():
            labels[spellings.setdefault(_plain(text), text)] += number
        return labels if is_closed(len(labels), self.total) else Counter()

    def joined_labels(self) -> tuple[str, list[str]] | None:
        """The separator and the labels, if cells join several. In "Paris, France", each part has its fixed place."""
        for separator in _SEPARATORS:
            cells = [[part.strip() for part in text.split(separator) if part.strip()] for text in self.texts]
            labels = {_plain(part): part for parts in reversed(cells) for part in parts}
            first, later = (
                {_plain(p) for parts in cells for p in parts[each]} for each in (slice(1), slice(1, None))
            )
            is_closed_set = is_closed(len(labels), self.texts.total()) and len(labels) <= len(cells)
            num_joined = sum(number for text, number in self.texts.items() if separator in text)
            are_joined = first & later and num_joined > _STRAY_FRACTION * self.texts.total()
            if is_closed_set and are_joined and not any(map(_is_prose, self.texts)):
                return separator, sorted(labels.values())
        return None


@dataclass(frozen=True)
class Task:
    """What `init` took a table for.

    Attributes:
        description: follows "The answers are".
        reward: its settings, without the column.
        labels: the closed set of the answers, if they have one. The starting model could not know them.
        request: how the prompt asks for them.
    """

    description: str
    reward: dict[str, Any]
    labels: tuple[str, ...] = ()
    request: str = "Reply with exactly one of"

    @property
    def lists_labels(self) -> bool:
        """Whether the labels fit into every prompt."""
        return 0 < len(self.labels) <= _MOST_LISTED and len(", ".join(self.labels)) <= _LONGEST_LIST


def task_of(answers: Answers) -> Task:
    """The first kind that fits: several labels, JSON, one label, commands or code, free text, or short answers."""
    has_lists = answers.is_common(answers.shapes["JSON list"])
    if has_lists and answers.shapes["several"] and is_closed(len(answers.items), answers.total):
        told = f"lists of {count(len(answers.items), 'label')}. Each item counts, in any order (F1)."
        request = "Reply with a JSON list of those that apply"
        return Task(told, {"kind": "json_fields"}, tuple(sorted(answers.items)), request)
    if answers.are_mostly("object"):
        return Task("JSON objects. Each field counts, in any order (F1).", {"kind": "json_fields"})
    # A question would have at least one right answer.
    if has_lists and answers.is_common(answers.shapes["empty list"]) and answers.items:
        return Task(
            "lists, some of them empty. Each item counts, in any order (F1).", {"kind": "json_fields"}
        )
    alternatives = (
        " Any item of a list counts as right, and the first one is trained; json_fields trains the entire list."
        * bool(answers.shapes["list"])
    )
    exact = {"kind": "exact", "ignore_case": True, "ignore_punctuation": _has_no_symbols(answers.texts)}
    if joined := answers.joined_labels():
        separator, names = joined
        told = f"sets of {count(len(names), 'label')}, joined by '{separator}'. The entire set counts, in any order."
        reward = exact | {"ignore_punctuation": _has_no_symbols(names), "separator": separator}
        return Task(told, reward, tuple(names), f"Reply with all that apply, separated by '{separator}'")
    if answers.are_mostly("decimal") and len(answers.texts) > _MOST_LISTED:
        return Task("numbers. Only an exact match counts, so round them to a few values.", {"kind": "exact"})
    if labels := answers.labels:
        ((commonest, number),) = labels.most_common(1)
        told = f"{count(len(labels), 'label')}; {percent(number / answers.total, 0)} are '{commonest}'.{alternatives}"
        return Task(told, exact, tuple(sorted(labels)))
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


def _most_tokens(text: str) -> int:
    """A byte takes at most one token. In a long text, the words take less than half as many as their letters."""
    size = len(text.encode(errors="replace"))
    return max(min(size, 64), size - sum(map(len, re.findall(r" ?[A-Za-z][a-z]+", text))) // 2)


def _is_prose(text: str) -> bool:
    """Sentences may hold placeholders, brackets and sums."""
    words = text[:1000].split()
    is_sentence = not text[:1].islower() and re.search(r"[\w)}][.!?](\s|\Z)", text) is not None
    return is_sentence and 2 * sum(word.strip(",.!?:'").isalpha() for word in words) >= len(words) > 3


def _plain(text: str) -> str:
    return " ".join(text.casefold().split()).removesuffix(".")


def _has_no_symbols(texts: Iterable[str]) -> bool:
    """Whether punctuation can be ignored: no answer is like "C#", "A-" or ":)", and no two differ only in it."""
    distinct = set(map(_plain, texts))
    bare = {re.sub(r"(?![-.,/:]\d)[^\w\s]|_", "", text).strip() for text in distinct} - {""}
    return len(bare) == len(distinct) and not any(text.endswith(("#", "-", "*")) for text in distinct)
