"""Checks read a table many times, each from its first row. Within `sharing_rows`, they share one reader."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from itertools import islice
from typing import Any, Generic, TypeVar

Row = TypeVar("Row")
MAX_BYTES = 160 << 20
"""Of all rows that are kept, roughly. Each reader reads the later rows again."""
_ROW_BYTES = 700
"""What Python's objects add to a row's text."""


class _Tables:
    def __init__(self) -> None:
        self.by_key: dict[Hashable, _Table[Any]] = {}
        self.room = MAX_BYTES
        self.notes: dict[Hashable, dict[Any, Any]] = {}


class _Table(Generic[Row]):
    """The first rows, and the reader that has stopped after them; None once a caller has taken that reader over."""

    def __init__(self, rest: Iterator[Row]) -> None:
        self.first: list[Row] = []
        self.rest: Iterator[Row] | None = rest
        self.is_complete = False


_tables: ContextVar[_Tables | None] = ContextVar("tables", default=None)


@contextmanager
def sharing_rows() -> Iterator[None]:
    """The rows are freed at the end of the outermost block. Nobody may change them."""
    token = _tables.set(_tables.get() or _Tables())
    try:
        yield
    finally:
        _tables.reset(token)


def is_sharing() -> bool:
    """Whether the caller is within `sharing_rows`."""
    return _tables.get() is not None


def is_shared(key: Hashable) -> bool:
    """Whether `shared` has begun to read the rows of this key."""
    return (tables := _tables.get()) is not None and key in tables.by_key


def notes(key: Hashable) -> dict[Any, Any]:
    """A cache that lasts as long as the shared rows. Outside `sharing_rows`, each call gives an empty one."""
    return {} if (tables := _tables.get()) is None else tables.notes.setdefault(key, {})


def shared(
    key: Hashable,
    read: Callable[[], Iterator[Row]],
    length: Callable[[Row], int],
    max_rows: int | None = None,
) -> Iterator[Row]:
    """The rows of `read`, within `sharing_rows`.

    Args:
        key: the rows are the same for the same key.
        read: starts at the first row.
        length: of a row's text.
        max_rows: that are kept.
    """
    tables, place = _tables.get() or _Tables(), 0
    if key not in tables.by_key:
        tables.by_key[key] = _Table(read())
    table = tables.by_key[key]
    while True:
        if place == len(table.first):
            if table.is_complete:
                return
            rest, table.rest = table.rest, None  # after an error, the next caller reads again and gets it too
            if rest is None or tables.room <= 0 or place == max_rows:
                yield from rest or islice(read(), place, None)
                return
            if (row := next(rest, None)) is None:
                table.is_complete = True
                return
            tables.room -= length(row) + _ROW_BYTES
            table.first.append(row)
            table.rest = rest
        yield table.first[place]
        place += 1
