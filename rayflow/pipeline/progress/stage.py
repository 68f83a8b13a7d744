"""How far one stage is: its committed rows and failures, and its status from these and its workers' activity."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field, replace

from rayflow.errors import StageError
from rayflow.pipeline.progress.events import StageStatus
from rayflow.pipeline.progress.time_left import CommitClock, Estimate, RateMeter
from rayflow.pipeline.progress.workers import PoolActivity
from rayflow.pipeline.stages.base import ShardStage
from rayflow.sources.read import DROPPED
from rayflow.storage.artifact import PATCH_PREFIX, Artifact, Tally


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
        counts.append(count)
    return counts


class StageProgress:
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

    def update(
        self, pool: PoolActivity | None, before: StageStatus | None, is_next: bool, now: float
    ) -> None:
        """Measure again.

        Args:
            pool: None where no worker has reported on this stage.
            before: the stage before it in its stream.
            is_next: whether all stages of the step before it are complete.
            now: by a monotonic clock.
        """
        count = self.count
        if pool is not None and not self._is_counted:  # a commit may be seen before the first heartbeat
            self._is_counted, self._meter = True, RateMeter(count.sequences, count.max_tokens)
        pool = pool or self._commits.activity(count.done - self._before, count.shard_seconds, now)
        finished = pool.total.rows_finished - pool.rows_redone
        done = max(count.done, min(count.total, self._before + finished))
        found = self._meter.estimate(pool, count.expected - self._before, count.shard_seconds, now)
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
        return Estimate(rate, tokens, fed, before.is_upper_bound)
