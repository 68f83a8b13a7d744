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
from rayflow.runtime.batch_log import BatchState, StageLengths

_SIMULATED_FLIGHTS = 3
"""A stage's waiting shards are simulated up to so many times `in_flight`. The others are extrapolated."""
_SIMULATED_SEQUENCES = 64
"""At least, so that a rare long response is among them."""
_FITTED_ENGINES = 32
_BORROWED = 16
"""A stage with fewer finished responses is also given the lengths of the first stage, with the weight of so many."""
_GOLDEN_RATIO = (5**0.5 - 1) / 2
"""Its multiples modulo 1 cover the quantiles evenly, so a forecast has no sampling noise."""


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
    likely, longest = (_stages(backlogs, engines, upper_bound) for upper_bound in (False, True))
    found, busiest = {}, held.argmax(axis=0)
    for index in set(busiest[active]):
        waiting = np.array([each.sequences for each in backlogs])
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
    """Of a stage's finished, running and looping responses."""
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
    shards = [(places[name], np.repeat(*np.array(own).T)) for name, own in engine["shards"] if name in places]
    num_begun = len(shards)
    for place, (each, share) in enumerate(zip(stages, shares, strict=True)):
        shards += [(place, np.zeros(size)) for size in _shard_sizes(each.backlog, share)]
    shard = np.repeat(np.arange(len(shards)), [len(lengths) for _, lengths in shards])
    so_far = np.concatenate([lengths for _, lengths in shards])
    oldest_first = np.argsort(-so_far, kind="stable")
    shard, so_far = shard[oldest_first], so_far[oldest_first]
    stage, length = np.array([place for place, _ in shards])[shard], np.zeros(len(shard))
    for place, each in enumerate(stages):
        own = stage == place
        length[own] = each.lengths.draw(so_far[own], (0.5 + _GOLDEN_RATIO * np.arange(own.sum())) % 1)
    prompt, prefill = np.array([(each.prompts["prompt"], each.prompts["prefill"]) for each in stages])[
        stage
    ].T
    slots = np.array([1 / stages[place].backlog.shards_in_flight for place, _ in shards])
    sequences = Sequences(shard, so_far, length, prompt, prefill)
    ends, spent = simulate(sequences, slots, num_begun, engine["limits"], cost)
    found, skipped = [], 0.0
    for place, share in enumerate(shares):
        if len(new := spent[(stage == place) & (shard >= num_begun)]):
            steady = new[
                : math.ceil(len(new) * (1 - 1 / _SIMULATED_FLIGHTS))
            ]  # the last run in an emptying batch
            skipped += max(0.0, share - len(new)) * steady.mean()
        found.append(float(ends[stage == place].max(initial=0) + skipped))
    return found


def _shard_sizes(backlog: Backlog, sequences: float) -> list[int]:
    """Of the waiting shards that are simulated."""
    size = max(1, round(backlog.shard_sequences))
    limit = _SIMULATED_FLIGHTS * max(size * backlog.shards_in_flight, _SIMULATED_SEQUENCES)
    number = min(round(sequences), limit)
    return [min(size, number - start) for start in range(0, number, size)]
