"""A retry over all stages of a plan, in order: failed rows, then what follows from the recovered ones.

A shard stage computes only those rows. A stage that is one piece of work, such as training, starts again, but only
if a recovered row has reached it.

A measured `beta` or reward range is measured again, and selection, pairs and reference follow. It is kept if a new
value would repeat resampling or a ranker's labelling. Summaries such as win rates are recomputed from the stored rows.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence

from rayflow.core.events import inform, warn
from rayflow.core.formatting import count
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.retry.failures import RowIds, count_of, failed_rows, stopped_stages, union
from rayflow.pipeline.retry.patch import (
    UNFINISHED,
    Patch,
    begin_retry,
    has_unfinished_retry,
    outdated_rows,
    prompt_ids,
    set_outdated_rows,
)
from rayflow.pipeline.stages.base import ShardStage, ShardWorker, Stage
from rayflow.pipeline.stages.beta import BetaStage, task_names
from rayflow.pipeline.stages.pair import PairStage
from rayflow.pipeline.stages.select import RangeStage
from rayflow.pipeline.stages.train import TrainStage
from rayflow.storage.artifact import Artifact, as_written

Compute = Callable[[ShardWorker, RowIds], None]
"""Runs a worker on the shards of these rows."""


def rows_to_retry(
    plan: Plan, retry_failed: bool, only: Collection[str] | None = None, skipped: Collection[str] = ()
) -> dict[str, RowIds]:
    """The failed rows that a command tries again, by stage.

    Args:
        plan: the job's.
        retry_failed: all of them; else only those of a stage that has stopped for too many failures.
        only: the stages that the command runs; all if None.
        skipped: stages to leave out.
    """
    names = plan.stages if retry_failed else stopped_stages(plan)
    chosen = (name for name in names if name not in skipped and (only is None or name in only))
    return {
        name: rows
        for name in chosen
        if isinstance(plan.stages[name], ShardStage) and (rows := failed_rows(plan.artifacts[name]))
    }


def say_retry(plan: Plan, failed: dict[str, RowIds], retry_failed: bool) -> None:
    """Emit which rows will be tried again, and what follows if any is recovered."""
    if not failed:
        if retry_failed:
            inform("There are no failed rows to retry.")
        return
    stages = ", ".join(f"{count_of(rows):,} of {name}" for name, rows in failed.items())
    later = set(failed)
    for name, stage in plan.stages.items():
        later |= {name} if later.intersection(plan.inputs(stage)) else set()
    has_trained = any(
        isinstance(plan.stages[name], TrainStage) and plan.artifacts[name].identity for name in later
    )
    restart = " If a recovered row reaches training, training restarts from scratch." if has_trained else ""
    inform(f"Failed rows to retry: {stages}.{restart}")


class Retry:
    """One command's retry, in a run that is open.

    Args:
        plan: the job's.
        compute: how rows are computed.
    """

    def __init__(self, plan: Plan, compute: Compute) -> None:
        self._plan = plan
        self._compute = compute

    def merge_leftovers(self) -> None:
        """Keep the rows that a killed command has computed."""
        if has_unfinished_retry(self._plan.config.root):
            for stage in self._begun():
                if isinstance(stage, ShardStage):
                    Patch(self._plan.worker(stage)).merge(self._readers(stage))

    def run(self, failed: dict[str, RowIds], only: Collection[str] | None = None) -> None:
        """Try these rows again, and bring the later stages up to date. Call `merge_leftovers` first.

        Args:
            failed: see `rows_to_retry`.
            only: the stages that the command runs; all if None. Later ones take in the rows when they are run.
        """
        plan, root = self._plan, self._plan.config.root
        if not failed and not has_unfinished_retry(root):
            return
        begin_retry(root)
        needed = plan.stages if only is None else plan.needed(only)
        for stage in self._begun():
            if stage.name not in needed or plan.artifacts[stage.name].identity is None:
                continue
            if isinstance(stage, ShardStage):
                self._update_rows(stage, failed.get(stage.name, {}))
            elif rows := outdated_rows(plan.artifacts[stage.name]):
                self._update_whole(stage, rows)
        if later := [stage.name for stage in self._begun() if outdated_rows(plan.artifacts[stage.name])]:
            warn(f"The next command that runs {', '.join(later)} merges the recovered rows.")
        else:
            (root / UNFINISHED).unlink(missing_ok=True)

    def _begun(self) -> list[Stage]:
        plan = self._plan
        return [stage for name, stage in plan.stages.items() if plan.artifacts[name].identity is not None]

    def _readers(self, stage: Stage) -> list[Artifact]:
        plan = self._plan
        return [plan.artifacts[each.name] for each in self._begun() if stage.name in plan.inputs(each)]

    def _update_rows(self, stage: ShardStage, failed: RowIds) -> None:
        artifact, worker = self._plan.artifacts[stage.name], self._plan.worker(stage)
        outdated, done = outdated_rows(artifact), artifact.shards.committed()
        # A shard that is not committed yet will be computed whole. A row that another input lacks cannot be.
        outdated = {
            index: _in_all(worker.sources, index, ids) | ids.intersection(prompt_ids(artifact, index))
            for index, ids in outdated.items()
            if index in done
        }
        set_outdated_rows(artifact, outdated)
        rows = {
            index: ids
            for index, ids in union(outdated, failed).items()
            if ids and all(source.shards.has(index) for source in worker.sources)
        }
        if not rows:
            return
        patch = Patch(worker)
        self._compute(patch.begin(rows), rows)
        patch.merge(self._readers(stage))
        told = []
        if failed:
            still = failed_rows(artifact)
            recovered = sum(len(ids - still.get(index, set())) for index, ids in failed.items())
            told.append(f"{recovered:,} of {count(count_of(failed), 'failed row')} recovered")
        if added := count_of(rows) - count_of(failed):
            told.append(f"{count(added, 'more row')} computed")
        inform(f"↻ {stage.name:<20} {', '.join(told)}")

    def _update_whole(self, stage: Stage, rows: RowIds) -> None:
        plan, artifact = self._plan, self._plan.artifacts[stage.name]
        users = [stage.name]
        if isinstance(
            stage, RangeStage | BetaStage
        ):  # further draws select with it, though it is not their input
            users += [name for name, each in plan.stages.items() if each.amends == "sample"]
        later = [name for name in plan.dependents(users) if plan.artifacts[name].identity is not None]
        if isinstance(stage, TrainStage) and not self._reach_training(stage, rows):
            set_outdated_rows(artifact, {})
            return
        paid = [name for name in later if _samples_or_judges_before_training(plan.stages[name])]
        if isinstance(stage, RangeStage | BetaStage) and paid and self._covers_all_tasks(stage):
            warn(
                f"{stage.name} keeps the value measured without the recovered rows: a new value would repeat "
                f"{', '.join(paid)} for all rows. --force-stage {stage.name} measures it again."
            )
            set_outdated_rows(artifact, {})
            return
        if any(isinstance(plan.stages[name], TrainStage) for name in later):
            warn(f"Training starts again, with the recovered rows. To be recomputed: {', '.join(later)}.")
        for name in reversed(later):  # if killed in between, nothing is left that was made of what is gone
            plan.artifacts[name].set_aside()

    def _covers_all_tasks(self, stage: RangeStage | BetaStage) -> bool:
        """Whether what was measured can be used: all rows of a task may have failed."""
        artifact, scores = self._plan.artifacts[stage.name], self._plan.artifacts[stage.inputs[0]]
        if not artifact.committed or not stage.by_task:
            return artifact.committed
        given = stage.given_tasks if isinstance(stage, BetaStage) else ()
        return set(task_names(as_written(scores))) <= {*artifact.manifest().extra["tasks"], *given}

    def _reach_training(self, stage: TrainStage, rows: RowIds) -> bool:
        """Whether a row has come through all stages: it may have been sampled, and then failed in scoring."""
        plan = self._plan
        if any(each.amends for each in plan.stages.values()):  # a further draw changes a row that was there
            return True
        joins = [stage.groups, *([stage.validation.inputs] if stage.validation else [])]
        return any(
            _in_all([plan.artifacts[name] for name in names], index, ids)
            for names in joins
            for index, ids in rows.items()
        )


def _in_all(artifacts: Sequence[Artifact], index: int, ids: set[str]) -> set[str]:
    """Those of a shard's rows that each of these stages has."""
    for artifact in artifacts:
        ids = ids.intersection(prompt_ids(artifact, index) if ids and artifact.shards.has(index) else ())
    return ids


def _samples_or_judges_before_training(stage: Stage) -> bool:
    return stage.amends is not None or (isinstance(stage, PairStage) and stage.ranker is not None)
