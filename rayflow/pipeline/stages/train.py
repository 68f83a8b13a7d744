"""Train: groups in, a model folder out. Not by shard: every step needs all workers.

The groups are made from the columns of the stages before. Only what the loss reads is in them: rewards and
the reference's log-probabilities are NaN otherwise, and responses in no pair are left out.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, ClassVar

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

from rayflow.core.events import emit, inform, warn, with_listeners
from rayflow.core.options import build
from rayflow.core.rows import (
    EncodedTarget,
    Endings,
    Row,
    Scores,
    StartResponse,
    Task,
    TokenLogprobs,
    never_answered,
)
from rayflow.core.schema import view
from rayflow.errors import DataError, NothingToLearnError
from rayflow.losses.base import Needs, needs
from rayflow.models.chat.multi_turn import is_own
from rayflow.models.loading import ranker_form
from rayflow.models.prefix_sharing import why_not_shared
from rayflow.models.resolve import read_config
from rayflow.pipeline.checks.models import check_training, check_whole
from rayflow.pipeline.progress.events import OptimizerStep
from rayflow.pipeline.progress.monitor import StepProgress
from rayflow.pipeline.stages.base import (
    CheckContext,
    Resources,
    StageContext,
    WholeStage,
    read_rows,
    read_table,
)
from rayflow.pipeline.stages.pair import NO_PAIRS
from rayflow.pipeline.stages.reference import PairedTokens, places_in_pairs
from rayflow.pipeline.stages.validation import Validation
from rayflow.storage.artifact import Artifact, each_shard
from rayflow.storage.files import replacing
from rayflow.storage.paths import Place
from rayflow.training.metrics import PEAK_RSS, Metrics
from rayflow.training.options import Objective, TrainOptions

if TYPE_CHECKING:
    from rayflow.training.dataset import TrainingGroup
    from rayflow.training.job import TrainJob
    from rayflow.training.out_of_memory import OnStep


_NOTHING_TO_TRAIN_ON = {
    "pairs": NO_PAIRS,
    "responses": "There is no response to train on: check the failures of the upstream stages.",
    "groups": "There is no group of responses to train on: check the failures of the upstream stages.",
}


@dataclass(kw_only=True)
class TrainStage(WholeStage):
    """Gathers the groups, and hands them to the runner's trainer.

    Attributes:
        groups: the stages that together hold the columns of a group.
        validation: by what the checkpoint is chosen; None keeps the last one.
        objective: what the model puts out for a response.
        ordinary: the stages that hold `StartResponse` rows, for `stay_close`.
        shuffles_ordinary: by `seed`, so that each round of a job trains on others of those rows.
        is_checked: an earlier round has saved such a model and read it back.
        warning: makes a sentence about the data from the run's artifacts, or "".
    """

    groups: tuple[str, ...]
    model: str
    options: TrainOptions
    seed: int
    max_restarts: int
    validation: Validation | None = None
    objective: Objective = "policy"
    ordinary: tuple[str, ...] = ()
    shuffles_ordinary: bool = False
    is_checked: bool = False
    warning: Callable[[dict[str, Artifact]], str] | None = None

    orders: ClassVar[int] = 1
    """Groups that are one item, shown in another order (see `TrainJob.orders`)."""

    def __post_init__(self) -> None:
        self.inputs = (*self.groups, *(self.validation.inputs if self.validation else ()), *self.ordinary)

    @property
    def models(self) -> tuple[str, ...]:
        """The model that training starts from, and a ranker that chooses its checkpoint."""
        return (self.model, *((self.validation.rankers if self.validation else None) or ()))

    def identity(self) -> dict[str, Any]:
        """Every setting but those that only decide where and how fast."""
        identity = {"train": self.options.identity(), "seed": self.seed}
        if self.validation is not None:
            identity["validation"] = self.validation.sampling.identity() | self.validation.reward.identity()
        return identity

    def check(self, context: CheckContext) -> None:
        """That the model can be trained with these settings, on these workers."""
        check_training(context.config)
        if context.pending:
            check_whole(self.model)

    def resources(self) -> Resources:
        """The model that training starts from."""
        return Resources("train", (self.model,), training=self.options)

    def training_groups(self, sources: list[Artifact], wanted: Needs) -> Iterator[TrainingGroup]:
        """What is learned from, out of the artifacts of `groups` (see the function of this name)."""
        return training_groups(sources, replace(wanted, labels=self.objective == "reward"))

    def run(self, context: StageContext) -> dict[str, Any]:
        """Train, or go on from the last checkpoint.

        Returns:
            What the manifest keeps: groups, those with anything to train on, pairs, steps, the last step's metrics, the
            most memory that a training process held, and why prompts were not shared, if they were not.

        Raises:
            StageError: there is nothing for the loss to train on.
            DataError: the loss reads rewards that the data does not have.
        """
        job, num_steps, sizes = self._prepare(context)
        return sizes | self._train(context, job, num_steps)

    def _prepare(self, context: StageContext) -> tuple[TrainJob, int, dict[str, Any]]:
        """Write what the workers read. Returns the job, its steps, and what the manifest keeps of its data."""
        from rayflow.training.dataset import GroupFile
        from rayflow.training.job import TrainJob
        from rayflow.training.steps import units_of

        context.artifact.begin(context.identity, num_shards=0)
        folder = context.artifact.folder
        groups = folder / "groups.arrow"
        loss = build("loss", self.options.loss)
        self._write_groups(groups, context, needs(loss))
        lengths = GroupFile(groups).lengths()
        units = units_of(loss, lengths)
        if not units.sum():
            raise NothingToLearnError(_NOTHING_TO_TRAIN_ON[loss.unit])
        if self.warning is not None and (warning := self.warning(context.artifacts)):
            warn(warning)
        judge = None
        if self.validation is not None and self.options.validates_checkpoints:
            rows = [context.artifacts[name] for name in self.validation.inputs]
            judge = self.validation.judge(rows, folder, self.seed, self.options.precision)
        if unshared := self.why_unshared():
            warn(f"{unshared}.", label="Training runs without prefix sharing:")
        job = TrainJob(
            self.options,
            self.model,
            groups,
            folder,
            self.seed,
            judge,
            self.objective,
            self.orders,
            fused_layers=context.fused_layers,
            trial_save=not self.is_checked,
        )
        if self.ordinary:
            job = replace(job, ordinary_path=self._write_ordinary(context))
        per_epoch = self.options.steps_per_epoch(int(np.count_nonzero(units)) // self.orders)
        sizes = {
            "num_groups": len(lengths.prompt) // self.orders,
            "num_trained": int(np.count_nonzero(units)) // self.orders,
            "num_pairs": int(lengths.num_pairs.sum()),
            "num_tokens": self.options.num_epochs
            * int((lengths.prompt + lengths.response_total)[units > 0].sum()),
            "unshared": unshared,
        }
        return job, per_epoch * self.options.num_epochs, sizes

    def _write_ordinary(self, context: StageContext) -> Place:
        sources = [context.artifacts[name] for name in self.ordinary]
        table = pa.concat_tables(read_table(sources, index, StartResponse) for index in each_shard(sources))
        if not len(table):
            raise DataError(
                "train.stay_close has no ordinary prompt that fits the model: set evaluate.drift.prompts."
            )
        # A short training reads only the first rows.
        if seed := self.options.stay_close_seed + self.seed * self.shuffles_ordinary:
            table = table.take(np.random.default_rng(seed).permutation(len(table)))
        with replacing(path := context.artifact.folder / "ordinary.parquet") as pending:
            pq.write_table(table, pending)
        return path

    def _train(
        self, context: StageContext, job: TrainJob, total: int, steps_before: int = 0
    ) -> dict[str, Any]:
        """`steps_before` counts the steps of a search's earlier trainings."""
        from rayflow.training.memory_settings import MemorySettings
        from rayflow.training.out_of_memory import train_within_memory
        from rayflow.training.overshoot import train_within_target

        with StepProgress(total, context.artifact, job.time_left_path) as progress:

            @with_listeners  # Ray's runner calls it from a thread
            def on_step(metrics: dict[str, float]) -> None:
                progress.update(metrics)
                emit(OptimizerStep(metrics | {"step": steps_before + metrics["step"]}))

            def once(job: TrainJob, on_step: OnStep) -> list[Metrics]:
                return context.runner.train(job, self.pool, self.max_restarts, on_step)

            history = train_within_target(
                job, lambda job: train_within_memory(job, once, on_step, inform), inform
            )
        settings = MemorySettings.read(job.memory_path)
        return {
            "settings": settings.describe() if settings else None,
            "num_steps": len(history),
            "last": history[-1] if history else {},
            "peak_memory_bytes": max(
                (int(line[PEAK_RSS]) for line in history if PEAK_RSS in line), default=None
            ),
        }

    def _write_groups(self, path: Place, context: StageContext, wanted: Needs) -> None:
        """The training data, unless it is there; from the same shards it is the same, so training can go on with it."""
        from rayflow.training.dataset import are_whole, write_groups

        if are_whole(path):
            return
        if path.exists():
            warn("it is rewritten.", label=f"{path} is corrupt:")
        write_groups(path, self._groups(context, wanted))

    def _groups(self, context: StageContext, wanted: Needs) -> Iterator[TrainingGroup]:
        return self.training_groups([context.artifacts[name] for name in self.groups], wanted)

    def why_unshared(self) -> str | None:
        """Why the model cannot read a prompt once for all its responses; None if it can, or is not to."""
        if self.options.share_prompt != "auto":
            return None
        config = read_config(self.model)
        return why_not_shared(config) if ranker_form(config) == "causal" else None


@dataclass(frozen=True, kw_only=True)
class RefLogprobs(Row):
    """View: the reference's log-probabilities."""

    ref_logprobs: np.ndarray


def training_groups(sources: list[Artifact], wanted: Needs) -> Iterator[TrainingGroup]:
    """Training groups of all shards, one shard in memory at a time.

    Args:
        sources: artifacts that together hold the columns of `PairedTokens`, the targets (first), the rewards and
            the reference where they are wanted. A row that failed in any of them is left out.
        wanted: what the loss reads.

    Raises:
        DataError: a group lacks the rewards that the loss reads.
    """
    if wanted.top_margin_fraction is None:
        return (group for _, group in _task_groups(sources, wanted))
    from rayflow.training.margins import with_largest_margins

    return with_largest_margins(lambda: _task_groups(sources, wanted), wanted.top_margin_fraction)


def _task_groups(sources: list[Artifact], wanted: Needs) -> Iterator[tuple[str, TrainingGroup]]:
    columns = view(
        PairedTokens,
        Task if wanted.top_margin_fraction else None,
        Endings,
        RefLogprobs if wanted.reference else None,
        Scores if wanted.scores or wanted.labels else None,
        TokenLogprobs if wanted.sampler else None,
    )
    for index in each_shard(sources):
        targets = {}
        if wanted.targets:
            rows = read_rows(sources[:1], index, EncodedTarget)
            targets = {row.prompt_id: row.target_token_ids for row in rows}
        for row in read_rows(sources, index, columns):
            if not len(row.accepted):  # all wrong: counted in the report, and nothing to learn from
                continue
            group = _group(row, places_in_pairs(row) if not wanted.unpaired else np.arange(len(row.accepted)))
            if wanted.scores and np.isnan(group.rewards).any():
                raise DataError(
                    f"Prompt {row.prompt_id} has responses without a reward, which this loss reads. Use data "
                    "with scores, or set reward, which then scores them."
                )
            if wanted.quantiles:
                group = replace(group, quantiles=quantiles(group, row.rewards))
            yield getattr(row, "task", ""), _with_target(group, targets[row.prompt_id]) if targets else group


def quantiles(group: TrainingGroup, scored: np.ndarray) -> np.ndarray:
    """[k] float32: the share of the rewards `scored` [n] that are at most each response's; NaN where it has none.

    0 of a response that never came to an answer, however many others did not either.
    """
    share = np.searchsorted(np.sort(scored), group.rewards, side="right") / max(1, len(scored))
    if group.unfinished is not None:
        share[group.unfinished] = 0.0
    return np.where(np.isnan(group.rewards), np.nan, share).astype(np.float32)


def _group(row: Any, places: np.ndarray) -> TrainingGroup:
    """What is known of a row's accepted responses at `places`; NaN where the loss does not ask."""
    from rayflow.training.dataset import TrainingGroup

    kept = row.accepted[places]
    unknown = np.full(len(kept), np.nan, np.float32)
    position = {int(candidate): place for place, candidate in enumerate(kept)}
    pairs = [[position[int(i)] for i in pair] for pair in row.pairs]
    silent = np.flatnonzero(never_answered(row.finish_reasons)[kept]) if row.finish_reasons else ()
    sampler_logprobs = None
    if isinstance(row, TokenLogprobs):
        sampler_logprobs = np.concatenate([np.zeros(0, np.float32), *(row.token_logprobs[i] for i in kept)])
    return TrainingGroup(
        prompt_id=row.prompt_id,
        prompt_token_ids=row.prompt_token_ids,
        response_token_ids=tuple(row.token_ids[i] for i in kept),
        rewards=row.rewards[kept] if isinstance(row, Scores) else unknown,
        ref_logprobs=row.ref_logprobs[places] if isinstance(row, RefLogprobs) else unknown,
        pairs=np.array(pairs, dtype=np.int32).reshape(-1, 2),
        unfinished=np.array(silent, np.int32) if len(silent) else None,
        sampler_logprobs=sampler_logprobs,
    )


def _with_target(group: TrainingGroup, target: np.ndarray) -> TrainingGroup:
    """The group with its target [R] int32 as one more response, in no pair, without reward and reference."""
    if group.sampler_logprobs is not None:
        unknown = np.full(int(is_own(target).sum()), np.nan, np.float32)
        group = replace(group, sampler_logprobs=np.append(group.sampler_logprobs, unknown))
    return replace(
        group,
        response_token_ids=(*group.response_token_ids, target),
        rewards=np.append(group.rewards, np.nan),
        ref_logprobs=np.append(group.ref_logprobs, np.float32(np.nan)),
        target=len(group.response_token_ids),
        quantiles=None if group.quantiles is None else np.append(group.quantiles, np.float32(np.nan)),
    )
