"""Losses that learn from wrong responses too, and a selection for them."""

from __future__ import annotations

from typing import TYPE_CHECKING

import numpy as np

from rayflow.core.options import KindOptions
from rayflow.losses.base import LossInputs
from rayflow.losses.groups import log_softmax_by_group, sum_by_group
from rayflow.selection.base import CountOptions, PerRow

if TYPE_CHECKING:
    from torch import Tensor


class Mixed(PerRow):
    """Up to three right and three wrong responses, of a prompt that has both."""

    Config = CountOptions

    def select_one(self, rewards: np.ndarray, rng: np.random.Generator) -> np.ndarray:
        """Candidates are in random order already."""
        right, wrong = np.flatnonzero(rewards == 1)[:3], np.flatnonzero(rewards < 1)[:3]
        return np.concatenate([right, wrong]) if len(right) and len(wrong) else right[:0]


def _group_mean(values: Tensor, inputs: LossInputs) -> Tensor:
    sums = (
        sum_by_group(each, inputs.groups, inputs.num_groups)
        for each in (values, values.new_ones(len(values)))
    )
    return (next(sums) / next(sums))[inputs.groups]


class Topr:
    """TOPR (arXiv:2503.14286) with group advantages: -A w L, where w = 1 if A > 0, else min(1, exp(L - R))."""

    unit = "responses"
    uses_rewards = uses_rejected = separable = True

    class Config(KindOptions):
        """No settings."""

    def __init__(self, options: Config) -> None:
        pass

    def __call__(self, inputs: LossInputs) -> Tensor:
        """Loss of every response."""
        centered = inputs.rewards - _group_mean(inputs.rewards, inputs)
        advantages = centered / _group_mean(centered**2, inputs).sqrt().clamp(min=1e-6)
        ratios = (inputs.logprobs - inputs.ref_logprobs).detach().clamp(max=0).exp()
        return -advantages * ratios.masked_fill(advantages > 0, 1) * inputs.logprobs


class Oapl:
    """OAPL (arXiv:2602.19362): (gamma (L - R) - (r - V))^2, where V = beta ln mean exp(r / beta)."""

    unit = "responses"
    uses_rewards = uses_rejected = separable = True

    class Config(KindOptions):
        """The paper's two temperatures."""

        beta: float = 0.5
        gamma: float = 0.1

    def __init__(self, options: Config) -> None:
        self.beta, self.gamma = options.beta, options.gamma

    def __call__(self, inputs: LossInputs) -> Tensor:
        """Loss of every response."""
        sizes = sum_by_group(inputs.rewards.new_ones(len(inputs.rewards)), inputs.groups, inputs.num_groups)
        advantages = self.beta * (
            log_softmax_by_group(inputs.rewards / self.beta, inputs) + sizes.log()[inputs.groups]
        )
        return (self.gamma * (inputs.logprobs - inputs.ref_logprobs) - advantages) ** 2
