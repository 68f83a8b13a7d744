"""The rate of a stage and the time that it still takes.

Shards are committed in waves, minutes apart, so they say little about the rate. The estimate therefore counts the
part of the rows in progress that is done, by their tokens where an engine counts these. It divides by the seconds in
which workers were busy, which leaves out an engine's start and a wait for the stage before, and multiplies by the
workers that are alive now.

A short stage whose responses loop shows too little time until the loops appear. A reward model shows too much time
while sampling has its cores. A custom engine reports finished prompts only.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple

from rayflow.pipeline.progress.workers import PoolActivity
from rayflow.runtime.activity import Activity

_ENOUGH_FINISHED = 0.1
"""Finished sequences for each running one, from which on their lengths say something about the others."""
_PREFILL_TOKENS = 4
"""While running sequences are shorter and others wait, the time has gone to prefill, and gives a bound of days."""
_GROWTH = 4
"""A running sequence is expected to reach this multiple of its length; fitted to lognormal lengths."""
_STRAGGLER = 2
"""Running sequences that have this multiple of the finished ones' mean length may loop until `max_tokens`."""
_RECENT_S = 20.0
"""The stragglers' token rate is that of so many seconds: it falls as the batch empties."""
_WINDOW_S = 120.0
_WINDOW_SHARDS = 6
"""The rate is that of the recent past, but of at least so many times a shard's duration."""


@dataclass(frozen=True)
class Estimate:
    """How fast a stage goes; rates are 0 and the time is None as long as nothing is known.

    Attributes:
        is_upper_bound: the running responses count as `max_tokens` long. Too few have ended to know their length, or
            only stragglers are left.
    """

    rate: float = 0.0
    tokens_per_second: float = 0.0
    seconds_left: float | None = None
    is_upper_bound: bool = False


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

    def estimate(self, pool: PoolActivity, rows: float, shard_seconds: float, now: float) -> Estimate:
        """Take a measurement.

        Args:
            pool: what the workers have done in this command.
            rows: that this command has to do in all.
            shard_seconds: of a recent shard, from its start to its commit; 0 before the first.
            now: by a monotonic clock.
        """
        total = pool.total
        if not total.seconds:
            return Estimate()
        started = total.rows_started - pool.rows_lost
        by_tokens, is_upper_bound = self._rows_by_tokens(total)
        by_rows = _rows_by_time(total)
        done = min(max(by_tokens, by_rows), started + pool.rows_redone)
        latest = _Sample(now, total.seconds, done, total.tokens)
        earlier = self._window_start(latest, shard_seconds)
        is_all_started = started >= rows
        workers = max(1, pool.busy if is_all_started else pool.workers)
        scale = workers / (latest.seconds - earlier.seconds)
        rate, tokens = (done - earlier.rows) * scale, (total.tokens - earlier.tokens) * scale
        # A table's first responses end while most rows wait, and say nothing about the rate yet.
        is_early = self._sequences == 1 and total.rows_finished < _ENOUGH_FINISHED * started
        if not rate or (is_early and total.seconds < _WINDOW_S):
            return Estimate(tokens_per_second=tokens)
        left = max(max(0.0, rows + pool.rows_redone - done) / rate, 0.0 if is_all_started else shard_seconds)
        tail, is_bound = self._tail_seconds(total, latest, workers)
        if is_all_started and tail > left:
            return Estimate(rate, tokens, tail, is_bound)
        return Estimate(rate, tokens, left, is_upper_bound and by_tokens >= by_rows)

    def _tail_seconds(self, total: Activity, latest: _Sample, workers: int) -> tuple[float, bool]:
        """For the running sequences at their recent token rate, and whether that is an upper bound.

        The rate falls as the batch empties, or fills with another stage's requests. 0 while they are still short.
        """
        running, so_far = _running(total)
        if not (running and total.sequences_finished and self._max_tokens):
            return 0.0, False
        old = (each for each in reversed(self._samples) if latest.time - each.time >= _RECENT_S)
        earlier = next((each for each in old if each.tokens < latest.tokens), None)
        are_stragglers = so_far >= _STRAGGLER * total.finished_tokens / total.sequences_finished
        if earlier is None or not (are_stragglers or so_far >= self._max_tokens / 2):
            return 0.0, False
        seconds_per_token = (latest.seconds - earlier.seconds) / (latest.tokens - earlier.tokens) / workers
        to_the_limit = running * max(0.0, self._max_tokens - so_far) * seconds_per_token
        return (to_the_limit, True) if are_stragglers else (to_the_limit / 2, False)

    def _rows_by_tokens(self, total: Activity) -> tuple[float, bool]:
        """The rows that the tokens amount to, and whether that is only their least number."""
        if not (self._sequences and self._max_tokens and total.tokens):
            return 0.0, False
        least = total.tokens / self._max_tokens
        finished, (running, so_far) = total.sequences_finished, _running(total)
        if not total.finished_tokens or finished < _ENOUGH_FINISHED * running:
            if so_far < _PREFILL_TOKENS and total.sequences_started < total.rows_started * self._sequences:
                return 0.0, False
            return least / self._sequences, True
        # The sequences that end first are the short ones, so the running ones need a length of their own.
        expected = min(_GROWTH * so_far, (so_far + self._max_tokens) / 2)
        length = max(expected, total.finished_tokens / finished)
        mean = (total.finished_tokens + running * length) / (finished + running)
        return max(least, total.tokens / mean) / self._sequences, False

    def _window_start(self, latest: _Sample, shard_seconds: float) -> _Sample:
        """Keep the sample, and return the one from which the rate is measured."""
        origin = _Sample(self._samples[0].time if self._samples else latest.time, 0.0, 0.0, 0)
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


def _rows_by_time(total: Activity) -> float:
    """The finished rows, and what their rate has added since the last one."""
    if not total.seconds_at_last_row:
        return total.rows_finished
    return total.rows_finished * total.seconds / total.seconds_at_last_row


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
