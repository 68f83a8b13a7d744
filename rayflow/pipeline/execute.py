"""Runs a plan: skips what is committed, resumes what is begun, refuses what another configuration made."""

from __future__ import annotations

import copy
import itertools
import math
import time
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import ExitStack, nullcontext
from dataclasses import dataclass, replace
from itertools import pairwise

from rayflow.config import JobConfig
from rayflow.core.events import emit, emit_all, inform, only_listening, warn
from rayflow.endpoints.ledger import fold
from rayflow.endpoints.scope import Account, charged_to
from rayflow.errors import ArtifactError, StageError
from rayflow.pipeline.accounts import open_account
from rayflow.pipeline.checks.capacity import needs
from rayflow.pipeline.checks.capacity_table import capacity_findings
from rayflow.pipeline.checks.data import data_warnings, large_source_findings
from rayflow.pipeline.checks.preflight import preflight
from rayflow.pipeline.checks.reward_inputs import reward_input_findings
from rayflow.pipeline.checks.shard_size import with_shard_size
from rayflow.pipeline.checks.spend import planned_call_findings, spending_summary
from rayflow.pipeline.estimates import store_estimates
from rayflow.pipeline.plan import Plan, check_before, stored_stages
from rayflow.pipeline.progress.events import StageFinished
from rayflow.pipeline.progress.monitor import ProgressMonitor, stopwatch
from rayflow.pipeline.progress.stage import StageCount, stream_counts
from rayflow.pipeline.retry.failures import RowIds, count_of, failed_rows
from rayflow.pipeline.retry.stages import Retry, rows_to_retry, say_retry
from rayflow.pipeline.run_dir import open_run, store_config
from rayflow.pipeline.runners.base import Runner
from rayflow.pipeline.runners.local import LocalRunner
from rayflow.pipeline.stages.base import ShardStage, ShardWorker, Stage, StageContext, Step, WholeStage
from rayflow.pipeline.stages.prompts import NUM_UNDRAWN, PromptStage
from rayflow.pipeline.stages.reference import RECOMPUTED, ReferenceStage, is_recomputed
from rayflow.pipeline.stages.score import guard_advice
from rayflow.pipeline.stages.set_aside import SetAsideStage
from rayflow.pipeline.stored_roles import store_roles
from rayflow.pipeline.user_code.changes import CodeCheck, check_code, edits_since
from rayflow.pipeline.verdict.decision import FILE as VERDICT
from rayflow.runtime.signals import stoppable
from rayflow.storage.artifact import Artifact, Manifest
from rayflow.storage.paths import Place, delete


class Pipeline:
    """One run's execution.

    Args:
        plan: what to do.
        runner: where. It is started only if there is something left to compute.
        paid_by: the directory of a finished job whose ledger and budget take this one's requests to endpoints.
        is_summarized: see `StageFinished`.
        check_budget: raises to stop the run. It is called before each step, and while shards are computed.
    """

    def __init__(
        self,
        plan: Plan,
        runner: Runner,
        paid_by: Place | None = None,
        is_summarized: bool = False,
        check_budget: Callable[[], None] = lambda: None,
    ) -> None:
        self._check_budget = check_budget
        self._is_summarized = is_summarized
        self._paid_by = paid_by or plan.config.root
        self._plan = plan
        self._runner = runner
        self._is_started = False
        self._with_failures: list[str] = []
        self._listed: set[str] = set()
        self._account: Account | None = None
        self._with_runner = ExitStack()
        self._is_inner = False

    def run(
        self,
        force: Sequence[str] = (),
        only: Collection[str] | None = None,
        retry_failed: bool = False,
        shared: Collection[str] = (),
        quiet: bool = False,
        is_checked: bool = False,
    ) -> None:
        """Bring every stage to its committed state.

        Args:
            force: stages to redo, with everything that depends on them.
            only: leave every stage that is not among these as it is; None runs all.
            retry_failed: try all failed rows again. Those of a stage that has stopped for too many always are.
            shared: stages that are another run's files; their failed rows are retried there.
            quiet: emit no preview, estimate or spending, which an earlier round has shown.
            is_checked: skip the preflight, which would miss the deleted models of a finished round.

        Raises:
            RayflowError: see the stages; what was committed stays, and running again goes on from there.
            Terminated: SIGTERM; as after Ctrl-C, shards in work are committed or leave no trace.
        """
        plan = self._plan
        for artifact in plan.artifacts.values():
            artifact.shards.known.clear()  # others may have had the lock since this plan last ran
        code = check_code(plan, force, only)
        warn(code.message)
        redo = code.redo
        with only_listening() if quiet else nullcontext():
            emit_all(large_source_findings(plan))
            emit_all(data_warnings([] if is_checked else preflight(plan, only, redo)))
            emit_all(reward_input_findings(plan, redo))
            needed = needs(plan, only, redo)
            emit_all(capacity_findings(plan, needed))
            emit_all(planned_call_findings(plan, only, redo))
        with stoppable(), open_run(plan.config):
            self._tell_of_others()
            make_way(plan, redo)
            # Only now: a refused configuration must not replace the one that the stored stages were made from.
            store_config(plan.config)
            store_estimates(plan.config.root, needed)
            store_roles(plan.config.root, plan.roles)
            code.store(plan)
            self._is_started, self._with_failures, self._account = False, [], None
            self._listed.clear()
            try:
                retry = Retry(plan, lambda worker, rows: self._run_rows(worker, rows, only))
                retry.merge_leftovers()
                failed = rows_to_retry(plan, retry_failed, only, shared)
                say_retry(plan, failed, retry_failed)
                retry.run(failed, only)
                self._run_steps(plan.stages if only is None else only, code)
            finally:
                try:
                    self._with_runner.close()
                finally:
                    self._runner.stop()
        if self._account is not None and not quiet:
            inform(spending_summary(plan.config))
        self._say_afterwards(code)

    def _say_afterwards(self, code: CodeCheck) -> None:
        told = []
        if edits := edits_since(code, self._plan.stages):
            self._runner.release()
            told.append(f"{edits}. The next command finds these results outdated.")
        if self._with_failures:
            told.append(
                f"Rows failed in {', '.join(self._with_failures)}. --retry-failed retries only those rows."
            )
        for text in told:
            warn(text)

    def _start_runner(self, only: Collection[str] | None, retried: Sequence[Stage] = ()) -> None:
        """Once, for all stages that are left."""
        if not self._is_started:
            left = {stage.name: stage for stage in (*retried, *self._plan.left(only))}
            self._runner.start([stage for stage in left.values() if stage.pool])
            self._is_started = True
            config = self._plan.config
            on_ray = config.compute.runner != "local" and not isinstance(self._runner, LocalRunner)
            self._account = self._with_runner.enter_context(open_account(config, self._paid_by, on_ray))

    def _discard_answers(self, stages: Iterable[Stage]) -> None:
        """Of stages that are finished or start anew: a forced stage must ask its endpoint again."""
        if self._account is not None and (names := [stage.name for stage in stages]):
            fold(self._account.root, names)

    def _new(self, stages: Iterable[Stage]) -> list[Stage]:
        return [stage for stage in stages if self._plan.artifacts[stage.name].identity is None]

    def _run_rows(self, worker: ShardWorker, rows: RowIds, only: Collection[str] | None) -> None:
        """Some rows of a stage's committed shards, into its patch."""
        self._start_runner(only, [worker.stage])
        with ProgressMonitor([StageCount(worker.target, count_of(rows))], self._plan.roles).running():
            self._runner.run_shards(
                [replace(worker, account=self._account)], sorted(rows), check=lambda: None
            )

    def _tell_of_others(self) -> None:
        """Say which stages are made anew because the plan has others before them than the one that is stored."""
        stored = stored_stages(self._plan.config.root)
        for name, artifact in self._plan.artifacts.items():
            others = stored.get(name)
            if others and not artifact.exists:
                left = ", ".join(path.name for path in sorted(others))
                told = f"{artifact.folder.name} is new, {left} is unchanged."
                warn(told, label="The list of stages has changed:")

    def _run_steps(self, wanted: Collection[str], code: CodeCheck) -> None:
        steps = [[stage for stage in step if stage.name in wanted] for step in self._plan.steps]
        for place, step in enumerate(steps):
            todo, skipped = [], self._plan.skipped
            for stage in step:
                artifact = self._plan.artifacts[stage.name]
                if stage.name in skipped:
                    continue
                if not artifact.committed:
                    todo.append(stage)
                elif stage.name not in self._listed:  # else it has run ahead, beside an earlier stage
                    self._say(artifact.manifest(), was_stored=True)
            self._check_inputs(todo)
            if edits := edits_since(
                code, (stage.name for stage in todo)
            ):  # a new worker would import the edit
                raise ArtifactError(f"{edits}. Finished work is kept. Run the same command again.")
            if any(stage.pool for stage in todo):
                self._check_budget()
                self._start_runner(wanted)
            if any("reference" in stage.inputs for stage in todo):
                self._correct_reference()
            self._run_step(todo, steps[place + 1 :])

    def _correct_reference(self) -> None:
        """Nothing is trained on the log-probabilities of a sampler that computes another function than the trainer."""
        plan = self._plan
        stage, artifact = plan.stages["reference"], plan.artifacts["reference"]
        if not isinstance(stage, ReferenceStage) or is_recomputed(artifact):
            return
        # Only round 1 compares the two.
        if not (is_recomputed(plan.of_all_rounds("reference")[0]) or stage.has_wrong_values(plan.artifacts)):
            return
        told = "The sampler's log-probabilities are not the reference model's, so that model has computed them again."
        options = stage.options.model_copy(update={"source": "recompute"})
        artifact.set_aside()
        self._run_streams(
            [[replace(stage, options=options, is_checked=False, pool=plan.config.compute.reference_pool)]]
        )
        (artifact.folder / RECOMPUTED).write_text(f"{told}\n")
        warn(told)

    def _check_inputs(self, todo: Sequence[Stage]) -> None:
        """Refuse to go on from a stage that is not finished, where only some stages are run, or that came to nothing.

        Raises:
            ArtifactError, StageError: which one.
        """
        if todo:
            try:
                check_before(self._plan, todo[0])
            except StageError as error:
                scores = self._plan.artifacts.get("score")
                raise type(error)(f"{error} {guard_advice(scores) if scores else ''}".strip()) from None
        made = {stage.name for stage in todo}
        for name in sorted({name for stage in todo for name in stage.inputs} - made):
            self._plan.artifacts[name].manifest()

    def _run_step(self, todo: Sequence[Stage], later: Sequence[Sequence[Stage]]) -> None:
        """Run the unfinished stages of a step, and the later streams that need the same models.

        So a policy's engine is started once for the training prompts, those of the evaluation and the benchmarks.
        """
        if todo and isinstance(todo[0], ShardStage):
            self._run_streams([todo, *self._attached_streams(todo, later)])
        elif todo:
            self._run_whole(todo[0])

    def _attached_streams(
        self, stages: Sequence[Stage], later: Sequence[Sequence[Stage]]
    ) -> list[list[Stage]]:
        """The later streams that the workers of `stages` can serve now. Their prompts are read here."""
        plan, streams = self._plan, []
        for step in later:
            todo = [stage for stage in step if not plan.artifacts[stage.name].committed]
            if not todo or len(todo) > len(stages) or not all(map(_serves, stages, todo)):
                continue
            own = {stage.name for stage in todo}
            inputs = dict.fromkeys(name for stage in todo for name in plan.inputs(stage) if name not in own)
            missing = [plan.stages[name] for name in inputs if not plan.artifacts[name].committed]
            if all(isinstance(stage, PromptStage | SetAsideStage) for stage in missing):
                for stage in missing:
                    self._run_whole(stage)
                streams.append(todo)
        return streams

    def _run_streams(self, streams: Sequence[Sequence[ShardStage]]) -> None:
        """Run the unfinished stages of each stream on the shards that they lack, all on the first stream's workers."""
        plan = self._plan
        begun = [self._begin(stages) for stages in streams]
        counts = [count for stream in begun for count in stream.counts]
        monitor = ProgressMonitor(counts, plan.roles)
        limit = plan.config.max_failed_fraction
        start = time.time()
        monitor.check(limit)  # rows that have just failed again: no model is loaded for the rest

        def check() -> None:
            monitor.check(limit)
            self._check_budget()

        with monitor.running():
            workers, pending = _one_stream(begun)
            if pending:  # none is left where only the stages' own commits are
                self._runner.run_shards(workers, pending, check=check)
        monitor.check(limit)
        finishes = [[each.tally.finished for each in stream.counts] for stream in begun]
        added = iter(added_seconds(start, *finishes))
        for stream in begun:
            for count, spent in zip(stream.counts, stream.earlier, strict=True):
                seconds = spent + next(added)
                self._say(count.artifact.commit(start, seconds, tally=count.tally))
                self._with_failures += [count.artifact.name] if count.failed else []
        self._discard_answers(stage for stages in streams for stage in stages)

    def _begin(self, stages: Sequence[ShardStage]) -> _Stream:
        """Fix the stages' identities and numbers of shards, and count what is there."""
        plan = self._plan
        artifacts = [plan.artifacts[stage.name] for stage in stages]
        first = plan.artifacts[stages[0].inputs[0]]
        num_shards, rows = first.num_shards or 0, first.manifest().num_rows
        self._discard_answers(self._new(stages))
        for stage, artifact in zip(stages, artifacts, strict=True):
            artifact.begin(plan.identities[stage.name], first.num_shards)
        counts = stream_counts(stages, artifacts, rows, num_shards)
        return _Stream(
            workers=[replace(plan.worker(stage), account=self._account) for stage in stages],
            counts=counts,
            earlier=_earlier(artifacts),
            num_shards=num_shards,
            pending=sorted({index for artifact in artifacts for index in artifact.pending_shards()}),
        )

    def _run_whole(self, stage: WholeStage) -> None:
        plan, artifact = self._plan, self._plan.artifacts[stage.name]
        identity = plan.identities[stage.name]
        context = StageContext(
            artifact,
            identity,
            plan.artifacts,
            self._runner,
            self._run_inner,
            plan.config.compute.fused_layers,
        )
        start = time.time()
        self._discard_answers(self._new([stage]))
        with (
            stopwatch(artifact.folder / "seconds.json") as spent,
            charged_to(self._account, stage.name, "driver"),
        ):
            extra = with_shard_size(plan, stage).run(context)
            count = StageCount.of_all(artifact)
            count.total += extra.get(NUM_UNDRAWN, 0)
            count.check(plan.config.max_failed_fraction)
        self._say(artifact.commit(start, spent(), extra, count.tally))
        self._discard_answers([stage])

    def _run_inner(self, steps: Sequence[Step], folder: Place) -> dict[str, Artifact]:
        """See `StageContext.run_steps`. They use the runner and the account of the stage that asks."""
        measured = [Artifact(path.parent) for path in folder.glob("[0-9][0-9]-*/stage.json")]
        if not all(map(_is_intact, measured)):  # `rayflow verify` reads only the run's own stages
            warn("it is measured again.", label=f"{folder} has damaged files:")
            for artifact in sorted(measured, key=lambda each: each.folder.name, reverse=True):
                delete(artifact.folder, first=("manifest.json",))
        inner = copy.copy(self)
        inner._plan, inner._is_inner, inner._with_failures = self._plan.inner(steps, folder), True, []
        artifacts = inner._plan.artifacts
        for place, step in enumerate(steps):
            todo = [stage for stage in step if not artifacts[stage.name].committed]
            failed = {index for stage in todo for index in failed_rows(artifacts[stage.name])}
            for stage in todo if failed else ():  # they may have stopped the last command
                artifacts[stage.name].forget(failed)
            inner._run_step(todo, steps[place + 1 :])
        return artifacts

    def _say(self, manifest: Manifest, was_stored: bool = False) -> None:
        if not self._is_inner:
            self._listed.add(manifest.name)
            emit(StageFinished(self._plan, manifest, was_stored, self._is_summarized))


@dataclass(frozen=True)
class _Stream:
    """Stages that run as one stream, as they are found.

    Attributes:
        workers: one per stage, in order.
        counts: what each has done.
        earlier: seconds that calls before this one spent on each.
        num_shards: of each stage.
        pending: shards that at least one stage lacks.
    """

    workers: list[ShardWorker]
    counts: list[StageCount]
    earlier: list[float]
    num_shards: int
    pending: list[int]


def _serves(stage: Stage, other: Stage) -> bool:
    return isinstance(stage, ShardStage) and isinstance(other, ShardStage) and stage.serves(other)


def _is_intact(artifact: Artifact) -> bool:
    try:
        if artifact.identity is not None and artifact.committed:
            artifact.manifest()
    except ArtifactError:
        return False
    return not any(map(artifact.shards.damage, artifact.shards.committed()))


def _one_stream(streams: Sequence[_Stream]) -> tuple[list[ShardWorker], list[int]]:
    """The workers of the first stream with the others attached, and all pending shards, numbered through."""
    main, *attached = streams
    firsts = list(itertools.accumulate(stream.num_shards for stream in streams[:-1]))
    workers = [
        replace(
            worker,
            attached=tuple(
                (first, other.workers[place] if place < len(other.workers) else None)
                for first, other in zip(firsts, attached, strict=True)
            ),
        )
        for place, worker in enumerate(main.workers)
    ]
    pending = [
        first + index for first, stream in zip([0, *firsts], streams, strict=True) for index in stream.pending
    ]
    return workers, pending


def make_way(plan: Plan, redo: Sequence[str]) -> None:
    """Set aside the stages that are to be redone, in the plan's order, of a run that is open (see `open_run`).

    Raises:
        ArtifactError: another configuration made one of the other stages; nothing was set aside.
    """
    for name in plan.stages:
        if name not in redo:
            plan.check_stored(name)
    if redo:
        (plan.config.root / VERDICT).unlink(missing_ok=True)
    for name in reversed(redo):  # killed in between, nothing is left that was made of what is gone
        plan.artifacts[name].set_aside()


def _earlier(artifacts: Sequence[Artifact]) -> list[float]:
    """Seconds that calls before this one spent on each stage of a stream, beyond the stages before it.

    What their committed shards tell: times at which none of these was worked on, such as an engine's start, or a
    night between two calls, are not in it.
    """
    spans: list[tuple[float, float]] = []
    totals = [0.0]
    for artifact in artifacts:
        done = artifact.shards.markers(artifact.shards.committed())
        spans += [(each.finished - each.seconds, each.finished) for _, each in done]
        totals.append(covered(spans))
    return [after - before for before, after in pairwise(totals)]


def added_seconds(start: float, main: Sequence[float], *attached: Sequence[float]) -> list[float]:
    """Stages overlap: each is charged the time since another one finished, so that the times add up to the run's."""
    # An attached stream that overtakes the main one by a moment would be charged all of their shared time.
    finishes = [*main, *(finish for other in attached for finish in map(max, other, main))]
    added, before = [0.0] * len(finishes), start
    for place in sorted(range(len(finishes)), key=finishes.__getitem__):
        added[place], before = max(0.0, finishes[place] - before), max(before, finishes[place])
    return added


def covered(spans: Iterable[tuple[float, float]]) -> float:
    """Length of the union of (begin, end) intervals."""
    total, until = 0.0, -math.inf
    for begin, end in sorted(spans):
        total += max(0.0, end - max(begin, until))
        until = max(until, end)
    return total


def make_runner(config: JobConfig) -> Runner:
    """The runner that the configuration asks for."""
    if config.compute.runner == "local":
        return LocalRunner(config.compute, logs=config.root / "logs")
    from rayflow.pipeline.runners.ray.runner import RayRunner

    return RayRunner(config.compute, config.root / "logs")
