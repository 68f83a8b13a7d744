"""What a model was trained to answer with: labels, or JSON. A generation marks all other responses."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterable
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


def answer_format(answers: Iterable[str], separator: str | None = None) -> AnswerFormat:
    """The format that all trained answers have. It stops reading once they are known to have none."""
    types, parts, total = set[Any](), Counter[str](), 0
    for text in map(str.strip, answers):
        value, total = _parsed(text), total + 1
        types.add(_json_type(value))
        if len(parts) <= MAX_LABELS:
            parts.update(set(map(str, value) if _json_type(value) else _items(text, separator)))
        if len(types) > 1 or (None in types and len(parts) > MAX_LABELS):
            return AnswerFormat()
    names = tuple(sorted(parts))
    if types == {"object"}:
        required = tuple(name for name in names if parts[name] == total)
        keys = names if len(names) <= min(MAX_LABELS, parts.total() / 3) else None
        return AnswerFormat(json_type="object", known_keys=keys, required_keys=required)
    labels = names if is_closed(len(names), total) else None
    return AnswerFormat(labels=labels, separator=separator, json_type=next(iter(types), None))


def _items(text: str, separator: str | None) -> list[str]:
    return [each.strip() for each in text.split(separator)] if separator else [text]


def _parsed(text: str) -> Any:
    try:
        return json.loads(text) if text.startswith(("{", "[")) else None
    except (ValueError, RecursionError):
        return None


def _json_type(value: Any) -> str | None:
    return "object" if isinstance(value, dict) else "array" if isinstance(value, list) else None
