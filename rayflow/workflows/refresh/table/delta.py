"""The preference table: a Delta table whose every version is one whole refresh. The only user of `deltalake`.

One row is one prompt with its whole group. A refresh is one entry of the Delta log: files with rows that go
are left behind, files with new rows come in, all others stay, and a reader sees all of it or nothing. The
entry carries the name of the attempt as a transaction marker, by which a restarted refresh knows that it has
been written. Memory is bounded by one row group of each partition that is being written, and a file none of
whose rows changes is not touched.
"""

from __future__ import annotations

import contextlib
import json
import re
import secrets
import time
from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import dataclass, field, replace
from functools import wraps
from itertools import groupby
from operator import itemgetter
from typing import Any, Concatenate, ParamSpec, TypeVar

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
from pyarrow.fs import LocalFileSystem, SubTreeFileSystem

from rayflow.core.rows import (
    Accepted,
    Encoded,
    Episodes,
    Example,
    Float32s,
    Int32s,
    Lengths,
    PreferencePairs,
    Prompt,
    Scores,
    Thoughts,
    Tokens,
    num_sampled,
)
from rayflow.core.schema import from_table, schema_of, view
from rayflow.errors import ArtifactError, BucketError, BusyError, MissingPackageError, RayflowError
from rayflow.pipeline.stages.base import read_rows, read_table
from rayflow.storage.artifact import Artifact, each_shard
from rayflow.storage.bucket.client import permanent_error
from rayflow.storage.bucket.credentials import access_to
from rayflow.storage.bucket.outage import Attempts
from rayflow.storage.bucket.path import Bucket
from rayflow.storage.files import replacing, sync
from rayflow.storage.paths import Place, names_in
from rayflow.workflows.refresh.folder import SUMMARIES
from rayflow.workflows.refresh.table.examples import group_columns
from rayflow.workflows.refresh.table.recipe import STAGES, Recipe
from rayflow.workflows.refresh.table.row_index import RowIndex

BATCH_ROWS = 256
"""A row is a whole group, tens of kilobytes: this bounds what is held while a version is read."""

PROVENANCE = ("content", "policy", "sampling", "reward", "selection", "date", "attempt")
"""Content hash of the prompt, the four parts of the recipe, and the day and the try that computed the row."""

PARTITIONS = ("date", "policy")

FILE = "__filename"
"""Arrow's name for a row's data file, as a column."""

GROUP_ROWS = 512
FILE_ROWS = 8 * GROUP_ROWS
"""A row is a whole group, tens of kilobytes: a row group is some 10 MB, a file, which readers take whole, under 100."""

Partition = tuple[str, ...]

_PARTITION = itemgetter(1)
_KEPT_SECONDS = 30


Arguments = ParamSpec("Arguments")
Result = TypeVar("Result")
_STORE_ERROR = re.compile(r"Generic (S3|GCS|MicrosoftAzure) error|Error performing \w+")
"""deltalake raises `OSError` or one of its own errors for a failed request; only the message tells."""


def _is_store_error(error: Exception) -> bool:
    is_answer = isinstance(error, FileNotFoundError | RayflowError) or "404 Not Found" in str(error)
    return not is_answer and _STORE_ERROR.search(str(error)) is not None


def _wait_after(error: Exception, folder: Place, attempts: Attempts) -> None:
    """Return when a call that failed in an outage is due again; raise any other error.

    deltalake's own retries stay short: it holds the GIL while it waits, which would stop the heartbeat.
    """
    if not (isinstance(folder, Bucket) and _is_store_error(error)):
        raise error
    if sentence := permanent_error(str(folder), str(error)):
        raise BucketError(sentence) from None
    attempts.failed(str(error))


def _retried(
    method: Callable[Concatenate[PreferenceTable, Arguments], Result],
) -> Callable[Concatenate[PreferenceTable, Arguments], Result]:
    """Wait out a bucket's outage, for a method that can be repeated."""

    @wraps(method)
    def retried(table: PreferenceTable, /, *args: Arguments.args, **kwargs: Arguments.kwargs) -> Result:
        attempts = Attempts(str(table.folder))
        while True:
            try:
                result = method(table, *args, **kwargs)
            except Exception as error:
                _wait_after(error, table.folder, attempts)
            else:
                attempts.answered()
                return result

    return retried


class PreferenceTable:
    """The table in a folder; every call looks at the log anew, unless it only reads the rows of a version."""

    def __init__(self, folder: Place) -> None:
        self.folder = folder
        self._last_read: tuple[int, float, Any] | None = None

    @_retried
    def create(self) -> None:
        """An empty table, if there is none yet. Its log is kept for good: it is what makes versions readable."""
        delta = _deltalake()
        if not self.exists:
            delta.DeltaTable.create(
                str(self.folder),
                schema=SCHEMA,
                partition_by=list(PARTITIONS),
                mode="ignore",
                storage_options=self._storage_options(),
                configuration={
                    "delta.enableExpiredLogCleanup": "false",
                    "delta.logRetentionDuration": "interval 36500 days",
                },
            )

    @property
    def exists(self) -> bool:
        """Whether there is a table."""
        return any(name.endswith(".json") for name in names_in(self.folder / "_delta_log"))

    def _storage_options(self) -> dict[str, str] | None:
        return access_to(self.folder.scheme).storage_options() if isinstance(self.folder, Bucket) else None

    @property
    @_retried
    def head(self) -> int:
        """The newest version that a refresh wrote, promoted or not; 0, which is empty, before the first.

        The log counts clean-ups too, which change no row.
        """
        return next((e["version"] for e in self._open().history() if "rayflow.attempt" in e), 0)

    def batches(
        self,
        version: int,
        columns: Collection[str] | None = None,
        where: pc.Expression | None = None,
        ids: Collection[str] | None = None,
        files: Collection[str] | None = None,
    ) -> Iterator[pa.RecordBatch]:
        """The rows of a version, in no particular order, a bounded number at a time.

        Args:
            version: which.
            columns: names, or `FILE`; all if None. No other column is read from disk.
            where: only rows for which this holds.
            ids: only the rows of these prompts. Row groups without any are not read.
            files: only the rows of these `data_files`.

        Raises:
            ArtifactError: no such version, or retention removed its data.
        """
        names = list(SCHEMA.names if columns is None else columns)
        attempts, given = Attempts(str(self.folder)), 0
        data = self._dataset(version)
        if files is not None:
            data = _of_files(data, [each for each in data.get_fragments() if each.path in files])
        while True:
            try:
                seen = 0  # after an outage the scan starts over, in the same order
                for batch in self._scan(data, names, where, ids):
                    seen += batch.num_rows
                    if seen > given:
                        attempts = Attempts(str(self.folder))
                        attempts.answered()
                        yield batch.slice(batch.num_rows - (seen - given))
                        given = seen
                return
            except FileNotFoundError:
                raise ArtifactError(
                    f"Version {version} of {self.folder} cannot be read any more: retention removed its data."
                ) from None
            except Exception as error:
                _wait_after(error, self.folder, attempts)

    def _scan(
        self, data: Any, names: list[str], where: pc.Expression | None, ids: Collection[str] | None
    ) -> Iterator[pa.RecordBatch]:
        """Arrow's own filter of ids would read every column of every row, and search the ids for each row group."""
        size = GROUP_ROWS if names == ["prompt_id"] else BATCH_ROWS
        settings = {"filter": where, "batch_size": size, "batch_readahead": 1, "fragment_readahead": 1}
        if ids is None:
            yield from data.to_batches(columns=names, **settings)
        elif wanted := set(ids):
            part = _of_files(data, self._index(data).row_groups_with(wanted))
            for batch in part.to_batches(columns=list({*names, "prompt_id"}), **settings):
                is_wanted = [key in wanted for key in batch["prompt_id"].to_pylist()]
                yield batch.select(names).filter(pa.array(is_wanted, pa.bool_()))

    def _index(self, data: Any) -> RowIndex:
        return RowIndex(self.folder.parent / SUMMARIES / "ids.parquet", list(data.get_fragments()))

    def ids(
        self,
        version: int,
        where: pc.Expression | None = None,
        among: Collection[str] | None = None,
        files: Collection[str] | None = None,
    ) -> set[str]:
        """The prompts of some `batches`."""
        batches = self.batches(version, ["prompt_id"], where, among, files)
        return {key for batch in batches for key in batch[0].to_pylist()}

    def lost_ids(self, old: int, new: int) -> set[str]:
        """The prompts of one version that another lacks. The files that both have cannot hold any."""
        gone, added = self.changed_files(old, new)
        return self.ids(old, files=gone) - self.ids(new, files=added)

    def changed_files(self, old: int, new: int) -> tuple[set[str], set[str]]:
        """The `data_files` that only the old version has, and those that only the new one has."""
        before, after = self.data_files(old).keys(), self.data_files(new).keys()
        return before - after, after - before

    def prompts(
        self, version: int, ids: Collection[str] | None = None, files: Collection[str] | None = None
    ) -> Iterator[Prompt]:
        """The prompts of some `batches`."""
        for batch in self.batches(version, schema_of(Prompt).names, ids=ids, files=files):
            for prompt in from_table(pa.Table.from_batches([batch]), Prompt):
                yield prompt if prompt.metadata else replace(prompt, metadata="")  # null in older rows

    @_retried
    def _dataset(self, version: int) -> Any:
        """The last one is kept, for callers that read file by file. A bucket's credentials expire, so not for long."""
        last = self._last_read
        if last is None or last[0] != version or time.monotonic() - last[1] > _KEPT_SECONDS:
            last = self._last_read = version, time.monotonic(), self._opened_dataset(version)
        return last[2]

    def _opened_dataset(self, version: int) -> Any:
        # deltalake's own file system goes through Python, which costs milliseconds for each of a year's files.
        is_local = not isinstance(self.folder, Bucket)
        files = SubTreeFileSystem(str(self.folder.absolute()), LocalFileSystem()) if is_local else None
        # The columns that an older version lacks are null.
        return self._open(version).to_pyarrow_dataset(schema=SCHEMA, filesystem=files)

    @_retried
    def num_rows(self, version: int) -> int:
        """Rows of a version, from the log alone."""
        return self._open(version).count()

    @_retried
    def data_files(self, version: int) -> dict[str, int]:
        """The data files of a version, by their paths below the table's directory, with their numbers of rows."""
        known = pa.table(self._open(version).get_add_actions(flatten=True)).to_pydict()
        return dict(zip(known["path"], known.get("num_records", []), strict=True))

    @_retried
    def last_day(self, version: int) -> str:
        """The latest day on which a row of a version was computed, from the log alone."""
        return max(part.values["date"] for part in _parts(self._open(version)).values())

    def stored_rows(self, columns: list[str]) -> Iterator[tuple[str, dict[str, Any]]]:
        """The rows of all data files, whichever version they belong to, each with its file's path."""
        for path in self.folder.glob("date=*/policy=*/*.parquet"):
            name = "/".join(str(path).split("/")[-3:])
            with path.open("rb") as source:
                try:
                    file = pq.ParquetFile(source)
                except pa.ArrowInvalid:  # see `unfinished_files`
                    continue
                for batch in file.iter_batches(BATCH_ROWS, columns=columns):
                    yield from ((name, dict.fromkeys(columns) | row) for row in batch.to_pylist())

    def unfinished_files(self) -> Iterator[Place]:
        """What interrupted writes have left: files without a footer, whose rows cannot be searched."""
        in_use = set(self.data_files(self.head))
        for path in self.folder.glob("date=*/policy=*/*.parquet"):
            try:
                with path.open("rb") as source:
                    pq.read_metadata(source)
            except pa.ArrowInvalid:
                if "/".join(str(path).split("/")[-3:]) not in in_use:
                    yield path

    def replace(
        self,
        removed: Collection[str],
        rows: Iterable[pa.Table],
        attempt: str,
        source: int | None = None,
    ) -> int:
        """Make a version of the table without some rows, and with new ones.

        Args:
            removed: ids of the prompts whose rows go.
            rows: new rows, of prompts whose rows do not stay.
            attempt: the marker that goes with it, and a part of the new files' names.
            source: the version whose rows stay; None is the newest. Its files are added again, not copied.

        Returns:
            The version's number.

        Raises:
            BusyError: somebody else wrote meanwhile; nothing of this is in the table.
        """
        delta = _deltalake()
        self._add_columns()
        table = self._open()
        writer = PartWriter(self.folder, attempt)
        present = _parts(table)
        offered = present if source is None else _parts(self._open(source))
        paths = self._files_with(table.version() if source is None else source, removed)
        keep_rows(self.folder, [(path, offered[path].partition) for path in paths], removed, writer)
        staying = offered.keys() - paths
        writer.write(rows)
        now = now_ms()
        added = [
            delta.transaction.AddAction(p.path, p.size, p.values, now, True, p.stats)
            for p in (*(offered[path] for path in sorted(staying - present.keys())), *writer.close())
        ]
        gone = [
            delta.transaction.RemoveAction(path, True, now, None, part.values)
            for path, part in present.items()
            if path not in staying
        ]
        marker = delta.Transaction(app_id=_app(attempt), version=1, last_updated=now)
        properties = delta.CommitProperties(
            custom_metadata={"rayflow.attempt": attempt},
            app_transactions=[marker],
            max_commit_retries=0,  # the entry goes right after the version that was read, or nowhere
        )
        self._commit(table.version(), [*added, *gone], properties, attempt)
        version = self.written(attempt)
        assert version is not None
        self._store_index(version)
        return version

    def _files_with(self, version: int, ids: Collection[str]) -> list[str]:
        batches = self.batches(version, [FILE], ids=ids)
        return sorted({path for batch in batches for path in batch[0].unique().to_pylist()})

    @_retried
    def _store_index(self, version: int) -> None:
        self._index(self._dataset(version)).store()

    @_retried
    def _commit(self, after: int, actions: list[Any], properties: Any, attempt: str) -> None:
        """Write the entry behind a version. It is opened anew, because credentials may expire during an outage."""
        try:
            self._open(after).create_write_transaction(
                actions, "append", SCHEMA, list(PARTITIONS), commit_properties=properties
            )
        except _deltalake().exceptions.CommitFailedError as error:
            # Where a bucket's answer was lost, the next try has met this very entry.
            if self.written(attempt) is not None:
                return
            if _is_store_error(error):
                raise
            raise BusyError(f"Another process wrote to {self.folder} meanwhile ({error}).") from error

    @_retried
    def _add_columns(self) -> None:
        """Those that the table does not have yet."""
        table = self._open()
        known = {field.name for field in table.schema().fields}
        if new := [field for field in SCHEMA if field.name not in known]:
            table.alter.add_columns(_deltalake().Schema.from_arrow(pa.schema(new)).fields)

    @_retried
    def written(self, attempt: str) -> int | None:
        """The version that an attempt wrote; None if it has not."""
        table = self._open()
        if table.transaction_version(_app(attempt)) is None:
            return None
        entries: list[dict[str, Any]] = table.history()
        return next(e["version"] for e in entries if e.get("rayflow.attempt") == attempt)

    @_retried
    def versions_by_attempt(self) -> dict[str, int]:
        """The version that each attempt wrote."""
        return {e["rayflow.attempt"]: e["version"] for e in self._open().history() if "rayflow.attempt" in e}

    @_retried
    def attempt_of(self, version: int) -> str | None:
        """The attempt that wrote a version; None of the empty one, and of a clean-up."""
        entries: list[dict[str, Any]] = self._open().history()
        return next((e.get("rayflow.attempt") for e in entries if e["version"] == version), None)

    @_retried
    def vacuum(self, keep: Collection[int], grace_hours: int) -> int:
        """Delete the data files that none of these versions, nor the newest, needs; returns how many.

        Those of interrupted writes are among them. Files younger than `grace_hours` stay: somebody may be at them.
        """
        table = self._open()
        settings: dict[str, Any] = {
            "retention_hours": grace_hours,
            "enforce_retention_duration": False,
            "full": True,
            "keep_versions": sorted(keep),
        }
        if not table.vacuum(dry_run=True, **settings):  # a vacuum is an entry of the log: none for nothing
            return 0
        return len(table.vacuum(dry_run=False, **settings))

    def readable(self, version: int) -> bool:
        """Whether all data files of a version are there."""
        return all((self.folder / path).is_file() for path in _parts(self._open(version)))

    @_retried
    def _open(self, version: int | None = None) -> Any:
        delta = _deltalake()
        try:
            return delta.DeltaTable(
                str(self.folder), version=version, storage_options=self._storage_options()
            )
        except delta.exceptions.TableNotFoundError as error:
            raise ArtifactError(f"{self.folder} is not a Delta table ({error}).") from error
        except delta.exceptions.DeltaError as error:
            if _is_store_error(error):
                raise
            raise ArtifactError(f"{self.folder} has no version {version} ({error}).") from error


def _of_files(data: Any, files: list[Any]) -> Any:
    from pyarrow.dataset import FileSystemDataset

    return FileSystemDataset(files, data.schema, data.format, data.filesystem)


def _parts(table: Any) -> dict[str, Part]:
    """The data files of a version, by their paths."""
    known = pa.table(table.get_add_actions(flatten=True)).to_pylist()
    return {
        row["path"]: Part(
            row["path"],
            tuple(row[f"partition.{name}"] for name in PARTITIONS),
            row["size_bytes"],
            row["num_records"],
        )
        for row in known
    }


def _app(attempt: str) -> str:
    return f"rayflow-refresh/{attempt}"


def _deltalake() -> Any:
    try:
        import deltalake
        import deltalake.exceptions
        import deltalake.transaction
    except ImportError:
        raise MissingPackageError.of("deltalake", "A nightly table", "refresh") from None
    return deltalake


@dataclass(frozen=True, kw_only=True)
class Group(Prompt, Scores, Accepted, PreferencePairs, Episodes):
    """What the table keeps of a prompt's group: everything but the token ids, which the texts give again.

    `thoughts` are as in `rows.Thoughts`; none where they are not told from the responses.
    """

    responses: tuple[str, ...]
    logprobs: Float32s
    finish_reasons: tuple[str, ...]
    seed: int
    thoughts: tuple[str, ...] = ()


@dataclass(frozen=True, kw_only=True)
class TableRow(Group):
    """View: a group as the table holds it.

    Attributes:
        num_tokens: [n] int32, EOS included, thoughts and the tools' results not.
        prompt_token_ids, token_ids: only of episodes, whose turns do not give the sampled tokens again.
    """

    num_tokens: Int32s
    prompt_token_ids: Int32s
    token_ids: tuple[Int32s, ...]


SCHEMA = pa.schema([*schema_of(TableRow), *(pa.field(name, pa.string()) for name in PROVENANCE)])
TOKEN_COLUMNS = ("prompt_token_ids", "token_ids")
EPISODE_COLUMNS = ("episodes", "episode_start", *TOKEN_COLUMNS)
"""Null in the rows of a refresh without an environment."""


def new_rows(
    artifacts: dict[str, Artifact], contents: dict[str, str], recipe: Recipe, date: str, attempt: str
) -> Iterator[pa.Table]:
    """The groups that a run made, one shard at a time.

    Args:
        artifacts: of the stages up to the pairs.
        contents: prompt id -> content hash.
        recipe: what they were made from.
        date: the day they were made for.
        attempt: the try that made them.
    """
    for table in _groups(artifacts):
        columns = {
            field.name: table.column(field.name)
            if field.name in table.column_names
            else pa.nulls(table.num_rows, field.type)
            for field in schema_of(TableRow)
        }
        columns["num_tokens"] = lengths(table.column("token_ids"))
        if columns["episodes"].null_count:
            columns |= {name: pa.nulls(table.num_rows, SCHEMA.field(name).type) for name in TOKEN_COLUMNS}
        else:
            counts = [[*map(num_sampled, row.token_ids)] for row in from_table(table, Lengths)]
            columns["num_tokens"] = pa.array(counts, pa.list_(pa.int32()))
        if "thought_tokens" in table.column_names:
            columns["num_tokens"] = less(columns["num_tokens"], table.column("thought_tokens"))
        ids = table.column("prompt_id").to_pylist()
        same = recipe.to_dict() | {"date": date, "attempt": attempt}
        columns["content"] = pa.array([contents[key] for key in ids], pa.string())
        columns |= {name: pa.repeat(pa.scalar(value), len(ids)) for name, value in same.items()}
        yield pa.table([columns[name] for name in SCHEMA.names], schema=SCHEMA)


def _groups(artifacts: dict[str, Artifact]) -> Iterator[pa.Table]:
    if "encode" not in artifacts:
        sources = [artifacts[name] for name in STAGES]
        yield from (read_table(sources, index, view(Group, Lengths, Tokens)) for index in each_shard(sources))
        return
    prompts, encoded = artifacts["prompts"], artifacts["encode"]
    kind: type = view(Group, Lengths)
    for index in each_shard([prompts, encoded]):
        examples = {row.prompt_id: row for row in read_rows([prompts], index, Example)}
        thoughts = Thoughts if "thoughts" in encoded.shards.read(index).column_names else None
        rows = read_rows([encoded], index, view(Encoded, thoughts))
        columns = [group_columns(examples[row.prompt_id], row) for row in rows]
        table = pa.Table.from_pylist(columns, schema_of(kind))
        yield table if thoughts else table.drop_columns("thought_tokens")


def lengths(column: pa.ChunkedArray) -> pa.Array:
    """Number of entries of each inner list of a column of lists of lists: list<int32>, as `num_tokens`."""
    lists = column.combine_chunks()
    counts = pc.list_value_length(lists.flatten()).cast(pa.int32())
    offsets = np.concatenate([[0], np.cumsum(pc.list_value_length(lists).to_numpy())])
    return pa.ListArray.from_arrays(pa.array(offsets, pa.int32()), counts)


def less(whole: pa.Array, part: pa.ChunkedArray) -> pa.Array:
    """The numbers of a column of lists less those of another, whose lists are as long."""
    numbers = pc.subtract(whole.flatten(), part.combine_chunks().flatten())
    return pa.ListArray.from_arrays(whole.offsets, numbers)


STORED = pa.schema([field for field in SCHEMA if field.name not in PARTITIONS])
"""What a file holds: its partition stands in its path."""


@dataclass(frozen=True)
class Part:
    """A data file of the table.

    Attributes:
        path: below the table's folder.
        partition: values of `PARTITIONS`.
        size: bytes.
        rows: how many.
    """

    path: str
    partition: Partition
    size: int
    rows: int

    @property
    def values(self) -> dict[str, str]:
        """The partition by name."""
        return dict(zip(PARTITIONS, self.partition, strict=True))

    @property
    def stats(self) -> str:
        """As the log keeps it."""
        return json.dumps({"numRecords": self.rows})


@dataclass
class _Open:
    """A file that is being written."""

    path: str
    ends: contextlib.ExitStack
    writer: pq.ParquetWriter
    rows: int = 0
    waiting: list[pa.Table] = field(default_factory=list)

    @property
    def num_waiting(self) -> int:
        return sum(table.num_rows for table in self.waiting)


class PartWriter:
    """Writes rows into files by their partition.

    Args:
        folder: the table's.
        name: in the name of every file, for people. A token makes each writer's files its own: one that was given
            up for dead and wakes up cannot touch what its successor has committed. Files that no version came to
            hold are removed by `PreferenceTable.vacuum`.
    """

    def __init__(self, folder: Place, name: str) -> None:
        self._folder = folder
        self._name = f"{name}-{secrets.token_hex(4)}"
        self._open: dict[Partition, _Open] = {}
        self._count = 0
        self.parts: list[Part] = []

    def write(self, tables: Iterable[pa.Table]) -> None:
        """Take rows, of any partitions."""
        for table in tables:
            for partition in sorted({tuple(row.values()) for row in table.select(PARTITIONS).to_pylist()}):
                chosen = _in_partition(table, partition)
                self._write(partition, chosen.select(STORED.names))

    def close(self) -> list[Part]:
        """Finish every file; returns all that were written."""
        for partition in list(self._open):
            self.finish(partition)
        return self.parts

    def finish(self, partition: Partition) -> None:
        """Close the file of a partition, if one is open: it takes memory and a descriptor."""
        if partition not in self._open:
            return
        file = self._open.pop(partition)
        _flush(file)
        file.ends.close()
        size = (self._folder / file.path).stat().st_size
        self.parts.append(Part(file.path, partition, size, file.rows))

    def _write(self, partition: Partition, table: pa.Table) -> None:
        if partition not in self._open:
            self._open[partition] = self._begin(partition)
        file = self._open[partition]
        file.waiting.append(table)
        if file.num_waiting >= GROUP_ROWS:
            _flush(file)
        if file.rows >= FILE_ROWS:
            self.finish(partition)

    def _begin(self, partition: Partition) -> _Open:
        folder = "/".join(f"{name}={value}" for name, value in zip(PARTITIONS, partition, strict=True))
        path = f"{folder}/part-{self._name}-{self._count:05d}.parquet"
        self._count += 1
        (self._folder / folder).mkdir(parents=True, exist_ok=True)
        ends, target = contextlib.ExitStack(), self._folder / path
        if isinstance(target, Bucket):
            target = ends.enter_context(replacing(target))
        else:  # under its own name at once: a vacuum would not find what a killed writer left under a hidden one
            ends.callback(sync, target)
        writer = pq.ParquetWriter(target, STORED, compression="zstd", write_page_checksum=True)
        return _Open(path, ends, ends.enter_context(writer))


def _in_partition(table: pa.Table, partition: Partition) -> pa.Table:
    chosen = None
    for name, value in zip(PARTITIONS, partition, strict=True):
        same = pc.equal(table.column(name), value)
        chosen = same if chosen is None else pc.and_(chosen, same)
    return table.filter(chosen)


def _flush(file: _Open) -> None:
    table = pa.concat_tables(file.waiting).combine_chunks() if file.waiting else None
    if table is not None and table.num_rows:
        file.writer.write_table(table, row_group_size=GROUP_ROWS)
        file.rows += table.num_rows
    file.waiting = []


def keep_rows(
    folder: Place, files: Iterable[tuple[str, Partition]], removed: Collection[str], writer: PartWriter
) -> None:
    """Copy the rows that stay of some data files.

    Args:
        folder: the table's.
        files: the path and the partition of each.
        removed: ids of the rows that go.
        writer: where the copies go.
    """
    unwanted = set(removed)  # Arrow's `is_in` would hash them all again for each file
    for partition, group in groupby(sorted(files, key=_PARTITION), key=_PARTITION):
        for path, _ in group:
            with (
                (folder / path).open("rb") as source,
                pq.ParquetFile(source, page_checksum_verification=True) as file,
            ):
                ids = file.read(columns=["prompt_id"]).column("prompt_id").to_pylist()
                if not unwanted.issuperset(ids):
                    writer.write(_rest(file, partition, pa.array([key not in unwanted for key in ids])))
        # Or a table of years would have a file and waiting rows open for each of its days.
        writer.finish(partition)


def _rest(file: pq.ParquetFile, partition: Partition, stays: pa.Array) -> Iterable[pa.Table]:
    """Those rows of a file that stay ([rows] bool), with the columns that its path holds."""
    start = 0
    for batch in file.iter_batches(batch_size=GROUP_ROWS, columns=STORED.names):
        table = pa.Table.from_batches([batch]).filter(stays.slice(start, batch.num_rows))
        start += batch.num_rows
        for name, value in zip(PARTITIONS, partition, strict=True):
            table = table.append_column(name, pa.repeat(pa.scalar(value, pa.string()), table.num_rows))
        for column in SCHEMA:
            if column.name not in table.column_names:  # the file is older than the column
                table = table.append_column(column, pa.nulls(table.num_rows, column.type))
        yield table.select(SCHEMA.names).cast(SCHEMA)


def now_ms() -> int:
    """Unix time in milliseconds, as the log wants it."""
    return round(time.time() * 1000)
