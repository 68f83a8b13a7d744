"""What `--dry-run` shows: the stages of a plan, with their workers, where these would run, and what is stored."""

from __future__ import annotations

import os
from collections.abc import Collection, Iterator

from rayflow.core.events import Finding, Notice, Table
from rayflow.pipeline.checks.capacity_table import describe_search
from rayflow.pipeline.checks.devices import device_of, requested_gpus
from rayflow.pipeline.checks.models import unseen_models
from rayflow.pipeline.checks.spend import planned_call_findings
from rayflow.pipeline.placement import models_on_cpus, place, planned_gpus
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.stages.base import Stage
from rayflow.storage.bucket.path import Bucket
from rayflow.storage.paths import Place


def plan_findings(
    plan: Plan, redo: Collection[str] = (), only: Collection[str] | None = None
) -> Iterator[Finding]:
    """The stages of a plan as a table, and what they will ask of endpoints and judges.

    Args:
        plan: all of it.
        redo: stages to make anew even where they are stored.
        only: stages to show; all if None.

    Raises:
        ArtifactError: a stored stage was made from another configuration.
    """
    placed = place(plan)
    # The path as it would be typed; not as the table's title, where a long one is broken at the table's width.
    yield Notice(_shown(plan.config.root), label=f"{plan.config.name}:")
    headings = ("stage", "", "inputs", "device", "workers", "each", *(("nodes",) if placed else ()), "state")
    rows = []
    shown = [[stage for stage in step if only is None or stage.name in only] for step in plan.steps]
    if plan.config.compute.runner == "local":  # nothing runs concurrently
        shown = [[stage] for step in shown for stage in step]
    for step in shown:
        for place_in_step, stage in enumerate(step):
            workers, each, on = _workers(stage, placed.get(stage.name, {}))
            rows.append(
                (
                    plan.artifacts[stage.name].folder.name,
                    _bracket(place_in_step, len(step)),
                    ", ".join(_number(plan, name) for name in stage.inputs),
                    device_of(plan, stage),
                    *(workers, each, *((on,) if placed else ())),
                    _state(plan, stage, stage.name in redo),
                )
            )
    yield Table(headings, rows, unbroken=("stage", "", "device", "each", "state"))
    if any(len(step) > 1 for step in shown):
        yield Notice("Stages in one bracket run concurrently, shard by shard.")
    if slow := models_on_cpus(plan.left(only, redo), planned_gpus(plan) or requested_gpus(plan)):
        yield Notice(f"{slow} The estimates omit their hours.", "warning")
    if (only is None or "train" in only) and (search := describe_search(plan)):
        yield Notice(search)
    yield from planned_call_findings(plan, only, redo)


def _bracket(place: int, total: int) -> str:
    """A line beside the stages that run as one stream."""
    if total == 1:
        return ""
    return "┐" if place == 0 else "┘" if place == total - 1 else "│"


def _number(plan: Plan, name: str) -> str:
    """What a stage's folder begins with, which is shorter than its name and as clear beside the list."""
    return plan.artifacts[name].folder.name.split("-", 1)[0]


def first_round_note(num_rounds: int | str) -> str:
    """What a dry run of several rounds begins with: whose plan is shown."""
    of = "" if num_rounds == "auto" else f" of {num_rounds}"
    return f"Round 1{of}. The others were checked too, and each starts from the policy before it."


def unchecked_findings(plan: Plan) -> Iterator[Finding]:
    """What a dry run ends with: what it could not look at, and that it has started nothing."""
    for model in unseen_models(plan):
        told = (
            f"{model} is not a local directory, and the Hub is unreachable. The model was not checked, and its "
            "memory and hours were not estimated. A local copy works without the Hub."
        )
        yield Notice(told)
    address = plan.config.compute.address
    asked = f" The cluster at {address} (compute.address) was not contacted." if address else ""
    yield Notice(f"Nothing was started.{asked}")


def _workers(stage: Stage, found: dict[str, int]) -> tuple[str, str, str]:
    """How many workers a stage has, what each reserves, and on which groups of machines they would be."""
    pool, actors = stage.pool, stage.actor
    if pool is None:
        return "driver", "", "driver"
    each = f"{pool.num_cpus:g} CPU" + (f", {pool.num_gpus:g} GPU" if pool.num_gpus else "")
    on = ", ".join(f"{count} {group}" if actors else group for group, count in found.items())
    return str(pool.num_workers) if actors else "tasks", each, on or "driver"


def _state(plan: Plan, stage: Stage, redo: bool) -> str:
    artifact = plan.artifacts[stage.name]
    if redo:
        return "to do again" if artifact.identity else "to do"
    plan.check_stored(stage.name)
    return "stored" if artifact.committed else "started" if artifact.identity else "to do"


def _shown(root: Place) -> str:
    return str(root) if isinstance(root, Bucket) else os.path.normpath(root)
