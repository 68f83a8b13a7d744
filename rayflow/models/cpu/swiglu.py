"""SwiGLU's `silu(gate) * up` in one pass, and its gradients in another. The product rounds as in transformers."""

from __future__ import annotations

from typing import Any

import numpy as np
import torch

from rayflow.models.cpu.launch import can_launch, flat, kernel, launch, next_task, subroutine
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


def swiglu_backward(gradient: torch.Tensor, gate: torch.Tensor, up: torch.Tensor) -> tuple[torch.Tensor, ...]:
    """The gradients of `gate` and `up`, from that of the result."""
    outputs = gate.new_empty(gate.shape), up.new_empty(up.shape)
    arrays = (flat(each.contiguous()) for each in (gradient, gate, up, *outputs))
    launch(_swiglu_backward, 3 * gate.numel(), *arrays, _TASK_ROWS * gate.shape[-1])
    return outputs


@subroutine
def _sigmoid(x: Any) -> Any:
    zero, one = broadcast(0), broadcast(1)
    decay = exp(where_less(x, zero, x, zero - x))  # of -|x|, which cannot overflow
    return where_less(x, zero, decay, one) / (one + decay)


@kernel
def _swiglu_backward(
    counter: np.ndarray,
    gradient: np.ndarray,
    gate: np.ndarray,
    up: np.ndarray,
    of_gate: np.ndarray,
    of_up: np.ndarray,
    task_size: int,
) -> None:
    first, one = next_task(counter) * task_size, broadcast(1)
    while first < len(gate):
        for i in range(first, min(first + task_size, len(gate)), LANES):
            x = load(gate, i)
            sigmoid = _sigmoid(x)
            scaled = load(gradient, i) * sigmoid
            store(of_gate, i, scaled * load(up, i) * (one + x * (one - sigmoid)))
            store(of_up, i, scaled * x)
        first = next_task(counter) * task_size


@kernel
def _swiglu(
    counter: np.ndarray, gate: np.ndarray, up: np.ndarray, output: np.ndarray, width: int, stride: int
) -> None:
    rows = len(output) // width
    first = next_task(counter) * _TASK_ROWS
    while first < rows:
        for row in range(first, min(first + _TASK_ROWS, rows)):
            for i in range(0, width, LANES):
                x = load(gate, row * stride + i)
                silu = x * _sigmoid(x)
                store(output, row * width + i, round_like(gate, silu) * load(up, row * stride + i))
        first = next_task(counter) * _TASK_ROWS
