"""Counters of the work that this process has done, committed or not: its sign of life, and its progress in a shard.

Engines count tokens, and stages count rows. `pipeline.progress` reads the counters; on Ray they reach the driver
through `pipeline.runners.ray.heartbeat`.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, replace
from typing import TypeVar

Row = TypeVar("Row")
Result = TypeVar("Result")


@dataclass
class Activity:
    """Running totals of one stage in one process, or the sum over several processes.

    Attributes:
        tokens: generated.
        sequences_started, sequences_finished: responses that have their first token, and their last one.
        finished_tokens: in the finished sequences.
        rows_started: of the shards that were begun.
        rows_finished: of these, the rows that have an outcome.
        rows_closed: of these, the rows whose whole shard has been computed.
        seconds: during which at least one shard was in progress.
        seconds_at_last_row: `seconds` when the last row was finished.
    """

    tokens: int = 0
    sequences_started: int = 0
    sequences_finished: int = 0
    finished_tokens: int = 0
    rows_started: int = 0
    rows_finished: int = 0
    rows_closed: int = 0
    seconds: float = 0.0
    seconds_at_last_row: float = 0.0

    def __add__(self, other: Activity) -> Activity:
        return Activity(*(a + b for a, b in zip(vars(self).values(), vars(other).values(), strict=True)))

    def __sub__(self, other: Activity) -> Activity:
        return Activity(*(a - b for a, b in zip(vars(self).values(), vars(other).values(), strict=True)))


@dataclass(eq=False)
class _Shard:
    stage: str
    rows_left: int


class Counters:
    """The activity of one process, by stage. Safe to use from several threads.

    One engine may serve several stages. Unless it names the stage, tokens count for that of the oldest shard in
    progress, and outside of any shard for the stage "". Seconds count for that stage too, and for every other one that
    has tokens and a shard in progress.
    """

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock, self._since = clock, clock()
        self._lock = threading.Lock()
        self._stages: dict[str, Activity] = {}
        self._shards: list[_Shard] = []
        self._own: ContextVar[_Shard | None] = ContextVar("shard", default=None)

    def own_stage(self) -> str | None:
        """The stage of the shard that this task or thread works on."""
        shard = self._own.get()
        return None if shard is None else shard.stage

    def count_tokens(
        self, tokens: int, started: int = 0, finished: Iterable[int] = (), stage: str | None = None
    ) -> None:
        """Count tokens as they are generated.

        Args:
            tokens: new ones, of all sequences.
            started: sequences whose first token is among them.
            finished: the length of each sequence whose last token is among them.
            stage: `own_stage()` of the task that requested them.
        """
        lengths = list(finished)
        with self._lock:
            activity = self._current() if stage is None else self._of(stage)
            activity.tokens += tokens
            activity.sequences_started += started
            activity.sequences_finished += len(lengths)
            activity.finished_tokens += sum(lengths)

    def count_row(self) -> None:
        """Count a row that has its outcome, in the task or thread of its shard."""
        with self._lock:
            shard = self._own.get()
            if shard is None:
                self._of("").rows_finished += 1
            elif shard.rows_left:
                self._finish(shard, 1)

    @contextmanager
    def shard(self, stage: str, rows: int) -> Iterator[None]:
        """Count the block as work on a shard of so many rows."""
        shard = _Shard(stage, rows)
        with self._lock:
            self._advance()
            self._shards.append(shard)
            self._of(stage).rows_started += rows
        token = self._own.set(shard)
        try:
            yield
        finally:
            self._own.reset(token)
            with self._lock:
                self._finish(shard, shard.rows_left)
                self._of(stage).rows_closed += rows
                self._shards.remove(shard)

    def snapshot(self) -> dict[str, Activity]:
        """A copy of the totals, by stage."""
        with self._lock:
            self._advance()
            return {name: replace(activity) for name, activity in self._stages.items()}

    def _finish(self, shard: _Shard, rows: int) -> None:
        self._advance()
        activity = self._of(shard.stage)
        shard.rows_left -= rows
        activity.rows_finished += rows
        if rows:
            activity.seconds_at_last_row = activity.seconds

    def _advance(self) -> None:
        now = self._clock()
        for name in {shard.stage for shard in self._shards}:
            if name == self._shards[0].stage or self._of(name).tokens:
                self._of(name).seconds += now - self._since
        self._since = now

    def _current(self) -> Activity:
        return self._of(self._shards[0].stage if self._shards else "")

    def _of(self, stage: str) -> Activity:
        return self._stages.get(stage) or self._stages.setdefault(stage, Activity())


COUNTERS = Counters()
"""Of this process."""

count_tokens, count_row, counted_shard = COUNTERS.count_tokens, COUNTERS.count_row, COUNTERS.shard


def count_step(step: int, running: int, finished: int) -> None:
    """Count one step of a batch that is decoded in lockstep; `step` is 0 for the first token."""
    count_tokens(running, 0 if step else running, [step + 1] * finished)


async def counted_row(outcome: Awaitable[Result]) -> Result:
    """Await a row's outcome, and count the row."""
    result = await outcome
    count_row()
    return result


def counted_call(compute: Callable[[Row], Result], row: Row) -> Result:
    """Compute a row's outcome, and count the row."""
    result = compute(row)
    count_row()
    return result
