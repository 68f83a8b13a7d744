"""Measures a running stage and emits its progress: rows done, rate, time left. It also stops on failing rows.

Failures are read from the committed markers, and the progress within shards from the workers' counters (see
`stage`). The time of work that several calls did is added up in a file, so that what a killed call took is
known too.
"""

from __future__ import annotations

import contextlib
import json
import math
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace

from rayflow.core.events import emit, with_listeners
from rayflow.errors import STORAGE_ERRORS, ArtifactError, RayflowError
from rayflow.pipeline.progress.events import Progress, ProgressEnded, StageStatus
from rayflow.pipeline.progress.stage import StageCount, StageProgress
from rayflow.pipeline.progress.status_file import published
from rayflow.pipeline.progress.workers import HEARTBEATS, PoolActivity
from rayflow.pipeline.stages.role import Role
from rayflow.runtime.activity import COUNTERS, Activity
from rayflow.runtime.threads import every
from rayflow.storage.artifact import Artifact
from rayflow.storage.files import read_json, replacing
from rayflow.storage.paths import Place, poll_seconds
from rayflow.training.time_left import Estimate

POLL_SECONDS = 0.5
BEAT_S = 5.0
"""How much of a killed call may be missing."""


class ProgressMonitor:
    """Emits the progress of a stream's stages from a thread. `roles` has the role of each stage, by name."""

    def __init__(
        self,
        counts: Sequence[StageCount],
        roles: Mapping[str, Role],
        unit: str = "prompts",
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._roles, self._clock, self._start = roles, clock, clock()
        self._lock = threading.Lock()
        self._stages = [StageProgress(count, unit) for count in counts]
        self._earlier = COUNTERS.snapshot()
        HEARTBEATS.clear()

    @contextmanager
    def running(self) -> Iterator[None]:
        """Emit progress until the block ends."""
        # Listing very many shards may take a while, and storage may come back: the brake must not end with one miss.
        root = self._stages[0].folder.parent
        poll = poll_seconds(root, POLL_SECONDS)
        with (
            published(root),
            _reporting(Progress(self.statuses(), self._roles, 0.0)),
            every(
                poll, with_listeners(self.refresh), "progress", rest=20, at_end=True, forgive=STORAGE_ERRORS
            ),
        ):
            yield

    def check(self, max_failed_fraction: float) -> None:
        """Raise once a stage has failed too often (see `StageCount.check`), as far as it was last counted.

        Cheap, so that it may be called after every shard: `running` counts, now and then and at its end.
        """
        with self._lock:
            for each in self._stages:
                each.count.check(max_failed_fraction)

    def statuses(self) -> list[StageStatus]:
        """Of all stages, as they were last measured."""
        return [each.status for each in self._stages]

    def refresh(self) -> None:
        """Read the new markers and the workers' counters, and emit the progress."""
        with self._lock:
            for each in self._stages:
                if not each.count.is_complete:
                    each.count.refresh()
        pools, now = self._pools(), self._clock()
        before, is_next = None, True
        for each in self._stages:
            each.update(pools.get(each.status.name), before if each.count.after else None, is_next, now)
            before, is_next = each.status, is_next and each.count.is_complete
        emit(Progress(self.statuses(), self._roles, now - self._start, self._waiting()))

    def _pools(self) -> dict[str, PoolActivity]:
        """The activity since this monitor was made, of remote workers or else of this process."""
        own = {name: each - self._earlier.get(name, Activity()) for name, each in COUNTERS.snapshot().items()}
        local = {name: PoolActivity().with_worker(each) for name, each in own.items() if each.rows_started}
        return local | HEARTBEATS.pools()

    def _waiting(self) -> set[str]:
        waiting = set()
        for place, each in enumerate(self._stages):
            status, feeder = each.status, each.count.after
            later = (other.status.state for other in self._stages[place + 1 :])
            may_wait_for_attached = status.state == "starting" and "running" in later
            keeps_up = feeder is not None and not feeder.is_complete and feeder.done == status.done
            if may_wait_for_attached or keeps_up:
                waiting.add(status.name)
        return waiting


class StepProgress:
    """Emits the progress of optimizer steps: how far, how long still, and the loss.

    Args:
        total: steps.
        artifact: of the stage that trains, whose status is published; None publishes nothing.
        time_left_path: where the workers keep their estimate. Until there is one, the rate of steps is extrapolated.
        clock: monotonic.
    """

    def __init__(
        self,
        total: int,
        artifact: Artifact | None = None,
        time_left_path: Place | None = None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._artifact, self._clock, self._start = artifact, clock, clock()
        self._total = total
        self.status = StageStatus(artifact.name if artifact else "train", "starting", 0, total, unit="steps")
        self._time_left_path, self._lock = time_left_path, threading.Lock()
        self._estimate: Estimate | None = None
        self._expected_end: float | None = None
        self._loss: float | None = None
        self._first: tuple[int, float] | None = None
        self._ends = contextlib.ExitStack()

    def __enter__(self) -> StepProgress:
        with contextlib.ExitStack() as stack:
            if self._artifact is not None:
                stack.enter_context(published(self._artifact.folder.parent))
            stack.enter_context(_reporting(self._progress(self._start)))
            if (path := self._time_left_path) is not None:
                path.unlink(missing_ok=True)  # of a killed command
                refresh = with_listeners(self.refresh)
                stack.enter_context(every(poll_seconds(path, POLL_SECONDS), refresh, "progress", rest=20))
            self._ends = stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._ends.close()

    def update(self, metrics: dict[str, float]) -> None:
        """Count a finished step."""
        step, now = int(metrics["step"]), self._clock()
        first, begin = self._first = self._first or (step, now)  # the first step's time includes the start
        # Over the whole training: checkpoints and validations come only every so many steps.
        rate = (step - first) / (now - begin) if step > first and now > begin else None
        with self._lock:
            speed = metrics.get("tokens_per_second") or None
            self.status = replace(self.status, state="running", done=step, rate=rate, tokens_per_second=speed)
            self._loss = metrics["loss"]
            if rate and self._estimate is None:
                self._expected_end = now + (self._total - step) / rate
            self._emit(now)

    def refresh(self) -> None:
        """Measure the progress within a step."""
        estimate = Estimate.read(self._time_left_path) if self._time_left_path else None
        with self._lock:
            now = self._clock()
            if estimate is not None and estimate != self._estimate:
                if self.status.state == "starting":
                    self.status = replace(self.status, state="running", done=math.ceil(estimate.steps) - 1)
                self._estimate, self._expected_end = estimate, now + estimate.seconds_left
            self._emit(now)

    def _emit(self, now: float) -> None:
        end = self._expected_end
        self.status = replace(self.status, seconds_left=end - now if end is not None and end > now else None)
        emit(self._progress(now))

    def _progress(self, now: float) -> Progress:
        return Progress([self.status], {self.status.name: Role("train")}, now - self._start, loss=self._loss)


@contextmanager
def _reporting(first: Progress) -> Iterator[None]:
    emit(first)
    try:
        yield
    finally:
        emit(ProgressEnded())


@contextlib.contextmanager
def stopwatch(path: Place, beat_s: float = BEAT_S) -> Iterator[Callable[[], float]]:
    """Count the block's seconds onto those of the calls before it, which `path` tells.

    Args:
        path: a small file that keeps the sum; nothing is written as long as its folder is not there.
        beat_s: how often it is written while the block runs.

    Returns:
        What tells the seconds of all calls until now.
    """
    earlier, begin = _earlier(path), time.monotonic()

    def spent() -> float:
        return earlier + time.monotonic() - begin

    with every(poll_seconds(path, beat_s), lambda: _note(path, spent()), "stopwatch", at_end=True):
        yield spent


def _earlier(path: Place) -> float:
    try:
        return float(read_json(path)["seconds"])
    except (ArtifactError, KeyError, TypeError, ValueError):
        return 0.0  # no call before this one, or a file that nobody but us should have touched


def _note(path: Place, seconds: float) -> None:
    # A full disk must not end work that only says how long it has taken.
    with contextlib.suppress(RayflowError), replacing(path) as pending:
        pending.write_text(json.dumps({"seconds": seconds}), encoding="utf-8")
