"""Merge: the candidates of several sources as one group. Rows in: `Candidates` of each source. Row out: the same.

The candidates are shuffled, so that no selection rule favors the first source. `origins` and `origin_models` name
each one's source, and the model as its server named it. Tables and exports have them as `origin` and `origin_model`,
or `origin_chosen` and `origin_rejected`. If groups differ in size, `select.beta: {ess: ..}` and `rayflow diagnose`
use only the prompts with the most common size.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from functools import reduce
from typing import Any

from rayflow.core.rows import Candidates, Origins, Row, Thoughts
from rayflow.core.schema import view
from rayflow.core.seeds import rng
from rayflow.pipeline.stages.base import Resources, ShardStage, read_rows
from rayflow.pipeline.stages.sample import behind, subset
from rayflow.storage.artifact import Artifact


@dataclass(kw_only=True)
class MergeStage(ShardStage):
    """Its `inputs` are the stages of the sources. A prompt that has failed in one of them waits for its retry.

    The candidates are shuffled. Selection rules take them for independent draws: they visit them in order and break
    ties by it, which would favor the first source.

    Attributes:
        thoughts: whether thoughts are stored beside the answers.
        num_candidates, max_tokens: of all sources together, and the highest, for estimates.
    """

    seed: int
    thoughts: bool
    num_candidates: int
    max_tokens: int

    actor = False

    @property
    def writes(self) -> type[Row]:  # type: ignore[override]
        """What it reads of each source."""
        return view(Candidates, Thoughts if self.thoughts else None, Origins)

    def identity(self) -> dict[str, Any]:
        """The order of the sources, and the seed of the shuffle."""
        return {"sources": list(self.inputs), "seed": self.seed}

    def resources(self) -> Resources:
        """It holds no model, and stores what the sources have generated."""
        return Resources("generate", (), num_stored=self.num_candidates, max_tokens=self.max_tokens)

    def read(self, sources: Sequence[Artifact], index: int) -> list[Any]:
        """For each prompt that all sources have answered, their rows."""
        found = [{row.prompt_id: row for row in read_rows([each], index, self.writes)} for each in sources]
        answered = (prompt_id for prompt_id in found[-1] if all(prompt_id in rows for rows in found))
        return [[rows[prompt_id] for rows in found] for prompt_id in answered]

    async def process(self, rows: Sequence[Sequence[Candidates]]) -> Sequence[Candidates]:
        """One shuffled group for each prompt."""
        groups = (reduce(behind, parts) for parts in rows)
        return [
            subset(group, rng(self.seed, "merge", group.prompt_id).permutation(len(group.responses)))
            for group in groups
        ]
