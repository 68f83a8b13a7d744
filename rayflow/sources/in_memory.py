"""A table in memory: a pandas or Polars DataFrame, a `datasets.Dataset`, an Arrow table or a list of rows.

A job reads it from a file like any other data, so it is written once. Neither pandas nor datasets is imported here.
"""

from __future__ import annotations

import hashlib
from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

from rayflow.errors import DataError
from rayflow.sources.metadata import json_text
from rayflow.storage.inputs import store_input
from rayflow.storage.paths import Place

_LIBRARIES = ("pandas", "datasets", "pyarrow", "polars")
_SCALARS = ("string", "empty", "boolean", "date", "bytes")
"""What pandas calls the columns of Python objects that Arrow stores unchanged."""


def is_table_object(value: object) -> bool:
    """Whether a library's object holds rows."""
    is_collection = hasattr(value, "__len__") or hasattr(value, "__iter__")
    return is_collection and _library(value) is not None


def rows_of(table: Any, what: str) -> list[dict[str, Any]]:
    """The rows as dictionaries. `what` names the table in messages.

    Raises:
        DataError: it is empty, or no table.
    """
    content = _content(table, what)
    return content if isinstance(content, list) else content.to_pylist()


def as_row(value: Any) -> Any:
    """One row, also from a pandas Series such as `frame.iloc[0]`; None for a table."""
    if _is_pandas(value) and not hasattr(value, "columns") and value.index.inferred_type == "string":
        return _row(value.to_dict(), 1, "the table")
    return None if is_table_object(value) or isinstance(value, list | tuple) else value


def rows_with_responses(
    table: Any, responses: Any
) -> tuple[list[tuple[dict[str, Any], Any]], tuple[int, ...]]:
    """Each row with its list of responses, and the shape of `responses`: [p] or [p, n].

    Raises:
        DataError: the two do not fit.
    """
    rows = rows_of(table, "The table")
    if isinstance(responses, str) or len(given := list(responses)) != len(rows):
        raise DataError(
            f"The table has {len(rows):,} rows. Give one response, or one list of responses, for each row, such as "
            'table["response"].'
        )
    if not isinstance(given[0], list | tuple | np.ndarray):
        return [(row, [text]) for row, text in zip(rows, given, strict=True)], (len(rows),)
    for number, texts in enumerate(given, start=1):
        if not isinstance(texts, list | tuple | np.ndarray) or len(texts) != len(given[0]):
            raise DataError(f"Row {number} needs a list of {len(given[0])} responses, as row 1 has.")
    return list(zip(rows, given, strict=True)), (len(rows), len(given[0]))


def store_table(table: Any, runs_dir: Place, what: str) -> Place:
    """The file with these rows: Parquet, or JSON Lines for Python objects, whose types may differ between rows.

    Raises:
        DataError: as `rows_of`.
    """
    content, name = _content(table, what), what.removeprefix("prompts.").removesuffix(".path")
    name = "".join(each if each.isalnum() else "-" for each in name)
    if isinstance(content, list):
        data = "".join(f"{json_text(row)}\n" for row in content).encode()
        return store_input(runs_dir, _digest(data), f"{name}.jsonl", lambda path: path.write_bytes(data))[0]
    # A Parquet file names its writer's version, so its own hash would change with an upgrade of pyarrow.
    whole, stream = content.combine_chunks(), pa.BufferOutputStream()
    with pa.ipc.new_stream(stream, whole.schema) as writer:
        writer.write_table(whole)
    digest = _digest(stream.getvalue())
    return store_input(runs_dir, digest, f"{name}.parquet", lambda path: pq.write_table(whole, path))[0]


def with_columns(table: Any, columns: Mapping[str, list[Any]]) -> Any:
    """A copy of a table, of the same type, with further columns. A pandas Series becomes a DataFrame."""
    library = _library(table)
    if _is_pandas(table):
        return _frame(table).assign(**columns)
    if library == "polars" and hasattr(table, "columns"):
        return type(table)(with_columns(table.to_arrow(), columns))
    if isinstance(table, pa.Table) or hasattr(table, "add_column"):
        for name, cells in columns.items():
            table = (
                table.append_column(name, [cells]) if library == "pyarrow" else table.add_column(name, cells)
            )
        return table
    rows = rows_of(table, "data")
    return [row | {name: cells[index] for name, cells in columns.items()} for index, row in enumerate(rows)]


def _digest(data: Any) -> str:
    return hashlib.sha256(data).hexdigest()


def _library(value: object) -> str | None:
    packages = (kind.__module__.partition(".")[0] for kind in type(value).__mro__)
    return next((each for each in packages if each in _LIBRARIES), None)


def _content(table: Any, what: str) -> pa.Table | list[dict[str, Any]]:
    library, kind = _library(table), type(table).__name__
    if library == "datasets" and isinstance(table, Mapping):
        raise DataError(
            f"{what} is a {kind}. Choose a split, such as dataset[{next(iter(table), 'train')!r}]."
        )
    if isinstance(table, Mapping | str) or not hasattr(table, "__len__"):
        example = "list(dataset.take(1000))" if library == "datasets" else "a list of dictionaries"
        raise DataError(f"{what} is a {kind}. Pass a DataFrame, a datasets.Dataset or {example}.")
    if not len(table):
        raise DataError(f"{what} has no rows.")
    if _is_pandas(table):
        return _of_frame(_frame(table), what)
    if library == "datasets" and hasattr(table, "with_format") and table.format["type"] != "custom":
        table = table.with_format("arrow")[:]  # with the order and the selection of `shuffle` and `filter`
    elif library == "polars" and hasattr(table, "columns"):
        table = table.to_arrow()
    if isinstance(table, pa.Table):
        return table.replace_schema_metadata()
    rows = table.to_pylist() if library == "pyarrow" else table
    return [_row(each, number, what) for number, each in enumerate(rows, start=1)]


def _row(item: object, number: int, what: str) -> dict[str, Any]:
    if isinstance(item, Mapping):
        return {key: None if _is_missing(cell) else cell for key, cell in item.items()}
    if isinstance(item, str | Sequence | np.ndarray):  # a text, or a chat's messages
        return {"prompt": item}
    raise DataError(f"Row {number} of {what} is {item!r:.40}. A row is a dictionary of columns, or a prompt.")


def _is_missing(cell: object) -> bool:
    return type(cell).__name__ in ("NAType", "NaTType")


def _is_pandas(table: object) -> bool:
    """A DataFrame or a Series. The library's arrays are read like lists."""
    return _library(table) == "pandas" and hasattr(table, "iloc")


def _frame(table: Any) -> Any:
    return table if hasattr(table, "columns") else table.to_frame("prompt")


def _of_frame(frame: Any, what: str) -> pa.Table | list[dict[str, Any]]:
    """A named index is data, as after `set_index("id")`."""
    from pandas.api.types import infer_dtype

    if named := [name for name in frame.index.names if name is not None and name not in frame.columns]:
        frame = frame.reset_index(named)
    frame = frame.set_axis([str(name) for name in frame.columns], axis="columns")
    if twice := list(frame.columns[frame.columns.duplicated()]):
        raise DataError(f"{what} has two columns named '{twice[0]}'. Rename or drop one of them.")
    # Arrow would give every dictionary the keys of all others, and refuse numbers next to texts.
    if all(cells.dtype != object or infer_dtype(cells) in _SCALARS for _, cells in frame.items()):
        return pa.Table.from_pandas(frame, preserve_index=False).replace_schema_metadata()
    return [_row(each, number, what) for number, each in enumerate(frame.to_dict("records"), start=1)]
