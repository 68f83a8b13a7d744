"""Checks before time is spent: everything that can be known without loading a model.

They look at the data (does it bring what the method learns from?), the models (a chat template for chats,
room for a response, the same tokens), the method (do selection, pairing and loss go together?), the machines,
and at settings that were given and change nothing. What concerns one stage alone is in its `check`, and
what concerns one kind of job is in the plan's `checks`.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace

from rayflow.core.options import build
from rayflow.models.resolve import (
    check_model_folder,
    resolve_model,
)
from rayflow.pipeline.checks.capacity import check_memory
from rayflow.pipeline.checks.data import Looked, look_at
from rayflow.pipeline.checks.devices import check_devices
from rayflow.pipeline.checks.environment import check_environment
from rayflow.pipeline.checks.models import check_template
from rayflow.pipeline.checks.rewards import check_rewards
from rayflow.pipeline.checks.sources import check_sources
from rayflow.pipeline.checks.tool_calls import check_tool_calls
from rayflow.pipeline.checks.weights import check_weights
from rayflow.pipeline.placement import place
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.stages.base import CheckContext
from rayflow.pipeline.stages.prompts import PromptStage
from rayflow.runtime.main_memory import rare_garbage_collection
from rayflow.sources.files.locate import source_digest
from rayflow.sources.files.shared_rows import sharing_rows


@rare_garbage_collection()
@sharing_rows()
def preflight(plan: Plan, only: Collection[str] | None = None, redo: Collection[str] = ()) -> list[Looked]:
    """Look at the files, models and functions that a plan names, and place its workers on known machines.

    Args:
        plan: all of it.
        only: stages that are to run, whose machines, memory and weights are looked at; all if None.
        redo: stages that are computed again although they are stored.

    Returns:
        What its sources hold, with the rewards' warnings; a stored source only where it has such a warning.

    Raises:
        DataError, ModelError, ConfigError: with what to mend.
    """
    for source in () if reads_snapshots(plan) else plan.config.sources:
        source_digest(source)
    looked = look_at(plan)
    for each in looked:
        check_template(plan, each.survey)
    check_model_folder(resolve_model(plan.config.model))
    check_tool_calls(plan, looked)
    looked = check_environment(plan, looked)
    build("tracker", plan.config.track).check()
    pending = {stage.name for stage in plan.left(only, redo)}
    for name, stage in plan.stages.items():
        stage.check(CheckContext(plan.config, plan.stages, plan.artifacts[name].committed, name in pending))
    plan.checks.check(plan, pending)
    check_sources(plan, looked)
    looked = [_with_reward_warnings(plan, each) for each in looked]
    looked = check_rewards(plan, plan.checks.rewards, looked, redo)
    check_devices(plan, plan.left(only, redo))
    place(plan)
    check_memory(plan, only, redo)
    check_weights(plan.left(only, redo))
    return looked


def reads_snapshots(plan: Plan) -> bool:
    """Whether the plan reads stored copies of its datasets, which were checked before they were stored."""
    return any(isinstance(stage, PromptStage) and stage.snapshot for stage in plan.stages.values())


def _with_reward_warnings(plan: Plan, looked: Looked) -> Looked:
    warnings = plan.checks.reward_warnings(plan, looked.source, looked.survey)
    return replace(looked, doubts=(*looked.doubts, *warnings))
