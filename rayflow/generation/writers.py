"""Rows to CSV, JSON Lines or Parquet, a batch at a time."""

from __future__ import annotations

import codecs
import csv
import re
from collections.abc import Iterable, Iterator
from itertools import islice
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq

from rayflow.config import PromptSource
from rayflow.config.generate import GenerateConfig
from rayflow.errors import DataError
from rayflow.sources.files.locate import data_files, read_rows
from rayflow.sources.files.suffixes import form_of
from rayflow.sources.metadata import json_text

Row = dict[str, Any]
_BATCH_ROWS = 4096
_FORMULA = re.compile(r"[\t\r]|\s*(?![-+]\d+([.,]\d+)?\Z)[-+=@\uff0d\uff0b\uff1d\uff20]")
"""What a spreadsheet would run. A signed number is no formula."""


def write_table(config: GenerateConfig, rows: Iterable[Row], path: Path) -> None:
    """In the format of `config.output`."""
    if config.output.lower().endswith(".csv"):
        _write_csv(config, rows, path)
    elif config.output.lower().endswith(".parquet"):
        _write_parquet(config, rows, path)
    else:
        with path.open("w", encoding="utf-8") as file:
            file.writelines(json_text(row) + "\n" for row in rows)


def _write_csv(config: GenerateConfig, rows: Iterable[Row], path: Path) -> None:
    own, added = (
        list(dict.fromkeys(name for row in _table(config.prompts) for name in row)),
        config.added_columns,
    )
    # Excel reads UTF-8 only after a byte order mark, which other programs take for a part of the first name.
    encoding = "utf-8-sig" if _is_from_excel(config.prompts) else "utf-8"
    with path.open("w", encoding=encoding, errors="replace", newline="") as file:
        writer = csv.writer(file)
        writer.writerow([*own, *added])
        for row in rows:
            writer.writerow([*(_flat(row.get(name)) for name in own), *(_inert(row[name]) for name in added)])


def _is_from_excel(source: PromptSource) -> bool:
    first = data_files(source)[0]
    with first.open("rb") as file:
        return form_of(first.name) == "spreadsheet" or file.read(3).startswith(
            (codecs.BOM_UTF8, codecs.BOM_UTF16_LE)
        )


def _flat(value: Any) -> Any:
    return json_text(value) if isinstance(value, list | dict) else value


def _inert(value: Any) -> Any:
    return f"'{value}" if isinstance(value, str) and _FORMULA.match(value) else value


def _write_parquet(config: GenerateConfig, rows: Iterable[Row], path: Path) -> None:
    added = dict.fromkeys(config.added_columns, pa.string())
    if config.best:
        added[config.added_columns[1]] = pa.float64()
    try:
        schema = pa.schema([*_schema(config.prompts), *added.items()])
        with pq.ParquetWriter(path, schema) as writer:
            for batch in _batches(rows):
                writer.write_table(pa.Table.from_pylist(batch, schema))
    except (pa.ArrowException, OverflowError, UnicodeError) as error:
        raise DataError(
            f"The cells of {config.prompts.name} cannot be written as Parquet: {error}. The responses are stored: "
            "repeat the command with a .jsonl or .csv output."
        ) from None


def _schema(source: PromptSource) -> pa.Schema:
    files = data_files(source)
    if all(path.suffix == ".parquet" for path in files):
        schemas = [pq.read_schema(path) for path in files]
    else:
        schemas = [pa.schema(pa.array(batch).type) for batch in _batches(_table(source))]
    return pa.unify_schemas(schemas, promote_options="permissive")


def _table(source: PromptSource) -> Iterator[Row]:
    return (row.values for row in islice(read_rows(source), source.limit))


def _batches(rows: Iterable[Row]) -> Iterator[list[Row]]:
    rows = iter(rows)
    while batch := list(islice(rows, _BATCH_ROWS)):
        yield batch
