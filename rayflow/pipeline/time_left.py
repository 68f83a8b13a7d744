"""The rate of a stage and the time that it still takes.

Shards are committed in waves, minutes apart, so they say little about the rate. The estimate therefore counts the
part of the rows in progress that is done, by their tokens where an engine counts these. It divides by the seconds in
which workers were busy, which leaves out an engine's start and a wait for the stage before, and multiplies by the
workers that are alive now. For vLLM, whose rate changes with its batch, the time comes from `forecast`.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import NamedTuple

from rayflow.pipeline.worker_activity import PoolActivity
from rayflow.runtime.activity import Activity

_ENOUGH_FINISHED = 0.1
"""Finished sequences for each running one, from which on their lengths say something about the others."""
_GROWTH = 4
"""A running sequence is expected to reach this multiple of its length; fitted to lognormal lengths."""
_WINDOW_S = 120.0
_WINDOW_SHARDS = 6
"""The rate is that of the recent past, but of at least so many times a shard's duration."""


@dataclass(frozen=True)
class Estimate:
    """How fast a stage goes; rates are 0 and the time is None as long as nothing is known.

    Attributes:
        is_upper_bound: the running responses count as `max_tokens` long. Too few have ended to know their length.
        max_seconds_left: see `StageStatus`.
    """

    rate: float = 0.0
    tokens_per_second: float = 0.0
    seconds_left: float | None = None
    is_upper_bound: bool = False
    max_seconds_left: float | None = None


class _Sample(NamedTuple):
    time: float
    seconds: float
    rows: float
    tokens: int


class RateMeter:
    """Follows one stage through one command.

    Args:
        sequences: that an engine generates for each row; 0 where that is not known.
        max_tokens: of each.
    """

    def __init__(self, sequences: int = 0, max_tokens: int = 0) -> None:
        self._sequences, self._max_tokens = sequences, max_tokens
        self._samples: list[_Sample] = []
        self._origin, self._is_within_a_row = Activity(), False

    def restart(self, pool: PoolActivity) -> None:
        """Measure the rate from the end of the current row on, of which an unknown part is done already."""
        self._samples, self._origin = [], pool.total
        self._is_within_a_row = pool.total.rows_started > pool.total.rows_finished

    def estimate(self, pool: PoolActivity, rows: float, shard_seconds: float, now: float) -> Estimate:
        """Take a measurement.

        Args:
            pool: what the workers have done in this command.
            rows: that this command has to do in all.
            shard_seconds: of a recent shard, from its start to its commit; 0 before the first.
            now: by a monotonic clock.
        """
        total = pool.total
        if self._is_within_a_row and total.rows_finished > self._origin.rows_finished:
            self._origin, self._is_within_a_row = replace(total, seconds=total.seconds_at_last_row), False
        if self._is_within_a_row or total.seconds <= self._origin.seconds:
            return Estimate()
        started = total.rows_started - pool.rows_lost
        by_tokens, is_upper_bound = self._rows_by_tokens(total)
        by_rows = self._origin.rows_finished + _rows_by_time(total, self._origin)
        done = min(max(by_tokens, by_rows), started + pool.rows_redone)
        latest = _Sample(now, total.seconds, done, total.tokens)
        earlier = self._window_start(latest, shard_seconds)
        is_all_started = started >= rows
        workers = max(1, pool.busy if is_all_started else pool.workers)
        scale = workers / (latest.seconds - earlier.seconds)
        rate, tokens = (done - earlier.rows) * scale, (total.tokens - earlier.tokens) * scale
        if rate <= 0:
            return Estimate(tokens_per_second=tokens)
        left = max(max(0.0, rows + pool.rows_redone - done) / rate, 0.0 if is_all_started else shard_seconds)
        return Estimate(rate, tokens, left, is_upper_bound and by_tokens >= by_rows)

    def _rows_by_tokens(self, total: Activity) -> tuple[float, bool]:
        """The rows that the tokens amount to, and whether that is only their least number."""
        if not (self._sequences and self._max_tokens and total.tokens):
            return 0.0, False
        least = total.tokens / self._max_tokens
        finished, (running, so_far) = total.sequences_finished, _running(total)
        if not total.finished_tokens or finished < _ENOUGH_FINISHED * running:
            return least / self._sequences, True
        # The sequences that end first are the short ones, so the running ones need a length of their own.
        expected = min(_GROWTH * so_far, (so_far + self._max_tokens) / 2)
        length = max(expected, total.finished_tokens / finished)
        mean = (total.finished_tokens + running * length) / (finished + running)
        return max(least, total.tokens / mean) / self._sequences, False

    def _window_start(self, latest: _Sample, shard_seconds: float) -> _Sample:
        """Keep the sample, and return the one from which the rate is measured."""
        begin = self._samples[0].time if self._samples else latest.time
        origin = _Sample(begin, self._origin.seconds, self._origin.rows_finished, self._origin.tokens)
        elapsed = latest.time - origin.time
        if (
            not self._samples or latest.time - self._samples[-1].time > elapsed / 100
        ):  # a few hundred in a week
            self._samples.append(latest)
        if not shard_seconds:
            return origin
        window = max(_WINDOW_SHARDS * shard_seconds, min(elapsed / 2, max(_WINDOW_S, elapsed / 10)))
        old = (each for each in reversed(self._samples) if latest.time - each.time >= window)
        return next(
            (each for each in old if each.seconds < latest.seconds and each.rows < latest.rows), origin
        )


def _running(total: Activity) -> tuple[int, float]:
    """The number of running sequences, and their mean length so far.

    A shared engine that does not name the stage may count a sequence's start for one stage and its end for another.
    """
    running = max(0, total.sequences_started - total.sequences_finished)
    return running, max(0, total.tokens - total.finished_tokens) / max(1, running)


def _rows_by_time(total: Activity, origin: Activity) -> float:
    """The rows finished since `origin`, and what their rate has added since the last one."""
    rows, took = total.rows_finished - origin.rows_finished, total.seconds_at_last_row - origin.seconds
    return rows * (total.seconds - origin.seconds) / took if took > 0 else rows


class CommitClock:
    """The activity of a stage that is known only by its commits, as one that runs as Ray tasks.

    Args:
        in_flight: rows that may be in progress at once.
    """

    def __init__(self, in_flight: float = 1.0) -> None:
        self._in_flight = max(1, round(in_flight))
        self._begin: float | None = None
        self._rows, self._changed = 0, 0.0

    def activity(self, rows: int, took: float, now: float) -> PoolActivity:
        """As of one worker that has been busy since its first row was begun.

        Args:
            rows: finished in this command.
            took: seconds from the start of the first of them to its end.
            now: by a monotonic clock.
        """
        if rows != self._rows:
            self._begin = now - took if self._begin is None else self._begin
            self._rows, self._changed = rows, now
        if self._begin is None:
            return PoolActivity()
        total = Activity(
            rows_started=rows + self._in_flight,
            rows_finished=rows,
            rows_closed=rows,
            seconds=now - self._begin,
            seconds_at_last_row=self._changed - self._begin,
        )
        return PoolActivity().with_worker(total)
