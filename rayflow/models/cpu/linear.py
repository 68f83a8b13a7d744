"""A float32 linear layer for AVX2, without gradients. Its weight is packed once, in the order in which it is read.

A row's result does not depend on the rest of the batch.
"""

from __future__ import annotations

import numpy as np
import torch

from rayflow.models.cpu.launch import can_launch, kernel, launch, next_task, subroutine
from rayflow.models.cpu.simd import LANES, broadcast, load, prefetch, store

_ROWS = 6
"""Rows of a tile. Its sums take 12 of the 16 registers."""
_TASK_ROWS, _TASK_COLUMNS, _DEPTH = 22 * _ROWS, 6 * LANES, 576
"""A task multiplies `_DEPTH` input features at a time, so that its operands stay in an L2 cache of 512 KiB."""
_UNROLL = 8


def supports(weight: torch.Tensor) -> bool:
    """Whether the kernel takes this weight. With AVX-512, oneDNN is used."""
    return (
        weight.dtype == torch.float32
        and weight.ndim == 2
        and not any(size % LANES for size in weight.shape)
        and torch.backends.cpu.get_cpu_capability() == "AVX2"
        and can_launch(weight)
    )


class PackedWeight:
    """A copy of an [out_features, in_features] weight, as panels of [_DEPTH, LANES]."""

    def __init__(self, weight: torch.Tensor) -> None:
        self._out_features, self._in_features = weight.shape
        packed = weight.new_empty(weight.numel())
        parts = weight.detach().split(_DEPTH, dim=1)
        for part, panels in zip(parts, packed.split(_DEPTH * self._out_features), strict=True):
            panels.view(-1, part.shape[1], LANES).copy_(part.unflatten(0, (-1, LANES)).mT)
        self._panels = packed.numpy()

    def linear(self, x: torch.Tensor, bias: torch.Tensor | None = None) -> torch.Tensor:
        """`F.linear(x, weight, bias)`."""
        if x.dtype != torch.float32 or x.shape[-1] != self._in_features:  # the kernel checks no index
            raise ValueError(
                f"Expected float32 of [..., {self._in_features}], got {x.dtype} of {list(x.shape)}."
            )
        output = x.new_empty(*x.shape[:-1], self._out_features)
        arrays = x.detach().contiguous().numpy().ravel(), self._panels, output.numpy().ravel()
        launch(_linear, output.numel() * self._in_features, *arrays, self._in_features, self._out_features)
        return output if bias is None else output.add_(bias)


@subroutine
def _add_tile(
    x: np.ndarray,
    panels: np.ndarray,
    output: np.ndarray,
    starts: tuple[int, int, int],
    strides: tuple[int, int],
    rows: int,
    depth: int,
    is_first: bool,
    upcoming: int,
) -> None:
    """output[rows, LANES] += x[rows, depth] @ panels[depth, LANES]. `is_first` overwrites the output.

    `depth / _UNROLL` vectors of `panels` are prefetched from `upcoming` on.
    """
    (i, j, k), (x_row, output_row) = starts, strides
    # A tile of fewer rows computes its last row several times.
    r1, r2, r3, r4, r5 = min(1, rows - 1), min(2, rows - 1), min(3, rows - 1), min(4, rows - 1), rows - 1
    i1, i2, i3, i4, i5 = i + r1 * x_row, i + r2 * x_row, i + r3 * x_row, i + r4 * x_row, i + r5 * x_row
    k1, k2, k3 = k + r1 * output_row, k + r2 * output_row, k + r3 * output_row
    k4, k5 = k + r4 * output_row, k + r5 * output_row
    c0 = c1 = c2 = c3 = c4 = c5 = broadcast(0)
    if not is_first:
        c0, c1, c2 = load(output, k), load(output, k1), load(output, k2)
        c3, c4, c5 = load(output, k3), load(output, k4), load(output, k5)
    for outer in range(depth // _UNROLL):
        prefetch(panels, upcoming + outer * LANES)
        for inner in range(_UNROLL):
            step = outer * _UNROLL + inner
            weights = load(panels, j + step * LANES)
            # Numba would test a signed index for being negative.
            c0 += broadcast(x[np.uint64(i + step)]) * weights
            c1 += broadcast(x[np.uint64(i1 + step)]) * weights
            c2 += broadcast(x[np.uint64(i2 + step)]) * weights
            c3 += broadcast(x[np.uint64(i3 + step)]) * weights
            c4 += broadcast(x[np.uint64(i4 + step)]) * weights
            c5 += broadcast(x[np.uint64(i5 + step)]) * weights
    store(output, k, c0)
    store(output, k1, c1)
    store(output, k2, c2)
    store(output, k3, c3)
    store(output, k4, c4)
    store(output, k5, c5)


@kernel
def _linear(
    counter: np.ndarray,
    x: np.ndarray,
    panels: np.ndarray,
    output: np.ndarray,
    in_features: int,
    out_features: int,
) -> None:
    rows, tasks_across = len(x) // in_features, -(-out_features // _TASK_COLUMNS)
    task = next_task(counter)
    while task < tasks_across * -(-rows // _TASK_ROWS):
        first_row, first_column = task // tasks_across * _TASK_ROWS, task % tasks_across * _TASK_COLUMNS
        for feature in range(0, in_features, _DEPTH):
            depth = min(_DEPTH, in_features - feature)
            for column in range(first_column, min(first_column + _TASK_COLUMNS, out_features), LANES):
                panel, size = feature * out_features + column * depth, depth * LANES
                for tile, row in enumerate(range(first_row, min(first_row + _TASK_ROWS, rows), _ROWS)):
                    # Each of the first tiles prefetches a part of the next panel.
                    upcoming = panel + size + min(tile, _UNROLL - 1) * (size // _UNROLL)
                    starts = row * in_features + feature, panel, row * out_features + column
                    strides, height = (in_features, out_features), min(_ROWS, rows - row)
                    _add_tile(x, panels, output, starts, strides, height, depth, feature == 0, upcoming)
        task = next_task(counter)
