"""What a model was trained to answer with: labels, or JSON. A generation marks all other responses."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any, Literal

from rayflow.core.options import Options
from rayflow.evaluation.classification import MAX_LABELS, is_closed

EMPTY, UNKNOWN_LABEL, OTHER_JSON = "empty response", "not a known label", "not the trained JSON"


class AnswerFormat(Options):
    """The valid responses. Any other response keeps its text, and gets an error.

    Attributes:
        labels: the known labels. If unset, any text.
        separator: a response is several labels, joined by this text.
        json_type: a response is a JSON "object" or "array". The `labels` then apply to the items of an array.
        known_keys: the keys that an object may have. If unset, any.
        required_keys: the keys that an object must have.
    """

    labels: tuple[str, ...] | None = None
    separator: str | None = None
    json_type: Literal["object", "array"] | None = None
    known_keys: tuple[str, ...] | None = None
    required_keys: tuple[str, ...] = ()

    def fault_of(self, response: str) -> str | None:
        text = response.strip()
        if not text:
            return EMPTY
        items = _items(text, self.separator)
        if self.json_type is not None:
            value = _parsed(text)
            if _json_type(value) != self.json_type:
                return OTHER_JSON
            if isinstance(value, dict):
                return (
                    None
                    if set(self.required_keys) <= value.keys() <= set(self.known_keys or value)
                    else OTHER_JSON
                )
            items = list(map(str, value))
        return None if self.labels is None or all(each in self.labels for each in items) else UNKNOWN_LABEL


@dataclass
class AnswerCounts:
    """What decides the format of some answers. The counts of several sets of answers add up.

    Attributes:
        types: "object", "array", or "" for an answer that is not JSON.
        parts: how many answers have each label, item or key. Counting ends above `MAX_LABELS` of them.
    """

    types: set[str] = field(default_factory=set)
    parts: Counter[str] = field(default_factory=Counter)
    total: int = 0

    @classmethod
    def of(cls, answers: Iterable[str], separator: str | None = None) -> AnswerCounts:
        """It stops reading once the answers are known to have no format."""
        counts = cls()
        for text in map(str.strip, answers):
            kind = _json_type(value := _parsed(text))
            counts.add([kind], set(map(str, value) if kind else _items(text, separator)), 1)
            if counts.is_free_text:
                break
        return counts

    def add(self, types: Iterable[str], parts: Iterable[str], total: int) -> None:
        """Count `total` more answers. `parts` may be a mapping to their counts."""
        self.types.update(types)
        self.total += total
        if len(self.parts) <= MAX_LABELS:
            self.parts.update(parts)

    @property
    def is_free_text(self) -> bool:
        """Further answers cannot change this."""
        return len(self.types) > 1 or ("" in self.types and len(self.parts) > MAX_LABELS)

    def format(self, separator: str | None = None) -> AnswerFormat:
        """The format that all the answers have."""
        if self.is_free_text:
            return AnswerFormat()
        names = tuple(sorted(self.parts))
        if self.types == {"object"}:
            required = tuple(name for name in names if self.parts[name] == self.total)
            keys = names if len(names) <= min(MAX_LABELS, self.parts.total() / 3) else None
            return AnswerFormat(json_type="object", known_keys=keys, required_keys=required)
        labels = names if is_closed(len(names), self.total) else None
        json_type: Literal["array"] | None = "array" if "array" in self.types else None
        return AnswerFormat(labels=labels, separator=separator, json_type=json_type)


def _items(text: str, separator: str | None) -> list[str]:
    return [each.strip() for each in text.split(separator)] if separator else [text]


def _parsed(text: str) -> Any:
    try:
        return json.loads(text) if text.startswith(("{", "[")) else None
    except (ValueError, RecursionError):
        return None


def _json_type(value: Any) -> str:
    return "object" if isinstance(value, dict) else "array" if isinstance(value, list) else ""
