"""Checks read a table many times, each from its first row. Within `sharing_rows`, they share one parse of it."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from itertools import islice
from typing import Any, Generic, TypeVar

Row = TypeVar("Row", bound=tuple[Any, ...])
MAX_CHARACTERS = 64 << 20
"""Of all rows that are kept, as Python prints them. Rows beyond that are parsed again by each reader that needs them."""
_ROW_OVERHEAD = 200


class _Tables:
    def __init__(self) -> None:
        self.by_key: dict[Hashable, _Table[Any]] = {}
        self.room = MAX_CHARACTERS


class _Table(Generic[Row]):
    """The first rows, and the reader that has stopped after them; None once a caller has taken that reader over."""

    def __init__(self, read: Callable[[], Iterator[Row]]) -> None:
        self.first: list[Row] = []
        self.rest: Iterator[Row] | None = read()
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


def shared(key: Callable[[], Hashable], read: Callable[[], Iterator[Row]]) -> Iterator[Row]:
    """The rows of `read`, which are the same for the same key. Each ends with its values."""
    if (tables := _tables.get()) is None:
        return read()
    if (name := key()) not in tables.by_key:
        tables.by_key[name] = _Table(read)
    return _rows(tables, tables.by_key[name], read)


def _rows(tables: _Tables, table: _Table[Row], read: Callable[[], Iterator[Row]]) -> Iterator[Row]:
    place = 0
    while True:
        if place == len(table.first):
            if table.is_complete:
                return
            rest, table.rest = table.rest, None  # after an error, the next caller reads again and gets it too
            if rest is None or tables.room <= 0:
                yield from rest or islice(read(), place, None)
                return
            if (row := next(rest, None)) is None:
                table.is_complete = True
                return
            tables.room -= len(repr(row[-1])) + _ROW_OVERHEAD
            table.first.append(row)
            table.rest = rest
        yield table.first[place]
        place += 1
