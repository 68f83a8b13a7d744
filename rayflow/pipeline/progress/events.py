"""The events of running stages. The terminal, the status file and the trackers listen to them (see `core.events`)."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Literal

from rayflow.core.events import Event
from rayflow.core.formatting import duration, number

if TYPE_CHECKING:
    from rayflow.pipeline.plan import Plan
    from rayflow.pipeline.stages.role import Role
    from rayflow.storage.artifact import Manifest


@dataclass(frozen=True)
class StageStatus:
    """How far one stage is.

    Attributes:
        name: the stage's.
        state: "unfinished" was begun, and nobody works on it.
        done, total: in `unit`; None where they are not known.
        unit: "prompts", "steps", or "shards" of an unfinished stage.
        failed: rows.
        shards_done, num_shards: committed, and in all.
        rate: in `unit` per second; None while it is not known, as are the next two.
        tokens_per_second: generated, or else processed.
        seconds_left: until the stage is finished; it includes the wait for the stages before it in its stream.
        is_upper_bound: too few responses have ended to know their length, so the time is that for `max_tokens`.
        seconds: that a finished stage took.
    """

    name: str
    state: Literal["pending", "starting", "running", "unfinished", "finished"]
    done: int | None = None
    total: int | None = None
    unit: str = "prompts"
    failed: int = 0
    shards_done: int | None = None
    num_shards: int | None = None
    rate: float | None = None
    tokens_per_second: float | None = None
    seconds_left: float | None = None
    is_upper_bound: bool = False
    seconds: float | None = None

    def pace(self) -> str:
        """The rates and the time left, as far as they are known."""
        if self.state == "starting":
            return "starting"
        parts = []
        if self.rate and not self.is_upper_bound and self.unit != "steps":
            parts.append(f"{number(self.rate)} {self.unit}/s")
        # A training counts only response tokens, so a classifier would seem to stand still.
        if self.tokens_per_second and self.tokens_per_second >= 10:
            parts.append(f"{self.tokens_per_second:,.0f} tokens/s")
        if self.seconds_left:  # 0: the estimate has run out before the longest responses
            parts.append(f"{'at most ' if self.is_upper_bound else ''}{duration(self.seconds_left)} left")
        return ", ".join(parts)

    def describe(self) -> str:
        """One line, without the name and the state."""
        parts = []
        if self.state == "finished":
            parts += [f"{self.done:,} {self.unit}"] if self.done else []
        elif self.done is not None:
            parts.append(f"{self.done:,}{f'/{self.total:,}' if self.total else ''} {self.unit}")
        parts += [f"{self.failed:,} failed or dropped"] if self.failed else []
        parts += [self.pace()] if self.state == "running" else []
        parts += [] if self.seconds is None else [duration(self.seconds)]
        return ", ".join(part for part in parts if part)


@dataclass(frozen=True)
class Progress(Event):
    """How far the stages of the running step are. It is emitted a few times a second, until `ProgressEnded`.

    Attributes:
        roles: of these stages, by name.
        seconds: since the step began.
        waiting: the names of the stages that only wait for another stage's rows.
        loss: of a training's latest optimizer step.
    """

    stages: Sequence[StageStatus]
    roles: Mapping[str, Role]
    seconds: float
    waiting: Collection[str] = ()
    loss: float | None = None


@dataclass(frozen=True)
class ProgressEnded(Event):
    """The running step has finished or failed."""


@dataclass(frozen=True)
class OptimizerStep(Event):
    """A training has finished a step. The steps of a search are numbered through all of its trainings."""

    metrics: dict[str, float]


@dataclass(frozen=True)
class StageFinished(Event):
    """A stage of the plan is committed.

    Attributes:
        was_stored: an earlier command computed it.
        is_summarized: the job reports the plan in one line, so the stage matters only if rows have just failed.
    """

    plan: Plan
    manifest: Manifest
    was_stored: bool
    is_summarized: bool
