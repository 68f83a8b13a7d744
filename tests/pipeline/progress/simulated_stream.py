"""A stream under a simulated clock: the real counters, heartbeats and monitor around workers that only pass time."""

from __future__ import annotations

import contextvars
import io
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest
from rich.console import Console

from rayflow.core.events import listening
from rayflow.pipeline.progress import monitor as progress
from rayflow.pipeline.progress.events import StageStatus
from rayflow.pipeline.progress.stage import StageCount
from rayflow.pipeline.progress.workers import Heartbeat, Heartbeats
from rayflow.pipeline.stages.role import Role
from rayflow.runtime.activity import Counters
from rayflow.storage.artifact import Marker
from rayflow.terminal.listener import Terminal

SHARD = 8


@dataclass
class Pool:
    """One stage.

    Attributes:
        speed: of a worker, in tokens per second, shared by the sequences that it decodes.
        lengths: draws those of a row's sequences.
        batch: sequences that a worker decodes at once.
        latency: seconds that a decoding step takes besides its tokens, so that a small batch is slow.
        reports: "tokens", "rows", only "shards", or "nothing", as Ray tasks do.
        starts: seconds after which each worker is ready.
        lost_at: when the first worker is lost.
    """

    name: str
    speed: float
    lengths: Callable[[np.random.Generator], np.ndarray]
    max_tokens: int = 0
    batch: int = 1
    in_flight: int = 1
    latency: float = 0.0
    reports: str = "tokens"
    starts: tuple[float, ...] = (0.0,)
    lost_at: float = np.inf
    committed: dict[int, Marker] = field(default_factory=dict)


class _Worker:
    def __init__(self, pool: Pool, clock: Callable[[], float]) -> None:
        self.pool, self.clock, self.counters = pool, clock, Counters(clock)
        self.shards: dict[int, SimpleNamespace] = {}
        self.lengths = self.made = np.zeros(0)
        self.rows = np.zeros(0, int)

    def take(self, index: int) -> None:
        context, block = contextvars.Context(), self.counters.shard(self.pool.name, SHARD)
        context.run(block.__enter__)
        self.shards[index] = SimpleNamespace(context=context, block=block, begin=self.clock(), left=SHARD)
        for row in range(index * SHARD, (index + 1) * SHARD):
            lengths = self.pool.lengths(np.random.default_rng(row))
            self.lengths, self.made = np.append(self.lengths, lengths), np.append(self.made, 0 * lengths)
            self.rows = np.append(self.rows, [row] * len(lengths))

    def work(self) -> list[int]:
        """For a second; returns the shards that it commits."""
        running = min(self.pool.batch, len(self.lengths))
        if not running:
            return []
        before = self.made[:running].copy()
        steps = 1 / (self.pool.latency + running / self.pool.speed)
        self.made[:running] = np.minimum(before + steps, self.lengths[:running])
        ended = self.made >= self.lengths
        if self.pool.reports == "tokens":
            tokens = int(np.ceil(self.made[:running]).sum() - np.ceil(before).sum())
            self.counters.count_tokens(
                tokens, int((before == 0).sum()), self.lengths[ended].astype(int).tolist()
            )
        finished = set(self.rows[ended]) - set(self.rows[~ended])
        self.lengths, self.made, self.rows = self.lengths[~ended], self.made[~ended], self.rows[~ended]
        for row in finished:
            shard = self.shards[row // SHARD]
            shard.left -= 1
            if self.pool.reports in ("tokens", "rows"):
                shard.context.run(self.counters.count_row)
        done = [index for index, shard in self.shards.items() if not shard.left]
        for index in done:
            shard = self.shards.pop(index)
            shard.context.run(shard.block.__exit__, None, None, None)
            self.pool.committed[index] = Marker("", SHARD, seconds=self.clock() - shard.begin)
        return done


def simulate(
    pools: list[Pool], num_shards: int, patch: pytest.MonkeyPatch
) -> tuple[list[list[StageStatus]], list[tuple[int, str]]]:
    """The statuses after every second until the end, and the lines that were printed, each with its second."""
    now = 0
    beats = Heartbeats(lambda: now)
    patch.setattr(progress, "HEARTBEATS", beats)
    counts: list[StageCount] = []
    for pool in pools:
        shards = SimpleNamespace(
            committed=lambda pool=pool: set(pool.committed),
            markers=lambda indices, pool=pool: [(index, pool.committed[index]) for index in indices],
            remember=lambda *_: None,
        )
        count = StageCount(
            SimpleNamespace(folder=Path(f"run/02-{pool.name}"), shards=shards),
            num_shards * SHARD,
            SHARD * pool.in_flight * len(pool.starts),
            num_shards=num_shards,
            sequences=len(pool.lengths(np.random.default_rng(0))),
            max_tokens=pool.max_tokens,
            after=counts[-1] if counts else None,
        )
        counts.append(count)
    text = io.StringIO()
    terminal = Terminal(Console(file=text, width=300))
    roles = {pool.name: Role("sample" if pool.name == "sample" else "score") for pool in pools}
    monitor = progress.ProgressMonitor(counts, roles, clock=lambda: now)
    queues = [deque(range(num_shards)), *(deque() for _ in pools)]
    workers = [[_Worker(pool, lambda: now) for _ in pool.starts] for pool in pools]
    history, lines = [], []
    while len(queues[-1]) < num_shards:
        alive = []
        for place, pool in enumerate(pools):
            for number, (worker, start) in enumerate(zip(workers[place], pool.starts, strict=True)):
                if number == 0 and now >= pool.lost_at:
                    queues[place].extend(worker.shards if now == pool.lost_at else ())
                elif now >= start:
                    while queues[place] and len(worker.shards) < pool.in_flight:
                        worker.take(queues[place].popleft())
                    alive.append((place, number, worker))
        now += 1
        for place, number, worker in alive:
            queues[place + 1].extend(worker.work())
            if worker.pool.reports != "nothing":
                beats.note(f"{place}-{number}", Heartbeat(worker.counters.snapshot(), now))
        with listening(terminal):
            monitor.refresh()
        history.append(monitor.statuses())
        lines += [(now, line) for line in text.getvalue().splitlines()[len(lines) :]]
    for worker in (each for pool in workers for each in pool):
        for shard in worker.shards.values():  # of the lost one
            shard.context.run(shard.block.__exit__, None, None, None)
    return history, lines
