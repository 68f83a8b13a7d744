"""The input's own columns, with the names and types that pandas and Arrow give them.

Parquet output keeps the types and the pandas index of a Parquet or Arrow table, and the columns of partition
directories. A CSV's numbers and booleans get those types in the other formats.
"""

from __future__ import annotations

import datetime
import math
import re
from collections.abc import Callable, Iterable, Iterator
from functools import cached_property
from itertools import islice
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq

from rayflow.config import PromptSource
from rayflow.sources.files.csv_reader import SheetRow
from rayflow.sources.files.locate import data_files, read_rows
from rayflow.sources.files.number_formats import ErrorCell
from rayflow.sources.files.suffixes import form_of

Row = dict[str, Any]
_BATCH_ROWS = 4096
_INTEGER = re.compile(r"0|-?[1-9][0-9]{0,17}")
_DECIMAL = re.compile(r"-?(0|[1-9][0-9]{0,14})(\.[0-9]{1,20})?([eE][-+][0-9]{1,2})?")


class InputTable:
    """A generation's table."""

    def __init__(self, source: PromptSource) -> None:
        self._source = source
        self.files = data_files(source)
        self.form = form_of(self.files[0].name)

    def rows(self) -> Iterator[tuple[Row, bool]]:
        """Each row as the file has it, and whether all its cells are empty. Other readers skip such a row."""
        left = self._source.limit or math.inf
        for raw in read_rows(self._source, keeps_empty=True):
            row = raw.values
            is_empty = isinstance(row, SheetRow) and row.is_empty
            yield (row.as_written() if isinstance(row, SheetRow) else row), is_empty
            if not (left := left - (not is_empty)):
                return

    @cached_property
    def names(self) -> list[str]:
        has_header = len(self.files) == 1 and isinstance(next(read_rows(self._source)).values, SheetRow)
        return list(
            dict.fromkeys(name for row, _ in islice(self.rows(), 1 if has_header else None) for name in row)
        )

    def typed(self, row: Row) -> Row:
        """A CSV's row with numbers and booleans. A column stays text if that would change a cell, such as 007."""
        return row | {
            name: parse(row[name]) for name, parse in self._parsers.items() if row.get(name) is not None
        }

    def for_arrow(self, row: Row) -> Row:
        """`typed`. A spreadsheet gives a time of midnight as a date, which would not fit its column, like #N/A."""
        dates = (
            name for name, cell in row.items() if self.form == "spreadsheet" and type(cell) is datetime.date
        )
        errors = dict.fromkeys(name for name, cell in row.items() if isinstance(cell, ErrorCell))
        times = {name: datetime.datetime.combine(row[name], datetime.time()) for name in dates}
        return self.typed(row) | errors | times

    @cached_property
    def _parsers(self) -> dict[str, Callable[[str], Any]]:
        fitting: dict[str, list[Callable[[str], Any]]] = {}
        for row, _ in self.rows() if self.form == "CSV" else ():
            for name, cell in row.items():
                if cell is not None:
                    candidates = (
                        fitting.get(name, [_integer, _decimal, _boolean]) if isinstance(cell, str) else []
                    )
                    fitting[name] = [parse for parse in candidates if parse(cell) is not None]
        return {name: parsers[0] for name, parsers in fitting.items() if parsers}

    def schema(self) -> pa.Schema:
        """A Parquet or Arrow file's own, whose metadata has pandas' index. Other columns get their values' types."""
        stored = [
            _stored_schema(str(path))
            for path in self.files
            if path.suffix in (".parquet", ".arrow", ".feather")
        ]
        known = {name for schema in stored for name in schema.names}
        rows = ({k: v for k, v in self.for_arrow(row).items() if k not in known} for row, _ in self.rows())
        schema = pa.unify_schemas(stored or [pa.schema([])], promote_options="permissive")
        for batch in batches(rows) if len(stored) != 1 or set(self.names) - known else ():
            schema = pa.unify_schemas([schema, pa.schema(pa.array(batch).type)], promote_options="permissive")
        return schema


def batches(rows: Iterable[Row]) -> Iterator[list[Row]]:
    rows = iter(rows)
    while batch := list(islice(rows, _BATCH_ROWS)):
        yield batch


def _stored_schema(path: str) -> pa.Schema:
    with pa.memory_map(path) as file:
        magic = file.read_at(6, 0)
        if magic.startswith(b"PAR1"):
            return pq.read_schema(file)
        return (pa.ipc.open_file if magic == b"ARROW1" else pa.ipc.open_stream)(file).schema


def _integer(cell: str) -> int | None:
    return int(cell) if _INTEGER.fullmatch(cell) else None


def _decimal(cell: str) -> float | None:
    return float(cell) if _DECIMAL.fullmatch(cell) else None


def _boolean(cell: str) -> bool | None:
    return {"true": True, "false": False}.get(cell.lower())
