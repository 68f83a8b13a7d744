"""Tables in text: CSV and TSV, parsed by Python's `csv` module.

The parser is strict. Otherwise a stray quote at the beginning of a cell would silently swallow every row up to the next
quote.

A cell that begins with a quote must end with one, and the quotes inside it are doubled, as spreadsheets and pandas
write them. Any other quoting is an error that names the line. A title line and empty rows are skipped.
"""

from __future__ import annotations

import csv
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import chain, repeat
from typing import Any

from rayflow.sources import limits
from rayflow.sources.columns.names import is_asked
from rayflow.sources.files.csv_types import ColumnTypes

SEPARATORS = (",", ";", "\t", "|")
_NONE = "\x1f"
"""Of a single column, whose texts may have commas that nobody has quoted: a sign that none of them has."""
_FIRST_LINES = 100
_FIRST_CHARACTERS = 16 << 20
_TYPED_LINES, _TYPED_CHARACTERS = 10_000, 4 << 20
"""The part of a file that decides its columns' types. `datasets` also takes the first 10,000 rows."""
_QUOTING = 'Enclose a cell that has quotes or separators in quotes, and double the quotes inside it, as in "Say ""hi"""'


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
        csv.Error: a cell is wrongly quoted or too long, or a row has more cells than the header.
    """
    csv.field_size_limit(2**31 - 1)  # else a text of 128 KiB is an error
    lines = iter(file)
    first = _first_lines(lines, _FIRST_LINES, _FIRST_CHARACTERS)
    if first and (said := first[0].lstrip("\ufeff").strip().strip('"')).startswith("sep=") and len(said) == 5:
        separator, first = said[4], ["\n", *first[1:]]  # Excel's own line, which says it
        width = _width(first, separator)[1]
    else:
        separator, width = _separator(first)
    first += _first_lines(lines, _TYPED_LINES, _TYPED_CHARACTERS)
    records = _Records(chain(first, lines), separator)
    types = ColumnTypes(_sample_rows(first, separator, width))
    return named_rows(records, width, lambda: f"line {records.line}", types)


class _Records:
    """The cells of each record.

    Attributes:
        line: the number of the line in which the current record begins.
    """

    def __init__(self, lines: Iterable[str], separator: str) -> None:
        self.line = 1
        self._lines, self._separator = lines, separator
        self._record: list[str] = []  # its lines
        self._length = 0

    def __iter__(self) -> Iterator[list[str]]:
        try:
            for cells in csv.reader(map(self._add, self._lines), delimiter=self._separator, strict=True):
                self._check_spaces(cells)
                yield cells
                self.line += len(self._record)
                self._record, self._length = [], 0
        except csv.Error as error:
            raise csv.Error(f"the row in line {self.line} is wrongly quoted ({error}). {_QUOTING}") from None

    def _add(self, line: str) -> str:
        self._record.append(line)
        self._length += len(line)
        if self._length > limits.MAX_ROW_CHARACTERS:
            raise csv.Error(f"no quote closes it within {limits.MAX_ROW_CHARACTERS >> 20} MiB")
        return line

    def _check_spaces(self, cells: list[str]) -> None:
        """After a space, the parser takes a cell's quotes for text, and splits the cell at its separators."""
        for cell in cells:
            if cell[:1] == " " and cell.lstrip(" ")[:1] == '"':
                is_enclosed = '"' + cell.replace('"', '""') + '"' in "".join(self._record)
                if not is_enclosed:
                    raise csv.Error("a space comes before the opening quote")


def _sample_rows(lines: Sequence[str], separator: str, width: int) -> Iterator[dict[str, Any]]:
    with suppress(csv.Error):  # it is raised, with its line, when that row is read
        yield from named_rows(_Records(lines, separator), width)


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
    """What separates the cells, and how many most rows have.

    `csv.Sniffer` fails on a single column, and takes the commas in a TSV file's texts for separators.

    Raises:
        csv.Error: the header names a prompt among several columns, but no separator fits the rows.
    """
    found = {each: _width(lines, each) for each in SEPARATORS}
    best = max(found, key=lambda each: found[each])
    share, width = found[best]
    if width > 1 and share > 0.5:
        return best, width
    header = read_header(next((line for line in lines if line.strip()), ""))
    if len(header) > 1 and any(map(is_asked, header)):
        raise csv.Error(
            f"the header has {len(header)} names, but most rows have not as many cells. {_QUOTING}"
        )
    return _NONE, 1


def _width(lines: Sequence[str], separator: str) -> tuple[float, int]:
    """The share of rows that have as many cells as most have, and that number; a single cell is no table."""
    # The last record is dropped: it is the added blank line, or a record that the end of the sample has truncated.
    *records, _ = csv.reader([*lines, "\n"], delimiter=separator)
    widths = Counter(len(cells) for cells in records if any(map(str.strip, cells)))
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
    is_plain = False  # each column has a name of its own
    for cells in filter(None, rows):
        if is_plain and len(cells) == len(header) and _are_filled_texts(cells):
            row = SheetRow(zip(header, cells, strict=True))
            row.cells, row.names, row.is_empty, row.types = cells, names, False, types
            yield row
            continue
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
            is_plain = all(header) and not (repeated or is_spaced)


def _are_filled_texts(cells: Sequence[Any]) -> bool:
    """Most rows are such, and need none of the repairs."""
    return set(map(type, cells)) == {str} and all(cells) and not cells[0].isspace()


def read_header(line: str) -> list[str]:
    """The names in a line that might be a table's first one, by whichever separator it has most of."""
    separator = max(SEPARATORS, key=line.count)
    return [cell.strip().strip('"') for cell in line.lstrip("\ufeff").rstrip("\r\n").split(separator)]
