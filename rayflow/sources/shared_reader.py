"""The splits of a table have the same records, so the checks make them once (see `files.shared_rows`)."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import NamedTuple

from rayflow.core.rows import Example, Failure, LabelledExample, Prompt
from rayflow.sources.columns.canonical import Canonical
from rayflow.sources.columns.resolution import Resolutions
from rayflow.sources.files.locate import source_digest
from rayflow.sources.files.shared_rows import is_shared, is_sharing, shared
from rayflow.sources.options import PromptSource
from rayflow.sources.row_reader import Look, RowReader, ignore

_OF_LATER_FILTERS = {"hash_range", "without", "near_duplicates"}


class _Read(NamedTuple):
    where: str
    record: Prompt | Failure
    checks: str
    looks: tuple[Canonical, ...]


class SharedReader:
    """Stands for a `RowReader`, as far as `rows` and `checks` go."""

    def __init__(
        self, source: PromptSource, look: Look, record: type[Prompt], resolutions: Resolutions | None
    ) -> None:
        self._source, self._look, self._record, self._resolutions = source, look, record, resolutions
        self.checks = ""

    @staticmethod
    def fits(source: PromptSource) -> bool:
        """Only within `sharing_rows`, and not for a plugin's layout, whose rows its settings may not decide."""
        return is_sharing() and source.layout.kind == "auto"

    def rows(self, has_all_splits: bool) -> Iterator[tuple[str, Prompt | Failure]]:
        """See `RowReader.rows`."""
        for each in shared(self._key(has_all_splits), partial(self._read, has_all_splits), _length):
            for row in each.looks:
                self._look(row)
            self.checks = each.checks
            yield each.where, each.record

    def is_begun(self, has_all_splits: bool) -> bool:
        """Whether another reader has made records that this one would get."""
        return is_shared(self._key(has_all_splits))

    def _key(self, has_all_splits: bool) -> tuple[object, ...]:
        source = self._source.model_dump_json(exclude=_OF_LATER_FILTERS), source_digest(self._source)
        return (*source, self._record, self._look is ignore, has_all_splits)

    def _read(self, has_all_splits: bool) -> Iterator[_Read]:
        looks: list[Canonical] = []
        look = ignore if self._look is ignore else looks.append
        is_prompt, labelled = self._record is Prompt, self._record is LabelledExample
        reader = RowReader(self._source, look, is_prompt, labelled=labelled, resolutions=self._resolutions)
        for where, record in reader.rows(has_all_splits):
            yield _Read(where, record, reader.checks, tuple(looks))
            looks.clear()


def _length(row: _Read) -> int:
    if isinstance(record := row.record, Failure):
        return len(record.detail)
    responses = record.responses if isinstance(record, Example) else ()
    length = sum(map(len, (record.text, record.metadata, record.target or "", row.checks, *responses)))
    return length * (1 + len(row.looks))
