"""Resample: more candidates for the prompts that selection leaves short. Rows out: whole groups, grown.

Two stages for each further draw. The first applies the selection rule to what is stored, and where it finds
too few it samples again; the second scores. Their rows take the place of the first draw's rows (`amends`), so
whatever reads candidates or rewards later finds the grown group and needs to know nothing of this.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any

import numpy as np

from rayflow.core.rows import (
    Accepted,
    Candidates,
    ComponentScores,
    Criteria,
    Endings,
    Episodes,
    Failure,
    Lengths,
    Prompt,
    Reasons,
    Row,
    Scores,
    Task,
    Texts,
    Thoughts,
    num_sampled,
)
from rayflow.core.schema import view
from rayflow.pairing.base import pairing_needs
from rayflow.pipeline.stages.base import read_rows
from rayflow.pipeline.stages.pair import AcceptedOnly, PairStage
from rayflow.pipeline.stages.rubric import grown_criteria
from rayflow.pipeline.stages.sample import SampleStage, behind
from rayflow.pipeline.stages.score import ScoreStage
from rayflow.pipeline.stages.select import SelectStage
from rayflow.runtime.hardware import gpu_to_itself
from rayflow.storage.artifact import Artifact

_Pairable = view(Scores, Task, Texts, Lengths, Endings, Episodes)
_Selected = view(AcceptedOnly, Scores, Texts, Lengths)


@dataclass(kw_only=True)
class ResampleStage(SampleStage):
    """Draws as many candidates again, or as the rule asks for, with seeds of their own, behind those of a short prompt.

    Its `inputs` are the prompts, the candidates so far and their rewards. A prompt whose further draw fails
    keeps what it has.

    Attributes:
        select: the selection that is to have enough to choose from.
        draw: number of this draw, from 1; the sample stage's is 0.
        pair: the pairing, where a prompt is short until it has its pairs; None where only the selection counts.
    """

    select: SelectStage
    draw: int
    pair: PairStage | None = None

    reads = view(Prompt, Candidates, Scores, Task, Texts, Endings)
    amends = "sample"

    def identity(self) -> dict[str, Any]:
        """What sampling depends on, and which prompts are short."""
        pairing = {} if self.pair is None else {"pairing": self.pair.identity()}
        return {**super().identity(), **self.select.identity(), **pairing, "draw": self.draw}

    def setup(self) -> None:
        """Nothing yet: an engine is started for the first short prompt, if there is one."""
        self._engine = None
        self._drawn: dict[str, int] = {}
        if self.pair is not None:
            self.pair.setup()

    async def take_over(self, previous: Any) -> bool:
        """Draw with the engine that made the first draw."""
        self.setup()
        return await super().take_over(previous)

    def read(self, sources: Sequence[Artifact], index: int) -> list[Any]:
        """The short prompts of one shard; of the others nothing but the selection's columns is read."""
        rows = read_rows(sources[1:], index, self.select.reads if self.pair is None else _Pairable)
        short = [place for place, count in enumerate(self._missing(rows)) if count]
        whole = view(self.reads, self.writes)
        return read_rows(sources, index, whole, short) if short else []

    async def process(self, rows: Sequence[Any]) -> Sequence[Candidates | Failure]:
        """See `SampleStage`; the engine is started here."""
        if self._engine is None:
            with gpu_to_itself(self.num_gpus):
                super().setup()
        self._drawn |= zip((row.prompt_id for row in rows), self._missing(rows), strict=True)
        return await super().process(rows)

    def _missing(self, rows: Sequence[Any]) -> list[int]:
        most = self.sampling.num_candidates
        missing = self.select.missing(rows, most)
        if self.pair is None:
            return missing
        outcomes = zip(rows, self.select.outcomes(rows), missing, strict=True)
        return [count or most * _lacks_pairs(self.pair, row, outcome) for row, outcome, count in outcomes]

    async def _one(self, row: Any) -> Candidates | Failure:
        made = await self._draw(row, self.draw, count=self._drawn[row.prompt_id])
        return made if isinstance(made, Failure) else behind(row, made)

    def count_tokens(self, rows: Sequence[Candidates]) -> int:
        """Generated tokens, those of this draw."""
        return sum(num_sampled(ids) for row in rows for ids in row.token_ids[-self._drawn[row.prompt_id] :])

    def close(self) -> None:
        """Stop the engine if there is one."""
        if self._engine is not None:
            super().close()


def _lacks_pairs(pair: PairStage, row: Any, selected: Accepted | Failure) -> bool:
    """Whether pairing what is stored would give fewer pairs than the rule wants, or none."""
    if isinstance(selected, Failure):
        return False
    columns = {"responses": row.responses, "token_ids": row.token_ids, "finish_reasons": row.finish_reasons}
    if isinstance(row, Lengths | Thoughts):
        columns["thought_tokens"] = row.thought_tokens
    paired = pair.outcome(
        _Selected(prompt_id=row.prompt_id, accepted=selected.accepted, rewards=row.rewards, **columns)
    )
    return not isinstance(paired, Failure) and len(paired.pairs) < (
        pairing_needs(pair.options).pairs_wanted or 1
    )


class RescoreStage(ScoreStage):
    """Scores what the resample stage before it has drawn; the whole group where rewards are relative to it.

    Its `inputs` are the prompts, the rewards so far and the grown groups.
    """

    amends = "score"

    @property
    def reads(self) -> type[Row]:  # type: ignore[override]
        """A grown group with the rewards of its first candidates, and their parts where the reward has parts."""
        return view(
            super().reads,
            ComponentScores if issubclass(self.writes, ComponentScores) else Scores,
            Reasons,
            Criteria,
        )

    def setup(self) -> None:
        """Nothing yet: the reward is loaded for the first grown group, if there is one."""
        self._reward = None  # type: ignore[assignment]

    async def process(self, rows: Sequence[Any]) -> Sequence[Scores | Failure]:
        """See `ScoreStage`; the reward is loaded here."""
        if self._reward is None:
            with gpu_to_itself(self.num_gpus):
                super().setup()
        return await super().process(rows)

    def _one(self, row: Any) -> Scores | Failure:
        if self._needs.relative:
            return super()._one(row)
        scored = len(row.rewards)
        names = vars(row).keys() & {"responses", "finish_reasons", "thoughts", "token_ids", "episodes"}
        new = replace(row, **{name: vars(row)[name][scored:] for name in names})
        found = super()._one(new)
        if isinstance(found, Failure):
            return found
        grown: dict[str, Any] = {"rewards": np.concatenate([row.rewards, found.rewards])}
        if isinstance(found, ComponentScores):
            parts = zip(row.component_rewards, found.component_rewards, strict=True)
            grown["component_rewards"] = tuple(np.concatenate(part) for part in parts)
            grown["variances"] = np.concatenate([row.variances, found.variances])
        if isinstance(found, Reasons):
            grown["reasons"] = row.reasons + found.reasons
        if isinstance(found, Criteria):
            criteria = grown_criteria(row, found)
            if isinstance(criteria, Failure):
                return criteria
            grown |= criteria
        return replace(found, **grown)
