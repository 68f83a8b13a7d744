"""Rows to CSV, JSON Lines, Parquet or a workbook, a batch at a time.

In CSV, a response that a spreadsheet would run as a formula gets a leading apostrophe.
"""

from __future__ import annotations

import codecs
import csv
import re
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq

from rayflow.config.generate import GenerateConfig
from rayflow.errors import DataError
from rayflow.sources.files.number_formats import Formatted
from rayflow.sources.files.suffixes import form_of
from rayflow.sources.metadata import json_text
from rayflow.workflows.generation.columns import InputTable, Row, batches
from rayflow.workflows.generation.workbook import write_workbook

_FORMULA = re.compile(r"[\t\r]|\s*(?![-+]\d+([.,]\d+)?\Z)[-+=@\uff0d\uff0b\uff1d\uff20]")
"""What a spreadsheet would run. A signed number is no formula."""


def write_table(config: GenerateConfig, table: InputTable, rows: Iterable[Row], path: Path) -> None:
    """In the format of `config.output`."""
    name = config.output.lower()
    if name.endswith(".csv"):
        _write_csv(config, table, rows, path)
    elif name.endswith(".parquet"):
        _write_parquet(config, table, map(table.for_arrow, rows), path)
    elif name.endswith(".xlsx"):
        write_workbook([*table.names, *config.added_columns], map(table.typed, rows), path)
    else:
        with path.open("w", encoding="utf-8") as file:
            file.writelines(json_text(table.typed(row)) + "\n" for row in rows)


def _write_csv(config: GenerateConfig, table: InputTable, rows: Iterable[Row], path: Path) -> None:
    own, added = table.names, config.added_columns
    # Excel reads UTF-8 only after a byte order mark, which other programs take for a part of the first name.
    encoding = "utf-8-sig" if _is_from_excel(table.files[0]) else "utf-8"
    with path.open("w", encoding=encoding, errors="replace", newline="") as file:
        writer = csv.writer(file)
        writer.writerow([*own, *added])
        for row in rows:
            writer.writerow([*(_flat(row.get(name)) for name in own), *(_inert(row[name]) for name in added)])


def _is_from_excel(first: Path) -> bool:
    with first.open("rb") as file:
        return form_of(first.name) == "spreadsheet" or file.read(3).startswith(
            (codecs.BOM_UTF8, codecs.BOM_UTF16_LE)
        )


def _flat(value: Any) -> Any:
    if isinstance(value, Formatted):
        return value.text
    return json_text(value) if isinstance(value, list | dict) else value


def _inert(value: Any) -> Any:
    return f"'{value}" if isinstance(value, str) and _FORMULA.match(value) else value


def _write_parquet(config: GenerateConfig, table: InputTable, rows: Iterable[Row], path: Path) -> None:
    added = dict.fromkeys(config.added_columns, pa.string())
    added |= dict.fromkeys(config.number_columns, pa.float64())
    try:
        own = table.schema()
        schema = pa.schema([*own, *added.items()], own.metadata)
        with pq.ParquetWriter(path, schema) as writer:
            for batch in batches(rows):
                writer.write_table(pa.Table.from_pylist(batch, schema))
    except (pa.ArrowException, OverflowError, UnicodeError) as error:
        raise DataError(
            f"The cells of {config.prompts.name} cannot be written as Parquet: {error}. The responses are stored: "
            "repeat the command with a .jsonl or .csv output."
        ) from None
