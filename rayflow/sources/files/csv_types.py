"""The columns of a CSV file that hold numbers or booleans, as `datasets` reads them.

The first 10,000 lines, or 4 MiB, decide a column's type. A column with a cell such as `007` or `3,5` stays text. In a
typed column, `NA`, `NaN` and `null` are None, and a later cell of another type stays text.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from functools import cached_property
from typing import Any, NamedTuple


class _Type(NamedTuple):
    pattern: re.Pattern[str]
    parse: Callable[[str], Any]


# Digits with a leading zero, or too many for an int64, are an identifier.
_WHOLE = "(?:0|[1-9][0-9]{0,17})"
_TYPES = (
    _Type(re.compile(f"[-+]?{_WHOLE}"), int),
    _Type(re.compile(rf"[-+]?(?:{_WHOLE}(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][-+]?[0-9]{{1,2}})?"), float),
    _Type(re.compile("true|false", re.I), lambda text: text.lower() == "true"),
)
_MISSING = frozenset(("", "NA", "N/A", "n/a", "#N/A", "<NA>", "NaN", "nan", "NULL", "null", "None"))


class ColumnTypes:
    """A column has a type if all of its cells in the file's first rows have it, or are missing.

    Args:
        first_rows: read at the first use, since most readers of a file need no types.
    """

    def __init__(self, first_rows: Iterable[Mapping[str, Any]]) -> None:
        self._first_rows = first_rows

    def typed_cells(self, row: Mapping[str, Any]) -> dict[str, Any]:
        """The values of a row's typed columns. A later cell that does not fit its column is not among them."""
        values: dict[str, Any] = {}
        for name, kind in self._types.items():
            if not isinstance(cell := row.get(name), str):
                continue
            if (text := cell.strip()) in _MISSING:
                values[name] = None
            elif kind.pattern.fullmatch(text):
                values[name] = kind.parse(text)
        return values

    @cached_property
    def _types(self) -> dict[str, _Type]:
        possible: dict[str, list[_Type]] = {}
        for row in self._first_rows:
            for name, cell in row.items():
                kinds = possible.get(name, _TYPES)
                if kinds and cell is not None and (text := cell.strip()) not in _MISSING:
                    possible[name] = [kind for kind in kinds if kind.pattern.fullmatch(text)]
            if len(possible) == len(row) and not any(possible.values()):
                break  # all columns are text
        return {name: kinds[0] for name, kinds in possible.items() if kinds}
