"""A Delta table as data. Its directory also holds deleted rows, so one version is copied to a Parquet file.

The copy is in TMPDIR. A job keeps the version of its first start, and a refresh takes the latest every night. A
partition can be read alone. The table's log decides which rows and partitions exist, so a delete is a correction of
that day, and a compaction is none.

Rows come in the order in which their files were written. A table with column mapping by id is sorted by its columns,
in memory.
"""

from __future__ import annotations

import atexit
import shutil
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache
from itertools import chain
from pathlib import Path
from typing import Any
from urllib.parse import unquote

import numpy as np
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

    @property
    def filters(self) -> list[tuple[str, ...]]:
        """Its partition, as deltalake takes it. That has an empty text for null."""
        cells = (each.replace("=__HIVE_DEFAULT_PARTITION__", "=").partition("=") for each in self.partition)
        return [tuple(map(unquote, each)) for each in cells]


def delta_version(path: str, revision: str | None) -> DeltaVersion | None:
    """The named version, or the latest. None unless `path` is a Delta table. That of a refresh must be exported."""
    if not path:
        return None
    root, partition = as_place(path).expanduser().absolute(), list[str]()
    if form_of(path) and root.is_file():
        return None
    while "=" in root.name and not (root / "_delta_log").is_dir():
        root, partition = root.parent, [root.name, *partition]
    if not (root / "_delta_log").is_dir() or (root.parent / "refresh.json").is_file():
        return None
    if revision is not None and not revision.isdigit():
        raise DataError(
            f"'{path}' is a Delta table, so revision must be the number of a version, not '{revision}'."
        )
    table = _open(root, None if revision is None else int(revision))
    return DeltaVersion(root, tuple(partition), table.version(), table.metadata().id)


def log_state(wanted: DeltaVersion) -> list[str]:
    """What the log has for these rows, without reading them: it changes if they do. It is empty without any file."""
    table = _open(wanted.root, wanted.version)
    files = sorted(_logged_files(table, wanted))
    has_vectors = "deletionVectors" in (table.protocol().reader_features or ())
    deleted = {name: int((~kept).sum()) for name, kept in _kept_rows(table).items()} if has_vectors else {}
    return [f"{name} {deleted.get(name, 0)}" for name in files]


def _logged_files(table: Any, wanted: DeltaVersion) -> dict[str, dict[str, Any]]:
    """The partition's add actions by file name, oldest first. A file's name is unique, wherever it lies."""
    from deltalake.exceptions import DeltaError

    try:
        own = set(map(_name, table.file_uris(wanted.filters or None)))
    except (DeltaError, ValueError) as error:
        columns = ", ".join(table.metadata().partition_columns) or "none"
        raise DataError(
            f"The Delta table '{wanted.root}' has no partition {'/'.join(wanted.partition)}: {error}. Its partition "
            f"columns: {columns}."
        ) from None
    actions = sorted(
        pa.table(table.get_add_actions()).to_pylist(),
        key=lambda each: (each["modification_time"], each["path"]),
    )
    return {_name(each["path"]): each for each in actions if _name(each["path"]) in own}


def _name(uri: str) -> str:
    return unquote(uri.rpartition("/")[2])


def _kept_rows(table: Any) -> dict[str, np.ndarray]:
    """For each file with a deletion vector, [rows] bool. The rows after its end are kept."""
    vectors = pa.RecordBatchReader.from_stream(table.deletion_vectors())
    return {
        _name(path.as_py()): kept.values.to_numpy(zero_copy_only=False)
        for batch in vectors
        for path, kept in zip(batch["filepath"], batch["selection_vector"], strict=True)
    }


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
    files = _logged_files(table, wanted)
    try:
        if not _needs_query(table):
            rows = _file_rows(table, wanted.filters)
        elif _has_only_known_features(table):
            rows = _mapped_rows(table, wanted.root, files)
        else:
            rows = _queried_rows(table, wanted.filters)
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


def _has_only_known_features(table: Any) -> bool:
    known = {"timestampNtz", "deletionVectors", "columnMapping", "v2Checkpoint", "vacuumProtocolCheck"}
    known |= {"variantType"} if "variant" not in table.schema().to_json() else set()
    is_by_id = table.metadata().configuration.get("delta.columnMapping.mode") == "id"
    return known.issuperset(table.protocol().reader_features or ()) and not is_by_id


def _mapped_rows(table: Any, root: Place, files: dict[str, dict[str, Any]]) -> pa.RecordBatchReader:
    """File by file, under the columns' own names and without deleted rows. deltalake's query keeps no order."""
    from deltalake.fs import DeltaStorageHandler
    from pyarrow import dataset, fs

    schema, masks = pa.schema(table.schema().to_arrow()), _kept_rows(table)
    physical = pa.schema(map(_physical, schema))
    storage = fs.PyFileSystem(DeltaStorageHandler(str(root), options=_storage_options(root)))

    def batches() -> Iterator[pa.RecordBatch]:
        for name, action in files.items():
            file = dataset.ParquetFileFormat().make_fragment(unquote(action["path"]), storage)
            partition, mask = action.get("partition") or {}, masks.get(name, np.ones(0, bool))
            for batch in file.to_batches(physical, batch_size=4096, batch_readahead=1):
                columns = [
                    pa.repeat(partition[field.name], len(batch)).cast(field.type)
                    if field.name in partition
                    else column.view(field.type)
                    for field, column in zip(schema, batch.columns, strict=True)
                ]
                kept, mask = mask[: len(batch)], mask[len(batch) :]
                kept = np.pad(kept, (0, len(batch) - len(kept)), constant_values=True)
                yield pa.record_batch(columns, schema=schema).filter(kept)

    return pa.RecordBatchReader.from_batches(schema, batches())


def _physical(field: pa.Field) -> pa.Field:
    """The field as the files have it, at any depth."""
    kind = field.type
    if pa.types.is_struct(kind):
        kind = pa.struct(map(_physical, kind))
    elif pa.types.is_map(kind):
        kind = pa.map_(_physical(kind.key_field), _physical(kind.item_field))
    elif pa.types.is_list(kind):
        kind = pa.list_(_physical(kind.value_field))
    name = (field.metadata or {}).get(b"delta.columnMapping.physicalName", field.name.encode())
    return pa.field(name.decode(), kind, field.nullable)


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


def _storage_options(root: Place) -> dict[str, str] | None:
    return access_to(root.scheme).storage_options() if isinstance(root, Bucket) else None


def _open(root: Place, version: int | None) -> Any:
    try:
        from deltalake import DeltaTable
        from deltalake.exceptions import DeltaError
    except ImportError:
        raise MissingPackageError.of("deltalake", f"The Delta table '{root}'", "refresh") from None
    try:
        return DeltaTable(str(root), version=version, storage_options=_storage_options(root))
    except (DeltaError, OSError) as error:
        raise DataError(
            f"The Delta table '{root}' cannot be opened: {error}. Check path and revision."
        ) from None
