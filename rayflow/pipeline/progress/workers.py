"""What the workers of a stage have done so far: this process, or remote workers by their latest heartbeats."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from rayflow.runtime.activity import Activity


@dataclass(frozen=True)
class Heartbeat:
    """What one worker says of itself.

    Attributes:
        stages: its totals, by stage.
        number: grows with every heartbeat.
        interval: seconds until the next one.
        io_bytes: that a training worker has read and written in bulk.
    """

    stages: Mapping[str, Activity]
    number: int = 0
    interval: float = 1.0
    io_bytes: int = 0


@dataclass(frozen=True)
class PoolActivity:
    """The totals of one stage over its workers.

    Attributes:
        total: of all that have worked on it.
        workers: those that are alive.
        busy: those of them that have a shard in progress.
        rows_lost: of the shards that the others had in progress; they are begun again.
        rows_redone: those of them that were finished.
    """

    total: Activity = field(default_factory=Activity)
    workers: int = 0
    busy: int = 0
    rows_lost: int = 0
    rows_redone: int = 0

    def with_worker(self, activity: Activity, is_alive: bool = True) -> PoolActivity:
        """The same with one more worker."""
        rows = activity.rows_started - activity.rows_closed
        return PoolActivity(
            self.total + activity,
            self.workers + is_alive,
            self.busy + (is_alive and rows > 0),
            self.rows_lost + (0 if is_alive else rows),
            self.rows_redone + (0 if is_alive else activity.rows_finished - activity.rows_closed),
        )


class Heartbeats:
    """The latest heartbeat of each remote worker. Only the driver's clock is read."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._latest: dict[str, tuple[Heartbeat, float]] = {}

    def note(self, worker: str, beat: Heartbeat) -> None:
        """Keep a worker's heartbeat, unless it was seen before."""
        if worker not in self._latest or self._latest[worker][0].number != beat.number:
            self._latest[worker] = beat, self._clock()

    def clear(self) -> None:
        """Forget all workers."""
        self._latest.clear()

    def pools(self) -> dict[str, PoolActivity]:
        """The totals by stage."""
        now, found = self._clock(), dict[str, PoolActivity]()
        for beat, seen in list(self._latest.values()):
            is_alive = now - seen < 3 * beat.interval + _SLACK_S
            for name, activity in beat.stages.items():
                found[name] = (found.get(name) or PoolActivity()).with_worker(activity, is_alive)
        return found

    def signs_of_life(self) -> int:
        """A number that grows as long as any worker gets something done. A heartbeat alone is no progress."""
        return sum(
            beat.io_bytes + sum(each.tokens + each.rows_finished for each in beat.stages.values())
            for beat, _ in list(self._latest.values())
        )


_SLACK_S = 15.0
"""By which a heartbeat may be late on a busy node."""

HEARTBEATS = Heartbeats()
"""Of the step that this driver runs: its runner fills it, and the progress display reads it."""
