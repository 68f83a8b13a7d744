"""What a running job writes down for `rayflow status`: the progress of its current step, and the nodes it has lost."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import asdict, dataclass, fields
from typing import Any, Literal

from rayflow.core.formatting import duration, number
from rayflow.errors import STORAGE_ERRORS, RayflowError
from rayflow.runtime.threads import every
from rayflow.storage.files import read_json, write_json
from rayflow.storage.paths import Place, poll_seconds

PROGRESS = "progress.json"
"""In the run's directory while a step runs, and after the command was killed in one."""
LOST_NODES = "lost-nodes.json"
"""In the run's logs."""
WRITE_S = 2.0
_KEPT_NODES = 100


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


@contextlib.contextmanager
def published(root: Place, stages: Callable[[], Sequence[StageStatus]]) -> Iterator[None]:
    """Keep the progress of a step in the run's directory while the block runs. Failing to write it ends nothing."""
    path = root / PROGRESS

    def write() -> None:
        write_json(path, {"updated": time.time(), "stages": [asdict(each) for each in stages()]})

    try:
        with every(poll_seconds(root, WRITE_S), write, "status", rest=20, forgive=(OSError, RayflowError)):
            yield
    finally:
        with contextlib.suppress(OSError, RayflowError):
            path.unlink(missing_ok=True)


def read_progress(root: Place) -> tuple[dict[str, StageStatus], float]:
    """The stages in a run's progress file, and the Unix time of its writing; nothing where there is none."""
    known = {each.name for each in fields(StageStatus)}  # a later version may write more
    try:
        data = read_json(root / PROGRESS)
        stages = [StageStatus(**{k: v for k, v in each.items() if k in known}) for each in data["stages"]]
        return {each.name: each for each in stages}, float(data["updated"])
    except (*STORAGE_ERRORS, AttributeError, KeyError, TypeError, ValueError):
        return {}, 0.0


def note_lost_node(logs: Place, text: str) -> None:
    """Add a sentence to those about lost nodes."""
    with contextlib.suppress(*STORAGE_ERRORS):
        logs.mkdir(parents=True, exist_ok=True)
        nodes = [*read_lost_nodes(logs), {"time": time.time(), "text": text}]
        write_json(logs / LOST_NODES, {"nodes": nodes[-_KEPT_NODES:]})


def read_lost_nodes(logs: Place) -> list[dict[str, Any]]:
    """The `time` and `text` of each lost node, the latest last."""
    try:
        return [
            {"time": float(each["time"]), "text": str(each["text"])}
            for each in read_json(logs / LOST_NODES)["nodes"]
        ]
    except (*STORAGE_ERRORS, KeyError, TypeError, ValueError):
        return []
