"""What a report says of a job that is running or was interrupted: its progress and its time."""

from __future__ import annotations

import math
import time
from collections.abc import Iterable
from dataclasses import dataclass

from rayflow.pipeline.plan import Plan
from rayflow.pipeline.progress.events import StageStatus
from rayflow.results.status import read_status
from rayflow.storage.artifact import Artifact
from rayflow.storage.files import read_json
from rayflow.storage.owner import owner_of


@dataclass(frozen=True, kw_only=True)
class Progress:
    """The unfinished part of a job.

    Attributes:
        running: whether a process is working on it.
        directory: the job's.
        stages: those that are begun and not finished.
        seconds: wall time that has gone into them.
    """

    running: bool
    directory: str
    stages: tuple[StageStatus, ...]
    seconds: float


def progress_of(plan: Plan) -> Progress | None:
    """None unless the job is running, or has a stage that was begun and not finished."""
    root = plan.config.root
    owner = owner_of(root)
    running = owner.state == "running"
    left = [stage.name for stage in plan.left()]
    if not left or not (running or any(plan.artifacts[name].identity is not None for name in left)):
        return None
    stages = tuple(
        each for each in read_status(root).stages if each.name in left and each.state != "finished"
    )
    return Progress(
        running=running,
        directory=str(root),
        stages=stages,
        seconds=_seconds(
            plan, [plan.artifacts[each.name] for each in stages], owner.started if running else None
        ),
    )


def _seconds(plan: Plan, unfinished: list[Artifact], started: float | None) -> float:
    """Of earlier commands only the shards tell the time. `started` is that of the running command, if there is one."""
    markers = (marker for each in unfinished for _, marker in each.shards.markers(each.shards.committed()))
    seconds = _covered(
        (marker.finished - marker.seconds, marker.finished)
        for marker in markers
        if marker.finished < (started or math.inf)
    )
    if started is not None:
        manifests = (each.folder / "manifest.json" for each in plan.artifacts.values() if each.committed)
        seconds += max(0.0, time.time() - max([started, *(path.stat().st_mtime for path in manifests)]))
    stopwatches = (each.folder / "seconds.json" for each in unfinished)
    return max([seconds, *(read_json(path).get("seconds", 0.0) for path in stopwatches if path.is_file())])


def _covered(intervals: Iterable[tuple[float, float]]) -> float:
    """The length of their union."""
    total, reached = 0.0, -math.inf
    for start, end in sorted(intervals):
        total += max(0.0, end - max(start, reached))
        reached = max(reached, end)
    return total
