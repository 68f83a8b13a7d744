"""Paths into a row's objects and lists, such as `choices.0.message` or `scores.name=helpful.value`."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from functools import lru_cache
from typing import Any

from rayflow.sources.columns.conversations import stored_as_text
from rayflow.sources.columns.names import standard

MISSING = object()
"""The value at a path that a row lacks. A null is a value."""
INDEX = re.compile(r"-?\d+")
Steps = tuple[str, ...]


@lru_cache(maxsize=256)
def steps_of(path: str) -> Steps:
    """The keys and indices of a path. `a[0]` is `a.0`."""
    return tuple(re.sub(r"\[(-?\d+)\]", r".\1", path).split("."))


def columns_line(**columns: str) -> str:
    """The YAML that gives columns their roles, for a message to propose."""
    entries = (f"{role}: {json.dumps(column, ensure_ascii=False)}" for role, column in columns.items())
    return f"columns: {{{', '.join(entries)}}}"


def decoded(value: Any) -> Any:
    """The list or object that a cell holds as text; any other value unchanged."""
    parsed = stored_as_text(value) if isinstance(value, str) else None
    return value if parsed is None else parsed


def column_of(row: Mapping[str, Any], path: str) -> tuple[str | None, Steps]:
    """The column in which a path begins, and the steps into it."""
    if path in row:
        return path, ()
    return _first_key(row, steps_of(path))


def value_at(row: Mapping[str, Any], path: str) -> Any:
    """The value at a path, or `MISSING`."""
    column, steps = column_of(row, path)
    return MISSING if column is None else follow(row[column], steps)


def follow(value: Any, steps: Steps) -> Any:
    """The value after some steps, or `MISSING`. A key on a list gives that key's value in each item."""
    if not steps:
        return value
    value = decoded(value)
    if isinstance(value, dict):
        key, rest = _first_key(value, steps)
        return MISSING if key is None else follow(value[key], rest)
    if not isinstance(value, list):
        return MISSING
    if INDEX.fullmatch(steps[0]):
        index = int(steps[0])
        return follow(value[index], steps[1:]) if -len(value) <= index < len(value) else MISSING
    key, is_filter, wanted = steps[0].partition("=")
    if is_filter:
        matches = [item for item in value if str(follow(item, (key,))).lower() == wanted.lower()]
        return follow(matches, steps[1:]) if matches else MISSING
    items = [follow(item, steps) for item in value]
    if all(item is MISSING for item in items):
        return MISSING
    return [None if item is MISSING else item for item in items]


def _first_key(values: Mapping[str, Any], steps: Steps) -> tuple[str | None, Steps]:
    """The longest match comes first, because flattened exports have dots in their names."""
    for length in range(len(steps), 0, -1):
        name = ".".join(steps[:length])
        if name in values:
            return name, steps[length:]
        for key in values:
            if standard(str(key)) == standard(name):
                return key, steps[length:]
    return None, ()
