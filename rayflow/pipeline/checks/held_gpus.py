"""The GPU hours for which an autoscaler keeps a job's nodes, by the plan. That is what a cloud bills."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

from rayflow.pipeline.guests import guests_of
from rayflow.pipeline.placement import hosts
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.stages.base import Stage
from rayflow.pipeline.stages.search import SearchStage
from rayflow.runtime.idle_nodes import GROUP_IDLE_SECONDS, IDLE_SECONDS
from rayflow.training.memory import model_size
from rayflow.training.search import planned_models

START_SECONDS = 120
"""Assumed for a step's workers: imports, loading the weights, and vLLM's CUDA graphs."""
IN_SEARCH = "search: "
"""Before the name of a stage that measures a search's models, in the plan's estimates."""
_AVERAGE_SECONDS = 71e-9
"""For each parameter, measured on one core."""


@dataclass(frozen=True)
class _Turn:
    """A span of a job in which these node groups have workers."""

    groups: set[str]
    hours: float


def held_gpu_hours(plan: Plan, clock_hours: Mapping[str, float], num_steps: int) -> float:
    """Of the stages in `clock_hours`, with trainings of `num_steps`. A node group counts whole while in use."""
    compute = plan.config.compute
    turns = list(_turns(plan, clock_hours, num_steps))
    held = 0.0
    for group in compute.nodes:
        now = released = 0.0
        for turn in turns:
            begin, now = now, now + turn.hours
            if group.name in turn.groups or compute.resident_workers is True:
                until = now + GROUP_IDLE_SECONDS.get(group.name, IDLE_SECONDS) / 3600
                held += group.count * group.num_gpus * (until - max(begin, released))
                released = until
    return held


def _turns(plan: Plan, clock_hours: Mapping[str, float], num_steps: int) -> Iterator[_Turn]:
    done = set(plan.stages) - set(clock_hours)
    for place, step in enumerate(plan.steps):
        todo = [stage for stage in step if stage.name not in done]
        if not todo:
            continue
        guests = guests_of(plan, todo, plan.steps[place + 1 :], done.__contains__)
        streams = [todo, *(stages for stages, _ in guests)]
        done.update(stage.name for stream in streams for stage in stream)
        if isinstance(todo[0], SearchStage):
            yield from _search_turns(plan, todo[0], clock_hours, num_steps)
        else:
            hours = sum(max(clock_hours[stage.name] for stage in stream) for stream in streams)
            yield _turn(plan, todo, hours)


def _search_turns(
    plan: Plan, search: SearchStage, clock_hours: Mapping[str, float], num_steps: int
) -> list[_Turn]:
    trainings, averages = planned_models(search.options, num_steps)
    per_model = {
        name.removeprefix(IN_SEARCH): hours / (trainings + averages)
        for name, hours in clock_hours.items()
        if name.startswith(IN_SEARCH)
    }
    measuring = list(_turns(plan.inner(search.inner_steps, plan.config.root), per_model, num_steps))
    training = _turn(plan, [search], clock_hours[search.name] / trainings)
    size = None if search.options.adapter else model_size(search.model)
    core_hours = size.parameters * _AVERAGE_SECONDS / 3600 if size else 0.0
    average = _Turn(training.groups, core_hours / max(1.0, plan.config.compute.train.num_cpus))
    return trainings * [training, *measuring] + averages * [average, *measuring]


def _turn(plan: Plan, stages: Sequence[Stage], hours: float) -> _Turn:
    pools = [stage.pool for stage in stages if stage.pool and stage.num_gpus]
    groups = {group.name for pool in pools for group in hosts(pool, plan.config.compute.nodes)}
    start = 0 if plan.config.compute.resident_workers is True else START_SECONDS
    return _Turn(groups, hours + start / 3600)
