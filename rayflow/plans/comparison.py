"""The stages that compare two models under one reward. Every plan builds its comparisons here."""

from __future__ import annotations

from dataclasses import dataclass, replace

from rayflow.config import RunConfig
from rayflow.config.evaluate import EvaluateConfig
from rayflow.core.options import KindOptions, build
from rayflow.engines.base import engine_needs
from rayflow.pipeline.stages.base import Stage, Step
from rayflow.pipeline.stages.encode import EncodeStage
from rayflow.pipeline.stages.evaluate import CompareStage, EvaluateStage
from rayflow.pipeline.stages.role import ComparedModel, Role
from rayflow.pipeline.stages.sample import SampleStage
from rayflow.pipeline.stages.score import ScoreStage
from rayflow.rewards.base import reward_needs


@dataclass(frozen=True)
class Side:
    """One model's responses to held-out prompts, and their scores under one reward.

    Attributes:
        answer: the stage of the responses. Its first input has the prompts.
        scoring: the stage of their scores. A pairwise reward has none.
    """

    answer: Stage
    scoring: Step

    @property
    def step(self) -> Step:
        """Both, as one stream."""
        return self.answer, *self.scoring

    @property
    def names(self) -> tuple[str, ...]:
        """Of the prompts, the responses and the scores."""
        return self.answer.inputs[0], *(stage.name for stage in self.step)


def target_stage(
    config: RunConfig | EvaluateConfig, name: str, role: Role, prompts: str, model: str
) -> EncodeStage:
    """The targets of the stage `prompts` as one side's responses, in the tokens of `model`."""
    return EncodeStage(
        name=name,
        role=role,
        inputs=(prompts,),
        model=model,
        answers="target",
        pool=config.compute.encode,
        chat=config.chat,
        compared=True,
        max_model_len=engine_needs(config.sample.engine).max_model_len,
    )


def scored_side(
    config: RunConfig | EvaluateConfig, reward: KindOptions, answer: Stage, name: str, subject: str = ""
) -> Side:
    """`name` is for the stage of the scores, and `subject` for its role."""
    if reward_needs(build("reward", reward)).pairwise:
        return Side(answer, ())
    score = ScoreStage(
        name=name,
        role=replace(answer.role, task="score", subject=subject),
        inputs=(answer.inputs[0], answer.name),
        reward_options=reward,
        pool=config.compute.score,
        compared=True,
        tokenizer_model=config.model,
    )
    return Side(answer, (score,))


def comparison_stages(
    config: RunConfig | EvaluateConfig,
    reward: KindOptions,
    baseline: Side,
    policy: Side,
    name: str,
    compare_name: str,
    subject: str = "",
) -> tuple[Step, EvaluateStage]:
    """The stage `compare_name`, if the reward is pairwise, and the stage `name` with each prompt's result."""
    side: ComparedModel = "original" if baseline.answer.role.side == "original" else ""
    role = Role("result", policy.answer.role.purpose, side, subject)
    comparing: Step = ()
    if not policy.scoring:
        inputs = (*baseline.names, policy.answer.name)
        comparing = (
            CompareStage(
                name=compare_name,
                role=replace(role, task="score"),
                inputs=inputs,
                reward_options=reward,
                pool=config.compute.label,
            ),
        )
    return comparing, EvaluateStage(
        name=name,
        role=role,
        policy=policy.names,
        baseline=baseline.names,
        options=config.evaluate if isinstance(config, RunConfig) else config.interval,
        seed=config.seed,
        reward=reward,
        compared=compare_name if comparing else None,
        is_baseline_sampled=isinstance(baseline.answer, SampleStage),
    )


def comparison_steps(
    config: RunConfig,
    reward: KindOptions,
    baseline: Side,
    policy: Side,
    name: str,
    compare_name: str,
    subject: str = "",
) -> list[Step]:
    """The same as steps of a plan."""
    comparing, result = comparison_stages(config, reward, baseline, policy, name, compare_name, subject)
    return [*filter(None, [comparing]), (result,)]
