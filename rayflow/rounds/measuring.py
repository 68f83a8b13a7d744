"""A finished round's result, from its stored stages and those of the rounds that it is compared with."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from itertools import islice

import numpy as np

from rayflow.config import RunConfig
from rayflow.core.outcomes import TOLERANCE
from rayflow.core.rows import Episodes, Texts
from rayflow.core.rows import Scores as CandidateScores
from rayflow.core.schema import view
from rayflow.core.verdict_rules import Rule
from rayflow.environments.transcript import whole_texts
from rayflow.evaluation.verdict import Comparison
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.stages.base import read_rows
from rayflow.pipeline.stages.drift import drift_of
from rayflow.pipeline.stages.evaluate import EvaluateStage
from rayflow.pipeline.stages.search import candidates_of
from rayflow.pipeline.verdict.comparison import comparison_of, policy_side, seen_prompts
from rayflow.pipeline.verdict.decide import Evidence, decide
from rayflow.plans.held_out import BEST_RESULT, ROUND_RESULT
from rayflow.results.verdict import verdict_of
from rayflow.rounds.decisions import judged, lasting_fall, peak_of
from rayflow.rounds.history import REWARD, START, History, Result, Round, Scores
from rayflow.storage.artifact import each_shard
from rayflow.training.metrics import trained_rate
from rayflow.training.search import winner

_DIVERSITY_PROMPTS = 256


def measure(
    plan: Plan, round_: Round, history: History, plan_of: Callable[[int], Plan]
) -> tuple[Result, Scores]:
    """The result of a round, and `History.start`. `plan_of` gives the plan of an earlier round."""
    config = plan.config
    assert isinstance(config, RunConfig)
    stages = _comparing_stages(plan)
    prompts = [plan.artifacts[stage.policy[0]] for stage in stages.values()]
    seen = seen_prompts(prompts[0], plan.of_all_rounds("prompts")) if prompts else set()
    own = {name: comparison_of(stage, plan.artifacts, seen, name).shown for name, stage in stages.items()}
    has_start = config.evaluate.validation is not None or config.evaluate.baseline == "sft"
    against_start = own if has_start else {}

    def against(number: int, name: str) -> Comparison | None:
        if number != START:
            other = plan if number == round_.rival else plan_of(number)
            stage = _comparing_stages(other, of_best=other is plan).get(name)
            # A second opinion may be new, and `rounds.overrides` may change a reward.
            # Only the start is comparable then.
            if stage is not None and stage.reward.identity() == stages[name].reward.identity():
                rival = policy_side(stage, other.artifacts)
                if (comparison := comparison_of(stages[name], plan.artifacts, seen, name, rival).shown).rows:
                    return comparison
        return replace(against_start[name], constant=None) if against_start else None

    opinions = [name for name in stages if name != REWARD]
    evidence = Evidence(
        training=against_start.get(REWARD),
        second=[against_start[name] for name in opinions] if against_start else [],
        drift=drift_of(plan.artifacts),
        is_validation=True,
    )
    verdict, evaluated = decide(evidence, config.limits, config.rewards), verdict_of(plan)
    broken = dict(verdict.broken)
    if evaluated and (fall := evaluated.reasons.get(Rule.BENCHMARK_LOSS)):
        broken[Rule.BENCHMARK_LOSS] = fall.removesuffix(".")
    start = _scores(against_start, 1) if against_start else history.start
    result = replace(
        _figures(plan),
        scores=_scores(own, 0),
        start=start if round_.validation else None,
        beats_start=verdict.better is not False and not plan.is_untrained,
    )
    peaks = filter(None, (against(peak_of(history, name), name) for name in opinions))
    fall = lasting_fall(history, round_.start, against_start[REWARD]) if against_start else ""
    result = judged(result, against(history.best, REWARD) if stages else None, list(peaks), broken, fall)
    if plan.is_untrained:  # a search has kept the starting model
        result = replace(result, is_best=False)
    return result, history.start if round_.validation else start


def _comparing_stages(plan: Plan, of_best: bool = False) -> dict[str, EvaluateStage]:
    """By reward, the finished stages on the validation prompts, or else those on the evaluation prompts."""
    config = plan.config
    assert isinstance(config, RunConfig)
    first, others = "evaluate", "verdict"
    if config.evaluate.validation:
        first = others = BEST_RESULT if of_best else ROUND_RESULT
    names = {REWARD: first} | {name: f"{others}-{name}" for name in config.evaluate.rewards}
    return {
        reward: stage
        for reward, name in names.items()
        if isinstance(stage := plan.stages.get(name), EvaluateStage) and plan.artifacts[name].committed
    }


def _scores(comparisons: dict[str, Comparison], side: int) -> Scores:
    """`side` is 0 for the round's model, and 1 for the baseline."""
    if not comparisons:
        return Scores()
    means = {
        name: np.array([(row.policy_reward, row.baseline_reward)[side] for row in each.rows])
        for name, each in comparisons.items()
    }
    rows = comparisons[REWARD].rows
    return Scores(
        rewards={name: float(each.mean()) for name, each in means.items()},
        errors={name: float(each.std() / np.sqrt(len(each))) for name, each in means.items()},
        tokens=float(np.mean([(row.policy_tokens, row.baseline_tokens)[side] for row in rows])),
        num_prompts=len(rows),
    )


def _figures(plan: Plan) -> Result:
    config, train = plan.config, plan.artifacts["train"]
    assert isinstance(config, RunConfig)
    extra, candidates, drift = train.manifest().extra, candidates_of(train), drift_of(plan.artifacts)
    responses = _first_candidates(plan)
    sampled, beaten = _sampled_scores(plan)
    measuring = (plan.artifacts[name] for name in plan.dependents(["train"])[1:])
    return Result(
        learning_rate=(winner(candidates).learning_rate if candidates else trained_rate(config.train, extra))
        or 0.0,
        target_kl=config.train.target_kl if config.train.is_adaptive else None,
        sampled=sampled,
        beaten=beaten,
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


def _sampled_scores(plan: Plan) -> tuple[Scores | None, float | None]:
    """`Result.sampled` and `Result.beaten`. Both are None unless the policy's own candidates were scored."""
    config = plan.config
    assert isinstance(config, RunConfig)
    if "score" not in plan.artifacts or not config.trains_on_own_samples:
        return None, None
    sources = [plan.artifacts["score"]]
    rows = (
        row.rewards for index in each_shard(sources) for row in read_rows(sources, index, CandidateScores)
    )
    figures = [(own.mean(), np.mean(own < own.max() - TOLERANCE)) for own in rows if len(own)]
    if not figures:
        return None, None
    means, beaten = np.array(figures).T
    error = float(means.std() / np.sqrt(len(means)))
    scores = Scores(rewards={REWARD: float(means.mean())}, errors={REWARD: error}, num_prompts=len(means))
    return scores, float(beaten.mean())


def _first_candidates(plan: Plan) -> list[Sequence[str]]:
    """Greedy validation responses could not show that the model has stopped exploring."""
    if "sample" not in plan.artifacts:
        return []
    sources = [plan.artifacts["sample"]]
    rows = (row for index in each_shard(sources) for row in read_rows(sources, index, view(Texts, Episodes)))
    texts = (whole_texts(row.responses, row.episodes) for row in islice(rows, _DIVERSITY_PROMPTS))
    return [[text.strip() for text in each] for each in texts]
