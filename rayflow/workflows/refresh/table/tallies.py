"""The tallies of a table's data files. A version's numbers are their sum."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import asdict, dataclass
from itertools import groupby

import pyarrow.compute as pc

from rayflow.workflows.refresh.folder import RefreshFolder
from rayflow.workflows.refresh.table.delta import FILE, PreferenceTable
from rayflow.workflows.refresh.table.measure import COLUMNS, Tally
from rayflow.workflows.refresh.table.recipe import PARTS, Recipe
from rayflow.workflows.refresh.table.summaries import Summaries


@dataclass(frozen=True)
class FileRows:
    """The rows of one data file that one attempt has computed."""

    path: str
    attempt: str
    date: str
    recipe: Recipe
    tally: Tally


class Tallies:
    """Reads the cache. Only `store` writes."""

    def __init__(self, folder: RefreshFolder) -> None:
        self._summaries = Summaries(folder.summaries / "tallies.parquet")
        self._table = PreferenceTable(folder.table)

    def of(self, version: int) -> list[FileRows]:
        """All rows of a version."""
        files = sorted(self._table.data_files(version))
        rows = self._summaries.of(files, lambda missing: map(asdict, self._computed(version, missing)))
        return [
            FileRows(**row | {"recipe": Recipe(**row["recipe"]), "tally": Tally.from_dict(row["tally"])})
            for row in rows
        ]

    def store(self) -> None:
        """Keep those of the versions that were asked for."""
        self._summaries.store()

    def _computed(self, version: int, files: set[str]) -> Iterator[FileRows]:
        scanned = self._table.batches(version, [*COLUMNS, "date", *PARTS, FILE], files=files)
        for path, batches in groupby(scanned, key=lambda batch: batch[FILE][0].as_py()):
            parts: dict[tuple[str, str, Recipe], list[Tally]] = {}
            for batch in batches:
                for attempt in batch["attempt"].unique():
                    rows = batch.filter(pc.equal(batch["attempt"], attempt))
                    recipe = Recipe(**{name: rows[name][0].as_py() for name in PARTS})
                    key = attempt.as_py(), rows["date"][0].as_py(), recipe
                    parts.setdefault(key, []).append(Tally.of(rows))
            yield from (FileRows(path, *key, Tally.total(own).coarse()) for key, own in parts.items())
