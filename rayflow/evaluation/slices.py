"""A clear loss on one label or one task, which a gain on the others would hide.

A label is lost if its recall falls significantly, and its F1 by more than a twentieth. A task is a dataset of a mix,
or a task of `by_task`.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np

from rayflow.core.formatting import count, percent
from rayflow.core.formatting import reward as reward_text
from rayflow.core.rows import SOURCE_COLUMN, Answered
from rayflow.core.stats import sign_flip_p
from rayflow.evaluation.constant import BY_TEXT, answers_with_labels, gold_text, gold_verifier
from rayflow.evaluation.paired import unit_sums
from rayflow.rewards.base import reward_needs
from rayflow.rewards.verifiers.exact import ExactVerifier
from rayflow.sources.holdout import units_of

Pairs = Sequence[tuple[Answered, Answered]]
"""The policy's and the baseline's responses to each prompt."""
_MIN_PROMPTS = 3
_KEPT_F1 = 0.95
"""A baseline that always gives one label has its full recall. So the label's F1 must fall below this fraction too."""


@dataclass(frozen=True)
class Slice:
    """The prompts of one label or task.

    Attributes:
        gains: [units], the policy's lead.
        fall: a sentence if the policy is behind; else "".
        is_wiped_out: whether a label that was mostly right is now never right.
    """

    gains: np.ndarray
    fall: str
    is_wiped_out: bool = False


def slices_of(reward: Any, pairs: Pairs) -> list[Slice]:
    """The tasks of a mix or of `by_task`, and the gold labels. `reward` need not be set up."""
    return [*_tasks(reward, pairs), *_labels(reward, pairs)]


def lost_slices(slices: Sequence[Slice], confidence: float) -> list[Slice]:
    """Those with a significant loss. The chance of any false alarm is at most 1 - `confidence`.

    Bonferroni's correction counts only slices with enough changes to be significant (Tarone, Biometrics 46, 1990).
    """
    lowest_p = np.array([0.5 ** np.count_nonzero(each.gains) for each in slices])
    levels = (
        (1 - confidence) / k
        for k in range(1, len(slices) + 2)
        if (lowest_p <= (1 - confidence) / k).sum() <= k
    )
    level = next(levels)
    testable = (each for each, p in zip(slices, lowest_p, strict=True) if each.fall and p <= level)
    return [each for each in testable if sign_flip_p(-each.gains) <= level]


def _tasks(reward: Any, pairs: Pairs) -> Iterator[Slice]:
    task_of, tasks = reward_needs(reward).task_of, defaultdict(list)
    for pair in pairs:
        tasks[task_of(pair[0]) if task_of else pair[0].columns.get(SOURCE_COLUMN)].append(pair)
    for name, own in tasks.items() if len(tasks) > 1 else ():
        after, before = (np.array([row.rewards.mean() for row in side]) for side in zip(*own, strict=True))
        old, new = before.mean(), after.mean()
        means = f"from {reward_text(old, new)} to {reward_text(new, old)}"
        fall = f"The mean reward of the task '{name}' fell {means}, on {count(len(own), 'prompt')}."
        yield Slice(unit_sums(after - before, units_of(row for row, _ in own)), fall if new < old else "")


def _labels(reward: Any, pairs: Pairs) -> Iterator[Slice]:
    by_verifier: dict[ExactVerifier, dict[str, list[Any]]] = defaultdict(lambda: defaultdict(list))
    for pair in pairs:
        verifier = gold_verifier(reward, pair[0]) or BY_TEXT
        if isinstance(verifier, ExactVerifier) and (text := gold_text(pair[0], verifier)):
            by_verifier[verifier][verifier.normalized(text)].append(pair)
    for verifier, labels in by_verifier.items():
        labelled = [pair for own in labels.values() for pair in own]
        if verifier is BY_TEXT and not answers_with_labels([row for row, _ in labelled], frozenset(labels)):
            continue
        responses = [_response_counts(side) for side in zip(*labelled, strict=True)]
        yield from (_label(verifier, own, responses) for own in labels.values() if len(own) >= _MIN_PROMPTS)


def _response_counts(rows: Sequence[Answered]) -> dict[str, float]:
    """Each prompt counts once."""
    counts = defaultdict[str, float](float)
    for row in rows:
        for text in row.responses:
            counts[text] += 1 / len(row.responses)
    return counts


def _label(verifier: ExactVerifier, own: Pairs, responses: list[dict[str, float]]) -> Slice:
    example = own[0][0]
    after, before = (
        np.array([verifier.score(row, row.responses, row.cut).mean() for row in side])
        for side in zip(*own, strict=True)
    )
    gains = unit_sums(after - before, units_of(row for row, _ in own))

    def f1(right: np.ndarray, side: int) -> float:
        given = verifier.score(example, list(responses[side])) @ list(responses[side].values())
        return 2 * right.sum() / (len(own) + given)

    if gains.sum() >= 0 or f1(after, 0) >= _KEPT_F1 * f1(before, 1):
        return Slice(gains, "")
    recalls = f"from {percent(before.mean(), 0)} to {percent(after.mean(), 0)}"
    fall = (
        f'The recall of "{gold_text(example, verifier):.60}" fell {recalls}, on {count(len(own), "prompt")}.'
    )
    return Slice(gains, fall, not after.any() and before.mean() > 0.5)
