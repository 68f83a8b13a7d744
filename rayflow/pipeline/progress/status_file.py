"""What a running job writes down for `rayflow status`: the progress of its current step, and the nodes it has lost."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator, Sequence
from dataclasses import asdict, fields
from typing import Any

from rayflow.core.events import Event, listening
from rayflow.errors import STORAGE_ERRORS, RayflowError
from rayflow.pipeline.progress.events import Progress, StageStatus
from rayflow.runtime.threads import every
from rayflow.storage.files import read_json, write_json
from rayflow.storage.paths import Place, poll_seconds

PROGRESS = "progress.json"
"""In the run's directory while a step runs, and after the command was killed in one."""
LOST_NODES = "lost-nodes.json"
"""In the run's logs."""
WRITE_S = 2.0
_KEPT_NODES = 100


@contextlib.contextmanager
def published(root: Place) -> Iterator[None]:
    """Keep the block's latest `Progress` event in the run's directory. Failing to write it ends nothing."""
    path = root / PROGRESS
    stages: Sequence[StageStatus] = ()

    def remember(event: Event) -> None:
        nonlocal stages
        if isinstance(event, Progress):
            stages = event.stages

    def write() -> None:
        write_json(path, {"updated": time.time(), "stages": [asdict(each) for each in stages]})

    try:
        # A thread of its own writes, so that a slow bucket delays no other listener.
        with (
            listening(remember),
            every(poll_seconds(root, WRITE_S), write, "status", rest=20, forgive=(OSError, RayflowError)),
        ):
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
