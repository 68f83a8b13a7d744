"""Exact sampling without replacement from softmax(r / beta) over the candidates. Beyond the RSO paper.

Rows in: rewards [p, n]. Rows out: k indices of each, in the order of the draws.

Rejection sampling over a finite set is not softmax sampling; this is (the Gumbel-top-k trick).
Source: Kool et al., arXiv:1903.06059.
"""

from __future__ import annotations

import numpy as np

from rayflow.core import draws
from rayflow.selection.base import CountOptions, Selections, at_once, finite, in_blocks
from rayflow.selection.beta import BetaTarget, PositiveBeta, PositiveBetaByTask, with_number


class Gumbel:
    """The k largest r / beta + Gumbel noise, in that order; each next one is softmax over those that remain."""

    class Config(CountOptions):
        """Samples from softmax(reward / beta) without replacement.

        Attributes:
            beta: temperature in reward units, above 0. {ess: 24} or {kl: 0.5} solves it from the run's scores,
                and "auto" for each prompt.
            beta_by_task: a beta for some tasks of a `by_task` reward, such as {math: 0.3}. The other tasks use
                `beta`.
        """

        kind: str = "gumbel"
        beta: PositiveBeta = 0.5
        beta_by_task: PositiveBetaByTask = {}

    def __init__(self, options: Config) -> None:
        self.options = options
        self.needs_beta = isinstance(options.beta, BetaTarget)
        self.task_betas = options.beta_by_task

    def select(self, rewards: np.ndarray, seeds: np.ndarray) -> Selections:
        """Choose candidates of p prompts (see `selection.base.Selector`)."""
        return in_blocks(self._block, finite(rewards), np.asarray(seeds, np.uint64))

    def _block(self, rewards: np.ndarray, seeds: np.ndarray) -> Selections:
        n = rewards.shape[1]
        rewards, beta = with_number(rewards, self.options.beta)
        # The maximum is taken away first, so that a small beta cannot overflow upwards.
        with np.errstate(over="ignore"):  # a gap beyond the range of floats is -inf: never before the others
            keys = (rewards - rewards.max(axis=1, keepdims=True)) / beta
        order = np.argsort(-(keys + draws.gumbel(seeds, n)), axis=1)
        return at_once(order[:, : self.options.num_accepted], num_visits=n)
