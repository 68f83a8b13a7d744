"""A Delta table as data. Its directory also holds deleted rows, so one version is copied to a Parquet file."""

from __future__ import annotations

import atexit
import shutil
import tempfile
from dataclasses import dataclass
from functools import cache
from itertools import chain
from pathlib import Path
from typing import Any
from urllib.parse import unquote

import pyarrow as pa
import pyarrow.parquet as pq

from rayflow.errors import DataError, MissingPackageError
from rayflow.sources.files.suffixes import form_of
from rayflow.storage.bucket.credentials import access_to
from rayflow.storage.bucket.path import Bucket
from rayflow.storage.paths import Place, as_place


@dataclass(frozen=True)
class DeltaVersion:
    """One version of a table, or of a partition such as `events/day=2026-11-20`."""

    root: Place
    partition: tuple[str, ...]
    version: int
    table_id: str

    @property
    def digest(self) -> str:
        return "/".join([self.table_id, str(self.version), *self.partition])


def delta_version(path: str, revision: str | None) -> DeltaVersion | None:
    """The named version, or the latest. None unless `path` is a Delta table. That of a refresh must be exported."""
    if not path or form_of(path):
        return None
    root, partition = as_place(path).expanduser().absolute(), list[str]()
    while "=" in root.name:
        root, partition = root.parent, [root.name, *partition]
    if not (root / "_delta_log").is_dir() or (root.parent / "refresh.json").is_file():
        return None
    if revision is not None and not revision.isdigit():
        raise DataError(
            f"'{path}' is a Delta table, so revision must be the number of a version, not '{revision}'."
        )
    table = _open(root, None if revision is None else int(revision))
    return DeltaVersion(root, tuple(partition), table.version(), table.metadata().id)


@cache
def snapshot(wanted: DeltaVersion) -> Path:
    """Its rows, in an order that a resumed job finds again. The copy lasts as long as this process."""
    from deltalake.exceptions import DeltaError

    directory = tempfile.mkdtemp(prefix="rayflow-delta-")
    atexit.register(shutil.rmtree, directory, ignore_errors=True)
    path, table = (
        Path(directory, f"{wanted.root.name}-version-{wanted.version}.parquet"),
        _open(wanted.root, wanted.version),
    )
    filters = [tuple(map(unquote, each.partition("="))) for each in wanted.partition]
    try:
        rows = _queried_rows(table, filters) if _needs_query(table) else _file_rows(table, filters)
        with pq.ParquetWriter(path, rows.schema) as writer:
            for batch in rows:
                writer.write_batch(batch)
    except (DeltaError, OSError, ValueError, pa.ArrowException) as error:
        raise DataError(
            f"Version {wanted.version} of the Delta table '{wanted.root}' cannot be read: {error}. Set revision to "
            "another version, or export the table to Parquet in another directory."
        ) from None
    return path


def _file_rows(table: Any, filters: list[tuple[str, ...]]) -> pa.RecordBatchReader:
    """In the order in which their files were written."""
    dataset, files = table.to_pyarrow_dataset(filters or None), pa.table(table.get_add_actions()).to_pydict()
    times = dict(zip(map(unquote, files["path"]), files["modification_time"], strict=True))
    fragments = sorted(dataset.get_fragments(), key=lambda each: (times.get(each.path, 0), each.path))
    batches = (each.to_batches(dataset.schema, batch_size=4096, batch_readahead=1) for each in fragments)
    return pa.RecordBatchReader.from_batches(dataset.schema, chain.from_iterable(batches))


def _needs_query(table: Any) -> bool:
    """deltalake's pyarrow reader refuses deletion vectors, and silently reads mapped columns as null."""
    is_mapped = table.metadata().configuration.get("delta.columnMapping.mode", "none") != "none"
    return is_mapped or bool(set(table.protocol().reader_features or ()) - {"timestampNtz"})


def _queried_rows(table: Any, filters: list[tuple[str, ...]]) -> pa.RecordBatchReader:
    """Sorted by all columns, because the query engine's own order varies."""
    from deltalake import QueryBuilder

    schema = pa.schema(table.schema().to_arrow())
    conditions = [_quoted(name, '"') + " = " + _quoted(value, "'") for name, _, value in filters]
    order = ", ".join(_quoted(name, '"') for name in schema.names)
    query = f"SELECT * FROM data WHERE {' AND '.join(conditions) or 'true'} ORDER BY {order}"
    return pa.RecordBatchReader.from_stream(QueryBuilder().register("data", table).execute(query)).cast(
        schema
    )


def _quoted(text: str, mark: str) -> str:
    return mark + text.replace(mark, 2 * mark) + mark


def _open(root: Place, version: int | None) -> Any:
    try:
        from deltalake import DeltaTable
        from deltalake.exceptions import DeltaError
    except ImportError:
        raise MissingPackageError.of("deltalake", f"The Delta table '{root}'", "refresh") from None
    options = access_to(root.scheme).storage_options() if isinstance(root, Bucket) else None
    try:
        return DeltaTable(str(root), version=version, storage_options=options)
    except (DeltaError, OSError) as error:
        raise DataError(
            f"The Delta table '{root}' cannot be opened: {error}. Check path and revision."
        ) from None
