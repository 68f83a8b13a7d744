"""A seeded draw of training prompts from all rows of a source. Row out: as `PromptStage`."""

from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, fields
from functools import cached_property
from itertools import chain
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from rayflow.core.rows import SOURCE_COLUMN, Failure, Prompt
from rayflow.core.schema import from_table
from rayflow.core.seeds import derive
from rayflow.pipeline.plan import committed_stage
from rayflow.pipeline.stages.base import StageContext
from rayflow.pipeline.stages.prompts import NUM_UNDRAWN, PromptStage
from rayflow.pipeline.stages.shuffled import shuffled_shards
from rayflow.sources.base import OTHER_SPLIT
from rayflow.sources.read import Look, datasets_of, ignore
from rayflow.storage.artifact import Artifact, Shards
from rayflow.storage.paths import Place

_Order = Callable[[str], tuple[int, int]]


@dataclass
class _Draw:
    """The drawn rows, and the failures and the number of usable rows of the whole source."""

    rows: list[Prompt] = field(default_factory=list)
    failures: list[Failure] = field(default_factory=list)
    num_usable: int = 0


@dataclass(kw_only=True)
class DrawnPromptStage(PromptStage):
    """Stores `size` prompts. They do not depend on the order of the source's rows.

    Attributes:
        earlier_runs: the rounds before this one. The prompts that they have used least come first.
    """

    size: int
    seed: int
    earlier_runs: tuple[Place, ...] = ()

    def identity(self) -> dict[str, Any]:
        """The source, and the draw."""
        return {**super().identity(), "draw": {"size": self.size, "seed": self.seed}}

    @property
    def undrawn(self) -> PromptStage:
        """See `PromptStage.undrawn`."""
        return PromptStage(**{each.name: getattr(self, each.name) for each in fields(PromptStage)})

    def num_taken(self, num_usable: int | None) -> int | None:
        """See `PromptStage.num_taken`."""
        return min(self.size, super().num_taken(num_usable) or self.size)

    def read(self, look: Look = ignore, taken: Counter[str] | None = None) -> Iterator[Prompt | Failure]:
        """The drawn rows, and then the source's failures. `look` is told nothing: see `undrawn`."""
        names = {part.task: part.name for part in datasets_of(self.source)}
        if taken is not None and self.source.mix:
            taken.update(names[row.columns.get(SOURCE_COLUMN)] for row in self._draw.rows)
        yield from self._draw.rows
        yield from self._draw.failures

    def run(self, context: StageContext) -> dict[str, Any]:
        """See `PromptStage.run`."""
        return super().run(context) | {NUM_UNDRAWN: self._draw.num_usable - len(self._draw.rows)}

    @cached_property
    def _draw(self) -> _Draw:
        earlier = [each for run in self.earlier_runs if (each := committed_stage(run, self.name))]
        uses = Counter(name for each in earlier for name in _ids(each))

        def order(prompt_id: str) -> tuple[int, int]:
            return uses[prompt_id], derive(self.seed, "draw", prompt_id)

        draw = _Draw()
        rows = self._all_rows(draw) if self.snapshot is None else self._first_rows(self.snapshot, order, draw)
        draw.rows = heapq.nsmallest(self.size, rows, key=lambda row: order(row.prompt_id))
        is_reported = any(
            each.manifest().identity["content"] == self.identity()["content"] for each in earlier
        )
        if self.snapshot is not None and not is_reported:
            draw.failures = list(self.snapshot.shards.failures())
        return draw

    def _all_rows(self, draw: _Draw) -> Iterator[Prompt]:
        for row in self.undrawn.read():
            if isinstance(row, Prompt):
                draw.num_usable += 1
                yield row
            elif row.reason != OTHER_SPLIT:
                draw.failures.append(row)

    def _first_rows(self, snapshot: Artifact, order: _Order, draw: _Draw) -> Iterator[Prompt]:
        """The ids decide, so only the rows that are drawn become records.

        A shuffled copy is read from a seeded shard on, until it has given enough unused prompts.
        """
        draw.num_usable = snapshot.manifest().num_rows
        shards, num_shuffled = shuffled_shards(snapshot)
        if num_shuffled:
            start = derive(self.seed, "draw") % num_shuffled
            indices = [*range(start, num_shuffled), *range(start)]
        else:
            shards, indices = snapshot.shards, [*range(snapshot.num_shards)]
        drawn: list[tuple[tuple[int, int], str, int]] = []
        for index in indices:
            placed = ((order(name), name, index) for name in _shard_ids(shards, index))
            drawn = heapq.nsmallest(self.size, chain(drawn, placed))
            if num_shuffled and sum(not num_uses for (num_uses, _), _, _ in drawn) == self.size:
                break
        chosen = pa.array([name for _, name, _ in drawn], pa.string())
        for index in sorted({index for _, _, index in drawn}):
            table = shards.read(index)
            yield from from_table(table.filter(pc.is_in(table["prompt_id"], chosen)), self.writes)


def _ids(artifact: Artifact) -> Iterator[str]:
    for index in range(artifact.num_shards):
        yield from _shard_ids(artifact.shards, index)


def _shard_ids(shards: Shards, index: int) -> list[str]:
    return shards.read(index, ["prompt_id"])["prompt_id"].to_pylist()
