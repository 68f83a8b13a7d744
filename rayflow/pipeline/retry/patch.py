"""Some rows of a stage's committed shards, computed again beside them and then merged in.

    NN-name/
      outdated.json     rows whose inputs have changed since the stage computed them
      retry-name/       the patch: shards with the rows that are computed again, and `rows.json`, which lists them

A runner fills a patch like any stage. The stage itself stays readable meanwhile. Every step of the merge can be
repeated, so the next command finishes a merge that was killed.
"""

from __future__ import annotations

import secrets
from collections.abc import Collection, Sequence
from dataclasses import replace

import pyarrow as pa
import pyarrow.compute as pc

from rayflow.pipeline.retry.failures import RowIds, union
from rayflow.pipeline.stages.base import ShardWorker
from rayflow.storage.artifact import PATCH_PREFIX, Artifact, Shards, as_written
from rayflow.storage.files import read_json, write_json, writing
from rayflow.storage.paths import Place, delete

UNFINISHED = "retry.json"
"""In a run's directory while one of its stages may have a patch or outdated rows."""


def has_unfinished_retry(root: Place) -> bool:
    """Whether some stages of a run may lack rows that earlier ones have recovered."""
    return (root / UNFINISHED).is_file()


def begin_retry(root: Place) -> None:
    """Call before a patch is begun or rows are marked as outdated."""
    if not has_unfinished_retry(root):
        write_json(root / UNFINISHED, {})


def outdated_rows(artifact: Artifact) -> RowIds:
    """The rows that a stage has yet to take in."""
    return _read_rows(artifact.folder / "outdated.json")


def set_outdated_rows(artifact: Artifact, rows: RowIds) -> None:
    """Replace them."""
    path = artifact.folder / "outdated.json"
    if any(rows.values()):
        _write_rows(path, rows)
    else:
        path.unlink(missing_ok=True)


def prompt_ids(artifact: Artifact, index: int) -> list[str]:
    """The rows of a committed shard, in order."""
    return as_written(artifact).shards.read(index, ["prompt_id"])["prompt_id"].to_pylist()


def _read_rows(path: Place) -> RowIds:
    return {int(index): set(ids) for index, ids in read_json(path).items()} if path.is_file() else {}


def _write_rows(path: Place, rows: RowIds) -> None:
    write_json(path, {str(index): sorted(ids) for index, ids in rows.items() if ids})


def _among(table: pa.Table, ids: Collection[str]) -> pa.ChunkedArray:
    return pc.is_in(table["prompt_id"], pa.array(list(ids), pa.string()))


class _SelectedShards(Shards):
    """A stage's shards, of which only some rows are read."""

    def __init__(self, shards: Shards, rows: RowIds) -> None:
        super().__init__(shards.folder)
        self._shards, self._rows = shards, rows

    def read(self, index: int, columns: Collection[str] | None = None) -> pa.Table:
        table = self._shards.read(index, columns)
        return table.filter(_among(table, self._rows[index]))


class Patch:
    """The patch of one stage.

    Args:
        worker: the one that computes the stage's whole shards.
    """

    def __init__(self, worker: ShardWorker) -> None:
        self._worker = worker
        self._stage = worker.target
        self.artifact = Artifact(self._stage.folder / f"{PATCH_PREFIX}{self._stage.name}")

    def begin(self, rows: RowIds) -> ShardWorker:
        """Start a patch of these rows; returns the worker that computes them."""
        self._delete()
        # A worker of a killed command may still be alive. The token keeps its shards out of this patch.
        identity = {"token": secrets.token_hex(4)}
        self.artifact.begin(identity, self._stage.num_shards)
        _write_rows(self.artifact.folder / "rows.json", rows)
        sources = [Artifact(source.folder) for source in self._worker.sources]
        for selected, source in zip(sources, self._worker.sources, strict=True):
            selected.shards = _SelectedShards(source.shards, rows)
        return replace(self._worker, sources=tuple(sources), target=self.artifact, identity=identity)

    def merge(self, readers: Sequence[Artifact]) -> None:
        """Put the finished shards of the patch into the stage, and delete the patch. Without a patch, do nothing.

        Args:
            readers: the begun stages that read this one. The rows that have changed are outdated there.
        """
        if (identity := self.artifact.identity) is None:
            return
        done = self.artifact.shards.committed() & self._stage.shards.committed()
        listed = _read_rows(self.artifact.folder / "rows.json")
        rows = {index: ids for index, ids in listed.items() if index in done}
        changed = {
            index: ids & {*prompt_ids(self.artifact, index), *prompt_ids(self._stage, index)}
            for index, ids in rows.items()
        }
        has_changed = any(changed.values())
        for reader in readers if has_changed else ():
            set_outdated_rows(reader, union(outdated_rows(reader), changed))
        for index, ids in rows.items():
            self._merge_shard(index, ids, identity["token"])
        if rows and self._stage.committed:
            # Runs that share this stage compare manifests: it must differ exactly if the rows do.
            manifest = self._stage.manifest()
            seconds = sum(marker.seconds for _, marker in self.artifact.shards.markers(rows))
            self._stage.commit(manifest.started, manifest.seconds + seconds * has_changed, manifest.extra)
        left = {index: ids - rows.get(index, set()) for index, ids in outdated_rows(self._stage).items()}
        set_outdated_rows(self._stage, left)
        self._delete()

    def _merge_shard(self, index: int, ids: set[str], token: str) -> None:
        shards = as_written(self._stage).shards
        old, new = shards.marker(index), self.artifact.shards.marker(index)
        file = f"{index:05d}-{token}.parquet"
        if old.file == file:
            return
        table, added = shards.read(index), self.artifact.shards.read(index)
        # A stored shard may lack optional columns.
        added = added.select([name for name in added.column_names if name in table.column_names])
        kept = table.filter(pc.invert(_among(table, ids)))
        table = pa.concat_tables([kept, added], promote_options="permissive")
        order = pa.array(prompt_ids(self._worker.sources[-1], index), pa.string())
        table = table.take(pc.sort_indices(pc.index_in(table["prompt_id"], order)))
        failures = (*(each for each in old.failures if each.prompt_id not in ids), *new.failures)
        marker = replace(old, file=file, failures=failures, tokens=old.tokens + new.tokens)
        self._stage.shards.known.pop(index, None)
        shards.replace(index, table, marker)

    def _delete(self) -> None:
        self.artifact.shards.known.clear()
        with writing(self.artifact.folder):
            delete(self.artifact.folder, first=("stage.json",))
