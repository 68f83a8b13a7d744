"""FlashAttention's backward pass in float32, for tiles of a row whose queries and keys do not overlap.

The result does not depend on the number of threads: each task has its own part of every gradient.
"""

from __future__ import annotations

from typing import NamedTuple

import numpy as np
import torch

from rayflow.models.cpu.launch import aligned_zeros, kernel, launch, next_task, subroutine
from rayflow.models.cpu.simd import LANES, broadcast, exp, load, store, where_less

_ROWS = 6
"""Rows of a product whose sums stay in registers."""
_QUERIES, _KEYS = 8 * _ROWS, 16 * _ROWS
"""Of a block. `_KEYS` is also a multiple of `LANES`."""


class Backward(NamedTuple):
    """Contiguous float32 tensors.

    Attributes:
        query, of_output, of_query: [h, t, d].
        key, value: [g, s, d].
        lse: [h, t], the log-sum-exp of all of a query's scores.
        delta: [h, t], the dot product of its output and that output's gradient.
        of_key, of_value: [h, s, d], still to be summed over the query heads of each KV head.
    """

    query: torch.Tensor
    key: torch.Tensor
    value: torch.Tensor
    of_output: torch.Tensor
    lse: torch.Tensor
    delta: torch.Tensor
    of_query: torch.Tensor
    of_key: torch.Tensor
    of_value: torch.Tensor


def add_gradients(tensors: Backward, tiles: np.ndarray, is_causal: bool, scale: float) -> None:
    """`tiles` is [n, 4] int64: the first query, the number of queries, the first key and the number of keys."""
    (heads, tokens, width), (kv_heads, keys, _) = tensors.query.shape, tensors.key.shape
    size = int(tiles[:, 1] @ tiles[:, 3]) * heads * width // 4
    arrays = (each.detach().view(-1).numpy() for each in tensors)
    launch(_backward, size, *arrays, tiles, (heads, kv_heads, tokens, keys, width), is_causal, float(scale))


@subroutine
def _add_product(
    a: np.ndarray,
    b: np.ndarray,
    c: np.ndarray,
    starts: tuple[int, int, int],
    strides: tuple[int, int, int],
    shape: tuple[int, int, int],
    is_first: bool,
) -> None:
    """c[rows, columns] += a[rows, depth] @ b[depth, columns]. `is_first` overwrites c.

    `strides` are those of a's two dimensions, and that of the rows of b and c.
    """
    (a_row, a_step, stride), (rows, columns, depth) = strides, shape
    for column in range(0, columns, LANES):
        for row in range(0, rows, _ROWS):
            # Fewer than `_ROWS` rows compute their last one several times.
            r5 = min(_ROWS, rows - row) - 1
            r1, r2, r3, r4 = min(1, r5), min(2, r5), min(3, r5), min(4, r5)
            i, j, k = starts[0] + row * a_row, starts[1] + column, starts[2] + row * stride + column
            k1, k2, k3, k4, k5 = (
                k + r1 * stride,
                k + r2 * stride,
                k + r3 * stride,
                k + r4 * stride,
                k + r5 * stride,
            )
            c0 = c1 = c2 = c3 = c4 = c5 = broadcast(0)
            if not is_first:
                c0, c1, c2 = load(c, k), load(c, k1), load(c, k2)
                c3, c4, c5 = load(c, k3), load(c, k4), load(c, k5)
            for step in range(depth):
                vector, at = load(b, j + step * stride), i + step * a_step
                # Numba would test a signed index for being negative.
                c0 += broadcast(a[np.uint64(at)]) * vector
                c1 += broadcast(a[np.uint64(at + r1 * a_row)]) * vector
                c2 += broadcast(a[np.uint64(at + r2 * a_row)]) * vector
                c3 += broadcast(a[np.uint64(at + r3 * a_row)]) * vector
                c4 += broadcast(a[np.uint64(at + r4 * a_row)]) * vector
                c5 += broadcast(a[np.uint64(at + r5 * a_row)]) * vector
            store(c, k, c0)
            store(c, k1, c1)
            store(c, k2, c2)
            store(c, k3, c3)
            store(c, k4, c4)
            store(c, k5, c5)


@kernel
def _backward(
    counter: np.ndarray,
    query: np.ndarray,
    key: np.ndarray,
    value: np.ndarray,
    of_output: np.ndarray,
    lse: np.ndarray,
    delta: np.ndarray,
    of_query: np.ndarray,
    of_key: np.ndarray,
    of_value: np.ndarray,
    tiles: np.ndarray,
    sizes: tuple[int, ...],
    is_causal: bool,
    scale: float,
) -> None:
    heads, kv_heads, tokens, all_keys, width = sizes
    keys_t, values_t = aligned_zeros(width * _KEYS), aligned_zeros(width * _KEYS)
    weights, of_scores = aligned_zeros(_QUERIES * _KEYS), aligned_zeros(_QUERIES * _KEYS)
    places, zero, factor = np.arange(_KEYS).astype(np.float32), broadcast(0), broadcast(scale)
    # A task is one tile for one query head.
    task = next_task(counter)
    while task < len(tiles) * heads:
        tile, head = divmod(task, heads)
        first_query, num_queries, first_key, num_keys = (
            tiles[tile, 0],
            tiles[tile, 1],
            tiles[tile, 2],
            tiles[tile, 3],
        )
        for block in range(0, num_keys, _KEYS):
            source = (head // (heads // kv_heads) * all_keys + first_key + block) * width
            target, block_keys = (head * all_keys + first_key + block) * width, min(_KEYS, num_keys - block)
            for j in range(block_keys):
                for i in range(width):
                    keys_t[np.uint64(i * _KEYS + j)] = key[np.uint64(source + j * width + i)]
                    values_t[np.uint64(i * _KEYS + j)] = value[np.uint64(source + j * width + i)]
            for start in range(block if is_causal else 0, num_queries, _QUERIES):
                token, rows = head * tokens + first_query + start, min(_QUERIES, num_queries - start)
                keys = min(block_keys, start + rows - block) if is_causal else block_keys
                own, strides, shape = token * width, (width, 1, _KEYS), (rows, keys, width)
                _add_product(query, keys_t, weights, (own, 0, 0), strides, shape, True)
                _add_product(of_output, values_t, of_scores, (own, 0, 0), strides, shape, True)
                for row in range(rows):
                    seen = broadcast(start + row - block + 1 if is_causal else keys)
                    total, mean = broadcast(lse[token + row]), broadcast(delta[token + row])
                    for j in range(0, keys, LANES):
                        at = row * _KEYS + j
                        weight = where_less(
                            load(places, j), seen, exp(load(weights, at) * factor - total), zero
                        )
                        store(weights, at, weight)
                        store(of_scores, at, weight * (load(of_scores, at) - mean) * factor)
                strides, shape = (1, _KEYS, width), (keys, width, rows)
                _add_product(weights, of_output, of_value, (0, own, target), strides, shape, False)
                _add_product(of_scores, query, of_key, (0, own, target), strides, shape, False)
                strides, shape = (_KEYS, 1, width), (rows, width, keys)
                _add_product(of_scores, key, of_query, (0, source, own), strides, shape, False)
        task = next_task(counter)
