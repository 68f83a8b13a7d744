"""Top-k sampling and log-sum-exp over a vocabulary, one row at a time, so that a row is read from memory once."""

from __future__ import annotations

import math

import numpy as np
import torch

from rayflow.models.cpu.launch import can_launch, flat, kernel, launch, next_task, subroutine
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


def sample_top_k(
    logits: torch.Tensor, temperature: torch.Tensor, k: torch.Tensor, seeds: torch.Tensor
) -> torch.Tensor:
    """The tokens [n] that vLLM's Gumbel-max draws from float32 logits, which are not changed. The others are [n]."""
    tokens = torch.zeros(len(logits), dtype=torch.long)
    rows = temperature.float().numpy(), k.long().numpy(), seeds.numpy(), tokens.numpy()
    launch(_sample_top_k, logits.numel(), flat(logits), *rows, logits.shape[1], logits.stride(0))
    return tokens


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


@subroutine
def _kth_largest(logits: np.ndarray, first: int, size: int, k: int) -> float:
    top = np.full(k, -np.inf, np.float32)  # ascending
    for start in range(first, first + size, LANES):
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
    return top[0]


@kernel
def _keep_top_k(counter: np.ndarray, logits: np.ndarray, k: np.ndarray, size: int, stride: int) -> None:
    row = next_task(counter)
    while row < len(k):
        if 0 < k[row] < size:
            least = broadcast(_kth_largest(logits, row * stride, size, k[row]))
            for start in range(row * stride, row * stride + size, LANES):
                part = load(logits, start)
                store(logits, start, where_less(part, least, broadcast(-np.inf), part))
        row = next_task(counter)


@subroutine
def _splitmix64(state: np.uint64) -> np.uint64:
    state = (state ^ state >> np.uint64(30)) * np.uint64(0xBF58476D1CE4E5B9)
    state = (state ^ state >> np.uint64(27)) * np.uint64(0x94D049BB133111EB)
    return state ^ state >> np.uint64(31)


@subroutine
def _gumbel_noise(seed: int, token: int) -> float:
    """vLLM takes a token's noise from its place in a SplitMix64 stream, so the other tokens need none."""
    state = _splitmix64(np.uint64(seed)) + np.uint64(token + 1) * np.uint64(0x9E3779B97F4A7C15)
    uniform = (np.float64(_splitmix64(state) >> np.uint64(11)) + 0.5) / 2.0**53
    return -math.log(-math.log(uniform))


@kernel
def _sample_top_k(
    counter: np.ndarray,
    logits: np.ndarray,
    temperature: np.ndarray,
    k: np.ndarray,
    seeds: np.ndarray,
    tokens: np.ndarray,
    size: int,
    stride: int,
) -> None:
    row = next_task(counter)
    while row < len(tokens):
        first, divisor, best = row * stride, temperature[row], -np.inf
        # Logits that differ can be tied once they are divided, and vLLM keeps all ties with the k-th.
        least = _kth_largest(logits, first, size, k[row]) / divisor
        for start in range(0, size, LANES):
            if reduce_max(load(logits, first + start)) / divisor < least:
                continue
            for token in range(start, start + LANES):
                logit = logits[first + token] / divisor
                noisy = logit + _gumbel_noise(seeds[row], token) if logit >= least else -np.inf
                if noisy > best:
                    tokens[row], best = token, noisy
        row = next_task(counter)
