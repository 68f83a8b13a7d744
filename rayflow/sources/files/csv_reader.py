"""Tables in text: CSV and TSV as spreadsheets and libraries write them, and as people type them.

People type quotes that are part of a text. Python's reader takes a quote at the beginning of a cell for one that goes
on to the next quote, however many rows lie between. Here a cell is quoted only if a quote closes it in front of a
separator or the end of a line.
"""

from __future__ import annotations

import csv
import re
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import lru_cache
from itertools import chain, dropwhile, repeat
from typing import Any, NamedTuple

from rayflow.sources import limits
from rayflow.sources.files.csv_types import ColumnTypes

SEPARATORS = (",", ";", "\t", "|")
_NONE = "\x1f"
"""Of a single column, whose texts may have commas that nobody has quoted: a sign that none of them has."""
_FIRST_LINES = 100
_FIRST_CHARACTERS = 16 << 20
_TYPED_LINES, _TYPED_CHARACTERS = 10_000, 4 << 20
"""The part of a file that decides its columns' types. `datasets` also takes the first 10,000 rows."""


class SheetRow(dict[str, Any]):
    """A row of a CSV file or a spreadsheet, which also keeps its cells and their names as pandas reads them."""

    __slots__ = ("cells", "is_empty", "names", "types")
    cells: Sequence[Any]
    is_empty: bool
    names: list[str]
    types: ColumnTypes | None  # a spreadsheet's cells have their own

    def as_written(self) -> dict[str, Any]:
        cells = chain(self.cells, repeat(""))
        return {name: None if cell == "" else cell for name, cell in zip(self.names, cells, strict=False)}


def _unique_names(cells: Sequence[Any]) -> list[str]:
    seen, names = Counter[str](), []
    for place, cell in enumerate(cells):
        name = str(cell) or f"Unnamed: {place}"
        names.append(f"{name}.{seen[name]}" if seen[name] else name)
        seen[name] += 1
    return names


def table_rows(file: Iterable[str]) -> Iterator[dict[str, Any]]:
    """The rows under their header's names; an empty cell is None.

    The separator is the one by which the first rows have the same number of cells: spreadsheets write semicolons where
    a comma is the decimal sign. Blank lines, and a title above the header, are no rows.

    Raises:
        csv.Error: a row has more cells than the header.
    """
    csv.field_size_limit(2**31 - 1)  # else a text of 128 KiB is an error
    lines = iter(file)
    first = _first_lines(lines, _FIRST_LINES, _FIRST_CHARACTERS)
    if first and (said := first[0].lstrip("\ufeff").strip().strip('"')).startswith("sep=") and len(said) == 5:
        separator, first = said[4], first[1:]  # Excel's own line, which says it
        width = _width(first, separator)[1]
    else:
        separator, width = _separator(first)
    first += _first_lines(lines, _TYPED_LINES, _TYPED_CHARACTERS)
    records = CsvRecords(chain(first, lines), separator)
    types = ColumnTypes(_sample_rows(first, separator, width))
    return named_rows(csv.reader(records, delimiter=separator), width, lambda: f"line {records.line}", types)


def _sample_rows(lines: Sequence[str], separator: str, width: int) -> Iterator[dict[str, Any]]:
    records = CsvRecords(lines, separator, is_sample=True)
    with suppress(csv.Error):  # it is raised, with its line, when that row is read
        yield from named_rows(csv.reader(records, delimiter=separator), width)


def _first_lines(lines: Iterator[str], num_lines: int, num_characters: int) -> list[str]:
    """The next lines; fewer where they are long. Blank lines before them do not count."""
    first: list[str] = []
    filled = length = 0
    while filled < num_lines and length < num_characters and (line := next(lines, None)) is not None:
        first.append(line)
        filled += bool(filled) or not line.isspace()
        length += len(line) if filled else 0
    return first


def _separator(lines: Sequence[str]) -> tuple[str, int]:
    """What separates the cells, and how many most rows have."""
    found = {each: _width(lines, each) for each in SEPARATORS}
    best = max(found, key=lambda each: found[each])
    share, width = found[best]
    return (best, width) if width > 1 and share > 0.5 else (_NONE, 1)


def _width(lines: Sequence[str], separator: str) -> tuple[float, int]:
    """The share of rows that have as many cells as most have, and that number; a single cell is no table."""
    records = CsvRecords(dropwhile(str.isspace, lines), separator, is_sample=True)
    widths = Counter(len(row) for row in csv.reader(records, delimiter=separator) if any(map(str.strip, row)))
    several = {width: number for width, number in widths.items() if width > 1}
    width = max(several, key=lambda width: (several[width], width), default=1)
    return several.get(width, 0) / max(1, widths.total()), width


def named_rows(
    rows: Iterable[Sequence[Any]],
    width: int,
    where: Callable[[], str] = lambda: "a row",
    types: ColumnTypes | None = None,
) -> Iterator[dict[str, Any]]:
    """Rows of cells under the names of the first one that is no title.

    Args:
        rows: each a list of cells; empty ones hold "".
        width: how many cells most rows have: a title stands alone above several columns, in the first one. (An index
            that pandas has written has no name, and the only other column may be beside it.)
        where: says which row was read last.
        types: of a CSV file's columns.

    Raises:
        csv.Error: a row has more cells than the header, or different ones under one name.
    """
    header: list[str] = []
    names: list[str] = []
    repeated: dict[str, list[int]] = {}
    is_spaced = False  # behind every separator, the header's too
    for cells in filter(None, rows):
        num_filled = sum(bool(str(cell).strip()) for cell in cells)
        if header and (num_filled or len(cells) > 1 or not cells[0]):
            written, cells = (
                cells,
                [cell if isinstance(cell, str | int | float) else str(cell) for cell in cells],
            )
            if any(str(cell).strip() for cell in cells[len(header) :]):
                raise csv.Error(f"{where()} has {len(cells)} cells, but the header has {len(header)}")
            if is_spaced:
                cells = [cells[0], *(str(cell).removeprefix(" ") for cell in cells[1:])]
            for name, places in repeated.items():
                if len({str(cells[place]) for place in places if place < len(cells)}) > 1:
                    raise csv.Error(
                        f"{len(places)} columns are named '{name}', and in {where()} they differ: rename one"
                    )
            named = zip(header, [*cells, *[""] * (len(header) - len(cells))], strict=False)
            row = SheetRow({name: None if cell == "" else cell for name, cell in named if name})
            row.cells, row.names, row.is_empty, row.types = written, names, not num_filled, types
            yield row
        elif num_filled > 1 or (num_filled and (width == 1 or not str(cells[0]).strip())):
            header, names = [str(cell).strip() for cell in cells], _unique_names(cells)
            is_spaced = len(cells) > 1 and all(str(cell).startswith(" ") for cell in cells[1:])
            found = defaultdict(list)
            for place, name in enumerate(header):
                found[name].append(place)
            repeated = {name: places for name, places in found.items() if name and len(places) > 1}


def read_header(line: str) -> list[str]:
    """The names in a line that might be a table's first one, by whichever separator it has most of."""
    separator = max(SEPARATORS, key=line.count)
    return [cell.strip().strip('"') for cell in line.lstrip("\ufeff").rstrip("\r\n").split(separator)]


class _Forms(NamedTuple):
    """How a line can go on, at the beginning of a record and within a quoted cell; and single cells."""

    closed: tuple[re.Pattern[str], re.Pattern[str]]
    opened: tuple[re.Pattern[str], re.Pattern[str]]
    cell: re.Pattern[str]


@lru_cache
def _forms(separator: str) -> _Forms:
    mark, end = re.escape(separator), r"[\r\n]*\Z"
    quoted = r'[^"]*+(?:""[^"]*+)*+'
    cell = rf'(?:"{quoted}"|(?! *")[^{mark}\r\n]*+)'
    closed = rf"(?:{mark}{cell})*+{end}"
    opened = rf'(?:{mark}{cell}(?={mark}))*+{mark}"{quoted}\Z'
    return _Forms(
        closed=(re.compile(f"{cell}{closed}"), re.compile(f'{quoted}"{closed}')),
        opened=(
            re.compile(rf'"{quoted}\Z|{cell}{opened}'),
            re.compile(rf'{quoted}\Z|{quoted}"{opened}'),
        ),
        cell=re.compile(
            rf' *"(?P<escaped>(?:[^"\\]|\\.|"")*+)" *(?={mark}|{end})|'
            rf' *"(?P<plain>[^{mark}\r\n]*)" *(?={mark}|{end})|(?P<bare>[^{mark}\r\n]*)'
        ),
    )


class CsvRecords:
    """Records that Python's reader reads as they are meant, one by one.

    Args:
        lines: of the table, with their ends.
        separator: between its cells.
        is_sample: the lines are a table's beginning, and may end within a record, which is then left out.

    Attributes:
        line: the number of the last line that was read.
    """

    def __init__(self, lines: Iterable[str], separator: str, is_sample: bool = False) -> None:
        self.line = 0
        self._lines, self._separator, self._is_sample = iter(lines), separator, is_sample
        self._forms = _forms(separator)
        self._again: deque[str] = deque()

    def __iter__(self) -> Iterator[str]:
        while (line := self._next()) is not None:
            if '"' not in line or self._forms.closed[0].match(line):
                yield line
            elif not self._forms.opened[0].match(line):
                yield self._quoted(line)
            elif (whole := self._whole(line)) is not None:
                yield whole

    def _next(self) -> str | None:
        line = self._again.popleft() if self._again else next(self._lines, None)
        self.line += line is not None
        return line

    def _whole(self, first: str) -> str | None:
        """A record of several lines; of one whose quote nothing closes within a row's limit, the first line."""
        parts, length = [first], len(first)
        while length < limits.MAX_ROW_CHARACTERS and (line := self._next()) is not None:
            parts.append(line)
            length += len(line)
            if '"' not in line:
                continue
            if self._forms.closed[1].match(line):
                return "".join(parts)
            if not self._forms.opened[1].match(line):
                break
        else:
            if self._is_sample:
                return None
        self._again.extendleft(reversed(parts[1:]))
        self.line -= len(parts) - 1
        return self._quoted(first)

    def _quoted(self, line: str) -> str:
        """A line whose quotes are a part of its texts, or are written in another way, as Python's reader wants it."""
        cells, at = [], 0
        while True:
            found = self._forms.cell.match(line, at)
            assert found is not None  # a bare cell may be empty
            if (escaped := found["escaped"]) is not None:
                text = escaped.replace('""', '"').replace('\\"', '"')
            else:
                text = found["bare"] if found["plain"] is None else found["plain"]
            cells.append('"' + text.replace('"', '""') + '"')
            at = found.end() + 1
            if line[found.end() : at] != self._separator:
                return self._separator.join(cells) + "\n"
