"""Finished rounds under a new reward. Their samples and models stay, and only their comparisons are made again."""

from __future__ import annotations

from dataclasses import replace

from rayflow.config import RunConfig
from rayflow.models.resolve import model_digest
from rayflow.pipeline.execute import Pipeline
from rayflow.pipeline.plan import Plan, committed_stage
from rayflow.pipeline.run_dir import open_run
from rayflow.pipeline.runners.base import Runner
from rayflow.pipeline.stages.base import Stage


def has_new_reward(plan: Plan) -> bool:
    """Whether a stored stage has applied another training reward than the configuration's."""
    return any(_is_outdated(plan, name) for name in _scoring(plan) if name not in plan.pinned)


def with_stored_training(plan: Plan) -> Plan:
    """The plan of a finished round in which only comparisons can be outdated."""
    trained = plan.needed(["train"])
    compared = _downstream(plan, [name for name in _scoring(plan) if name not in trained])
    stored = {name: committed_stage(plan.config.root, name) for name in plan.stages if name not in compared}
    pinned = {name: each.identity for name, each in stored.items() if each and each.identity}
    return replace(plan, pinned={**plan.pinned, **pinned})


def set_aside_scores(plan: Plan) -> None:
    """Those of the former reward, and what was made from them. `plan` is from `with_stored_training`."""
    outdated = [name for name in _scoring(plan) if name not in plan.pinned and _is_outdated(plan, name)]
    with open_run(plan.config):
        for name in reversed(_downstream(plan, outdated)):
            plan.artifacts[name].set_aside()


def score_again(plan: Plan, runner: Runner) -> None:
    """Run what `set_aside_scores` has removed."""
    if left := {stage.name for stage in plan.left()}:
        Pipeline(plan, runner, is_summarized=True).run(only=left, quiet=True, is_checked=True)


def _scoring(plan: Plan) -> list[str]:
    assert isinstance(plan.config, RunConfig)
    reward = plan.config.reward
    return [name for name, stage in plan.stages.items() if reward and stage.reward_options == reward]


def _is_outdated(plan: Plan, name: str) -> bool:
    stage: Stage = plan.stages[name]
    stored = committed_stage(plan.config.root, name)
    if stored is None or stored.identity is None:
        return False
    now = {"reward": stage.identity().get("reward"), "models": list(map(model_digest, stage.models))}
    return bool(stored.changes(stored.identity | now))


def _downstream(plan: Plan, names: list[str]) -> list[str]:
    """Not `Plan.dependents`, which would add the training's own scores."""
    found = set(names)
    for name, stage in plan.stages.items():
        if found.intersection(plan.inputs(stage)):
            found.add(name)
    return [name for name in plan.stages if name in found]
