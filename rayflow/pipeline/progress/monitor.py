"""What a person sees while a stage runs: rows done, rate, time left; and the brake for failing rows.

Failures are read from the committed markers, and the progress within shards from the workers' counters (see
`stage`). The time of work that several calls did is added up in a file, so that what a killed call took is
known too.
"""

from __future__ import annotations

import contextlib
import json
import math
import os
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace

from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TaskID, TextColumn

from rayflow.errors import STORAGE_ERRORS, ArtifactError, RayflowError
from rayflow.pipeline.progress.stage import StageCount, StageProgress
from rayflow.pipeline.progress.status_file import StageStatus, published
from rayflow.pipeline.progress.workers import HEARTBEATS, PoolActivity
from rayflow.runtime.activity import COUNTERS, Activity
from rayflow.runtime.threads import every
from rayflow.storage.artifact import Artifact
from rayflow.storage.files import read_json, replacing
from rayflow.storage.paths import Place, poll_seconds
from rayflow.training.time_left import Estimate

POLL_SECONDS = 0.5
LINE_SECONDS = 30.0
FIRST_LINE_SECONDS = 15.0
"""After the start of a step, and again after a stage has begun to work."""

BEAT_S = 5.0
"""How much of a killed call may be missing."""


class ProgressMonitor:
    """Bars on a terminal, a line now and then elsewhere, and the status file; refreshed from a thread."""

    def __init__(
        self,
        console: Console,
        counts: Sequence[StageCount],
        unit: str = "prompts",
        clock: Callable[[], float] = time.monotonic,
        label: Callable[[str], str] = str,
    ) -> None:
        self._console, self._clock, self._label = console, clock, label
        self._lock = threading.Lock()
        self._stages = [StageProgress(count, unit) for count in counts]
        self._earlier = COUNTERS.snapshot()
        HEARTBEATS.clear()
        self._first_line = math.inf
        self._bars = _bars(console)
        self._tasks: dict[str, TaskID] = {
            name: self._bars.add_task(name, total=each.count.total, told="")
            for name, each in self._shown().items()
        }
        self._next_line = clock() + min(FIRST_LINE_SECONDS, LINE_SECONDS)

    @contextmanager
    def running(self) -> Iterator[None]:
        """Show progress until the block ends."""
        # Listing very many shards may take a while, and storage may come back: the brake must not end with one miss.
        root = self._stages[0].folder.parent
        poll = poll_seconds(root, POLL_SECONDS)
        with (
            self._bars,
            published(root, self.statuses),
            every(poll, self.refresh, "progress", rest=20, at_end=True, forgive=STORAGE_ERRORS),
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
        """Read the new markers and the workers' counters, and redraw."""
        with self._lock:
            for each in self._stages:
                if not each.count.is_complete:
                    each.count.refresh()
        pools, now = self._pools(), self._clock()
        before, is_next = None, True
        for each in self._stages:
            was_starting = each.status.state == "starting"
            each.update(pools.get(each.status.name), before if each.count.after else None, is_next, now)
            before, is_next = each.status, is_next and each.count.is_complete
            if was_starting and each.status.state == "running":
                self._first_line = min(self._first_line, now + FIRST_LINE_SECONDS)
        for name, each in self._shown().items():
            status = each.status
            self._bars.update(
                self._tasks[name], total=status.total, completed=status.done, told=status.pace()
            )
        if not self._console.is_terminal and now >= min(self._next_line, self._first_line):
            self._next_line = now + LINE_SECONDS
            if now >= self._first_line:  # an earlier line has no rate yet
                self._first_line = math.inf
            self._print_line()

    def _shown(self) -> dict[str, StageProgress]:
        """The stage that each label stands for: its first unfinished one, or else its last."""
        shown: dict[str, StageProgress] = {}
        for each in self._stages:
            name = self._label(each.status.name)
            if name not in shown or shown[name].count.is_complete:
                shown[name] = each
        return shown

    def _pools(self) -> dict[str, PoolActivity]:
        """The activity since this monitor was made, of remote workers or else of this process."""
        own = {name: each - self._earlier.get(name, Activity()) for name, each in COUNTERS.snapshot().items()}
        local = {name: PoolActivity().with_worker(each) for name, each in own.items() if each.rows_started}
        return local | HEARTBEATS.pools()

    def _print_line(self) -> None:
        parts = []
        for name, each in self._shown().items():
            place = self._stages.index(each)
            status, feeder = each.status, each.count.after
            later = (other.status.state for other in self._stages[place + 1 :])
            if status.state == "starting" and "running" in later:  # it may wait for a guest's samples
                continue
            keeps_up = feeder is not None and not feeder.is_complete and feeder.done == status.done
            if status.state in ("starting", "running") and not keeps_up:
                pace = status.pace()
                parts.append(f"{name} {status.done}/{status.total}" + (f" ({pace})" if pace else ""))
        if parts:
            self._console.print("  " + "; ".join(parts), highlight=False, soft_wrap=True)


class StepProgress:
    """A bar for optimizer steps: how far, how long still, and the loss.

    Args:
        console: for the person who waits.
        total: steps.
        artifact: of the stage that trains, whose status is published; None publishes nothing.
        time_left_path: where the workers keep their estimate. Until there is one, the rate of steps is extrapolated.
        clock: monotonic.
    """

    def __init__(
        self,
        console: Console,
        total: int,
        artifact: Artifact | None = None,
        time_left_path: Place | None = None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._console, self._artifact, self._clock = console, artifact, clock
        self._bar = _bars(console)
        self._task = self._bar.add_task("train", total=total, told="")
        self._total = total
        self.status = StageStatus(
            artifact.name if artifact else "train", "starting", total=total, unit="steps"
        )
        self._time_left_path, self._lock = time_left_path, threading.Lock()
        self._estimate: Estimate | None = None
        self._expected_end: float | None = None
        self._loss = ""
        self._first: tuple[int, float] | None = None
        self._next_line = clock() + min(FIRST_LINE_SECONDS, LINE_SECONDS)
        self._ends = contextlib.ExitStack()

    def __enter__(self) -> StepProgress:
        self._ends.enter_context(self._bar)
        if self._artifact is not None:
            self._ends.enter_context(published(self._artifact.folder.parent, lambda: [self.status]))
        if (path := self._time_left_path) is not None:
            path.unlink(missing_ok=True)  # of a killed command
            self._ends.enter_context(
                every(poll_seconds(path, POLL_SECONDS), self.refresh, "progress", rest=20)
            )
        return self

    def __exit__(self, *_: object) -> None:
        self._ends.close()

    def update(self, metrics: dict[str, float]) -> None:
        """Show a finished step."""
        step, now = int(metrics["step"]), self._clock()
        first, begin = self._first = self._first or (step, now)  # the first step's time includes the start
        # Over the whole training: checkpoints and validations come only every so many steps.
        rate = (step - first) / (now - begin) if step > first and now > begin else None
        with self._lock:
            speed = metrics.get("tokens_per_second") or None
            self.status = replace(self.status, state="running", done=step, rate=rate, tokens_per_second=speed)
            self._loss = f"loss {metrics['loss']:.4f}"
            if rate and self._estimate is None:
                self._expected_end = now + (self._total - step) / rate
            self._show(now)

    def refresh(self) -> None:
        """Show the progress within a step."""
        estimate = Estimate.read(self._time_left_path) if self._time_left_path else None
        with self._lock:
            now = self._clock()
            if estimate is not None and estimate != self._estimate:
                if self.status.state == "starting":
                    self.status = replace(self.status, state="running", done=math.ceil(estimate.steps) - 1)
                    self._next_line = min(self._next_line, now + FIRST_LINE_SECONDS)
                self._estimate, self._expected_end = estimate, now + estimate.seconds_left
            self._show(now)

    def _show(self, now: float) -> None:
        end, step = self._expected_end, self.status.done or 0
        self.status = replace(self.status, seconds_left=end - now if end is not None and end > now else None)
        told = ", ".join(part for part in (self._loss, self.status.pace()) if part)
        self._bar.update(self._task, completed=step, told=told)
        if not self._console.is_terminal and now >= self._next_line:
            self._next_line = now + LINE_SECONDS
            self._console.print(f"  train {step}/{self._total} steps" + (f" ({told})" if told else ""))


def _bars(console: Console) -> Progress:
    """Bars of one look: name, bar, count, what the task's field `told` says; nothing off a terminal."""
    return Progress(
        TextColumn("  {task.description:<20}"),
        BarColumn(bar_width=28),
        MofNCompleteColumn(),
        TextColumn("{task.fields[told]}"),
        console=console,
        disable=not console.is_terminal,
        transient=True,
        redirect_stderr=os.isatty(2),  # or rich would print the warnings that the Ray runner sends to its log
    )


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
