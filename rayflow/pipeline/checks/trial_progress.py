"""The progress lines of a trial. A local judge finishes the rows of a batch together, so its tokens are shown too."""

from __future__ import annotations

import time

from rayflow.core.events import inform
from rayflow.core.formatting import count, duration
from rayflow.runtime.activity import COUNTERS

INTERVAL_S = 10.0


class Progress:
    """Emits a line every `INTERVAL_S` seconds. It begins with `verb`, such as "Judged"."""

    def __init__(self, verb: str, num_rows: int) -> None:
        self._verb, self._num_rows = verb, num_rows
        self._begin = self._emitted = time.monotonic()
        self._earlier_tokens = _generated_tokens()
        self._num_finished = 0
        self._seconds_per_row = 0.0

    @property
    def seconds_to_next_line(self) -> float:
        """How long the caller may wait before the next `update`."""
        return max(0.0, self._emitted + INTERVAL_S - time.monotonic())

    def update(self, finished: int, running: int) -> None:
        """Count the rows that have finished since the last call, and emit a line if one is due."""
        self._num_finished += finished
        elapsed = time.monotonic() - self._begin
        if not running:  # otherwise the time includes work on unfinished rows
            self._seconds_per_row = elapsed / self._num_finished
        if self.seconds_to_next_line:
            return
        self._emitted = time.monotonic()
        parts = [
            f"{self._verb} {self._num_finished:,} of {count(self._num_rows, 'row')} in {duration(elapsed)}"
        ]
        if tokens := _generated_tokens() - self._earlier_tokens:
            parts.append(f"{count(tokens, 'token')} generated")
        if (left := self._seconds_per_row * self._num_rows - elapsed) >= 1:
            parts.append(f"about {duration(left)} left")
        inform(", ".join(parts))


def _generated_tokens() -> int:
    return sum(activity.tokens for activity in COUNTERS.snapshot().values())
