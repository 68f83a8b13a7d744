"""What stored rewards of right and wrong say: right answers per prompt, pass@k, and what more candidates would buy.

Up to the n stored candidates the estimates are unbiased. Beyond n they are extrapolated: the prompts' chances of a
right answer are fitted with a beta distribution, which says how many of the all-wrong and all-right prompts would stay
so. That is optimistic where the policy can never solve some prompts.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from dataclasses import dataclass

import numpy as np

from rayflow.core.outcomes import is_binary, is_right, reaches
from rayflow.evaluation.pass_at_k import pass_at_k

EXTRAPOLATED = (2, 4)
"""Multiples of the stored number of candidates that are extrapolated to."""
GRID = np.geomspace(1e-3, 1e3, 121)
"""Values that the fit tries for each parameter of the beta distribution."""


@dataclass(frozen=True)
class PassPoint:
    """Fractions of the prompts with `k` candidates each.

    Attributes:
        pass_at_k: with a right answer.
        mixed: with a right and a wrong answer, which give a pair.
        extrapolated: whether `k` is more than were sampled.
    """

    k: int
    pass_at_k: float
    mixed: float
    extrapolated: bool


@dataclass(frozen=True, kw_only=True)
class PassRates:
    """The prompts of one reward.

    Attributes:
        histogram: n + 1 counts: the prompts with 0, 1, .. n right answers.
        points: for k = 1, 2, 4, .. n, and beyond where some prompt has right and wrong answers.
        binary: whether every reward is 0 or 1. Otherwise a partly right answer counts as wrong here.
        with_margin: prompts whose best and worst reward are far enough apart for a pair, partly right answers included.
    """

    histogram: tuple[int, ...]
    points: tuple[PassPoint, ...]
    binary: bool
    with_margin: int

    @property
    def num_prompts(self) -> int:
        """All prompts."""
        return sum(self.histogram)

    @property
    def num_candidates(self) -> int:
        """n."""
        return len(self.histogram) - 1

    @property
    def stored(self) -> PassPoint:
        """The point at k = n."""
        return next(point for point in self.points if point.k == self.num_candidates)


def pass_rates(batches: Iterable[np.ndarray], min_margin: float) -> PassRates:
    """One pass over rewards [p, n], of at least one prompt; `min_margin` as in the pairing `right_wrong`."""
    counts, binary, with_margin = np.zeros(1, np.int64), True, 0
    for rewards in batches:
        counts = counts + np.bincount(is_right(rewards).sum(axis=1), minlength=rewards.shape[1] + 1)
        binary = binary and is_binary(rewards)
        with_margin += int(reaches(np.ptp(rewards, axis=1), min_margin).sum())
    n = len(counts) - 1
    points = [_estimated(counts, k) for k in sorted({*(2**i for i in range(n.bit_length())), n})]
    if counts[1:-1].any():  # without a mixed prompt the fit could be anything
        alpha, beta = fit_beta_binomial(counts)
        points += [_extrapolated(counts, n * factor, alpha, beta) for factor in EXTRAPOLATED]
    return PassRates(
        histogram=tuple(counts.tolist()), points=tuple(points), binary=binary, with_margin=with_margin
    )


def _estimated(counts: np.ndarray, k: int) -> PassPoint:
    n, weights = len(counts) - 1, counts / counts.sum()
    any_right = np.array([pass_at_k(n, c, k) for c in range(n + 1)])
    mixed = np.maximum(any_right + any_right[::-1] - 1, 0.0)  # reversed, it is the chance of a wrong answer
    return PassPoint(k, float(weights @ any_right), float(weights @ mixed), extrapolated=False)


def _extrapolated(counts: np.ndarray, k: int, alpha: float, beta: float) -> PassPoint:
    n, weights = len(counts) - 1, counts / counts.sum()
    draws = np.arange(n, k)
    all_wrong = float(weights[0] * np.prod((beta + draws) / (alpha + beta + draws)))
    all_right = float(weights[-1] * np.prod((alpha + draws) / (alpha + beta + draws)))
    return PassPoint(k, 1 - all_wrong, 1 - all_wrong - all_right, extrapolated=True)


def fit_beta_binomial(counts: np.ndarray) -> tuple[float, float]:
    """The maximum-likelihood (alpha, beta) on `GRID` for `counts` [n + 1] prompts with 0 .. n right answers."""
    n = len(counts) - 1
    # log Gamma(x + c) - log Gamma(x), for c = 0 .. n
    rising = np.pad(np.log(GRID[:, None] + np.arange(n)).cumsum(axis=1), ((0, 0), (1, 0)))
    log_gamma, total = np.vectorize(math.lgamma), GRID[:, None] + GRID
    likelihood = (rising @ counts)[:, None] + rising @ counts[::-1]
    likelihood -= counts.sum() * (log_gamma(total + n) - log_gamma(total))
    row, column = np.unravel_index(likelihood.argmax(), likelihood.shape)
    return float(GRID[row]), float(GRID[column])
