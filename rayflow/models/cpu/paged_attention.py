"""Causal attention over a paged KV cache, in which the responses to a prompt share its blocks.

The cache has the layout of vLLM's CPU backend: for each block and KV head, the transposed keys [d, BLOCK] and then the
values [BLOCK, d]. Scores, softmax and sums are float32. A query's result does not depend on the rest of the batch.
"""

from __future__ import annotations

import math
from typing import NamedTuple

import numpy as np
import torch

from rayflow.models.cpu.launch import aligned_zeros, can_launch, flat, kernel, launch, next_task, subroutine
from rayflow.models.cpu.simd import (
    LANES,
    broadcast,
    exp,
    load,
    prefetch,
    reduce_max,
    reduce_sum,
    store,
    where_less,
)

BLOCK = 32
"""Tokens of a cache block."""
_TILE = 48
"""Rows of a task, which reads each block from memory once. A row is one query head of one token."""
_AHEAD = 2
"""Blocks between the one that is read and the one that is prefetched."""


class Sequences(NamedTuple):
    """A batch of n sequences, in contiguous int32 arrays. A sequence's queries are its last tokens.

    Attributes:
        query_starts: [n + 1], the cumulative number of queries.
        lengths: [n], the slots up to each sequence's last token.
        padding: [n], the unused slots at the start of the first block.
        block_table: [n, b], the blocks in their order.
    """

    query_starts: np.ndarray
    lengths: np.ndarray
    padding: np.ndarray
    block_table: np.ndarray


def supports(query: torch.Tensor, *others: torch.Tensor) -> bool:
    """Whether the kernel takes these queries, with keys and values in `others`."""
    return can_launch(query, *others) and query.shape[-1] % LANES == 0 and query.stride(-1) == 1


def paged_attention(
    query: torch.Tensor, cache: torch.Tensor, sequences: Sequences, scale: float, output: torch.Tensor
) -> torch.Tensor:
    """Fill `output`, and return the log-sum-exp of each query's scores, [t, h] float32.

    Args:
        query: [t, h, d].
        cache: [blocks, g, ...], with 2 * BLOCK * d contiguous elements for each block and KV head.
        sequences: the batch.
        scale: of the scores.
        output: [t, h, d], contiguous.
    """
    tokens, heads, width = query.shape
    lse, longest = torch.empty(tokens, heads, dtype=torch.float32), int(sequences.lengths.max())
    sizes = heads, cache.shape[1], width, longest, *query.stride()[:2], *cache.stride()[:2]
    arrays = map(flat, (query, cache, output, lse))
    launch(_attention, query.numel() * longest // 4, *arrays, *sequences, sizes, float(scale))
    return lse


@subroutine
def _add_product(
    a: np.ndarray,
    b: np.ndarray,
    c: np.ndarray,
    starts: tuple[int, int, int],
    strides: tuple[int, int, int],
    depth: int,
    is_first: bool,
    upcoming: int,
) -> None:
    """c[4, LANES] += a[4, depth] @ b[depth, LANES], given each matrix's start and row stride.

    `is_first` overwrites c. As much of b as is read is prefetched from `upcoming` on, unless that is 0.
    """
    (i, j, k), (a_row, b_row, c_row) = starts, strides
    c0 = c1 = c2 = c3 = broadcast(0)
    if not is_first:
        c0, c1, c2, c3 = load(c, k), load(c, k + c_row), load(c, k + 2 * c_row), load(c, k + 3 * c_row)
    for step in range(depth):
        row = load(b, j + step * b_row)
        if upcoming:
            prefetch(b, upcoming + step * LANES)
        # Numba would test a signed index for being negative.
        c0 += broadcast(a[np.uint64(i + step)]) * row
        c1 += broadcast(a[np.uint64(i + step + a_row)]) * row
        c2 += broadcast(a[np.uint64(i + step + 2 * a_row)]) * row
        c3 += broadcast(a[np.uint64(i + step + 3 * a_row)]) * row
    store(c, k, c0)
    store(c, k + c_row, c1)
    store(c, k + 2 * c_row, c2)
    store(c, k + 3 * c_row, c3)


@subroutine
def _softmax(scores: np.ndarray, start: int, size: int, first: int, end: int) -> tuple[float, float]:
    """Replace a row's scores by e^(score - maximum), or 0 outside `first:end`. Returns the maximum and the sum."""
    for i in range(first):
        scores[np.uint64(start + i)] = -np.inf
    largest = broadcast(-np.inf)
    for i in range(end, size, LANES):
        store(scores, start + i, largest)
    for i in range(start, start + size, LANES):
        part = load(scores, i)
        largest = where_less(largest, part, part, largest)
    maximum, total = reduce_max(largest), broadcast(0)
    for i in range(start, start + size, LANES):
        part = exp(load(scores, i) - broadcast(maximum))
        store(scores, i, part)
        total += part
    return maximum, reduce_sum(total)


@kernel
def _attention(
    counter: np.ndarray,
    query: np.ndarray,
    cache: np.ndarray,
    output: np.ndarray,
    lse: np.ndarray,
    query_starts: np.ndarray,
    lengths: np.ndarray,
    padding: np.ndarray,
    block_table: np.ndarray,
    sizes: tuple[int, ...],
    scale: float,
) -> None:
    heads, kv_heads, width, longest, token_stride, head_stride, block_stride, kv_head_stride = sizes
    group = heads // kv_heads
    # `_softmax` masks up to a vector past a row's end. An odd number of cache lines spreads the rows over the cache.
    span = (longest // BLOCK + 2) * BLOCK + 16
    queries, sums, scores, totals = (
        aligned_zeros(_TILE * width),
        aligned_zeros(_TILE * width),
        aligned_zeros(_TILE * span),
        aligned_zeros(_TILE),
    )
    offsets = np.zeros(
        2 * span // BLOCK + _AHEAD, np.int64
    )  # of a task's key blocks, then of its value blocks
    # A task is one tile of a sequence's rows, for one KV head.
    task, earlier_tasks = next_task(counter), 0
    for sequence in range(len(lengths)):
        first_token, tokens = query_starts[sequence], query_starts[sequence + 1] - query_starts[sequence]
        past, tiles = lengths[sequence] - tokens, -(-tokens * group // _TILE)
        while task < earlier_tasks + tiles * kv_heads:
            kv_head, tile = divmod(task - earlier_tasks, tiles)
            first_row = tile * _TILE
            rows = min(_TILE, tokens * group - first_row)
            keys = past + (first_row + rows - 1) // group + 1
            for row in range(rows):
                token, head = divmod(first_row + row, group)
                source = (first_token + token) * token_stride + (kv_head * group + head) * head_stride
                for i in range(0, width, LANES):
                    store(queries, row * width + i, load(query, source + i) * broadcast(scale))
            blocks = -(-keys // BLOCK)
            for i in range(blocks):
                offsets[i] = block_table[sequence, i] * block_stride + kv_head * kv_head_stride
                offsets[blocks + i] = offsets[i] + BLOCK * width
            for key in range(0, keys, LANES):
                block, slot = divmod(key, BLOCK)
                for row in range(0, rows, 4):
                    starts = row * width, offsets[block] + slot, row * span + key
                    upcoming = 0 if row else offsets[block + _AHEAD] + slot * width
                    _add_product(queries, cache, scores, starts, (width, BLOCK, span), width, True, upcoming)
            for row in range(rows):
                token, head = divmod(first_row + row, group)
                size = -(-keys // LANES) * LANES
                maximum, totals[row] = _softmax(scores, row * span, size, padding[sequence], past + token + 1)
                lse[(first_token + token) * heads + kv_head * group + head] = maximum + math.log(totals[row])
            for key in range(0, keys, BLOCK):
                block = blocks + key // BLOCK
                # Unused slots may hold NaN, which a weight of 0 would not cancel.
                skip = 0 if key else padding[sequence]
                depth = min(BLOCK, keys - key) - skip
                for row in range(0, rows, 4):
                    for i in range(0, width, LANES):
                        starts = row * span + key + skip, offsets[block] + skip * width + i, row * width + i
                        upcoming = 0 if row else offsets[block + _AHEAD] + i * BLOCK
                        _add_product(
                            scores, cache, sums, starts, (span, width, width), depth, key == 0, upcoming
                        )
            for row in range(rows):
                token, head = divmod(first_row + row, group)
                target = ((first_token + token) * heads + kv_head * group + head) * width
                for i in range(0, width, LANES):
                    store(output, target + i, load(sums, row * width + i) * broadcast(1 / totals[row]))
            task = next_task(counter)
        earlier_tasks += tiles * kv_heads
