"""How many candidates a task needs: the fewest that select as well as any larger number would.

Rows in: the rewards of some prompts. Out: one number for the whole run, so that it favours no prompt.

Two things must hold for n candidates, in the mean over prompts. S = sum_i w_i, the acceptances that one pass of
rejection sampling expects, leaves a choice to make among more than are accepted. And A = (1 - w_2nd) / S, w_2nd the
second highest weight, is small: the maximum reward stands for a ceiling that further candidates would raise, and A
estimates how far the accepted are from the target because of that.
"""

from __future__ import annotations

import math

import numpy as np

MARGIN = 1.3
"""Expected acceptances for each response to accept."""
DISTANCE = 0.05
"""Largest A: in simulations the accepted were then within 0.01 nats of the target."""
GRAIN = 8
"""Numbers are rounded up to a multiple of this: the estimate is no finer."""
NUM_ORDERS = 8
"""Random orders of each prompt's candidates, so that a few prompts are enough."""


def enough_candidates(
    rewards: np.ndarray, beta: float, num_accepted: int, rng: np.random.Generator
) -> int | None:
    """The fewest candidates per prompt that are enough; None if those that there are, are not.

    Args:
        rewards: [p, n] float64, finite.
        beta: temperature, >= 0, in units of the reward. At 0 the highest rewards are taken: more are always better.
        num_accepted: responses to accept per prompt.
        rng: orders the candidates.
    """
    if beta == 0:
        return None
    n = rewards.shape[1]
    accepted, distance = np.zeros(n), np.zeros(n)
    for _ in range(NUM_ORDERS):
        expected, apart = _by_number(rng.permuted(rewards, axis=1), beta)
        accepted += expected / NUM_ORDERS
        distance += apart / NUM_ORDERS
    enough = np.flatnonzero((accepted >= MARGIN * num_accepted) & (distance <= DISTANCE))
    return min(n, math.ceil((enough[0] + 1) / GRAIN) * GRAIN) if len(enough) else None


def _by_number(rewards: np.ndarray, beta: float) -> tuple[np.ndarray, np.ndarray]:
    """S and A, the mean over prompts of each, of the first 1, 2, .. n candidates: [n] float64 both."""
    logs = (rewards - rewards.max(axis=1, keepdims=True)) / beta
    highest = np.maximum.accumulate(logs, axis=1)
    before = np.pad(highest[:, :-1], ((0, 0), (1, 0)), constant_values=-np.inf)
    second = np.maximum.accumulate(np.minimum(logs, before), axis=1)
    expected = np.exp(np.logaddexp.accumulate(logs, axis=1) - highest)
    return expected.mean(axis=0), ((1 - np.exp(second - highest)) / expected).mean(axis=0)
