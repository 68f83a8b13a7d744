"""Plays one engine's work to its end, as vLLM schedules it.

The worker takes a shard whenever `in_flight` allows. The oldest sequences that fit into the batch and the KV cache
run. A sequence that no longer fits is preempted, and computed again later.
"""

from __future__ import annotations

from typing import NamedTuple

import numpy as np

from rayflow.pipeline.forecast.step_cost import StepCost
from rayflow.runtime.batch_log import EngineLimits

_RESOLUTION = 12
"""Ticks in the mean length of the running sequences. A tick is many decoding steps."""


class Sequences(NamedTuple):
    """n sequences in the order of their arrival; every field is [n].

    Attributes:
        shard: its index; those in progress have the lowest, and the others ascend.
        so_far, length: generated tokens, now and at its end.
        prompt, prefill: see `StageLengths`.
    """

    shard: np.ndarray
    so_far: np.ndarray
    length: np.ndarray
    prompt: np.ndarray
    prefill: np.ndarray


def simulate(
    sequences: Sequences, slots: np.ndarray, num_begun: int, limits: EngineLimits, cost: StepCost
) -> tuple[np.ndarray, np.ndarray]:
    """When each sequence ends, and its part of the engine's time: both [n], in seconds.

    Args:
        sequences: all that are left.
        slots: [shards] the fraction of the worker's `in_flight` that each shard takes.
        num_begun: shards that are in progress.
        limits, cost: the engine's.
    """
    shard, so_far, length, prompt, prefill = sequences
    made, ends, spent = so_far.astype(float), np.zeros(len(shard)), np.zeros(len(shard))
    unfinished, slots_before = np.bincount(shard), np.append(0, slots.cumsum())
    left, now = np.arange(len(shard)), 0.0
    is_cached = so_far > 0
    while len(left):
        room = 1 - slots[:num_begun] @ (unfinished[:num_begun] > 0)
        fitting = np.searchsorted(slots_before, slots_before[num_begun] + room + 1e-6) - 1
        num_begun = max(num_begun, int(fitting))
        batch = left[: limits["max_num_seqs"]]
        batch = batch[shard[batch] < num_begun]
        held = prefill[batch] + made[batch]
        size = max(1, int(np.searchsorted(held.cumsum(), limits["cache_tokens"])))
        is_cached[batch[size:]] = False
        batch, held = batch[:size], held[:size]
        tokens = np.minimum(length[batch] - made[batch], np.ceil(length[batch].mean() / _RESOLUTION))
        context = prompt[batch] + made[batch] + tokens / 2
        per_token = cost.step * tokens.max() / tokens.sum() + cost.token + cost.context * context
        seconds = tokens * per_token + cost.prefill * held * ~is_cached[batch]
        ends[batch] = now + seconds.sum() * tokens / tokens.max()
        now += seconds.sum()
        spent[batch] += seconds
        made[batch] += tokens
        is_cached[batch] = True
        has_ended = made[batch] >= length[batch]
        np.subtract.at(unfinished, shard[batch[has_ended]], 1)
        left = np.append(batch[~has_ended], left[size:])
    return ends, spent
