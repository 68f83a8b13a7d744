"""The section on the held-out prompts' gains: by task, right and wrong, and the reasons for low rewards."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import asdict, dataclass, replace
from typing import Any

import numpy as np

from rayflow.config import RunConfig
from rayflow.core.formatting import percent
from rayflow.core.outcomes import is_right
from rayflow.core.rows import Answered, Reasons, Task
from rayflow.core.schema import view
from rayflow.core.seeds import rng
from rayflow.core.stats import bootstrap_mean
from rayflow.evaluation.constant import gold_verifier
from rayflow.evaluation.paired import widened
from rayflow.evaluation.win_rate import compare
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.stages.base import read_rows
from rayflow.report.compared import compared_stages
from rayflow.report.samples import Sample, shown_episode
from rayflow.rewards.base import RewardNeeds
from rayflow.rewards.guards import Guards
from rayflow.rewards.judge.reward import JudgeReward
from rayflow.sources.holdout import units_of
from rayflow.storage.artifact import Artifact, each_shard

Pair = tuple[Answered, Answered]
"""The policy's and the baseline's responses to one prompt."""


@dataclass(frozen=True)
class Gain:
    """The held-out prompts of one task, or all of them.

    Attributes:
        task: its name; "" for all prompts.
        baseline_reward, policy_reward: means over prompts.
        gain, low, high: the mean paired difference of rewards, with its bootstrap interval over prompts.
        win_rate: as in the evaluation.
        baseline_right, policy_right: fractions of responses with the reward 1; None without a verifier.
        turned_right, turned_wrong: fractions of response pairs, the i-th of each side, whose verdict has changed.
    """

    task: str
    num_prompts: int
    baseline_reward: float
    policy_reward: float
    gain: float
    low: float
    high: float
    win_rate: float
    baseline_right: float | None = None
    policy_right: float | None = None
    turned_right: float | None = None
    turned_wrong: float | None = None

    @property
    def is_loss(self) -> bool:
        """Whether more responses turned wrong than right."""
        return (self.turned_wrong or 0) > (self.turned_right or 0)


@dataclass(frozen=True)
class GainsSection:
    """What a verifier, a guard or a reward by task tells beyond the win rate.

    Attributes:
        total: all held-out prompts; None before the evaluation, or without a verifier.
        tasks: each task's; none with one reward.
        reasons: for "candidates", "before" and "after", as far as they are scored: responses by reason, "" for none.
        example: a response that was wrong beside one that is right and on topic, or the reverse if more responses
            turned wrong than right; None without such a pair.
        example_fraction: the fraction of response pairs that changed in this way.
    """

    total: Gain | None
    tasks: tuple[Gain, ...]
    reasons: dict[str, dict[str, int]]
    example: Sample | None = None
    example_fraction: float = 0.0

    @property
    def reason_rows(self) -> list[tuple[str, list[float]]]:
        """Each reason with its fraction of every side's responses, the most frequent first."""
        totals = sum(map(Counter, self.reasons.values()), Counter[str]())
        return [
            (name, [counts.get(name, 0) / sum(counts.values()) for counts in self.reasons.values()])
            for name, _ in totals.most_common()
        ]


def gains_section(plan: Plan, needs: RewardNeeds, pairs: Sequence[Pair]) -> GainsSection | None:
    """The section of a run, from what is committed; None for a reward that has nothing to add.

    Args:
        plan: the run.
        needs: of its reward.
        pairs: the evaluation's responses; empty before it.
    """
    if not (needs.verifier or needs.has_reasons or needs.task_of):
        return None
    is_judge = plan.method is not None and isinstance(plan.method.reward, JudgeReward)
    if is_judge and needs.guards is None:
        return None  # its only reason is a missing answer, which the section on criteria counts
    config = plan.config
    assert isinstance(config, RunConfig)
    held_out = compared_stages(plan.roles, "evaluation").scores
    names = {"candidates": "score", "before": held_out.get("baseline"), "after": held_out.get("policy")}
    scores = {side: plan.artifacts[name] for side, name in names.items() if name in plan.artifacts}
    scores = {side: artifact for side, artifact in scores.items() if artifact.committed}
    counted = {
        side: Counter(each for row in _rows(stored) for each in row.reasons)
        for side, stored in scores.items()
    }
    reasons = {side: dict(counts) for side, counts in counted.items() if counts}
    if not pairs or "after" not in scores:
        return GainsSection(None, (), reasons) if reasons else None
    task_of = {row.prompt_id: row.task for row in _rows(scores["after"])}
    by_task = defaultdict(list)
    for pair in pairs:
        by_task[task_of[pair[0].prompt_id]].append(pair)
    tasks = tuple(_gain(config, task, rows, needs.verifier) for task, rows in sorted(by_task.items()) if task)
    if not needs.verifier:
        return GainsSection(None, tasks, reasons)
    reward = plan.method and plan.method.reward
    return replace(checked_gains(config, pairs, needs.guards, reward), tasks=tasks, reasons=reasons)


def checked_gains(
    config: RunConfig, pairs: Sequence[Pair], guards: Guards | None, reward: Any = None
) -> GainsSection:
    """The total and the example, by rewards that mean right or wrong."""
    total = _gain(config, "", pairs, True)
    return GainsSection(total, (), {}, *_example(pairs, guards, reward, total.is_loss))


def _rows(scores: Artifact) -> Iterator[Any]:
    for index in each_shard([scores]):
        yield from read_rows([scores], index, view(Reasons, Task))


def _gain(config: RunConfig, task: str, pairs: Sequence[Pair], verifier: bool) -> Gain:
    after, before = ([row.rewards for row in side] for side in zip(*pairs, strict=True))
    new, old = (np.array([rewards.mean() for rewards in side]) for side in (after, before))
    confidence, units = config.evaluate.confidence, units_of(row for row, _ in pairs)
    mean, low, high = bootstrap_mean(new - old, rng(config.seed, "gains", task), confidence=confidence)
    gain = (
        mean,
        *widened((low, high), new - old, confidence, units, max(1.0, abs(mean)) if verifier else np.inf),
    )
    win_rate = float(np.mean([compare(*rewards)[0] for rewards in zip(after, before, strict=True)]))
    verdicts: list[float] = []
    if verifier:
        was, now = ([is_right(rewards) for rewards in side] for side in (before, after))
        verdicts += [float(np.mean([right.mean() for right in side])) for side in (was, now)]
        changes = [int(b) - int(a) for x, y in zip(was, now, strict=True) for a, b in zip(x, y, strict=False)]
        verdicts += [changes.count(change) / len(changes) for change in (1, -1)]
    return Gain(task, len(pairs), float(old.mean()), float(new.mean()), *gain, win_rate, *verdicts)


def _example(
    pairs: Sequence[Pair], guards: Guards | None, reward: Any, is_loss: bool
) -> tuple[Sample | None, float]:
    """The one of median length among the responses that changed in this direction, and how common they are."""
    topic = Guards(min_words=None, max_copied=None, topic_column=guards.topic_column if guards else None)
    changed, total = [], 0
    for policy, baseline in pairs:
        size = min(len(policy.responses), len(baseline.responses))
        total += size
        now, before = is_right(policy.rewards[:size]), is_right(baseline.rewards[:size])
        turned = before & ~now if is_loss else now & ~before
        # A response that matches its gold answer is on topic, also if it shares no word with the prompt.
        if turned.any() and not is_loss and not (reward and gold_verifier(reward, policy)):
            turned &= [not faults for faults in topic.faults(policy, policy.responses[:size])]
        changed += [(policy, baseline, int(i)) for i in np.flatnonzero(turned)]
    if not changed:
        return None, 0.0
    # A truncated response would show that the model has learned to stop, not what the prompt asks for.
    complete = [each for each in changed if not each[1].cut[each[2]]] or changed
    policy, baseline, i = sorted(complete, key=lambda each: len(each[0].responses[each[2]]))[
        len(complete) // 2
    ]
    sample = Sample(
        prompt_id=policy.prompt_id,
        prompt=policy.question,
        baseline_response=baseline.responses[i],
        baseline_reward=float(baseline.rewards[i]),
        policy_response=policy.responses[i],
        policy_reward=float(policy.rewards[i]),
        baseline_episode=shown_episode(baseline.episodes, i),
        policy_episode=shown_episode(policy.episodes, i),
    )
    return sample, len(changed) / total


def gains_lead(section: GainsSection | None) -> str:
    """How many responses are right, in a sentence; "" without a verifier's evaluation."""
    if section is None or section.total is None:
        return ""
    total = section.total
    return f"Right responses: {percent(total.baseline_right)} before training, {percent(total.policy_right)} after."


def example_heading(section: GainsSection) -> str:
    """What stands above the example."""
    assert section.total is not None
    if section.total.is_loss:
        return (
            f"{percent(section.example_fraction, 0)} of the responses were right and are now wrong; "
            f"{percent(section.total.turned_right, 0)} turned right. An example, of median length:"
        )
    return (
        f"{percent(section.example_fraction, 0)} of the responses were wrong and are now right and on topic; "
        f"{percent(section.total.turned_wrong, 0)} turned wrong. An example, of median length:"
    )


def gains_summary(section: GainsSection) -> dict[str, Any]:
    """The section in `summary.json`: `total` and `tasks`, with the fields of `Gain`, and `reasons`."""
    return {
        "total": section.total and asdict(section.total),
        "tasks": [asdict(task) for task in section.tasks],
        "reasons": section.reasons,
    }
