"""The rows of a table that a training can learn from. They are counted from stored summaries, and read only if used."""

from __future__ import annotations

from bisect import bisect_right
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator
from functools import cache
from itertools import accumulate

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from rayflow.config.refresh import INITIAL_DAY
from rayflow.storage.artifact import fingerprint
from rayflow.workflows.refresh.folder import RefreshFolder
from rayflow.workflows.refresh.model.serving import INITIAL
from rayflow.workflows.refresh.table.delta import PreferenceTable
from rayflow.workflows.refresh.table.summaries import Summaries, Summary


class VersionIds:
    """The ids of the usable rows that one version has computed, in the table's order."""

    def __init__(self, parts: list[Summary], ids_of: Callable[[str], pa.Array]) -> None:
        self._parts = [(each["file"], np.frombuffer(each["places"], "<u4")) for each in parts]
        self._firsts = [0, *accumulate(len(places) for _, places in self._parts)]
        self._ids_of = ids_of

    def __len__(self) -> int:
        return self._firsts[-1]

    def __getitem__(self, number: int) -> str:
        part = bisect_right(self._firsts, number) - 1
        file, places = self._parts[part]
        return self._ids_of(file)[places[number - self._firsts[part]]].as_py()

    def __iter__(self) -> Iterator[str]:
        for file, places in self._parts:
            yield from self._ids_of(file).take(places).to_pylist()


def ids_by_version(
    folder: RefreshFolder,
    version: int,
    *,
    needs_pairs: bool,
    first_day: str | None = None,
    has_warm_up: bool = False,
    separates_initial: bool = False,
) -> dict[int, VersionIds]:
    """The prompts that a loss or the warm-up can learn from, by the version that computed them.

    Model 0 has learned `refresh.initial_data`. With `separates_initial`, its rows count as version 0 until they are
    computed again.
    """
    table, summaries = PreferenceTable(folder.table), Summaries(folder.summaries / "usable.parquet")
    usable = pc.list_value_length(pc.field("pairs" if needs_pairs else "accepted")) > 0
    if has_warm_up:
        usable |= _has_target()
    initial = folder.day_record(INITIAL_DAY) if separates_initial else {}
    settings = fingerprint({"usable": [needs_pairs, has_warm_up], "initial": initial})
    files = {f"{path} {settings}": path for path in sorted(table.data_files(version))}
    initial_ids = cache(lambda: set(folder.day_ids(INITIAL_DAY) or ()))

    @cache
    def ids_of(file: str) -> pa.Array:
        return pa.concat_arrays([each[0] for each in table.batches(version, ["prompt_id"], files=[file])])

    def computed(keys: set[str]) -> Iterator[Summary]:
        versions = table.versions_by_attempt()
        for key in keys:
            places: dict[tuple[int, str], list[int]] = defaultdict(list)
            numbers = {name: number for number, name in enumerate(ids_of(files[key]).to_pylist())}
            for batch in table.batches(version, ["prompt_id", "attempt", "date"], usable, files=[files[key]]):
                for name, attempt, day in zip(*batch.to_pydict().values(), strict=True):
                    is_initial = (
                        versions[attempt] <= initial.get("first_version", 0) and name in initial_ids()
                    )
                    places[INITIAL if is_initial else versions[attempt], day].append(numbers[name])
            # A file without a usable row needs a summary too, or it would be read every night.
            for (own, day), each in (places or {(INITIAL, ""): []}).items():
                found = {"version": own, "date": day, "places": np.array(each, "<u4").tobytes()}
                yield {"path": key, "file": files[key]} | found

    parts: dict[int, list[Summary]] = defaultdict(list)
    for each in summaries.of(files, computed):
        if each["places"] and each["date"] >= (first_day or ""):
            parts[each["version"]].append(each)
    summaries.store()
    return {own: VersionIds(each, ids_of) for own, each in parts.items()}


def has_targets(table: PreferenceTable, version: int, ids: Collection[str]) -> bool:
    """Whether any of these prompts has a target."""
    return any(batch.num_rows for batch in table.batches(version, ["prompt_id"], _has_target(), ids))


def _has_target() -> pc.Expression:
    return pc.field("target").is_valid() & (pc.field("target") != "")
