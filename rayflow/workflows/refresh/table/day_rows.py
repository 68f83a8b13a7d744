"""Which day's file holds which rows, so that a corrected file replaces its own rows and no others."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from functools import cached_property

from rayflow.config.refresh import INITIAL_DAY
from rayflow.workflows.refresh.folder import RefreshFolder


class DayRows:
    """The ids in the files that a night reads, compared with those of earlier readings.

    Args:
        unfinished: by day, the ids that the last attempt read. It may have been held back.
    """

    def __init__(self, folder: RefreshFolder, unfinished: Mapping[str, Collection[str]]) -> None:
        self._folder, self._unfinished = folder, unfinished
        self._read: dict[str, set[str]] = defaultdict(set)

    def add(self, day: str, prompt_id: str) -> None:
        self._read[day].add(prompt_id)

    def lines(self) -> Iterator[str]:
        return (f"{key} {day}\n" for day, ids in self._read.items() for key in sorted(ids))

    def removed(self, days: Collection[str]) -> set[str]:
        """The rows that these days had, and that no day has now. Call it after they have been read."""
        ids: set[str] = set()
        for day in days:
            ids.update(self._folder.day_ids(day) or (), self._unfinished.get(day, ()))
        ids = ids.difference(*self._read.values())
        for day in {INITIAL_DAY, *self._folder.finished_days()}.difference(days) if ids else ():
            ids.difference_update(self._folder.day_ids(day) or ())
        return ids

    def is_superseded(self, prompt_id: str, day: str, computed_on: str) -> bool:
        """Whether a later day's file has the prompt too. Where a day lists no prompts, the row's date must tell."""
        last = self._last_days.get(prompt_id, computed_on)
        return last > day and (last not in self._read or prompt_id in self._read[last])

    @cached_property
    def _last_days(self) -> dict[str, str]:
        days = (INITIAL_DAY, *self._folder.finished_days())
        return {key: day for day in days for key in self._folder.day_ids(day) or ()}
