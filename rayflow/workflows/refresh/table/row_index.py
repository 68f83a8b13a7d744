"""Where a table has the rows of some prompts, without opening its data files.

The index is a cache of each id's CRC-32, so a rare place has another prompt's row. Readers compare the ids themselves.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from rayflow.storage.paths import Place
from rayflow.workflows.refresh.table.summaries import Summaries, Summary


class RowIndex:
    """Of some data files, which are fragments of an Arrow dataset. Only `store` writes."""

    def __init__(self, path: Place, files: Sequence[Any]) -> None:
        self._summaries, by_path = Summaries(path), {each.path: each for each in files}

        def computed(paths: set[str]) -> Iterator[Summary]:
            for path in paths:
                ids = by_path[path].to_table(columns=["prompt_id"])[0].to_pylist()
                yield {"path": path, "checksums": _checksums(ids).tobytes()}

        found = self._summaries.of(by_path, computed)
        self._files, self._checksums = files, [np.frombuffer(each["checksums"], "<u4") for each in found]

    def row_groups_with(self, ids: Iterable[str]) -> list[Any]:
        """The files that may have these prompts, each with only the row groups that may."""
        hits = pc.is_in(pa.chunked_array(self._checksums, pa.uint32()), pa.array(_checksums(ids)))
        found, first = [], 0
        for file, own in zip(self._files, self._checksums, strict=True):
            if len(places := pc.indices_nonzero(hits.slice(first, len(own)))):
                ends = np.cumsum([each.num_rows for each in file.row_groups])
                groups = np.unique(np.searchsorted(ends, places, side="right"))
                found.append(file.subset(row_group_ids=groups.tolist()))
            first += len(own)
        return found

    def store(self) -> None:
        """Keep the index of these files, and of no others."""
        self._summaries.store()


def _checksums(ids: Iterable[str]) -> np.ndarray:
    return np.array([zlib.crc32(each.encode()) for each in ids], "<u4")
