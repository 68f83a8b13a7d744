"""What a stage is, and the worker that runs it on one shard after another.

A shard stage is built on the driver (cheap), sent to its workers, and loads there in `setup`. The same worker
serves every runner: in this process, or inside a Ray Data actor. Shards travel by number: their columns are
read from and committed to storage, so a lost worker costs the shards it held and nothing else, and memory
is bounded by the shards in flight.
"""

from __future__ import annotations

import asyncio
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, fields
from typing import Any, ClassVar, Literal

import pyarrow as pa

from rayflow.config import PoolOptions, RunConfig
from rayflow.config.evaluate import EvaluateConfig
from rayflow.config.generate import GenerateConfig
from rayflow.config.reward import RewardConfig
from rayflow.core.options import KindOptions
from rayflow.core.registry import is_plug_in
from rayflow.core.rows import Failure, Prompt, Row
from rayflow.core.schema import from_table, join, to_table
from rayflow.endpoints.estimate import Calls
from rayflow.endpoints.options import endpoints_in
from rayflow.endpoints.scope import Account, charged_to
from rayflow.engines.base import EngineNeeds
from rayflow.errors import RayflowError, StageError
from rayflow.models.fused_layers import FusedLayers, set_fused_layers
from rayflow.pipeline.stages.role import Role
from rayflow.redaction import hide, redact_exception
from rayflow.runtime.activity import counted_shard
from rayflow.runtime.waiting import cancellable
from rayflow.sources.base import UNANSWERED
from rayflow.storage.artifact import Artifact
from rayflow.storage.bucket.path import Bucket
from rayflow.storage.paths import Place
from rayflow.training.options import TrainOptions


@dataclass(kw_only=True)
class Stage(ABC):
    """One step of a job. A new one derives from `ShardStage` or `WholeStage`, and says what differs from here.

    Attributes:
        name: unique in the run; names its folder.
        role: what it is for. Code decides by the role, and never by a part of the name.
        inputs: stages whose columns it reads, the one that decides the rows and their order last.
        pool: how many workers, and what each needs; None for one that runs where the command does.
        models: model folders whose content belongs to the fingerprint.
        writes: record type of the columns that others can read; None if there are none.
        amends: the stage whose rows its own take the place of.
        reward_options: the reward that it applies.
        actor: whether a worker holds something worth keeping (a model); tasks otherwise.
        may_keep_start: whether it chooses among trained models, and may keep the starting model instead.
    """

    name: str
    role: Role = Role()
    inputs: tuple[str, ...] = ()
    pool: PoolOptions | None = None

    models: ClassVar[tuple[str, ...]] = ()
    writes: ClassVar[type[Row] | None] = None
    amends: ClassVar[str | None] = None
    reward_options: ClassVar[KindOptions | None] = None
    actor: ClassVar[bool] = True
    may_keep_start: ClassVar[bool] = False

    @abstractmethod
    def identity(self) -> dict[str, Any]:
        """The settings that decide the result, as JSON values; never hardware."""

    @property
    def num_gpus(self) -> float:
        """Of each worker."""
        return 0 if self.pool is None else self.pool.num_gpus

    @property
    def inner_steps(self) -> Sequence[Step]:
        """Steps like those that it gives to `StageContext.run_steps`, which need workers too."""
        return ()

    @property
    def only_waits(self) -> bool:
        """Whether it asks an endpoint and holds no model. Its worker needs little CPU, but needs it promptly."""
        settings = [vars(self)[each.name] for each in fields(self) if each.name in vars(self)]
        return any(endpoints_in(settings)) and not self.models

    def check(self, context: CheckContext) -> None:  # noqa: B027
        """Refuse, before the job starts and without loading weights, what this stage could not do.

        Raises:
            RayflowError: with what to change.
        """

    def resources(self) -> Resources | None:
        """What the estimates of memory, disk and time start from; None for a stage that holds no model."""
        return Resources("forward", self.models) if self.actor and self.models else None

    def planned_calls(self, prompt: Prompt) -> Sequence[Calls]:
        """Its requests to endpoints and judges for one prompt, apart from those of its reward; for the dry run."""
        return ()


Step = tuple[Stage, ...]
"""Stages that run as one stream, or one stage."""


@dataclass(frozen=True)
class CheckContext:
    """What `Stage.check` may look at.

    Attributes:
        config: the job's.
        stages: all stages of the plan, by name.
        committed: whether the stage is stored.
        pending: whether this command will compute it.
    """

    config: RunConfig | RewardConfig | EvaluateConfig | GenerateConfig
    stages: Mapping[str, Stage]
    committed: bool
    pending: bool


@dataclass(frozen=True)
class Resources:
    """What a stage does with which models.

    Attributes:
        work: "generate" samples responses, "forward" reads them, "train" learns from them.
        models: that each worker holds; a policy that the run has yet to train among them.
        precision: of their weights in a forward pass; "auto" is as they are stored.
        accepted_only: whether a forward pass reads the accepted responses, and not all candidates.
        alternative: a way to do without the models, for the message where they do not fit.
        engine, template_kwargs: of a stage that generates.
        num_generated, num_stored: responses to a prompt that it generates, and that it stores.
        max_tokens: the limit of each of them.
        training: of a stage that trains.
    """

    work: Literal["generate", "forward", "train"]
    models: tuple[str, ...]
    precision: str | None = "auto"
    accepted_only: bool = False
    alternative: str = ""
    engine: EngineNeeds = EngineNeeds()
    template_kwargs: dict[str, Any] | None = None
    num_generated: int = 0
    num_stored: int = 0
    max_tokens: int = 0
    training: TrainOptions | None = None


class ShardStage(Stage):
    """A stage that computes each row from that row alone.

    Attributes:
        reads: record type or view of the columns it needs; no other column is read from disk.
        resident: set before `setup` where a later stage may take over what it loads.
    """

    reads: ClassVar[type[Row]]
    resident = False

    @property
    def bundle_rows(self) -> int:
        """Rows that a worker should take at a time, if its shards are smaller (see `runners.bundles`)."""
        return 1

    def setup(self) -> None:
        """Load what the worker needs."""

    def read(self, sources: Sequence[Artifact], index: int) -> list[Any]:
        """The rows of one shard: the join of the input stages' columns, as `reads` has them."""
        return read_rows(sources, index, self.reads)

    @abstractmethod
    async def process(self, rows: Sequence[Any]) -> Sequence[Row | Failure]:
        """One outcome per row of a shard, in order: the record it adds, or why there is none."""

    def count_tokens(self, rows: Sequence[Row]) -> int:
        """Tokens generated or processed for these outcomes; 0 where that has no meaning."""
        return 0

    def close(self) -> None:
        """Free what `setup` loaded."""

    def serves(self, other: ShardStage) -> bool:
        """Whether `other` could work with what `setup` loads here, and need not load it again."""
        return False

    def share_with(self, other: Any) -> None:
        """Let a stage that this one serves work with what `setup` has loaded."""

    def forget(self) -> None:
        """Drop all references to what was loaded or shared. A plug-in without `close` is freed only in this way."""

    async def take_over(self, previous: ShardStage) -> bool:
        """In place of `setup`: work with what a finished stage has loaded. False if that is not possible."""
        if served := previous.serves(self):
            previous.share_with(self)
        return served

    async def sleep(self) -> bool:
        """Free the GPU memory that `setup` took, until `take_over`. False if only `close` can."""
        return False

    def check_all(self, artifact: Artifact) -> None:
        """Say with an error, before a later stage begins, if nothing can come of all rows together."""


class WholeStage(Stage):
    """A stage that is one piece of work: it begins its artifact, fills it, and may be run again to resume."""

    @abstractmethod
    def run(self, context: StageContext) -> dict[str, Any]:
        """Do the work; the caller commits. Returns what the manifest keeps as `extra`."""


@dataclass(frozen=True)
class StageContext:
    """What a stage that is not run by shards needs from the run.

    Attributes:
        artifact: its own folder.
        identity: what to store as its identity.
        artifacts: every stage's folder, by name.
        runner: where heavy work goes.
        run_steps: runs or resumes further steps in a directory inside the stage's. Returns their artifacts, with
            those of the stages that they read.
    """

    artifact: Artifact
    identity: dict[str, Any]
    artifacts: dict[str, Artifact]
    runner: Any
    run_steps: Callable[[Sequence[Step], Place], dict[str, Artifact]] = lambda steps, folder: {}  # noqa: E731
    fused_layers: FusedLayers = "auto"


@dataclass(frozen=True)
class Work:
    """One shard, computed and committed.

    Attributes:
        rows: records that came out.
        failures: rows that did not.
        seconds: from reading to computing; the commit is not in it.
        tokens: generated or processed; 0 where that has no meaning.
    """

    rows: Sequence[Row]
    failures: Sequence[Failure]
    seconds: float
    tokens: int


@dataclass
class ShardWorker:
    """Runs one stage on shards: reads its columns, computes, commits. A committed shard is not redone.

    Attributes:
        stage: what to compute.
        sources: the input stages' artifacts, in the order of `stage.inputs`.
        target: the stage's own artifact.
        identity: what the stage is made from, as the run that sent this worker has it.
        attached: stages of other streams that this one serves, each with the number that its first shard has in this
            stream, in order; None where an attached stream has no stage in this place.
        account: what its requests to endpoints are charged to.
    """

    stage: ShardStage
    sources: tuple[Artifact, ...]
    target: Artifact
    identity: dict[str, Any] | None = None
    attached: tuple[tuple[int, ShardWorker | None], ...] = ()
    account: Account | None = None
    fused_layers: FusedLayers = "auto"

    def setup(self) -> None:
        """Load what the stage needs, for the attached stages too."""
        set_fused_layers(self.fused_layers)
        self.stage.setup()
        self.share_models()

    def share_models(self) -> None:
        """Let the attached stages work with what the stage has loaded."""
        for _, other in self.attached:
            if other is not None:
                self.stage.share_with(other.stage)

    def unshare_models(self) -> None:
        """Take back what was shared: the plan keeps its stages to the end of the run."""
        for other in self.all[1:]:
            other.stage.forget()

    def owner(self, index: int) -> tuple[ShardWorker | None, int]:
        """Whose shard `index` of the stream is, and which of that worker's; None where there is nothing to do."""
        for first, other in reversed(self.attached):
            if index >= first:
                return other, index - first
        return self, index

    @property
    def all(self) -> list[ShardWorker]:
        """This worker and the attached ones."""
        return [self, *(other for _, other in self.attached if other is not None)]

    async def run(self, index: int) -> Work | None:
        """Compute and commit shard `index`; returns what was done, or None if it was committed already."""
        if await self._stored(self.target.shards.has, index):
            return None
        begin = time.monotonic()
        rows = await self._stored(self.stage.read, self.sources, index)
        part = f"{self.target.folder.name}-{index:05d}"
        try:
            with (
                cancellable(),
                counted_shard(self.stage.name, len(rows)),
                charged_to(self.account, self.stage.name, part) as scope,
            ):
                outcomes = await self.stage.process(rows) if rows else []
        except Exception as error:
            redact_exception(error)  # Ray copies the traceback into logs of its own
            raise
        if len(outcomes) != len(rows):
            raise StageError(f"{self.stage.name} returned {len(outcomes)} outcomes for {len(rows)} rows.")
        kept = [outcome for outcome in outcomes if isinstance(outcome, Row)]
        failures = [outcome for outcome in outcomes if isinstance(outcome, Failure)]
        table = to_table(kept, self.stage.writes)
        work = Work(kept, failures, time.monotonic() - begin, self.stage.count_tokens(kept))
        noted = {"failures": failures, "seconds": work.seconds, "tokens": work.tokens}
        await self._stored(self.target.shards.write, index, table, check=self._check_identity, **noted)
        if scope is not None and scope.journal.is_used:
            await asyncio.to_thread(scope.journal.settle)
        return work

    def _check_identity(self) -> None:
        if self.identity is not None:
            self.target.check_still(self.identity)

    async def _stored(self, call: Callable[..., Any], *arguments: Any, **named: Any) -> Any:
        """Call what reads or writes storage. While a bucket is waited for, an engine goes on with the other shards."""
        if isinstance(self.target.folder, Bucket):
            return await asyncio.to_thread(call, *arguments, **named)
        return call(*arguments, **named)


def read_rows(
    sources: Sequence[Artifact], index: int, view: type[Any], positions: Sequence[int] | None = None
) -> list[Any]:
    """Rows of shard `index` as `view`, joined from the artifacts that hold its columns.

    Args:
        sources: the artifacts, the one that decides the rows and their order last.
        index: the shard.
        view: record type of the rows; no other column is read.
        positions: which rows of the shard; all if None.
    """
    table = read_table(sources, index, view)
    return from_table(table if positions is None else table.take(positions), view)


def read_table(sources: Sequence[Artifact], index: int, view: type[Any]) -> pa.Table:
    """The same rows as a table, for who needs whole columns."""
    wanted = {f.name for f in fields(view)}
    return join([source.shards.read(index, wanted) for source in sources])


def check_answered(artifact: Artifact) -> None:
    """Stop where thoughts without an answer are all that there is: they are dropped, so no brake has stopped the stage.

    Raises:
        StageError: what to change.
    """
    if not artifact.committed or artifact.manifest().num_rows:
        return
    dropped = next((each for each in artifact.shards.failures() if each.reason == UNANSWERED), None)
    if dropped is not None:
        raise StageError(f"Stage {artifact.name}: no prompt has a response. The first: {dropped.detail}.")


def row_failure(
    prompt_id: str, reason: str, error: Exception, parts: Sequence[object], *kinds: type[Exception]
) -> Failure:
    """A failure row of an error that is one row's affair: of these kinds, or whatever a plug-in lets through.

    A plug-in does not know our exceptions, and one bad row must not end a night's work: how many there may be,
    `max_failed_fraction` says.

    Args:
        prompt_id: the row.
        reason: a short, countable class.
        error: that is being handled; raised again if it is not the row's.
        parts: whose code has run; None for one that is not there.
        kinds: errors of our own parts that concern a row.
    """
    plugged_in = any(part is not None and is_plug_in(part) for part in parts)
    if not isinstance(error, kinds) and (isinstance(error, RayflowError) or not plugged_in):
        raise error
    return failure_of(prompt_id, reason, str(error) if isinstance(error, RayflowError) else error)


def failure_of(prompt_id: str, reason: str, error: BaseException | str) -> Failure:
    """A failure row whose detail is the exception's own words, without secrets, at most 500 characters."""
    detail = error if isinstance(error, str) else f"{type(error).__name__}: {error}"
    return Failure(prompt_id=prompt_id, reason=reason, detail=hide(detail)[:500])
