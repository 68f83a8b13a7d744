"""Checks before time is spent: everything that can be known without loading a model.

They look at the data (does it bring what the method learns from?), the models (a chat template for chats,
room for a response, the same tokens), the method (do selection, pairing and loss go together?), the machines,
and at settings that were given and change nothing. What concerns one stage alone is in its `check`.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace

from rayflow.config import RunConfig
from rayflow.config.evaluate import EvaluateConfig
from rayflow.config.generate import GenerateConfig
from rayflow.core.options import build
from rayflow.models.resolve import (
    check_model_folder,
    resolve_model,
)
from rayflow.pipeline.checks.capacity import check_memory
from rayflow.pipeline.checks.data import Looked, check_compared, check_data, look_at
from rayflow.pipeline.checks.devices import check_devices
from rayflow.pipeline.checks.gold import gold_warnings
from rayflow.pipeline.checks.models import check_template, check_tokens
from rayflow.pipeline.checks.rewards import check_rewards
from rayflow.pipeline.checks.settings import check_compares, check_method
from rayflow.pipeline.checks.sources import check_sources
from rayflow.pipeline.checks.tool_calls import check_tool_calls
from rayflow.pipeline.checks.weights import check_weights
from rayflow.pipeline.method import Method
from rayflow.pipeline.placement import place
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.stages.base import CheckContext
from rayflow.pipeline.stages.prompts import PromptStage
from rayflow.runtime.main_memory import rare_garbage_collection
from rayflow.sources.files.locate import source_digest


@rare_garbage_collection()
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
    # A job of rounds has checked its datasets before it stored them.
    is_copied = any(isinstance(stage, PromptStage) and stage.snapshot for stage in plan.stages.values())
    for source in () if is_copied else plan.config.sources:
        source_digest(source)
    looked = look_at(plan)
    for each in looked:
        check_template(plan, each.survey)
    check_model_folder(resolve_model(plan.config.model))
    check_tool_calls(plan, looked)
    build("tracker", plan.config.track).check()
    pending = {stage.name for stage in plan.left(only, redo)}
    for name, stage in plan.stages.items():
        stage.check(CheckContext(plan.config, plan.stages, plan.artifacts[name].committed, name in pending))
    if isinstance(plan.config, RunConfig):
        _check_run(plan.config, plan.method)
        if not is_copied:
            check_data(plan.config, plan.method)
        check_sources(plan, looked)
        looked = [_with_gold_warnings(plan, each) for each in looked]
        looked = check_rewards(plan, plan.config.rewards, looked, redo)
    elif isinstance(plan.config, EvaluateConfig):
        _check_evaluation(plan)
        looked = check_rewards(plan, plan.config.rewards.values(), looked, redo)
    elif isinstance(plan.config, GenerateConfig) and plan.config.reward is not None:
        looked = check_rewards(plan, [plan.config.reward], looked, redo)
    check_devices(plan, plan.left(only, redo))
    place(plan)
    check_memory(plan, only, redo)
    check_weights(plan.left(only, redo))
    return looked


def _with_gold_warnings(plan: Plan, looked: Looked) -> Looked:
    assert isinstance(plan.config, RunConfig)
    if looked.source != getattr(plan.stages.get("prompts"), "source", None):
        return looked
    return replace(looked, doubts=(*looked.doubts, *gold_warnings(plan.config, looked.survey)))


def _check_evaluation(plan: Plan) -> None:
    """The models of every stage, and the rewards; a template is read when the plan's identities are made."""
    for model in {model for stage in plan.stages.values() for model in stage.models}:
        check_model_folder(resolve_model(model))
    assert isinstance(plan.config, EvaluateConfig)
    check_compared(plan.config)
    for name, options in plan.config.rewards.items():
        check_compares(build("reward", options), f"rewards.{name}")
    if plan.config.side_by_side is not None:
        judge = build("judge", plan.config.side_by_side.judge)
        if not judge.models:
            judge.setup()  # a server's token must be there
            judge.close()


def _check_run(config: RunConfig, method: Method) -> None:
    """What else a run names: other models, the reward, and a method whose parts go together."""
    others = (
        config.sample.model,
        config.sample.weaker_model,
        *(source.model for source in config.sample.sources),
        config.reference.model,
        config.evaluate.baseline_model,
        config.evaluate.original_model,
        config.evaluate.drift.model if config.evaluate.drift else None,
    )
    for model in set(filter(None, others)):
        check_model_folder(resolve_model(model))
    check_tokens(config)
    is_compared = config.prompts.evaluation or config.train.choose or config.evaluate.validation
    if config.reward is not None and is_compared:
        check_compares(build("reward", config.reward), "reward")
    for name, options in config.evaluate.rewards.items():
        check_compares(build("reward", options), f"evaluate.rewards.{name}")
    check_method(config, method)
