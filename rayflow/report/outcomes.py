"""Right and wrong in the report: prompts by outcome and by task, and what adaptive sampling saved."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import asdict, dataclass, field
from typing import Any

import numpy as np

from rayflow.config import RunConfig
from rayflow.core import formatting as words
from rayflow.core.outcomes import PromptOutcomes, is_right, sum_by_prompt
from rayflow.core.rows import Accepted, PreferencePairs, Scores, Task
from rayflow.core.schema import flat, view
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.stages.base import read_table
from rayflow.pipeline.stages.select import SelectStage
from rayflow.selection.beta import BetaTarget
from rayflow.storage.artifact import each_shard

WASTE_WARNING = 0.1
"""Fraction of the prompts with right and wrong candidates that may give no pair before the report warns."""


@dataclass
class TaskSelection:
    """What selection and pairing made of one task's prompts; of all prompts under a single reward.

    Attributes:
        task: its name; "" under a single reward.
        outcomes: its prompts by their right candidates.
        verifier: whether its reward is declared as one.
        settings: the rule's `beta`, or its `low` and `high`, for this task.
        reward_sum: of all its candidates.
        num_pairs, num_paired: pairs, and prompts with one; None where the loss reads none, or they are not stored yet.
        mixed_without_pair: prompts with right and wrong candidates that gave no pair.
        num_imitated, wrong_imitated: responses whose likelihood the loss raises, and those of them that are not right.
    """

    task: str = ""
    outcomes: PromptOutcomes = field(default_factory=PromptOutcomes)
    verifier: bool = False
    settings: dict[str, float] = field(default_factory=dict)
    num_candidates: int = 0
    num_accepted: int = 0
    reward_sum: float = 0.0
    num_pairs: int | None = None
    num_paired: int | None = None
    mixed_without_pair: int = 0
    num_imitated: int = 0
    wrong_imitated: int = 0

    @property
    def right_or_wrong(self) -> bool:
        """Whether its rewards mean right and wrong: a verifier's, or all 0 or 1."""
        return self.verifier or self.outcomes.binary


@dataclass(frozen=True)
class AdaptiveSampling:
    """What drawing again for short prompts only has saved.

    Attributes:
        first_draw, limit: candidates per prompt, at first and at most.
        num_drawn: candidates of all prompts.
        num_at_limit: what drawing the limit for every prompt would have taken.
    """

    first_draw: int
    limit: int
    num_drawn: int
    num_at_limit: int

    @property
    def saved(self) -> float:
        """The fraction of `num_at_limit` that was not drawn."""
        return 1 - self.num_drawn / self.num_at_limit if self.num_at_limit else 0.0


def adaptive_sampling(plan: Plan, num_prompts: int, num_drawn: int) -> AdaptiveSampling | None:
    """None for a run that draws once."""
    assert plan.method is not None and isinstance(plan.config, RunConfig)
    if not plan.method.num_resamples:
        return None
    first = plan.config.sample.num_drawn
    limit = first * (1 + plan.method.num_resamples)
    return AdaptiveSampling(first, limit, num_drawn, limit * num_prompts)


def task_selections(plan: Plan) -> tuple[TaskSelection, ...]:
    """One pass over the scores, the selection and the pairs of a run, by task in the order of their names."""
    method = plan.method
    assert method is not None
    paired = method.unit == "pairs" and plan.artifacts["pair"].committed
    sources = [plan.artifacts[name] for name in ("score", "select", *(("pair",) if paired else ()))]
    tasks: dict[str, TaskSelection] = defaultdict(TaskSelection)
    for index in each_shard(sources):
        table = read_table(sources, index, view(Scores, Task, Accepted, PreferencePairs if paired else None))
        if not method.by_task:
            _count(tasks[""], table, paired, method.needs.imitates, method.imitates_best)
            continue
        names = np.array(table.column("task").to_pylist())
        for name in np.unique(names).tolist():
            _count(
                tasks[name], table.filter(names == name), paired, method.needs.imitates, method.imitates_best
            )
    for name, task in tasks.items():
        task.task, task.verifier = name, method.reward_needs.verifier or name in method.verified_tasks
        task.settings = _settings(plan, name) if method.by_task else {}
    return tuple(tasks[name] for name in sorted(tasks))


def _count(task: TaskSelection, table: Any, paired: bool, imitates: bool, imitates_best: bool) -> None:
    rewards, sizes = flat(table.column("rewards"))
    accepted, counts = flat(table.column("accepted"))
    starts, right = np.cumsum(sizes) - sizes, is_right(rewards)
    task.outcomes.add(rewards, sizes)
    task.num_candidates += len(rewards)
    task.num_accepted += len(accepted)
    task.reward_sum += float(rewards.sum())
    accepted_right = right[np.repeat(starts, counts) + accepted]
    imitated = accepted_right if imitates else np.empty(0, bool)
    if paired:
        pairs = table.column("pairs").to_pylist() if imitates_best else ()
        chosen = {start + pair[0] for start, own in zip(starts.tolist(), pairs, strict=False) for pair in own}
        imitated = right[np.array(sorted(chosen), np.int64)]
        _, num_pairs = flat(table.column("margins"))
        num_right = sum_by_prompt(right, sizes)
        task.num_pairs = (task.num_pairs or 0) + int(num_pairs.sum())
        task.num_paired = (task.num_paired or 0) + int((num_pairs > 0).sum())
        task.mixed_without_pair += int(((num_right > 0) & (num_right < sizes) & (num_pairs == 0)).sum())
    elif imitates_best and not imitates:
        imitated = sum_by_prompt(accepted_right, counts)[counts > 0] > 0
    task.num_imitated += len(imitated)
    task.wrong_imitated += int((~imitated).sum())


def _settings(plan: Plan, task: str) -> dict[str, float]:
    stage = plan.stages["select"]
    if not isinstance(stage, SelectStage):
        return {}
    values = dict(stage.options_for(task))
    known = {name: values.get(name) for name in ("beta", "low", "high")}
    return {name: value for name, value in known.items() if not isinstance(value, BetaTarget | str | None)}


def totals(tasks: Sequence[TaskSelection]) -> dict[str, int] | None:
    """The counts of all tasks whose rewards mean right and wrong; None where there is no such task."""
    counted = [task for task in tasks if task.right_or_wrong]
    if not counted:
        return None
    return {
        "all_right": sum(task.outcomes.all_right for task in counted),
        "all_wrong": sum(task.outcomes.all_wrong for task in counted),
        "mixed": sum(task.outcomes.mixed for task in counted),
        "mixed_without_pair": sum(task.mixed_without_pair for task in counted),
        "num_imitated": sum(task.num_imitated for task in counted),
        "wrong_imitated": sum(task.wrong_imitated for task in counted),
    }


def task_summary(task: TaskSelection) -> dict[str, Any]:
    """One task in `summary.json`."""
    return {
        "num_prompts": task.outcomes.num_prompts,
        "num_candidates": task.num_candidates,
        "num_accepted": task.num_accepted,
        "num_pairs": task.num_pairs,
        "candidate_reward": task.reward_sum / max(1, task.num_candidates),
        "outcomes": totals([task]),
        **task.settings,
    }


def adaptive_summary(adaptive: AdaptiveSampling) -> dict[str, Any]:
    """Adaptive sampling in `summary.json`."""
    return asdict(adaptive) | {"saved": adaptive.saved}


def outcome_text(counts: dict[str, int]) -> str:
    """The prompts of `totals` in a sentence."""
    return (
        f"{words.count(counts['mixed'], 'prompt')} with right and wrong candidates, {counts['all_right']:,} all right, "
        f"{counts['all_wrong']:,} all wrong."
    )


def task_text(task: TaskSelection) -> str:
    """One task in a few sentences."""
    parts = [
        words.count(task.outcomes.num_prompts, "prompt"),
        f"mean reward {words.number(task.reward_sum / max(1, task.num_candidates))}",
        *(f"{name} {value:g}" for name, value in task.settings.items()),
        f"{task.num_accepted:,} of {task.num_candidates:,} candidates accepted",
        *([] if task.num_pairs is None else [words.count(task.num_pairs, "pair")]),
    ]
    counts = totals([task])
    return f"{', '.join(parts)}. {outcome_text(counts) if counts else ''}".strip()


def adaptive_text(adaptive: AdaptiveSampling) -> str:
    """What was saved, in a sentence."""
    return (
        f"Every prompt got {adaptive.first_draw} candidates, and prompts with too few accepted responses up to "
        f"{adaptive.limit}. That took {adaptive.num_drawn:,} candidates. Sampling {adaptive.limit} for every "
        f"prompt takes {adaptive.num_at_limit:,}: {words.percent(adaptive.saved)} were saved."
    )


def outcome_notes(tasks: Sequence[TaskSelection], floor_is_set: bool, pairs_all: bool) -> list[str]:
    """Warnings of wrong answers that are imitated, and of right and wrong answers that gave no pair.

    Args:
        tasks: the run's.
        floor_is_set: whether the configuration sets a positive `min_reward`, and so allows what reaches it.
        pairs_all: whether the run already pairs right against wrong over all candidates.
    """
    counts, notes = totals(tasks), []
    if counts is None:
        return []
    if counts["wrong_imitated"] and not floor_is_set:
        notes.append(
            f"{counts['wrong_imitated']:,} of the {counts['num_imitated']:,} responses that the loss imitates are "
            "wrong answers (reward below 1). Set select.min_reward: 1 to imitate only right ones."
        )
    if counts["mixed_without_pair"] > WASTE_WARNING * counts["mixed"] and not pairs_all:
        notes.append(
            f"{counts['mixed_without_pair']:,} of the {counts['mixed']:,} prompts with right and wrong "
            "candidates gave no pair. With binary rewards, a small beta or top_k accepts mostly right answers, "
            "which tie. Set select: all and pair: right_wrong."
        )
    return notes
