"""Keeping the prompts whose pairs have the largest reward margins, in units of a typical margin."""

from __future__ import annotations

import math
from array import array
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace

import numpy as np

from rayflow.training.dataset import TrainingGroup

TaskGroups = Iterable[tuple[str, TrainingGroup]]
"""Each group with the name of its task. Tasks have rewards of their own scales."""
MAX_WEIGHT = 10.0
"""A prompt weighs at most this many typical prompts, and at least the inverse."""
_ROUNDING = 1e-9


def with_largest_margins(read: Callable[[], TaskGroups], fraction: float) -> Iterator[TrainingGroup]:
    """That fraction of each task's groups, in their order. `read` is called twice, so no group is held in memory."""
    margins: dict[str, array[float]] = defaultdict(lambda: array("d"))
    for task, group in read():
        margins[task].append(_margin(group))
    kept = {task: _largest(np.array(each), fraction) for task, each in margins.items()}
    bounds = {task: (each.min(), np.median(each)) for task, each in kept.items() if len(each)}
    for task, group in read():
        lowest, typical = bounds.get(task, (math.inf, 1.0))
        if _margin(group) >= lowest:
            yield _rescaled(group, typical)


def _rescaled(group: TrainingGroup, typical: float) -> TrainingGroup:
    """The group with rewards from 0, in units of the typical margin, and with a bounded weight.

    Without the bounds, a penalty of -1e6 would be all that its step learns from after gradient clipping. Where such
    penalties are typical, the other prompts would teach nothing.
    """
    levels, places = np.unique(group.rewards, return_inverse=True)
    # Each gap has its own bound, so that an outlier does not flatten the group's other pairs.
    gaps = np.minimum(np.diff(levels, prepend=levels[0]) / typical, MAX_WEIGHT)
    rewards = np.cumsum(gaps)[places]
    margin = _margin(replace(group, rewards=rewards))
    return replace(group, rewards=rewards * (np.clip(margin, 1 / MAX_WEIGHT, MAX_WEIGHT) / margin))


def _largest(margins: np.ndarray, fraction: float) -> np.ndarray:
    border = np.sort(margins)[-math.ceil(fraction * len(margins))]
    return margins[(margins >= border * (1 - _ROUNDING)) & (margins > 0)]


def _margin(group: TrainingGroup) -> float:
    chosen, rejected = group.rewards[group.pairs].T
    return float((chosen - rejected).max(initial=0.0))
