"""Two models' stored responses as a `Comparison`. Checkpoints, searches, rounds, evaluations and nights use this."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

import numpy as np

from rayflow.core.options import build
from rayflow.core.rows import Answered, Answers, Prompt, Verdict
from rayflow.core.schema import view
from rayflow.evaluation.constant import best_constant, is_custom
from rayflow.evaluation.slices import slices_of
from rayflow.evaluation.unchanged import unchanged_sentence
from rayflow.evaluation.verdict import Comparison
from rayflow.evaluation.win_rate import verdict
from rayflow.pipeline.stages.base import read_rows
from rayflow.pipeline.stages.evaluate import EvaluateStage, on_one_scale
from rayflow.pipeline.stages.measure import answered_rows
from rayflow.pipeline.stages.rubric import CriterionWeights
from rayflow.rewards.base import reward_needs
from rayflow.sources.dedup import normalized
from rayflow.sources.holdout import units_of
from rayflow.storage.artifact import Artifact, each_shard

Artifacts = dict[str, Artifact]
Pair = tuple[Answered, Answered]
SCORED = view(Answered, CriterionWeights)
"""The columns by which a pointwise reward compares two models."""


@dataclass(frozen=True)
class StoredSide:
    """One model's responses under one reward, by prompt.

    Attributes:
        scored: the prompts for which it has rewards. A pairwise reward's are relative to the baseline of its stage.
        failed: the prompts for which it has none by its own fault, with what it answered.
    """

    scored: dict[str, Answered]
    failed: dict[str, Answers]


def policy_side(stage: EvaluateStage, artifacts: Artifacts) -> StoredSide:
    """Of a finished stage."""
    return _side(stage, artifacts, is_policy=True)


def comparison_of(
    stage: EvaluateStage,
    artifacts: Artifacts,
    seen: Collection[str] = (),
    name: str = "",
    rival: StoredSide | None = None,
) -> Comparison:
    """A finished stage's policy against its baseline. A prompt that fails for only one model counts against that model.

    Args:
        stage: whose policy and reward count.
        artifacts: of its plan.
        seen: the ids of the prompts that the policy was trained on.
        name: see `Comparison`.
        rival: another model to compare with, in place of the stage's baseline.
    """
    reward, policy = build("reward", stage.reward), policy_side(stage, artifacts)
    baseline = rival or _side(stage, artifacts, is_policy=False)
    pairs = paired_sides(policy, baseline, reward)
    # A pairwise reward has compared the responses themselves.
    is_judged = stage.compared is not None and rival is None
    judged = _by_id([artifacts[str(stage.compared)]], Verdict) if is_judged else {}

    def compared(pairs: Sequence[Pair]) -> Comparison:
        answers = [row for row, _ in pairs]
        return Comparison(
            name=name,
            rows=verdicts_on(pairs, judged),
            pairs=pairs,
            failed={row.prompt_id for row in answers if row.prompt_id in policy.failed},
            baseline_failed={row.prompt_id for row in answers if row.prompt_id in baseline.failed},
            units=units_of(answers),
            slices=slices_of(reward, pairs),
            unchanged="" if rival else unchanged_sentence(reward, answers),
            is_custom=all(is_custom(reward, row) for row in answers),
            is_binary=stage.compared is None and all(_is_binary(*pair) for pair in pairs),
            constant=None if rival else best_constant(reward, answers),
            confidence=stage.options.confidence,
            num_resamples=stage.options.num_resamples,
            seed=stage.seed,
        )

    unseen = [pair for pair in pairs if pair[0].prompt_id not in seen]
    on_seen = compared(pairs) if pairs and not unseen else None
    return replace(compared(unseen), num_seen=len(pairs) - len(unseen), on_seen=on_seen)


def _side(stage: EvaluateStage, artifacts: Artifacts, is_policy: bool) -> StoredSide:
    sources = [artifacts[name] for name in (stage.policy if is_policy else stage.baseline)]
    if stage.compared is None:
        scored = _by_id(sources, SCORED)
    else:
        judged = {pair[0].prompt_id: pair[0 if is_policy else 1] for pair in answered_rows(stage, artifacts)}
        scored = {
            key: judged.get(key) or with_reward(row, 0.0) for key, row in _by_id(sources, Answers).items()
        }
    if len(scored) == sources[0].manifest().num_rows:
        return StoredSide(scored, {})
    answered = _by_id(sources[:2], Answers)
    if is_policy or stage.is_baseline_sampled:  # a missing target or given response is a gap in the data
        answered = {key: without_response(row) for key, row in _by_id(sources[:1], Prompt).items()} | answered
    return StoredSide(scored, {key: row for key, row in answered.items() if key not in scored})


def paired_sides(policy: StoredSide, baseline: StoredSide, reward: Any) -> list[Pair]:
    """The prompts that count. A failure gets the reward 0, or the lowest reward of either model if that is lower.

    A pairwise reward's log-odds are 0 for the baseline, so there a failure gets at most -1.
    """
    is_pairwise = reward_needs(reward).pairwise
    common = [(row, baseline.scored[key]) for key, row in policy.scored.items() if key in baseline.scored]
    pairs = common if is_pairwise else on_one_scale(common, reward)
    lost = [(row, baseline.scored[key]) for key, row in policy.failed.items() if key in baseline.scored]
    won = [(policy.scored[key], row) for key, row in baseline.failed.items() if key in policy.scored]
    if not (lost or won or any(row.failed.any() for pair in pairs for row in pair)):
        return pairs
    rewards = np.concatenate([row.rewards for side in (policy, baseline) for row in side.scored.values()])
    lowest = float(np.nanmin(rewards, initial=-1.0 if is_pairwise else 0.0))
    if not is_pairwise:  # where all rewards are negative, a failed episode has had nearly the other side's
        pairs = [(_with_failures_at(lowest, own), _with_failures_at(lowest, other)) for own, other in pairs]
    failures = [(with_reward(own, lowest), other) for own, other in lost]
    failures += [(own, with_reward(other, lowest)) for own, other in won]
    return pairs + failures


def _with_failures_at(lowest: float, row: Answered) -> Answered:
    return replace(row, rewards=np.where(row.failed, np.minimum(row.rewards, lowest), row.rewards))


def verdicts_on(pairs: Sequence[Pair], judged: Mapping[str, Verdict]) -> list[Verdict]:
    """By prompt, what a pairwise reward has `judged`, or else what follows from the rewards."""
    return [judged.get(pair[0].prompt_id) or verdict(*pair) for pair in pairs]


def with_reward(row: Answers, reward: float | np.ndarray) -> Answered:
    """One reward for all responses, or one for each."""
    return Answered(**vars(row), rewards=np.full(len(row.responses), reward))


def without_response(row: Prompt) -> Answers:
    """The row of a model that could not sample."""
    return Answers(**vars(row), responses=("",), token_ids=(np.zeros(0, np.int32),))


def _is_binary(policy: Answered, baseline: Answered) -> bool:
    return {0.0, 1.0}.issuperset([*policy.rewards, *baseline.rewards])


def seen_prompts(held_out: Artifact, trained: Sequence[Artifact], texts: Iterable[str] = ()) -> set[str]:
    """The ids of the held-out prompts that are training prompts too, or among the normalized `texts`."""
    ids = defaultdict(list)
    for row in _rows([held_out], Prompt):
        ids[normalized(row.text)].append(row.prompt_id)
    seen = {name for text in texts for name in ids.pop(text, ())}
    for artifact in trained:
        for row in _rows([artifact], Prompt):
            seen.update(ids.pop(normalized(row.text), ()))
    return seen


def _by_id(sources: Sequence[Artifact], record: type[Any]) -> dict[str, Any]:
    return {row.prompt_id: row for row in _rows(sources, record)}


def _rows(sources: Sequence[Artifact], record: type[Any]) -> Iterable[Any]:
    return (row for index in each_shard(sources) for row in read_rows(sources, index, record))
