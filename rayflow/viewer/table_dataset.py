"""One version of a preference table as a dataset. A data file is a shard, and it has every role."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from itertools import accumulate, groupby

import pyarrow as pa
import pyarrow.compute as pc

from rayflow.core import formatting as words
from rayflow.errors import ArtifactError
from rayflow.viewer.dataset import (
    CANDIDATES,
    PAIR,
    PROMPTS,
    SELECT,
    DataFile,
    Dataset,
    Position,
    StoredRow,
    scores_of,
)
from rayflow.viewer.stages import is_inside
from rayflow.workflows.refresh.folder import RefreshFolder, VersionRecord


class TableDataset(Dataset):
    """The rows of a version, those of the latest day first.

    Raises:
        ArtifactError: retention has removed the version's data.
    """

    key, title = "rows", "Rows"
    roles = (PROMPTS, CANDIDATES, scores_of(CANDIDATES), SELECT, PAIR)
    sides = {CANDIDATES: ""}

    def __init__(self, folder: RefreshFolder, record: VersionRecord) -> None:
        from rayflow.workflows.refresh.table.delta import (
            PreferenceTable,  # a second of imports that a run does not need
        )

        if record.removed is not None:
            raise ArtifactError(
                f"Version {record.version} cannot be read any more: retention removed its data."
            )
        self._folder, self._table = folder, PreferenceTable(folder.table)
        files = self._table.data_files(record.version)
        self._paths = sorted(sorted(files), key=lambda path: path.partition("/")[0], reverse=True)
        self._starts = [0, *accumulate(files[path] for path in self._paths)]
        self._record, self.root, self.attempt = record, folder.table, record.attempt
        self.num_shards, self.num_prompts = len(self._paths), self._starts[-1]

    def baseline_with(self, prompt_id: str) -> int | None:
        version = self._record.baseline
        if version is None or self._folder.record(version).removed is not None:
            return None
        rows = self._table.batches(version, ["prompt_id"], pc.field("prompt_id") == prompt_id)
        return version if any(map(len, rows)) else None

    def size_of(self, shard: int) -> int:
        return self._starts[shard + 1] - self._starts[shard]

    def number_of(self, position: Position) -> int:
        return self._starts[position.shard] + position.row + 1

    def position_of(self, number: int) -> Position:
        shard = bisect_right(self._starts, number - 1) - 1
        return Position(shard, number - 1 - self._starts[shard])

    def files(self, role: str, shard: int) -> list[DataFile]:
        path = self._paths[shard]
        if path.startswith("/") or ".." in path.split("/") or not is_inside(self.root / path, self.root):
            raise ArtifactError(f"The log of {self.root} names a file outside the table.")
        return [DataFile(self.root / path)] if role in self.roles else []

    def rows(self, shard: int, places: Sequence[int], problems: list[str]) -> list[StoredRow]:
        (data,) = self.files(PROMPTS, shard)
        partition = dict(part.split("=", 1) for part in self._paths[shard].split("/") if "=" in part)
        found = []
        try:
            with data.open() as file:
                sizes = (file.metadata.row_group(i).num_rows for i in range(file.num_row_groups))
                starts = [0, *accumulate(sizes)]
                for index, group in groupby(places, lambda place: bisect_right(starts, place) - 1):
                    table = file.read_row_group(index, use_threads=False)
                    found += [table.slice(place - starts[index], 1).to_pylist()[0] for place in group]
        except (OSError, pa.ArrowException) as error:
            raise ArtifactError(f"{data.place} is missing or corrupt ({error}).") from error
        return [{role: [("table", row | partition)] for role in self.roles} for row in found]

    def headline(self) -> list[tuple[str, str]]:
        found = [("Day", self._record.date)]
        for scope, name in (("whole", "Mean reward"), ("fresh", "Mean reward of new rows")):
            if reward := (self._record.measures.get(scope) or {}).get("reward"):
                found.append((name, words.reward(reward["value"])))
        if failed := self._record.counts.get("failed"):
            found.append(("Failed", f"{failed:,}"))
        return found
