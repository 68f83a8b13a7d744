"""The plan of a reward model's training: preferences in, a model folder and its quality out."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from rayflow.config.reward import RewardConfig
from rayflow.core.registry import resolve
from rayflow.models.resolve import resolve_model
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.stages.base import Stage
from rayflow.pipeline.stages.reward_model import (
    ByFile,
    ByHash,
    ClassifierEncodeStage,
    HeldOut,
    JudgeStage,
    PreferenceStage,
    QualityStage,
    RankerEncodeStage,
    RankerTrainStage,
)
from rayflow.pipeline.stages.role import Role
from rayflow.pipeline.stages.train import TrainStage


def build_reward_plan(config: RewardConfig) -> Plan:
    """The stages that a configuration asks for."""
    encode, train = _classifier(config) if config.kind == "classifier" else _ranker(config)
    first = ((_rows(config),), (_held_out_rows(config),), (encode,), (train,))
    trained = str(Plan(config, first).artifacts["train"].folder / "model")
    judge = JudgeStage(
        name="eval-judge",
        role=Role("score", "evaluation"),
        inputs=("eval-prompts", "train"),
        model=trained,
        reward_options=resolve("reward", config.kind).Config(model=trained),
        pool=config.compute.score,
    )
    quality = QualityStage(
        name="evaluate",
        role=Role("result", "evaluation"),
        inputs=("eval-prompts", "eval-judge"),
        options=config.evaluate,
        seed=config.seed,
    )
    return Plan(config, (*first, (judge,), (quality,)))


def _rows(config: RewardConfig) -> PreferenceStage:
    return PreferenceStage(
        name="prompts",
        role=Role("read"),
        source=config.data.train,
        shard_size=config.compute.shard_size,
        held_out=_held_out(config),
        chat=config.chat,
        takes_single=config.kind == "classifier",
    )


def _held_out_rows(config: RewardConfig) -> PreferenceStage:
    """Read before anything is trained, so that a file without a usable pair is noticed in time."""
    rows = replace(_rows(config), name="eval-prompts", role=Role("read", "evaluation"))
    if config.data.evaluation is not None:
        return replace(rows, source=config.data.evaluation, held_out=None)
    return replace(rows, keep_held_out=True)


def stages_with_new_data(plan: Plan) -> list[str]:
    """The stored stages of rows whose data has changed, while the split is the same: held-out prompts stay held out."""

    def split(identity: dict[str, Any]) -> Any:
        held_out = identity["held_out"]
        return held_out and (held_out.get("fraction"), held_out.get("seed"))

    stored = {name: plan.artifacts[name].identity for name in ("prompts", "eval-prompts")}
    changed = {name: each for name, each in stored.items() if each and each != plan.identities[name]}
    is_new = any(each["content"] != plan.identities[name]["content"] for name, each in changed.items())
    has_split = all(split(each) == split(plan.identities[name]) for name, each in changed.items())
    return list(changed) if is_new and has_split else []


def _held_out(config: RewardConfig) -> HeldOut:
    if config.data.evaluation is not None:
        return ByFile(config.data.evaluation)
    assert config.data.holdout_fraction is not None
    return ByHash(config.data.holdout_fraction, config.seed)


def _classifier(config: RewardConfig) -> tuple[Stage, Stage]:
    """One group per row: its responses are branches of one prompt, its pairs what the loss reads."""
    model = resolve_model(config.model)
    encode = ClassifierEncodeStage(
        name="encode",
        inputs=("prompts",),
        model=model,
        answers="responses",
        pool=config.compute.encode,
        compared=True,
    )
    return encode, TrainStage(**_training(config, model), objective="reward")


def _ranker(config: RewardConfig) -> tuple[Stage, Stage]:
    """One group per pair: both responses are in the text, and the response is a letter."""
    model = resolve_model(config.model)
    encode = RankerEncodeStage(name="encode", inputs=("prompts",), model=model, pool=config.compute.encode)
    return encode, RankerTrainStage(**_training(config, model), objective="ranker")


def _training(config: RewardConfig, model: str) -> dict[str, object]:
    return {
        "name": "train",
        "role": Role("train"),
        "groups": ("encode",),
        "model": model,
        "options": config.train,
        "seed": config.seed,
        "pool": config.compute.train,
        "max_restarts": config.compute.max_restarts,
    }
