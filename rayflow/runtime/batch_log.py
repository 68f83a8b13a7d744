"""What an engine with continuous batching holds, and what its decoding steps have cost.

`pipeline.forecast` turns that into the time left. The state is plain JSON data, because heartbeats carry it.
"""

from __future__ import annotations

import threading
import time
from array import array
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TypedDict
from weakref import WeakSet

import numpy as np

from rayflow.runtime.activity import COUNTERS, Counters, Shard

_OBSERVATION_S = 0.5
"""Shorter steps are timed together: a chunked prefill costs time before its request has any output."""
_LENGTH_BITS = 5
"""Significant bits of a reported length, which bound the size of a heartbeat."""
_CARRIED = 256
"""The lengths of earlier rounds count as at most so many responses, so that this round's soon outweigh them."""
_LOOP_HISTORY = 256
_LOOP_LEAST = 16
"""A response loops if the last quarter of its latest tokens, and at least so many, occurs earlier among them."""
_LOOP_INTERVAL = 8
"""Tokens between two checks of a response."""


class EngineLimits(TypedDict):
    """`cache_tokens` is the size of the KV cache."""

    max_num_seqs: int
    cache_tokens: int
    is_cpu: bool


class StageLengths(TypedDict):
    """The prompt and response lengths of one stage in one engine.

    Attributes:
        prompt: mean tokens of a sequence's prompt.
        prefill: the same, where a prompt is divided among the sequences that share it.
        finished: (length, number) of the responses that have ended, with those that `BatchLog.reset` has kept.
        looping: the same of the unfinished ones that repeat themselves.
    """

    prompt: float
    prefill: float
    finished: list[tuple[int, float]]
    looping: list[tuple[int, int]]


class BatchState(TypedDict):
    """One engine at one moment.

    Attributes:
        shards: in progress, oldest first: the stage, and (length, number) of its unfinished responses.
        moments: [5, 5] weighted sums of products of steps, sequences, context tokens, prefilled tokens and seconds.
    """

    limits: EngineLimits
    stages: dict[str, StageLengths]
    shards: list[tuple[str, list[tuple[int, int]]]]
    moments: list[list[float]]


@dataclass(slots=True)
class _Sequence:
    shard: Shard | None
    prompt: int
    prefill: int
    length: int = 0
    last_step: int = 0
    latest: array[int] = field(default_factory=lambda: array("I"))
    loops: bool = False

    def extend(self, token_ids: Sequence[int]) -> None:
        self.length += len(token_ids)
        self.latest.extend(token_ids)
        if self.length % _LOOP_INTERVAL < len(token_ids):
            del self.latest[:-_LOOP_HISTORY]
            end = self.latest[-max(_LOOP_LEAST, len(self.latest) // 4) :]
            self.loops = end.tobytes() in self.latest[:-1].tobytes()


@dataclass
class _Totals:
    sequences: int = 0
    prompt: int = 0
    prefill: int = 0
    finished: dict[int, float] = field(default_factory=lambda: defaultdict(int))

    def carried(self) -> _Totals:
        """The next round's totals, which begin with these lengths."""
        weight = _CARRIED / max(_CARRIED, sum(self.finished.values()))
        return _Totals(finished=defaultdict(int, {length: weight * n for length, n in self.finished.items()}))


class BatchLog:
    """Follows the sequences of one engine, and counts their tokens for the stages that requested them."""

    def __init__(
        self, limits: EngineLimits, counters: Counters = COUNTERS, clock: Callable[[], float] = time.monotonic
    ) -> None:
        self._limits, self._counters, self._clock = limits, counters, clock
        self._lock = threading.Lock()
        self._sequences: dict[str, _Sequence] = {}
        self._step, self._stamp, self._since = 0, -1.0, clock()
        self._totals: dict[str, _Totals] = defaultdict(_Totals)
        self.reset()

    def reset(self) -> None:
        """Forget the costs, when the engine gets another model. Each stage keeps its lengths for the next round."""
        with self._lock:
            self._totals = defaultdict(_Totals, {name: each.carried() for name, each in self._totals.items()})
            self._moments, self._observation, self._seconds = np.zeros((5, 5)), np.zeros(5), 0.0

    def add(self, name: str, prompt: int, shares_prompt: bool) -> None:
        """Note a new sequence, in the task that requests it. `shares_prompt`: another sequence computes the prompt."""
        sequence = _Sequence(self._counters.count_request(), prompt, 0 if shares_prompt else prompt)
        with self._lock:
            if not self._sequences:  # idle time belongs to no step
                self._since = self._clock()
            self._sequences[name] = sequence
            if sequence.shard is not None:
                totals = self._totals[sequence.shard.stage]
                totals.sequences += 1
                totals.prompt += prompt
                totals.prefill += sequence.prefill

    def step(self, stamp: float, new: Mapping[str, Sequence[int]], unfinished: Collection[str]) -> None:
        """Note the outputs of a decoding step, or a part of them.

        Args:
            stamp: equal for the parts of one step.
            new: the new token ids, by sequence.
            unfinished: all sequences that the engine still holds.
        """
        tokens, started = Counter[str | None](), Counter[str | None]()
        finished: dict[str | None, list[int]] = defaultdict(list)
        with self._lock:
            if stamp != self._stamp:
                self._begin_step(stamp)
            context = prefill = 0
            for name, token_ids in new.items():
                sequence, number = self._sequences[name], len(token_ids)
                stage = None if sequence.shard is None else sequence.shard.stage
                if not sequence.last_step:
                    started[stage] += 1
                    prefill += sequence.prefill
                elif sequence.last_step < self._step - 1:  # it was preempted, and is computed again
                    prefill += sequence.prefill + sequence.length
                context += number * (sequence.prompt + sequence.length)
                tokens[stage] += number
                sequence.extend(token_ids)
                sequence.last_step = self._step
                if name not in unfinished:
                    finished[stage].append(self._sequences.pop(name).length)
                    if stage in self._totals:
                        self._totals[stage].finished[_rounded(sequence.length)] += 1
            self._observation[1:4] += tokens.total(), context, prefill
            if len(self._sequences) > len(unfinished):  # aborted requests
                self._sequences = {k: v for k, v in self._sequences.items() if k in unfinished}
        for stage, number in tokens.items():
            self._counters.count_tokens(number, started[stage], finished[stage], stage)

    def _begin_step(self, stamp: float) -> None:
        observation, now = self._observation, self._clock()
        if (seconds := observation[-1]) >= _OBSERVATION_S:
            # The weight grows with time, so that the warm-up and a load that has passed are soon forgotten.
            self._moments += self._seconds / seconds * np.outer(observation, observation)
            self._seconds += seconds
            observation[:] = 0
        observation[0] += 1
        observation[-1] += now - self._since
        self._step, self._stamp, self._since = self._step + 1, stamp, now

    def state(self) -> BatchState:
        """A copy, for any thread."""
        looping: dict[str, Counter[int]] = defaultdict(Counter)
        shards: dict[Shard, Counter[int]] = defaultdict(Counter)
        with self._lock:
            for sequence in self._sequences.values():
                if sequence.shard is not None and sequence.shard.rows_left:  # else it was interrupted
                    shards[sequence.shard][_rounded(sequence.length)] += 1
                    if sequence.loops:
                        looping[sequence.shard.stage][_rounded(sequence.length)] += 1
            return BatchState(
                limits=self._limits,
                stages={
                    name: StageLengths(
                        prompt=each.prompt / each.sequences,
                        prefill=each.prefill / each.sequences,
                        finished=list(each.finished.items()),
                        looping=list(looping[name].items()),
                    )
                    for name, each in self._totals.items()
                    if each.sequences
                },
                shards=[(shard.stage, list(lengths.items())) for shard, lengths in shards.items()],
                moments=self._moments.tolist(),
            )


_LOGS: WeakSet[BatchLog] = WeakSet()
_LOGS_LOCK = threading.Lock()


def register(log: BatchLog) -> None:
    """Include an engine in `batch_states`, for as long as its log exists."""
    with _LOGS_LOCK:
        _LOGS.add(log)


def batch_states() -> list[BatchState]:
    """The states of this process's engines that work on a shard."""
    with _LOGS_LOCK:
        return [state for log in _LOGS if (state := log.state())["shards"]]


def _rounded(length: int) -> int:
    """Round to the middle of the lengths with the same leading bits."""
    dropped = max(0, length.bit_length() - _LENGTH_BITS)
    return (length >> dropped << dropped) + (1 << dropped >> 1)
