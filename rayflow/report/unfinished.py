"""What a report says of a job that is running or was interrupted: its progress, its time, and its first responses."""

from __future__ import annotations

import math
import time
from collections.abc import Iterable
from dataclasses import dataclass

from rayflow.core.rows import Responses
from rayflow.core.schema import from_table, join
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.progress.events import StageStatus
from rayflow.pipeline.stages.sample import SampleStage
from rayflow.pipeline.stages.score import ScoreStage
from rayflow.pipeline.status import read_status
from rayflow.storage.artifact import Artifact, as_written
from rayflow.storage.files import read_json
from rayflow.storage.owner import owner_of

NUM_PROMPTS, NUM_RESPONSES = 4, 2


@dataclass(frozen=True)
class EarlyResponse:
    """A response; `reward` is None until it is scored."""

    text: str
    is_truncated: bool
    reward: float | None


@dataclass(frozen=True)
class EarlySample:
    """A prompt with its first responses."""

    prompt_id: str
    prompt: str
    responses: tuple[EarlyResponse, ...]


@dataclass(frozen=True, kw_only=True)
class Progress:
    """The unfinished part of a job.

    Attributes:
        running: whether a process is working on it.
        directory: the job's.
        stages: those that are begun and not finished.
        seconds: wall time that has gone into them.
        sampled_by: the stage that `samples` are from.
    """

    running: bool
    directory: str
    stages: tuple[StageStatus, ...]
    seconds: float
    sampled_by: str = ""
    samples: tuple[EarlySample, ...] = ()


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
    sampler = _sampler(plan)
    return Progress(
        running=running,
        directory=str(root),
        stages=stages,
        seconds=_seconds(
            plan, [plan.artifacts[each.name] for each in stages], owner.started if running else None
        ),
        sampled_by=sampler or "",
        samples=_samples(plan, sampler) if sampler else (),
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


def _sampler(plan: Plan) -> str | None:
    """Of the sampling stages with a shard, the first that is unfinished, or else the first."""
    names = [
        name for name, stage in plan.stages.items() if isinstance(stage, SampleStage) and not stage.amends
    ]
    names.sort(key=lambda name: plan.artifacts[name].committed)
    return next((name for name in names if plan.artifacts[name].shards.committed()), None)


def _samples(plan: Plan, sampler: str) -> tuple[EarlySample, ...]:
    sampled, prompts = as_written(plan.artifacts[sampler]), plan.artifacts[plan.stages[sampler].inputs[0]]
    scorers = [
        as_written(plan.artifacts[name])
        for name, stage in plan.stages.items()
        if isinstance(stage, ScoreStage) and stage.inputs[-1] == sampler
    ]
    found: list[EarlySample] = []
    for index in sorted(sampled.shards.committed())[:NUM_PROMPTS]:
        rewards: dict[str, list[float]] = {}
        if scorers and scorers[0].shards.has(index):
            scores = scorers[0].shards.read(index, {"prompt_id", "rewards"}).to_pydict()
            rewards = dict(zip(scores["prompt_id"], scores["rewards"], strict=True))
        said = sampled.shards.read(index, {"prompt_id", "responses", "finish_reasons"})
        for row in from_table(join([prompts.shards.read(index), said]).slice(0, NUM_PROMPTS), Responses):
            known = rewards.get(row.prompt_id)
            responses = tuple(
                EarlyResponse(text, bool(row.cut[i] or row.unfinished[i]), known[i] if known else None)
                for i, text in enumerate(row.responses[:NUM_RESPONSES])
            )
            found.append(EarlySample(row.prompt_id, row.text, responses))
        if len(found) >= NUM_PROMPTS:
            break
    return tuple(found[:NUM_PROMPTS])
