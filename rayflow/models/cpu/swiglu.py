"""SwiGLU's `silu(gate) * up` in one pass, without gradients. It rounds wherever transformers does."""

from __future__ import annotations

import numpy as np
import torch

from rayflow.models.cpu.launch import can_launch, flat, kernel, launch, next_task
from rayflow.models.cpu.simd import LANES, broadcast, exp, load, round_like, store, where_less

_TASK_ROWS = 8


def supports(gate: torch.Tensor, up: torch.Tensor) -> bool:
    """Whether the kernel takes these operands. They may be the two halves of a fused projection."""
    same_layout = gate.shape == up.shape and gate.stride() == up.stride()
    return same_layout and gate.stride(-1) == 1 and gate.shape[-1] % LANES == 0 and can_launch(gate, up)


def swiglu(gate: torch.Tensor, up: torch.Tensor) -> torch.Tensor:
    """Both operands and the result are [..., d]."""
    output, width = gate.new_empty(gate.shape), gate.shape[-1]
    gate, up = gate.reshape(-1, width), up.reshape(-1, width)
    launch(_swiglu, 2 * gate.numel(), flat(gate), flat(up), flat(output), width, gate.stride(0))
    return output


@kernel
def _swiglu(
    counter: np.ndarray, gate: np.ndarray, up: np.ndarray, output: np.ndarray, width: int, stride: int
) -> None:
    rows, zero, one = len(output) // width, broadcast(0), broadcast(1)
    first = next_task(counter) * _TASK_ROWS
    while first < rows:
        for row in range(first, min(first + _TASK_ROWS, rows)):
            for i in range(0, width, LANES):
                x = load(gate, row * stride + i)
                decay = exp(where_less(x, zero, x, zero - x))  # of -|x|, which cannot overflow
                silu = x * where_less(x, zero, decay, one) / (one + decay)
                store(output, row * width + i, round_like(gate, silu) * load(up, row * stride + i))
        first = next_task(counter) * _TASK_ROWS
