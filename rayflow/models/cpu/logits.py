"""Top-k filtering and log-sum-exp over a vocabulary, one row at a time, so that a row is read from memory once."""

from __future__ import annotations

import math

import numpy as np
import torch

from rayflow.models.cpu.launch import can_launch, flat, kernel, launch, next_task
from rayflow.models.cpu.simd import LANES, broadcast, exp, load, reduce_max, reduce_sum, store, where_less

MAX_TOP_K = 256
"""The k largest logits are kept sorted by insertion, which is slow for more."""


def supports(logits: torch.Tensor) -> bool:
    """Whether the kernels take these logits [n, vocabulary]."""
    return can_launch(logits) and logits.stride(1) == 1 and logits.shape[1] % LANES == 0


def logsumexp(logits: torch.Tensor) -> torch.Tensor:
    """[n] float32."""
    result = torch.empty(len(logits), dtype=torch.float32)
    launch(_logsumexp, logits.numel(), flat(logits), flat(result), logits.shape[1], logits.stride(0))
    return result


def keep_top_k(logits: torch.Tensor, k: torch.Tensor) -> None:
    """Set the float32 logits below each row's k-th largest to -inf. `k` is [n]."""
    launch(_keep_top_k, logits.numel(), flat(logits), k.long().numpy(), logits.shape[1], logits.stride(0))


@kernel
def _logsumexp(counter: np.ndarray, logits: np.ndarray, result: np.ndarray, size: int, stride: int) -> None:
    row = next_task(counter)
    while row < len(result):
        largest, total = broadcast(-np.inf), broadcast(0)
        for i in range(row * stride, row * stride + size, LANES):
            part = load(logits, i)
            largest = where_less(largest, part, part, largest)
        maximum = reduce_max(largest)
        for i in range(row * stride, row * stride + size, LANES):
            total += exp(load(logits, i) - broadcast(maximum))
        result[row] = maximum + math.log(reduce_sum(total))
        row = next_task(counter)


@kernel
def _keep_top_k(counter: np.ndarray, logits: np.ndarray, k: np.ndarray, size: int, stride: int) -> None:
    row = next_task(counter)
    while row < len(k):
        if 0 < k[row] < size:
            top = np.full(k[row], -np.inf, np.float32)  # ascending
            for start in range(row * stride, row * stride + size, LANES):
                part, least = load(logits, start), broadcast(top[0])
                if reduce_max(where_less(least, part, part, least)) == top[0]:
                    continue
                for i in range(start, start + LANES):
                    if logits[i] > top[0]:
                        place = 0
                        while place + 1 < len(top) and top[place + 1] < logits[i]:
                            top[place] = top[place + 1]
                            place += 1
                        top[place] = logits[i]
            for start in range(row * stride, row * stride + size, LANES):
                part = load(logits, start)
                store(logits, start, where_less(part, broadcast(top[0]), broadcast(-np.inf), part))
        row = next_task(counter)
