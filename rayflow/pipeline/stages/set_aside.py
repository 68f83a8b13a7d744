"""Validation prompts for a run that names none: some of its training prompts. Row in and out: `Prompt`.

They are sampled and scored like the others, and only training skips them. A search can therefore reuse any stored run.
"""

from __future__ import annotations

import heapq
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

from rayflow.core.rows import Prompt
from rayflow.core.schema import to_table
from rayflow.core.seeds import derive
from rayflow.errors import DataError
from rayflow.pipeline.stages.base import StageContext, WholeStage, read_rows
from rayflow.sources.dedup import normalized
from rayflow.sources.holdout import SplitKeys, unit_of
from rayflow.sources.options import SplitRule
from rayflow.storage.artifact import each_shard

FRACTION, MAX_PROMPTS = 0.2, 256
_MAX_GROUPS = 4 * MAX_PROMPTS


def num_set_aside(num_prompts: int) -> int:
    """How many of so many training prompts validate."""
    return max(1, min(MAX_PROMPTS, round(FRACTION * num_prompts)))


@dataclass(kw_only=True)
class SetAsideStage(WholeStage):
    """Takes the prompts with the lowest hash, so that rounds and nights set the same ones aside."""

    shard_size: int | None
    split_rule: SplitRule = "normalized"

    writes = Prompt

    def identity(self) -> dict[str, Any]:
        """The rule."""
        rule = {"fraction": FRACTION, "max_prompts": MAX_PROMPTS}
        return rule | {"keys": "normalized"} if self.split_rule == "normalized" else rule

    def run(self, context: StageContext) -> dict[str, Any]:
        """Write the shards.

        Raises:
            DataError: nothing would be left to train on.
        """
        source, artifact = context.artifacts[self.inputs[0]], context.artifact
        total = source.manifest().num_rows

        def rows() -> Any:
            return (row for index in each_shard([source]) for row in read_rows([source], index, Prompt))

        keys, wanted = SplitKeys(self.split_rule, lambda: [rows()]), num_set_aside(total)

        def position(row: Prompt) -> int:
            return derive(0, "set aside", keys.key(row))

        if self.split_rule == "normalized":
            positions = _lowest_groups(map(position, rows()), wanted)
        else:
            positions = set(heapq.nsmallest(wanted, map(position, rows())))
        chosen = [row for row in rows() if position(row) in positions]
        if unit_of(chosen[0]) is not None:  # other units may have copies of these prompts
            texts = {normalized(row.text) for row in chosen}
            chosen = [row for row in rows() if normalized(row.text) in texts]
        if len(chosen) == total:
            raise DataError(
                "All training prompts begin with the same message, or have the same value of split_by, so none can "
                "be set aside for validation. Add prompts, set prompts.validation, or give train.learning_rate one "
                "number."
            )
        size = (artifact.identity is not None and artifact.shard_size) or self.shard_size
        assert size is not None
        starts = range(0, len(chosen), size)
        artifact.begin(context.identity, num_shards=len(starts), shard_size=size)
        for index, start in enumerate(starts):
            artifact.shards.write(index, to_table(chosen[start : start + size], Prompt))
        return {}


def _lowest_groups(positions: Iterable[int], wanted: int) -> set[int]:
    """The lowest positions that about `wanted` rows have. A group that would add half as many again is skipped."""
    sizes: Counter[int] = Counter()
    for position in positions:
        sizes[position] += 1
        if len(sizes) > 2 * _MAX_GROUPS:
            sizes = Counter(dict(sorted(sizes.items())[:_MAX_GROUPS]))
    groups = sorted(sizes)[:_MAX_GROUPS]
    chosen, num_rows = set(), 0
    for position in groups:
        if num_rows < wanted and num_rows + sizes[position] <= 1.5 * wanted:
            chosen.add(position)
            num_rows += sizes[position]
    return chosen or {min(groups, key=sizes.__getitem__)}
