"""What a person sees while a stage runs: rows done, rate, time left; and the brake for failing rows.

Failures are read from the committed markers, and the progress within shards from the workers' counters (see
`time_left`). The time of work that several calls did is added up in a file, so that what a killed call took is known
too.
"""

from __future__ import annotations

import contextlib
import json
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace

from rich.console import Console
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TaskID, TextColumn

from rayflow.errors import STORAGE_ERRORS, ArtifactError, RayflowError, StageError
from rayflow.pipeline.forecast.pool import Backlog, Forecast, forecast
from rayflow.pipeline.runners.bundles import bundle_size
from rayflow.pipeline.stages.base import ShardStage
from rayflow.pipeline.status_file import StageStatus, published
from rayflow.pipeline.time_left import CommitClock, Estimate, RateMeter
from rayflow.pipeline.worker_activity import HEARTBEATS, PoolActivity
from rayflow.runtime.activity import COUNTERS, Activity
from rayflow.runtime.batch_log import batch_states
from rayflow.runtime.threads import every
from rayflow.sources.read import DROPPED
from rayflow.storage.artifact import PATCH_PREFIX, Artifact, Tally
from rayflow.storage.files import read_json, replacing
from rayflow.storage.paths import Place, poll_seconds

POLL_SECONDS = 0.5
LINE_SECONDS = 30.0
FIRST_LINE_SECONDS = 15.0
"""After the start of a step, and again after a stage has begun to work."""

FORECAST_SECONDS = 3.0
_FORECAST_REST = 100
"""The pause after a forecast is at least this multiple of its CPU time."""
_WIDE_RANGE = 1.5
"""From this multiple of the time left on, its upper bound is shown too: the error may exceed a third."""

BEAT_S = 5.0
"""How much of a killed call may be missing."""


@dataclass
class StageCount:
    """Running totals of one stage, from the markers seen so far.

    Attributes:
        artifact: of the stage.
        total: rows that it will have.
        abreast: rows that its workers have in work at once; 0 where nobody knows.
        shard_seconds: of a shard, as a moving average over those of this call.
        is_retried: whether the next command tries the failed rows again; not so for those of a data file.
        num_shards: 0 where nobody knows.
        sequences, max_tokens: that an engine generates for each row, and the limit of each; 0 without an engine.
        after: the stage before it in its stream.
        shards_in_flight: that one worker holds at once.
    """

    artifact: Artifact
    total: int
    abreast: float = 0.0
    tally: Tally = field(default_factory=Tally)
    shard_seconds: float = 0.0
    reasons: Counter[str] = field(default_factory=Counter)
    example: str = ""
    is_retried: bool = True
    num_shards: int = 0
    sequences: int = 0
    max_tokens: int = 0
    after: StageCount | None = None
    shards_in_flight: int = 1

    @classmethod
    def of_all(cls, artifact: Artifact) -> StageCount:
        """Of a stage that is one piece of work, when its every shard is written."""
        count = cls(artifact, 0, is_retried=False)
        count.refresh()
        count.total = count.tally.rows + sum(count.reasons.values())
        return count

    def refresh(self) -> None:
        """Count the shards that were committed since the last call."""
        shards = self.artifact.shards
        for index, marker in shards.markers(sorted(shards.committed() - self.tally.files.keys())):
            self.tally.add(index, marker)
            shards.remember(index, marker)
            self.shard_seconds = 0.75 * (self.shard_seconds or marker.seconds) + 0.25 * marker.seconds
            for failure in marker.failures:
                self.reasons[failure.reason] += 1
                if failure.reason not in DROPPED:
                    self.example = self.example or f"{failure.prompt_id}: {failure.detail}"

    @property
    def done(self) -> int:
        """Rows that the stage has finished with, one way or the other."""
        return self.tally.rows + self.failed

    @property
    def is_complete(self) -> bool:
        """Whether every shard is committed."""
        return len(self.tally.files) >= self.num_shards if self.num_shards else self.done >= self.total

    @property
    def expected(self) -> float:
        """Rows that it will have worked on: fewer than `total` where its shards lack some, as in a further draw."""
        if not self.num_shards or not self.total:
            return self.total
        size = self.total / self.num_shards
        committed = len(self.tally.files) * size
        return self.total if self.done + size >= committed else self.total * max(1, self.done) / committed

    @property
    def failed(self) -> int:
        """Rows that failed; a duplicate, or a row of another split, is dropped, not failed."""
        return sum(self._failures.values())

    @property
    def _failures(self) -> Counter[str]:
        return Counter({reason: count for reason, count in self.reasons.items() if reason not in DROPPED})

    def exceeds(self, max_failed_fraction: float) -> bool:
        """Whether the failures can no longer stay within the allowed share."""
        return self.failed > max_failed_fraction * max(1, self.total)

    def check(self, max_failed_fraction: float) -> None:
        """Stop a stage with too many failures.

        Raises:
            StageError: with the most frequent reasons and an example.
        """
        if self.exceeds(max_failed_fraction):
            advice = f"Fix the cause and run again with --force-stage {self.artifact.name}"
            if self.is_retried:
                advice = (
                    "Fix the cause and run the same command, which retries only the failed rows "
                    "(as --retry-failed does)"
                )
            reasons = "; ".join(f"{reason} ({count})" for reason, count in self._failures.most_common(3))
            raise StageError(
                f"Stage {self.artifact.name}: {self.failed} of {self.total} rows failed, more than "
                f"max_failed_fraction={max_failed_fraction:g} allows. Reasons: {reasons}. First: "
                f"{self.example}. Finished rows are kept. {advice}, or raise max_failed_fraction."
            )


def stream_counts(
    stages: Sequence[ShardStage], artifacts: Sequence[Artifact], rows: int, num_shards: int
) -> list[StageCount]:
    """The counts of the stages of one stream, which works on so many rows and shards."""
    counts: list[StageCount] = []
    for stage, artifact in zip(stages, artifacts, strict=True):
        assert stage.pool is not None
        abreast = rows / max(1, num_shards) * stage.pool.in_flight * stage.pool.fewest_workers
        count = StageCount(
            artifact, rows, abreast, num_shards=num_shards, after=counts[-1] if counts else None
        )
        if (used := stage.resources()) is not None:
            count.sequences, count.max_tokens = used.num_generated, used.max_tokens
        count.shards_in_flight = stage.pool.in_flight * bundle_size(
            stage, rows / max(1, num_shards), num_shards
        )
        counts.append(count)
    return counts


class _StageProgress:
    """One stage's status, from its markers and its workers' activity."""

    def __init__(self, count: StageCount, unit: str) -> None:
        count.refresh()
        count.shard_seconds = 0.0  # how long an earlier call's shards took says nothing of this one's
        self.count, self._before = count, count.done
        folder = count.artifact.folder
        self.folder = folder.parent if folder.name.startswith(PATCH_PREFIX) else folder
        self.status = StageStatus(Artifact(self.folder).name, "pending", count.done, count.total, unit)
        self._meter, self._commits = RateMeter(count.sequences, count.max_tokens), CommitClock(count.abreast)
        self._is_counted = False

    def backlog(self, pool: PoolActivity) -> Backlog:
        """What its engines have not been given yet."""
        count, total = self.count, pool.total
        # Greedy decoding and further draws request fewer sequences than the settings say.
        per_row = (
            total.sequences_requested / total.rows_started if total.sequences_requested else count.sequences
        )
        rows = max(0.0, count.expected - self._before - total.rows_started + pool.rows_lost)
        shard_rows = count.expected / max(1, count.num_shards)
        return Backlog(
            self.status.name, rows * per_row, shard_rows * per_row, count.shards_in_flight, count.max_tokens
        )

    def update(
        self,
        pool: PoolActivity | None,
        before: StageStatus | None,
        is_next: bool,
        now: float,
        ahead: Forecast | None,
    ) -> None:
        """Measure again.

        Args:
            pool: None where no worker has reported on this stage.
            before: the stage before it in its stream.
            is_next: whether all stages of the step before it are complete.
            now: by a monotonic clock.
            ahead: the forecast of its engines, if there is one.
        """
        count = self.count
        if pool is not None and not self._is_counted:  # a commit may be seen before the first heartbeat
            self._is_counted, self._meter = True, RateMeter(count.sequences, count.max_tokens)
        pool = pool or self._commits.activity(count.done - self._before, count.shard_seconds, now)
        finished = pool.total.rows_finished - pool.rows_redone
        done = max(count.done, min(count.total, self._before + finished))
        found = self._meter.estimate(pool, count.expected - self._before, count.shard_seconds, now)
        if ahead is not None:
            is_wide = ahead.max_seconds > _WIDE_RANGE * ahead.seconds
            found = replace(
                found,
                seconds_left=ahead.seconds,
                is_upper_bound=ahead.is_upper_bound,
                max_seconds_left=ahead.max_seconds if is_wide else None,
            )
        elif pool.total.sequences_requested and not pool.total.sequences_finished:
            found = Estimate()  # the first steps compute prompts, and their token rate says nothing
        state = "running" if pool.total.rows_started else "starting" if is_next else "pending"
        if count.is_complete:
            state, found = "finished", Estimate()
        elif state == "running" and before is not None and before.state != "finished":
            found = self._behind(found, before)
        tokens = found.tokens_per_second or found.rate * count.tally.tokens / max(1, count.done)
        self.status = replace(
            self.status,
            state=state,  # type: ignore[arg-type]
            done=done,
            failed=count.failed,
            shards_done=len(count.tally.files),
            num_shards=count.num_shards or None,
            rate=found.rate or None,
            tokens_per_second=tokens or None,
            seconds_left=found.seconds_left,
            is_upper_bound=found.is_upper_bound,
            max_seconds_left=found.max_seconds_left,
        )

    def _behind(self, own: Estimate, before: StageStatus) -> Estimate:
        """A stage cannot end before the one that feeds it, nor go faster for long."""
        count, feeder = self.count, self.count.after
        assert feeder is not None
        if before.seconds_left is None or not before.rate:
            return Estimate()
        fed = before.seconds_left + count.shard_seconds
        # Commits alone do not tell waiting from working: such a stage keeps up unless more than two waves wait for it.
        is_waiting = not self._is_counted and feeder.done - count.done <= 2 * max(
            feeder.abreast, count.abreast
        )
        if not is_waiting and own.seconds_left is not None and own.seconds_left > fed:
            return own
        rate = before.rate
        tokens = own.tokens_per_second * rate / own.rate if own.rate else 0.0
        bound = before.max_seconds_left and before.max_seconds_left + count.shard_seconds
        return Estimate(rate, tokens, fed, before.is_upper_bound, bound)


class ProgressMonitor:
    """Bars on a terminal, a line now and then elsewhere, and the status file; refreshed from a thread."""

    def __init__(
        self,
        console: Console,
        counts: Sequence[StageCount],
        unit: str = "prompts",
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._console, self._clock = console, clock
        self._lock = threading.Lock()
        self._stages = [_StageProgress(count, unit) for count in counts]
        self._earlier = COUNTERS.snapshot()
        HEARTBEATS.clear()
        self._forecasts: dict[str, Forecast] = {}
        self._last_forecast = self._next_forecast = clock()
        self._bars = _bars(console)
        self._tasks: list[TaskID] = [
            self._bars.add_task(each.status.name, total=each.count.total, told="") for each in self._stages
        ]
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
        if now >= self._next_forecast:
            self._forecast(pools, now)
        before, is_next = None, True
        for each, task in zip(self._stages, self._tasks, strict=True):
            was_starting = each.status.state == "starting"
            pool, ahead = pools.get(each.status.name), self._forecasts.get(each.status.name)
            ahead = ahead and ahead.after(now - self._last_forecast)
            each.update(pool, before if each.count.after else None, is_next, now, ahead)
            before, is_next = each.status, is_next and each.count.is_complete
            self._bars.update(task, completed=each.status.done, told=each.status.pace())
            if was_starting and each.status.state == "running":
                self._next_line = min(self._next_line, now + FIRST_LINE_SECONDS)
        if not self._console.is_terminal and now >= self._next_line:
            self._next_line = now + LINE_SECONDS
            self._print_line()

    def _forecast(self, pools: dict[str, PoolActivity], now: float) -> None:
        begin = time.thread_time()
        # The first stages of a stream and of its guests share their engines.
        backlogs = [
            each.backlog(pools.get(each.status.name) or PoolActivity())
            for each in self._stages
            if each.count.sequences and each.count.max_tokens and each.count.after is None
        ]
        self._forecasts = forecast(backlogs, [*batch_states(), *HEARTBEATS.batch_states()])
        self._last_forecast = now
        self._next_forecast = now + max(FORECAST_SECONDS, _FORECAST_REST * (time.thread_time() - begin))

    def _pools(self) -> dict[str, PoolActivity]:
        """The activity since this monitor was made, of remote workers or else of this process."""
        own = {name: each - self._earlier.get(name, Activity()) for name, each in COUNTERS.snapshot().items()}
        local = {name: PoolActivity().with_worker(each) for name, each in own.items() if each.rows_started}
        return local | HEARTBEATS.pools()

    def _print_line(self) -> None:
        parts = []
        for place, each in enumerate(self._stages):
            status, feeder = each.status, each.count.after
            later = (other.status.state for other in self._stages[place + 1 :])
            if status.state == "starting" and "running" in later:  # it may wait for a guest's samples
                continue
            keeps_up = feeder is not None and not feeder.is_complete and feeder.done == status.done
            if status.state in ("starting", "running") and not keeps_up:
                pace = status.pace()
                parts.append(f"{status.name} {status.done}/{status.total}" + (f" ({pace})" if pace else ""))
        if parts:
            self._console.print("  " + "; ".join(parts), highlight=False, soft_wrap=True)


class StepProgress:
    """A bar for optimizer steps: how far, how long still, and the loss.

    Args:
        console: for the person who waits.
        total: steps.
        artifact: of the stage that trains, whose status is published; None publishes nothing.
        clock: monotonic.
    """

    def __init__(
        self,
        console: Console,
        total: int,
        artifact: Artifact | None = None,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._console, self._artifact, self._clock = console, artifact, clock
        self._bar = _bars(console)
        self._task = self._bar.add_task("train", total=total, told="")
        self._total = total
        self.status = StageStatus(
            artifact.name if artifact else "train", "starting", total=total, unit="steps"
        )
        self._first: tuple[int, float] | None = None
        self._next_line = clock() + min(FIRST_LINE_SECONDS, LINE_SECONDS)
        self._ends = contextlib.ExitStack()

    def __enter__(self) -> StepProgress:
        self._ends.enter_context(self._bar)
        if self._artifact is not None:
            self._ends.enter_context(published(self._artifact.folder.parent, lambda: [self.status]))
        return self

    def __exit__(self, *_: object) -> None:
        self._ends.close()

    def update(self, metrics: dict[str, float]) -> None:
        """Show a finished step."""
        step, now = int(metrics["step"]), self._clock()
        first, begin = self._first = self._first or (step, now)  # the first step's time includes the start
        # Over the whole training: checkpoints and validations come only every so many steps.
        rate = (step - first) / (now - begin) if step > first and now > begin else None
        self.status = replace(
            self.status,
            state="running",
            done=step,
            rate=rate,
            tokens_per_second=metrics.get("tokens_per_second") or None,
            seconds_left=(self._total - step) / rate if rate and step < self._total else None,
        )
        told = ", ".join(part for part in (f"loss {metrics['loss']:.4f}", self.status.pace()) if part)
        self._bar.update(self._task, completed=step, told=told)
        if not self._console.is_terminal and now >= self._next_line:
            self._next_line = now + LINE_SECONDS
            self._console.print(f"  train {step}/{self._total} steps ({told})")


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
