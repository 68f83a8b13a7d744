"""Reference: frozen-policy log-probs of the accepted. Row in: token ids, accepted. Row out: `Reference`.

An evaluation asks a model for those of all sampled responses. Row in: token ids. Row out: `ExactLogprobs`.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np

from rayflow.config import ReferenceOptions
from rayflow.config.evaluate import DivergenceOptions
from rayflow.core.rows import ExactLogprobs, Failure, Reference, Row, Tokens
from rayflow.core.schema import flat, view
from rayflow.core.seeds import in_share
from rayflow.errors import ConfigError, DataError, ModelError
from rayflow.models.resolve import load_tokenizer
from rayflow.pipeline.checks.models import check_whole
from rayflow.pipeline.stages.base import CheckContext, Resources, ShardStage, failure_of, read_rows
from rayflow.pipeline.stages.drift import TopLogprobsStage
from rayflow.runtime.hardware import gpu_to_itself
from rayflow.storage.artifact import Artifact, each_shard

RECOMPUTED = "recomputed.txt"
_SHORT_TOKENS, _BIAS_TOKENS = 50, 400


@dataclass(frozen=True, kw_only=True)
class AcceptedTokens(Row):
    """View: what the reference pass reads. Texts and rewards stay on disk."""

    prompt_token_ids: np.ndarray
    token_ids: tuple[np.ndarray, ...]
    accepted: np.ndarray


@dataclass(frozen=True, kw_only=True)
class SampledTokens(AcceptedTokens):
    """View: the same with what the sampler knows of its own responses."""

    logprobs: np.ndarray


@dataclass(frozen=True, kw_only=True)
class PairedTokens(AcceptedTokens):
    """View: the same as `AcceptedTokens` with the pairs."""

    pairs: tuple[np.ndarray, ...]


@dataclass(frozen=True, kw_only=True)
class _Compared(Row):
    """View: the differences, and the lengths of their responses."""

    token_ids: tuple[np.ndarray, ...]
    accepted: np.ndarray
    sampler_differences: np.ndarray


@dataclass(frozen=True)
class Mismatch:
    """The absolute differences between the sampler's and the reference's log-probability of a response, in nats.

    Attributes:
        scaled_mean: with each difference scaled to a short response, as `reference.max_difference` is.
    """

    num_compared: int = 0
    mean: float | None = None
    largest: float | None = None
    scaled_mean: float | None = None


def mismatch_of(sources: Sequence[Artifact]) -> Mismatch:
    """`sources` are the inputs of a finished reference stage, and then the stage."""
    count, total, largest, scaled = 0, 0.0, 0.0, 0.0
    for index in each_shard(sources[-1:]):
        differences = flat(sources[-1].shards.read(index, ["sampler_differences"])["sampler_differences"])[0]
        for row in read_rows(sources, index, _Compared) if np.isfinite(differences).any() else ():
            is_known = np.isfinite(row.sampler_differences)
            values = np.abs(row.sampler_differences[is_known]).astype(np.float64)
            lengths = np.array([len(row.token_ids[each]) for each in row.accepted[is_known]])
            # Rounding errors add up as a random walk. Their bias, the KL between the two, grows with the length.
            scales = np.maximum(
                1.0, np.sqrt(lengths / _SHORT_TOKENS) + (lengths - _SHORT_TOKENS) / _BIAS_TOKENS
            )
            count, total, scaled = count + len(values), total + values.sum(), scaled + (values / scales).sum()
            largest = max(largest, values.max(initial=0.0))
    return (
        Mismatch(count, float(total / count), float(largest), float(scaled / count)) if count else Mismatch()
    )


def is_recomputed(reference: Artifact) -> bool:
    """Whether a stage under `source: sampler` was computed again by the model, because the two disagreed."""
    return (reference.folder / RECOMPUTED).is_file()


def places_in_pairs(row: PairedTokens) -> np.ndarray:
    """Which of the accepted responses occur in a pair: places [j] int64 in `accepted`, ascending."""
    return np.flatnonzero(np.isin(row.accepted, np.concatenate([np.empty(0, np.int32), *row.pairs])))


@dataclass(kw_only=True)
class ReferenceStage(ShardStage):
    """Holds the frozen model; every prompt is computed once for all of its responses that count.

    Attributes:
        sampled: the responses come with log-probabilities of the same model, from the sampler, to take over or to
            compare with.
        paired: only responses that occur in a pair count; the others' values stay NaN.
        is_checked: an earlier round has compared the sampler's log-probabilities, so no model is needed.
    """

    model: str
    options: ReferenceOptions
    sampled: bool
    seed: int
    paired: bool = False
    is_checked: bool = False

    writes = Reference

    @property
    def actor(self) -> bool:  # type: ignore[override]
        """Unless it only copies the sampler's numbers."""
        return not self.is_checked

    @property
    def reads(self) -> type[Row]:
        """The responses' tokens, and what else is there and looked at."""
        return view(SampledTokens if self.sampled else AcceptedTokens, PairedTokens if self.paired else None)

    @property
    def models(self) -> tuple[str, ...]:
        """The reference policy."""
        return (self.model,)

    def identity(self) -> dict[str, Any]:
        """Where the numbers come from; how many tokens go through at once changes nothing."""
        options = self.options
        given: dict[str, Any] = {
            "precision": options.precision or "bfloat16",
            "source": options.source,
            "paired": self.paired,
        }
        if self.options.source == "sampler":
            given |= {"check_fraction": self.options.check_fraction, "seed": self.seed}
        return given

    def check(self, context: CheckContext) -> None:
        """Weights that can be dequantized, and no sampler as the reference of a policy that starts from other ones."""
        if context.pending:
            check_whole(self.model)
        adapter = context.config.train.adapter
        if not context.committed and adapter and adapter.base == "4bit" and self.options.source == "sampler":
            raise ConfigError(
                "reference.source=sampler takes the log-probabilities of the unquantized model that the engine "
                "samples from, and train.adapter.base=4bit (QLoRA) trains on quantized weights: set "
                "reference.source=recompute."
            )

    def resources(self) -> Resources | None:
        """A forward pass over the accepted responses."""
        if self.is_checked:
            return None
        return Resources("forward", self.models, self.options.precision, accepted_only=True)

    def setup(self) -> None:
        """Nothing yet: under "sampler" most workers never need the model."""
        self._scorer: Any = None

    def serves(self, other: ShardStage) -> bool:
        """The reference model is usually the one from which drift is measured."""
        if not isinstance(other, TopLogprobsStage) or (other.num_gpus and not self.num_gpus):
            return False
        return (other.model, other.precision) == (self.model, self.options.precision)

    def share_with(self, other: TopLogprobsStage) -> None:
        """Share the model, which is still loaded at its first use."""
        other.get_scorer = self._loaded

    async def process(self, rows: Sequence[Any]) -> Sequence[Reference | Failure]:
        """The reference's log-probabilities, recomputed or the sampler's; the difference where both are known."""
        checked = [row for row in rows if self._is_recomputed(row)]
        values = dict(zip((row.prompt_id for row in checked), self._recompute(checked), strict=True))
        return [self._one(row, values.get(row.prompt_id)) for row in rows]

    def _is_recomputed(self, row: Any) -> bool:
        """All rows, or a share of them, and those of which the sampler was not asked (see `SampleStage.logprobs`)."""
        if self.options.source == "recompute":
            return True
        unknown = np.isnan(row.logprobs[row.accepted]).any()
        fraction = 0.0 if self.is_checked else self.options.check_fraction
        return bool(unknown) or in_share(fraction, self.seed, "reference", row.prompt_id)

    def _one(self, row: Any, recomputed: np.ndarray | Failure | None) -> Reference | Failure:
        if isinstance(recomputed, Failure):
            return recomputed
        nothing = np.full(len(row.accepted), np.nan, np.float32)
        known = row.logprobs[row.accepted] if self.sampled else nothing
        values = nothing.copy()
        if recomputed is not None:
            values[self._counted(row)] = recomputed
        used = np.where(np.isnan(known), values, known) if self.options.source == "sampler" else values
        return Reference(prompt_id=row.prompt_id, ref_logprobs=used, sampler_differences=values - known)

    def _counted(self, row: Any) -> np.ndarray:
        """Places in `accepted` of the responses that count."""
        return places_in_pairs(row) if self.paired else np.arange(len(row.accepted))

    def _recompute(self, rows: Sequence[AcceptedTokens]) -> list[np.ndarray | Failure]:
        """All rows at once; only if that cannot be, group by group, to find the one to blame."""
        counted = [row.accepted[self._counted(row)] for row in rows]
        groups = [
            (row.prompt_token_ids, tuple(row.token_ids[i] for i in own))
            for row, own in zip(rows, counted, strict=True)
        ]
        self._tokens = sum(len(ids) for prompt, responses in groups for ids in (prompt, *responses))
        if not rows:
            return []
        scorer = self._loaded()
        try:
            return scorer.score(groups)
        except DataError:
            return [self._alone(row, group) for row, group in zip(rows, groups, strict=True)]

    def _alone(self, row: AcceptedTokens, group: Any) -> np.ndarray | Failure:
        try:
            return self._scorer.score([group])[0]
        except DataError as error:
            return failure_of(row.prompt_id, "group longer than the context", error)

    def _loaded(self) -> Any:
        if self._scorer is None:
            from rayflow.training.reference import ReferenceScorer

            scorer = ReferenceScorer(self.model, self.options.precision, self.options.batch_tokens)
            with gpu_to_itself(self.num_gpus):
                scorer.setup()
            self._scorer = scorer
        return self._scorer

    def has_wrong_values(self, artifacts: Mapping[str, Artifact]) -> bool:
        """Whether the finished stage holds the sampler's log-probabilities, and they are clearly not the model's."""
        if not (self.sampled and self.options.source == "sampler") or is_recomputed(artifacts[self.name]):
            return False
        found = mismatch_of([artifacts[name] for name in (*self.inputs, self.name)])
        # The mean of a few responses passes the limit by chance.
        margin = 1 + 2 / max(1, found.num_compared) ** 0.5
        return (found.scaled_mean or 0.0) > margin * self.options.max_difference

    def count_tokens(self, rows: Sequence[Reference]) -> int:
        """Prompt and response tokens of the last shard."""
        return self._tokens

    def close(self) -> None:
        """Drop the model."""
        self._scorer = None


@dataclass(kw_only=True)
class LogprobStage(ShardStage):
    """Holds one model; every prompt is computed once for all of its responses.

    Two models are compared by two such stages, so that both numbers come from the same computation and its rounding:
    an engine's own log-probabilities would add the difference between two programs to that of two models.

    Attributes:
        sampler: the model that drew the responses; the two must have the same tokens.
    """

    model: str
    options: DivergenceOptions
    sampler: str

    reads = Tokens
    writes = ExactLogprobs

    @property
    def models(self) -> tuple[str, ...]:
        """The model."""
        return (self.model,)

    def identity(self) -> dict[str, Any]:
        """The precision; how many tokens go through at once changes nothing."""
        return {"precision": self.options.precision or "bfloat16"}

    def check(self, context: CheckContext) -> None:
        """Weights that can be dequantized."""
        if context.pending:
            check_whole(self.model)

    def resources(self) -> Resources:
        """A forward pass over all responses."""
        return Resources("forward", self.models, self.options.precision)

    def setup(self) -> None:
        """Load the model.

        Raises:
            ModelError: its tokens are not those of the sampler.
        """
        from rayflow.training.reference import ReferenceScorer

        vocabularies = [load_tokenizer(model).get_vocab() for model in {self.model, self.sampler}]
        if any(each != vocabularies[0] for each in vocabularies):
            raise ModelError(
                f"{self.sampler} and {self.model} have different vocabularies, so the KL divergence between "
                "them cannot be measured token by token. Disable it with kl: null."
            )
        self._scorer = ReferenceScorer(self.model, self.options.precision, self.options.batch_tokens)
        self._scorer.setup()

    async def process(self, rows: Sequence[Tokens]) -> Sequence[ExactLogprobs | Failure]:
        """All rows at once; only if that cannot be, row by row, to find the one to blame."""
        groups = [(row.prompt_token_ids, row.token_ids) for row in rows]
        self._tokens = sum(len(ids) for prompt, responses in groups for ids in (prompt, *responses))
        try:
            found = self._scorer.score(groups)
        except DataError:
            return [self._alone(row, group) for row, group in zip(rows, groups, strict=True)]
        return [_row(row, values) for row, values in zip(rows, found, strict=True)]

    def _alone(self, row: Tokens, group: Any) -> ExactLogprobs | Failure:
        try:
            return _row(row, self._scorer.score([group])[0])
        except DataError as error:
            return failure_of(row.prompt_id, "group longer than the context", error)

    def count_tokens(self, rows: Sequence[ExactLogprobs]) -> int:
        """Prompt and response tokens of the last shard."""
        return self._tokens

    def close(self) -> None:
        """Drop the model."""
        self._scorer = None


def _row(row: Tokens, values: np.ndarray) -> ExactLogprobs:
    return ExactLogprobs(prompt_id=row.prompt_id, exact_logprobs=values)
