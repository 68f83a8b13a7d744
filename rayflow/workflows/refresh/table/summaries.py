"""What a night needs to know of files that never change. It is stored, so that each file is read only once.

A file of summaries is a cache: what is missing or damaged is computed again.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq

from rayflow.storage.files import replacing
from rayflow.storage.paths import Place

Summary = dict[str, Any]
"""Its key `path` identifies the summarised file."""


class Summaries:
    """Reads one Parquet file of summaries. Only `store` writes."""

    def __init__(self, path: Place) -> None:
        self._path, self._used = path, set[str]()
        self._known = defaultdict[str, list[Summary]](list)
        if path.exists():
            # Arrow reports a wrong checksum as an `OSError`.
            with path.open("rb") as file, suppress(pa.ArrowInvalid, OSError):
                self._add(pq.ParquetFile(file, page_checksum_verification=True).read().to_pylist())
        self._stored = set(self._known)

    def of(self, paths: Collection[str], compute: Callable[[set[str]], Iterable[Summary]]) -> list[Summary]:
        """In the order of `paths`. `compute` gets those without a summary, and may give several for each."""
        self._used.update(paths)
        if missing := set(paths).difference(self._known):
            self._add(compute(missing))
        return [each for path in paths for each in self._known[path]]

    def store(self) -> None:
        """Keep the summaries that were asked for."""
        if self._used != self._stored:
            rows = [each for path in sorted(self._used) for each in self._known[path]]
            self._path.parent.mkdir(exist_ok=True)
            with replacing(self._path) as pending:
                pq.write_table(pa.Table.from_pylist(rows), pending, write_page_checksum=True)

    def _add(self, summaries: Iterable[Summary]) -> None:
        for each in summaries:
            self._known[each["path"]].append(each)
