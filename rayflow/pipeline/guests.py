"""Guests: later steps that go through the workers of an earlier one, with the models that these hold.

So a policy's engine is started once for the training prompts, those of the evaluation and the benchmarks.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence

from rayflow.pipeline.plan import Plan
from rayflow.pipeline.stages.base import ShardStage, Stage
from rayflow.pipeline.stages.prompts import PromptStage
from rayflow.pipeline.stages.set_aside import SetAsideStage


def guests_of(
    plan: Plan, hosts: Sequence[Stage], later: Sequence[Sequence[Stage]], is_done: Callable[[str], bool]
) -> Iterator[tuple[list[Stage], list[Stage]]]:
    """Each guest's unfinished stages, with the stages of prompts that must run first."""
    for step in later:
        todo = [stage for stage in step if not is_done(stage.name)]
        if not todo or len(todo) > len(hosts) or not all(map(_serves, hosts, todo)):
            continue
        own = {stage.name for stage in todo}
        read = dict.fromkeys(name for stage in todo for name in plan.inputs(stage) if name not in own)
        awaited = [plan.stages[name] for name in read if not is_done(name)]
        if all(isinstance(stage, PromptStage | SetAsideStage) for stage in awaited):
            yield todo, awaited


def _serves(host: Stage, guest: Stage) -> bool:
    return isinstance(host, ShardStage) and isinstance(guest, ShardStage) and host.serves(guest)
