"""First stage: rows of the user's file into shards. Row out: `Prompt`, or `Example` with the given responses.

How files are read and rows understood is in `rayflow.sources`. Of the rows a few shards are in memory at most.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from itertools import chain, count
from typing import Any

from rayflow.config import PromptSource
from rayflow.core.events import inform
from rayflow.core.rows import Example, Failure, GivenPrompt, LabelledExample, Prompt
from rayflow.core.schema import from_table, to_table
from rayflow.errors import ArtifactError, DataError
from rayflow.pipeline.stages.base import StageContext, WholeStage
from rayflow.runtime.main_memory import rare_garbage_collection
from rayflow.runtime.threads import ahead
from rayflow.sources.base import OTHER_SPLIT, UNLABELLED
from rayflow.sources.columns.resolution import Resolutions, load_resolutions, store_resolutions
from rayflow.sources.files.locate import source_digest
from rayflow.sources.read import Look, ignore, read
from rayflow.storage.artifact import NUM_OTHER_SPLIT, Artifact
from rayflow.storage.paths import width_of

_FINGERPRINTED = {
    Prompt: "Prompt",
    Example: "Example",
    LabelledExample: "LabelledExample",
    GivenPrompt: "GivenPrompt",
}
"""What stands for a record type in a fingerprint, whatever the class is called."""
SOURCES = "sources"
"""What the manifest calls the numbers of rows that were taken of each source of a mix."""
NUM_UNDRAWN = "num_undrawn"
"""What it calls the usable rows that a draw has left. The failures are those of all rows."""
_FIRST_PROGRESS = 5_000
MAX_FAILURES = 10_000
"""Refused rows that one shard's marker may hold; a file with very many of them in a row gets emptier shards."""


@dataclass(kw_only=True)
class PromptStage(WholeStage):
    """Stores the rows of one source.

    Attributes:
        name: the stage's name.
        source: where they come from.
        shard_size: rows per shard; None until the pipeline has chosen it (see `checks.shard_size`).
        writes: `Prompt` for prompts alone, each once; `Example` for their given responses too.
        span: indices [start, stop) of the usable rows to store; None stores all.
        has_all_splits: see `sources.read.read`.
        snapshot: a stored copy of these rows, which is read in place of the source. Its rows have been checked.
        resolutions: of the source's columns. The checks and the stage share them, and the stage stores them.
    """

    source: PromptSource
    shard_size: int | None
    writes: type[Prompt] = Prompt
    span: tuple[int, int] | None = None
    has_all_splits: bool = False
    snapshot: Artifact | None = None
    resolutions: Resolutions = field(default_factory=dict, compare=False, repr=False)

    def identity(self) -> dict[str, Any]:
        """What decides the result: the files' content, the choice of rows, and how they are read."""
        if self.snapshot is not None:
            return self.snapshot.manifest().identity
        span = {} if self.span is None else {"range": list(self.span)}
        return {**source_identity(self.source), "rows": _FINGERPRINTED[self.writes], **span}

    @property
    def is_grouped(self) -> bool:
        """Whether the whole source is read before the first row is known."""
        return self.writes is GivenPrompt and self.snapshot is None

    @property
    def undrawn(self) -> PromptStage:
        """All rows that it takes its own from. Checks look at the first ones, since a draw reads the whole source."""
        return self

    def num_taken(self, num_usable: int | None) -> int | None:
        """How many rows it stores of a source with so many, or with an unknown number."""
        if self.span is None:
            return num_usable
        return min(self.span[1], num_usable or self.span[1]) - self.span[0]

    def read(self, look: Look = ignore, taken: Counter[str] | None = None) -> Iterator[Prompt | Failure]:
        """The rows of the source, in order; one that cannot be used is a `Failure` (see `sources.read.read`)."""
        taken = Counter() if taken is None else taken
        if self.snapshot is not None:
            return self._read_snapshot(self.snapshot, taken)
        rows = read(
            self.source,
            self.writes,
            look,
            taken,
            has_all_splits=self.has_all_splits,
            resolutions=self.resolutions,
        )
        return rows if self.span is None else _span_of(rows, *self.span, taken)

    def read_with_progress(self, taken: Counter[str]) -> Iterator[Prompt | Failure]:
        """`read`, which emits the number of rows read."""
        look = _progress(self.name)
        # A reader that nobody looks at is faster, but a log gives its first row only after it has read them all.
        return self.read(look, taken) if self.is_grouped else _counted(self.read(taken=taken), look)

    def _read_snapshot(self, snapshot: Artifact, taken: Counter[str]) -> Iterator[Prompt | Failure]:
        taken.update(snapshot.manifest().extra[SOURCES])
        for index in range(snapshot.num_shards):
            yield from from_table(snapshot.shards.read(index), self.writes)
            yield from snapshot.shards.marker(index).failures

    @rare_garbage_collection()
    def run(self, context: StageContext) -> dict[str, Any]:
        """Write the shards one by one; run again, it writes those that are missing.

        Raises:
            DataError: no usable row in the file.
        """
        taken: Counter[str] = Counter()
        reasons: Counter[str] = Counter()
        try:
            context.artifact.settle(self._write_shards(context, taken, reasons))
            store_resolutions(context.artifact.folder, self.resolutions)
        except DataError:
            context.artifact.set_aside()  # nothing to go on from: it takes another file, or another reading of it
            raise
        extra = {SOURCES: dict(taken), NUM_OTHER_SPLIT: reasons[OTHER_SPLIT] + reasons[UNLABELLED]}
        return {key: value for key, value in extra.items() if value}

    def _write_shards(self, context: StageContext, taken: Counter[str], reasons: Counter[str]) -> int:
        """How many there are. Those of a stage that was begun keep the size that they were begun with."""
        artifact = context.artifact
        is_begun = artifact.identity is not None
        size = (is_begun and artifact.shard_size) or self.shard_size
        assert size is not None
        done = artifact.shards.committed() if is_begun else set()
        self.resolutions.update(load_resolutions(artifact.folder) if done else {})

        def write(shard: tuple[int, tuple[list[Prompt], list[Failure]]]) -> None:
            index, (rows, failures) = shard
            if index not in done:
                artifact.shards.write(index, to_table(rows, self.writes), failures=failures)
            elif artifact.shards.read(index, ["prompt_id"])["prompt_id"].to_pylist() != [
                r.prompt_id for r in rows
            ]:
                raise ArtifactError(
                    f"{artifact.folder} was started with another reading of {self.source.name}: shard {index} "
                    f"holds different prompts. Use --force-stage {self.name}."
                )

        shards = self._shards(size, self.read_with_progress(taken), reasons)
        first = iter([next(shards)])  # a file without prompts begins nothing; an iterator lets go of the rows
        artifact.begin(context.identity, num_shards=None, shard_size=size)
        store_resolutions(artifact.folder, self.resolutions)  # a mix's later datasets are added at the end
        return sum(1 for _ in ahead(write, enumerate(chain(first, shards)), width_of(artifact.folder)))

    def _shards(
        self, size: int, outcomes: Iterable[Prompt | Failure], reasons: Counter[str]
    ) -> Iterator[tuple[list[Prompt], list[Failure]]]:
        num_rows, num_failures, example = 0, 0, ""
        for rows, failures in shards_of(outcomes, size):
            num_rows, num_failures = num_rows + len(rows), num_failures + len(failures)
            reasons.update(failure.reason for failure in failures)
            example = example or (failures[0].detail if failures else "")
            if num_rows or len(failures) >= MAX_FAILURES:
                yield rows, failures
        if not num_rows:
            raise no_prompts(self.source, num_failures, example)


def _span_of(
    rows: Iterable[Prompt | Failure], start: int, stop: int, taken: Counter[str]
) -> Iterator[Prompt | Failure]:
    """The rows before `start` are read too: a duplicate of one of them is no new prompt."""
    index = 0
    for row in rows:
        if index >= start:
            yield row
        elif index + isinstance(row, Prompt) == start:
            taken.clear()
        index += isinstance(row, Prompt)
        if index == stop:
            return


def _progress(name: str) -> Look:
    """Emits the number of rows read, each time that it has doubled."""
    numbers, due = count(1), _FIRST_PROGRESS

    def look(row: object) -> None:
        nonlocal due
        if next(numbers) == due:
            inform(f"  {name}: {due:,} rows read")
            due *= 2

    return look


def _counted(rows: Iterator[Prompt | Failure], look: Callable[[Any], None]) -> Iterator[Prompt | Failure]:
    for row in rows:
        look(row)
        yield row


def source_identity(source: PromptSource) -> dict[str, Any]:
    """What decides a source's rows: its files' content, wherever they lie, which rows, and how they are read.

    Raises:
        DataError: nothing readable is there.
    """
    return {"config": source.identity(), "content": source_digest(source)}


def no_prompts(source: PromptSource, refused: int, example: str, where: str = "") -> DataError:
    """What is said of a source without a usable row.

    Args:
        source: where the rows come from.
        refused: rows that cannot be used.
        example: why the first one of them cannot.
        where: what of the source was read; all of it unless said.
    """
    if source.without and "% of '" in example:
        return DataError(
            f"{source.name} holds no prompts{where}: decontamination dropped the rows that contain a benchmark's "
            f"question, such as {example}. Use other data, remove 'without', or set decontaminate: false."
        )
    reasons = f" (rows rejected: {refused:,}; the first: {example})" if refused else ""
    return DataError(f"{source.name} holds no prompts{where}{reasons}.")


def shards_of(items: Iterable[Prompt | Failure], size: int) -> Iterator[tuple[list[Prompt], list[Failure]]]:
    """Rows in groups of `size`, each with the failures that were met on the way to the next one."""
    rows: list[Prompt] = []
    failures: list[Failure] = []
    for item in items:
        if len(failures) >= MAX_FAILURES or (len(rows) == size and not isinstance(item, Failure)):
            yield rows, failures
            rows, failures = [], []
        (failures if isinstance(item, Failure) else rows).append(item)  # type: ignore[arg-type]
    if rows or failures:
        yield rows, failures
