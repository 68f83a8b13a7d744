"""Drift: the starting model's next-token distributions on ordinary prompts, and a trained model's KL from them.

Row in: `Tokens`. Row out: `TopLogprobs`. Row in: `StartResponse`. Row out: `SummedKl`.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, ClassVar

from rayflow.core.rows import Row, SampledResponses, StartResponse, SummedKl, Tokens, TopLogprobs
from rayflow.core.schema import view
from rayflow.evaluation.drift import Drift, drift
from rayflow.models.loading import Precision
from rayflow.pipeline.stages.base import Resources, ShardStage, read_rows
from rayflow.pipeline.stages.prompts import PromptStage
from rayflow.runtime.activity import counted_call
from rayflow.storage.artifact import Artifact, each_shard

START_STAGES = PROMPTS, START_SAMPLE, START_LOGPROBS = "drift-prompts", "drift-sample-start", "drift-logprobs"
POLICY_SAMPLE, POLICY_KL = "drift-sample-policy", "drift-kl"


class BundledPromptStage(PromptStage):
    """Ordinary prompts that come with rayflow, about which a user needs no preview or warning."""


@dataclass(kw_only=True)
class TopLogprobsStage(ShardStage):
    """One forward pass of the starting model over each of its responses.

    Attributes:
        model_is_input: see `SampleStage`.
    """

    model: str
    precision: Precision | None
    model_is_input: bool = False

    reads: ClassVar[type[Row]] = Tokens
    writes: ClassVar[type[Row]] = TopLogprobs

    @property
    def models(self) -> tuple[str, ...]:  # type: ignore[override]
        """The model, unless a stage of this run made it."""
        return () if self.model_is_input else (self.model,)

    def identity(self) -> dict[str, Any]:
        """The precision."""
        return {"precision": self.precision or "bfloat16"}

    def resources(self) -> Resources:
        """A forward pass."""
        return Resources("forward", (self.model,), self.precision, alternative="set evaluate.drift=null")

    def setup(self) -> None:
        """Load the model."""
        from rayflow.training.reference import ReferenceScorer

        scorer = ReferenceScorer(self.model, self.precision)
        scorer.setup()
        self.get_scorer: Any = lambda: scorer

    def serves(self, other: ShardStage) -> bool:
        """`stay_close` and the measurement of drift read the same starting model."""
        if not isinstance(other, TopLogprobsStage):
            return False
        return (other.model, other.precision, other.pool) == (self.model, self.precision, self.pool)

    def share_with(self, other: TopLogprobsStage) -> None:
        """Share the model."""
        other.get_scorer = self.get_scorer

    async def process(self, rows: Sequence[Any]) -> Sequence[Row]:
        """Row by row: each has logits for the whole vocabulary."""
        return [counted_call(self._one, row) for row in rows]

    def _one(self, row: Any) -> Row:
        token_ids, logprobs = self.get_scorer().top_logprobs((row.prompt_token_ids, row.token_ids))
        return TopLogprobs(
            prompt_id=row.prompt_id, top_token_ids=token_ids.flatten(), top_logprobs=logprobs.flatten()
        )

    def close(self) -> None:
        """Drop the model."""
        self.forget()

    def forget(self) -> None:
        """Drop the model, also one that was shared."""
        self.get_scorer = None


class KlStage(TopLogprobsStage):
    """The same pass of a trained model."""

    reads = StartResponse
    writes = SummedKl

    def _one(self, row: StartResponse) -> SummedKl:
        nats = self.get_scorer().summed_kl(row)
        return SummedKl(prompt_id=row.prompt_id, nats=max(0.0, nats))


def mean_kl(artifacts: Mapping[str, Artifact]) -> float | None:
    """`Drift.kl`, which is known before the trained model has generated anything; None until it is measured."""
    if POLICY_KL not in artifacts or not artifacts[POLICY_KL].committed:
        return None
    sources = [artifacts[START_SAMPLE], artifacts[POLICY_KL]]
    rows = [row for index in each_shard(sources) for row in read_rows(sources, index, view(Tokens, SummedKl))]
    return sum(row.nats for row in rows) / sum(len(row.token_ids[0]) for row in rows) if rows else None


def drift_of(artifacts: Mapping[str, Artifact]) -> Drift | None:
    """What these stages have measured; None without them, or until they are finished."""
    if not all(name in artifacts and artifacts[name].committed for name in (POLICY_SAMPLE, POLICY_KL)):
        return None

    def rows(view: type[Row], *names: str) -> Iterator[Any]:
        sources = [artifacts[name] for name in names]
        return (row for index in each_shard(sources) for row in read_rows(sources, index, view))

    start, policy = (list(rows(SampledResponses, PROMPTS, name)) for name in (START_SAMPLE, POLICY_SAMPLE))
    return drift(start, policy, {row.prompt_id: row.nats for row in rows(SummedKl, POLICY_KL)})
