"""Validation prompts for a run that names none: some of its training prompts. Row in and out: `Prompt`.

They are sampled and scored like the others, and only training skips them. A search can therefore reuse any stored run.
"""

from __future__ import annotations

import heapq
from dataclasses import dataclass
from typing import Any

from rayflow.core.rows import Prompt
from rayflow.core.schema import to_table
from rayflow.core.seeds import derive
from rayflow.errors import DataError
from rayflow.pipeline.stages.base import StageContext, WholeStage, read_rows
from rayflow.storage.artifact import each_shard

FRACTION, MAX_PROMPTS = 0.2, 256


def num_set_aside(num_prompts: int) -> int:
    """How many of so many training prompts validate."""
    return max(1, min(MAX_PROMPTS, round(FRACTION * num_prompts)))


@dataclass(kw_only=True)
class SetAsideStage(WholeStage):
    """Takes the prompts with the lowest hash, so that rounds and nights set the same ones aside."""

    shard_size: int

    writes = Prompt

    def identity(self) -> dict[str, Any]:
        """The rule."""
        return {"fraction": FRACTION, "max_prompts": MAX_PROMPTS}

    def run(self, context: StageContext) -> dict[str, Any]:
        """Write the shards.

        Raises:
            DataError: nothing would be left to train on.
        """
        source, artifact = context.artifacts[self.inputs[0]], context.artifact
        total = source.manifest().num_rows

        def rows() -> Any:
            return (row for index in each_shard([source]) for row in read_rows([source], index, Prompt))

        highest = heapq.nsmallest(num_set_aside(total), map(_position, rows()))[-1]
        chosen = [row for row in rows() if _position(row) <= highest]
        if len(chosen) == total:
            raise DataError(
                "All training prompts begin with the same message, so none can be set aside for validation. "
                "Add prompts, set prompts.validation, or give train.learning_rate one number."
            )
        size = (artifact.identity is not None and artifact.shard_size) or self.shard_size
        starts = range(0, len(chosen), size)
        artifact.begin(context.identity, num_shards=len(starts), shard_size=size)
        for index, start in enumerate(starts):
            artifact.shards.write(index, to_table(chosen[start : start + size], Prompt))
        return {}


def _position(row: Prompt) -> int:
    """By the first user message: the turns of a conversation, and the pairs of a prompt, stay together."""
    asked = (turn["content"] for turn in row.messages if turn["role"] == "user")
    return derive(0, "set aside", next(asked, row.text))
