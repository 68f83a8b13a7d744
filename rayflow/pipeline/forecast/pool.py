"""The time left of each stage that a pool of engines serves.

One engine stands for the pool: the one that holds most of a stage's sequences. It gets its share of the shards that
have not begun. Stages that share the engines are simulated together, because they slow each other down.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

import numpy as np

from rayflow.pipeline.forecast.lengths import Histogram, Lengths, fit_lengths
from rayflow.pipeline.forecast.simulation import Sequences, simulate
from rayflow.pipeline.forecast.step_cost import StepCost, fit_step_cost
from rayflow.runtime.batch_log import BatchState, EngineLimits, StageLengths

_SIMULATED_FLIGHTS = 3
"""A stage's waiting shards are simulated up to so many times `in_flight`. The others are extrapolated."""
_SIMULATED_BATCHES = 6
"""If the shards in flight fill the batch more often than this, only a part of each is simulated."""
_SIMULATED_SEQUENCES = 64
"""The smallest sample of sequences that is likely to include a rare long response."""
_FITTED_ENGINES = 32
_BORROWED = 16
"""A stage with fewer finished responses is also given the lengths of the first stage, with the weight of so many."""


@dataclass(frozen=True)
class Backlog:
    """The work of one stage that no worker has begun.

    Attributes:
        sequences: in all those shards.
        shard_sequences: in one shard.
        shards_in_flight: that one worker holds at once.
    """

    stage: str
    sequences: float
    shard_sequences: float
    shards_in_flight: int
    max_tokens: int


class Forecast(NamedTuple):
    """`max_seconds` holds if every response that outlasts the longest one so far reaches `max_tokens`."""

    seconds: float
    max_seconds: float
    is_upper_bound: bool

    def after(self, seconds: float) -> Forecast:
        """This forecast after `seconds` have passed."""
        return Forecast(
            max(0.0, self.seconds - seconds), max(0.0, self.max_seconds - seconds), self.is_upper_bound
        )


def forecast(backlogs: Sequence[Backlog], engines: Sequence[BatchState]) -> dict[str, Forecast]:
    """For each stage that an engine works on; `backlogs` are in the order in which their shards are handed out."""
    names = {each.stage for each in backlogs}
    engines = [each for each in engines if any(stage in names for stage, _ in each["shards"])]
    if not engines:
        return {}
    moments = np.sum([each["moments"] for each in engines], axis=0)
    if (cost := fit_step_cost(moments, engines[0]["limits"]["is_cpu"])) is None:
        return {}
    held = np.array([[_number(_running(engine, each.stage)) for each in backlogs] for engine in engines])
    active = np.flatnonzero(held.sum(axis=0))
    # A stage that has not begun matters only as load on the one before it.
    backlogs, held = backlogs[: active[-1] + 2], held[:, : active[-1] + 2]
    likely, longest = (_stages(backlogs, engines, upper_bound) for upper_bound in (False, True))
    found, busiest = {}, held.argmax(axis=0)
    waiting = np.array([each.sequences for each in backlogs])
    for index in set(busiest[active]):
        shares = np.clip(waiting / len(engines) + held.mean(axis=0) - held[index], 0, waiting)
        seconds, bounds = (_seconds(each, shares, engines[index], cost) for each in (likely, longest))
        for place in active[busiest[active] == index]:
            found[backlogs[place].stage] = Forecast(
                seconds[place], max(seconds[place], bounds[place]), likely[place].lengths.is_upper_bound
            )
    return found


class _Stage(NamedTuple):
    backlog: Backlog
    lengths: Lengths
    prompts: StageLengths


def _running(engine: BatchState, name: str) -> list[tuple[int, int]]:
    return [pair for stage, lengths in engine["shards"] if stage == name for pair in lengths]


def _number(lengths: Histogram) -> float:
    return sum(number for _, number in lengths)


def _stages(backlogs: Sequence[Backlog], engines: Sequence[BatchState], upper_bound: bool) -> list[_Stage]:
    seen = {
        each: [one for one in engines if each.stage in one["stages"]][:_FITTED_ENGINES] for each in backlogs
    }
    first = next(each for each, own in seen.items() if own)
    found = []
    for backlog, own in seen.items():
        histograms = _histograms(own, backlog.stage)
        if backlog != first and _number(histograms[0]) < _BORROWED and not upper_bound:
            borrowed = _borrowed(seen[first], first, backlog.max_tokens)
            histograms = [[*a, *b] for a, b in zip(histograms, borrowed, strict=True)]
        finished, running, looping = histograms
        lengths = fit_lengths(finished, running, looping, backlog.max_tokens, upper_bound)
        source = backlog if own else first
        found.append(_Stage(backlog, lengths, seen[source][0]["stages"][source.stage]))
    return found


def _histograms(engines: Sequence[BatchState], name: str) -> list[Histogram]:
    """The lengths of a stage's finished, running and looping responses."""
    return [
        [pair for engine in engines for pair in engine["stages"][name]["finished"]],
        [pair for engine in engines for pair in _running(engine, name)],
        [pair for engine in engines for pair in engine["stages"][name]["looping"]],
    ]


def _borrowed(engines: Sequence[BatchState], source: Backlog, max_tokens: int) -> list[Histogram]:
    """The same for another stage, whose responses are assumed to use the same fraction of its `max_tokens`."""
    histograms = _histograms(engines, source.stage)
    scale, weight = max_tokens / source.max_tokens, _BORROWED / max(_BORROWED, _number(histograms[0]))
    return [[(round(scale * length), weight * number) for length, number in each] for each in histograms]


def _seconds(stages: Sequence[_Stage], shares: np.ndarray, engine: BatchState, cost: StepCost) -> list[float]:
    """Until each stage's last sequence ends in this engine, which gets `shares` further sequences of them."""
    places = {each.backlog.stage: place for place, each in enumerate(stages)}
    shards = [(places[name], own) for name, own in engine["shards"] if name in places]
    num_begun = len(shards)
    for place, (each, share) in enumerate(zip(stages, shares, strict=True)):
        shards += [(place, [(0, size)]) for size in _shard_sizes(each.backlog, share)]
    sequences, stage = _sequences(stages, shards, engine["limits"])
    slots = np.array([1 / stages[place].backlog.shards_in_flight for place, _ in shards])
    ends, spent = simulate(sequences, slots, num_begun, engine["limits"], cost)
    found, skipped = [], 0.0
    for place, (each, share) in enumerate(zip(stages, shares, strict=True)):
        own = stage == place
        if len(new := spent[own & (sequences.so_far == 0)]):
            # The last ones run in an emptying batch, which the skipped ones will not.
            steady = new[: math.ceil(len(new) * (1 - 1 / _SIMULATED_FLIGHTS))]
            num_left = share + _number(_running(engine, each.backlog.stage))
            skipped += max(0.0, num_left - own.sum()) * steady.mean()
        found.append(float(ends[own].max(initial=0) + skipped))
    return found


def _shard_sizes(backlog: Backlog, sequences: float) -> list[int]:
    """The number of sequences in each waiting shard that is simulated."""
    size = max(1, round(backlog.shard_sequences))
    limit = _SIMULATED_FLIGHTS * max(size * backlog.shards_in_flight, _SIMULATED_SEQUENCES)
    number = min(round(sequences), limit)
    return [min(size, number - start) for start in range(0, number, size)]


def _sequences(
    stages: Sequence[_Stage], shards: Sequence[tuple[int, Histogram]], limits: EngineLimits
) -> tuple[Sequences, np.ndarray]:
    """The simulated sequences of (stage, lengths so far) shards, oldest first, and the stage of each."""
    kept = [_simulated_fraction(each, limits) for each in stages]
    runs = np.array(
        [
            (index, place, length, math.ceil(number * (1 if length else kept[place])))
            for index, (place, lengths) in enumerate(shards)
            for length, number in lengths
        ]
    )
    runs = runs[np.argsort(-runs[:, 2], kind="stable")]
    shard, stage, so_far = np.repeat(runs[:, :3], runs[:, 3], axis=0).T
    length, prompt, prefill = np.zeros((3, len(shard)))
    for place, each in enumerate(stages):
        own = stage == place
        length[own] = each.lengths.draw(so_far[own])
        prompt[own], prefill[own] = each.prompts["prompt"], each.prompts["prefill"]
    return Sequences(shard, so_far, length, prompt, prefill), stage


def _simulated_fraction(stage: _Stage, limits: EngineLimits) -> float:
    """The fraction of each shard's waiting sequences that is simulated."""
    held = stage.prompts["prefill"] + stage.lengths.draw(np.zeros(_SIMULATED_SEQUENCES)).mean() / 2
    batch = min(limits["max_num_seqs"], limits["cache_tokens"] / held)
    in_flight = max(1.0, stage.backlog.shard_sequences) * stage.backlog.shards_in_flight
    return min(1.0, max(_SIMULATED_BATCHES * batch, _SIMULATED_SEQUENCES) / in_flight)
