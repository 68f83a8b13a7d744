"""Llama's RMSNorm in one pass over its input, without gradients. It rounds wherever transformers does."""

from __future__ import annotations

import math

import numpy as np
import torch

from rayflow.models.cpu.launch import can_launch, flat, kernel, launch, next_task
from rayflow.models.cpu.simd import LANES, broadcast, load, reduce_sum, round_like, store

_ROWS = 16
"""Of a task."""


def supports(states: torch.Tensor, weight: torch.Tensor) -> bool:
    """Whether the kernel takes these operands."""
    fits = weight.shape == states.shape[-1:] and weight.is_contiguous() and len(weight) % LANES == 0
    return fits and can_launch(states, weight)


def rms_norm(states: torch.Tensor, weight: torch.Tensor, epsilon: float) -> torch.Tensor:
    """Llama's RMSNorm of [..., d]."""
    output = states.new_empty(states.shape)
    launch(_rms_norm, states.numel(), flat(states.contiguous()), flat(weight), flat(output), float(epsilon))
    return output


@kernel
def _rms_norm(
    counter: np.ndarray, states: np.ndarray, weight: np.ndarray, output: np.ndarray, epsilon: float
) -> None:
    width = len(weight)
    first = next_task(counter) * _ROWS * width
    while first < len(output):
        for start in range(first, min(first + _ROWS * width, len(output)), width):
            squares = broadcast(0)
            for i in range(start, start + width, LANES):
                squares += load(states, i) * load(states, i)
            factor = broadcast(1 / math.sqrt(reduce_sum(squares) / width + epsilon))
            for i in range(0, width, LANES):
                store(
                    output, start + i, round_like(states, load(states, start + i) * factor) * load(weight, i)
                )
        first = next_task(counter) * _ROWS * width
