"""The time of a decoding step, fitted to the steps that engines have timed."""

from __future__ import annotations

from itertools import product
from typing import NamedTuple

import numpy as np


class StepCost(NamedTuple):
    """Seconds for each step, each generated token, each context token that one attends to, and each prefilled token."""

    step: float
    token: float
    context: float
    prefill: float


_CPU_PRIOR = StepCost(20, 1, 0.0025, 0.8)
_GPU_PRIOR = StepCost(150, 1, 0.001, 0.8)
"""Relative costs. The CPU's were measured with SmolLM2-135M; the GPU's are a guess for 8B on an H100.

The CPU's `context` lies between that of rayflow's attention kernel and that of vLLM's, which some models keep.
"""
_PRIOR_WEIGHT = 0.0003
"""It decides only what the steps leave open: a batch that is always full does not show the cost of a small one."""
_NOISE_WEIGHT = 0.5
"""It grows with the unexplained variance, or other load would be taken for the cost of longer contexts."""


def fit_step_cost(moments: np.ndarray, is_cpu: bool) -> StepCost | None:
    """Non-negative least squares on the `moments` of a `BatchState`; None before a step has been timed."""
    if not moments[1, -1]:
        return None
    products, target = moments[:-1, :-1] / moments[-1, -1], moments[:-1, -1] / moments[-1, -1]
    prior = np.array(_CPU_PRIOR if is_cpu else _GPU_PRIOR)
    prior /= prior @ target
    # The unknowns are multiples of the prior, and the ridge pulls them towards 1.
    left, right = products * np.outer(prior, prior), target * prior
    noise = max(0.0, 1 - right @ np.linalg.pinv(left) @ right)
    decoding = max(0.01, 1 - right[-1])  # steps that mostly compute prompts say little about the other costs
    weight = _PRIOR_WEIGHT / decoding**2 + _NOISE_WEIGHT * noise
    left, right = left + weight * np.eye(len(prior)), right + weight
    best = np.zeros(len(prior))
    for free in map(np.array, product((True, False), repeat=len(prior))):
        factors = np.zeros(len(prior))
        factors[free] = np.linalg.solve(left[np.ix_(free, free)], right[free])
        if factors.min() >= 0 and factors @ right > best @ right:
            best = factors
    cost = best * prior
    return StepCost(*(cost / (cost @ target)).tolist())  # scaled so that it adds up to the measured time
