"""The tallies of a table's data files. A file never changes, so it is read once, and a version's numbers are a sum.

`tallies.parquet` is a cache: what is missing or damaged is computed again.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from dataclasses import asdict, dataclass
from itertools import groupby

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from rayflow.storage.files import replacing
from rayflow.workflows.refresh.folder import RefreshFolder
from rayflow.workflows.refresh.table.delta import FILE, PreferenceTable
from rayflow.workflows.refresh.table.measure import COLUMNS, Tally
from rayflow.workflows.refresh.table.recipe import PARTS, Recipe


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
        self._path, self._table = folder.tallies, PreferenceTable(folder.table)
        self._known = list(self._read()) if self._path.exists() else []
        self._used: set[str] = set()

    def of(self, version: int) -> list[FileRows]:
        """All rows of a version."""
        files = self._table.data_files(version).keys()
        self._used |= files
        if missing := files - {each.path for each in self._known}:
            self._known += self._computed(version, missing)
        return [each for each in self._known if each.path in files]

    def store(self) -> None:
        """Keep those of the versions that were asked for."""
        rows = [asdict(each) for each in self._known if each.path in self._used]
        with replacing(self._path) as pending:
            pq.write_table(pa.Table.from_pylist(rows), pending)

    def _read(self) -> Iterator[FileRows]:
        rows = []
        with self._path.open("rb") as file, suppress(pa.ArrowInvalid):
            rows = pq.ParquetFile(file).read().to_pylist()
        for row in rows:
            yield FileRows(
                **row | {"recipe": Recipe(**row["recipe"]), "tally": Tally.from_dict(row["tally"])}
            )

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
