"""A finished round's result, from its stored stages and those of the rounds that it is compared with."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from itertools import islice

import numpy as np

from rayflow.config import RunConfig
from rayflow.core.options import build
from rayflow.core.rows import Answered, Texts
from rayflow.core.verdict_rules import Rule
from rayflow.evaluation.limits import check_limits
from rayflow.evaluation.verdict import Comparison
from rayflow.pipeline.comparison import comparison_between, seen_prompts
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.rounds.decisions import judged, peak_of
from rayflow.pipeline.rounds.history import REWARD, START, History, Result, Scores
from rayflow.pipeline.run_dir import stored_choice
from rayflow.pipeline.stages.base import read_rows
from rayflow.pipeline.stages.drift import drift_of
from rayflow.pipeline.stages.evaluate import EvaluateStage
from rayflow.pipeline.stages.measure import answered_rows
from rayflow.pipeline.stages.search import candidates_of
from rayflow.storage.artifact import each_shard
from rayflow.training.search import winner

Pairs = list[tuple[Answered, Answered]]
"""The responses of a round's model and of the baseline to each prompt."""
_DIVERSITY_PROMPTS = 256


def measure(plan: Plan, history: History, plan_of: Callable[[int], Plan]) -> tuple[Result, Scores]:
    """The result of a round, and the starting model's scores. `plan_of` gives the plan of an earlier round."""
    config = plan.config
    assert isinstance(config, RunConfig)
    stages = _comparing_stages(plan)
    pairs = _unseen(plan, stages)
    has_start = config.evaluate.validation is not None or config.evaluate.baseline == "sft"

    def compared(name: str, number: int) -> Comparison | None:
        rows = [row for _, row in pairs[name]] if has_start else []
        if number != START:
            other = plan_of(number)
            stage = _comparing_stages(other).get(name)
            # A second opinion may be new, and `rounds.overrides` may change a reward.
            # Only the start is comparable then.
            if stage is not None and stage.reward.identity() == stages[name].reward.identity():
                rows = [row for row, _ in answered_rows(stage, other.artifacts)]
        return comparison_between(stages[name], [row for row, _ in pairs[name]], rows, name)

    against_best = compared(REWARD, history.best) if stages else None
    opinions = (compared(name, peak_of(history, name)) for name in stages if name != REWARD)
    against_peaks = [each for each in opinions if each is not None]
    is_confirmed = any(_mean(pairs[each.name], 0) > _mean(pairs[each.name], 1) for each in against_peaks[:1])
    rewards = [build("reward", each) for each in config.rewards]
    checked = pairs[REWARD] if stages and has_start else []
    broken = check_limits(config.limits, checked, drift_of(plan.artifacts), rewards, is_confirmed).broken
    if fall := stored_choice(config.root).get("reasons", {}).get(Rule.BENCHMARK_LOSS):
        broken[Rule.BENCHMARK_LOSS] = fall.removesuffix(".")
    result = judged(replace(_figures(plan), scores=_scores(pairs, 0)), against_best, against_peaks, broken)
    if plan.is_untrained:  # a search has kept the starting model
        result = replace(result, is_best=False)
    return result, _scores(pairs, 1) if stages and has_start else history.start


def _comparing_stages(plan: Plan) -> dict[str, EvaluateStage]:
    """By reward, the finished stages on the validation prompts, or else those on the evaluation prompts."""
    config = plan.config
    assert isinstance(config, RunConfig)
    first, others = (
        ("valid-result", "valid-result") if config.evaluate.validation else ("evaluate", "verdict")
    )
    names = {REWARD: first} | {name: f"{others}-{name}" for name in config.evaluate.rewards}
    return {
        reward: stage
        for reward, name in names.items()
        if isinstance(stage := plan.stages.get(name), EvaluateStage) and plan.artifacts[name].committed
    }


def _unseen(plan: Plan, stages: dict[str, EvaluateStage]) -> dict[str, Pairs]:
    """Without the prompts that any round has trained on, unless there are no others."""
    if not stages:
        return {}
    seen = seen_prompts(plan.artifacts[stages[REWARD].policy[0]], plan.of_all_rounds("prompts"))
    pairs = {name: answered_rows(stage, plan.artifacts) for name, stage in stages.items()}
    return {
        name: [each for each in rows if each[0].prompt_id not in seen] or rows for name, rows in pairs.items()
    }


def _mean(pairs: Pairs, side: int) -> float:
    return float(np.mean([pair[side].rewards.mean() for pair in pairs]))


def _scores(pairs: dict[str, Pairs], side: int) -> Scores:
    if not pairs:
        return Scores()
    means = {name: np.array([pair[side].rewards.mean() for pair in rows]) for name, rows in pairs.items()}
    return Scores(
        rewards={name: float(each.mean()) for name, each in means.items()},
        errors={name: float(each.std() / np.sqrt(len(each))) for name, each in means.items()},
        tokens=float(np.mean([pair[side].num_tokens.mean() for pair in pairs[REWARD]])),
        num_prompts=len(pairs[REWARD]),
    )


def _figures(plan: Plan) -> Result:
    config, train = plan.config, plan.artifacts["train"]
    assert isinstance(config, RunConfig)
    extra, candidates, drift = train.manifest().extra, candidates_of(train), drift_of(plan.artifacts)
    responses = _first_candidates(plan)
    measuring = (plan.artifacts[name] for name in plan.dependents(["train"])[1:])
    return Result(
        learning_rate=(winner(candidates).learning_rate or 0.0) if candidates else config.train.rates[0],
        stay_close=config.train.stay_close,
        drift=extra.get("unscaled_drift", drift and drift.kl),
        kept_drift=drift.kl if drift else None,
        scale=extra.get("scale", 1.0),
        num_rows=extra.get("num_trained", 1),
        distinct=float(np.mean([len(set(each)) for each in responses])) if responses else None,
        num_candidates=float(np.mean([len(each) for each in responses])) if responses else None,
        measuring_seconds=sum(each.manifest().seconds for each in measuring if each.committed)
        + extra.get("drift_seconds", 0.0),
    )


def _first_candidates(plan: Plan) -> list[Sequence[str]]:
    """Greedy validation responses could not show that the model has stopped exploring."""
    if "sample" not in plan.artifacts:
        return []
    sources = [plan.artifacts["sample"]]
    rows = (row for index in each_shard(sources) for row in read_rows(sources, index, Texts))
    return [[text.strip() for text in row.responses] for row in islice(rows, _DIVERSITY_PROMPTS)]
