"""Which rows of a stage can be tried again, and which stages have stopped for too many failures."""

from __future__ import annotations

from rayflow.pipeline.plan import Plan
from rayflow.pipeline.progress.stage import StageCount
from rayflow.pipeline.stages.base import ShardStage
from rayflow.sources.read import DROPPED
from rayflow.storage.artifact import Artifact

RowIds = dict[int, set[str]]
"""Prompt ids by shard."""


def count_of(rows: RowIds) -> int:
    """The number of rows."""
    return sum(map(len, rows.values()))


def union(one: RowIds, other: RowIds) -> RowIds:
    """The rows of both."""
    return {index: one.get(index, set()) | other.get(index, set()) for index in sorted({*one, *other})}


def failed_rows(artifact: Artifact) -> RowIds:
    """The rows that failed. A row that was dropped on purpose, such as a duplicate, is not among them."""
    if artifact.committed and not artifact.manifest().num_failed:
        return {}
    shards = artifact.shards
    found = {
        index: {failure.prompt_id for failure in marker.failures if failure.reason not in DROPPED}
        for index, marker in shards.markers(sorted(shards.committed()))
    }
    return {index: ids for index, ids in found.items() if ids}


def stopped_stages(plan: Plan) -> list[str]:
    """The unfinished shard stages with more failed rows than `max_failed_fraction` allows."""
    found = []
    for step in plan.steps:
        unfinished = [
            stage
            for stage in step
            if isinstance(stage, ShardStage) and not plan.artifacts[stage.name].committed
        ]
        for stage in unfinished:
            artifact, source = plan.artifacts[stage.name], plan.artifacts[unfinished[0].inputs[0]]
            if artifact.shards.committed() and source.committed:
                count = StageCount(artifact, source.manifest().num_rows)
                count.refresh()
                found += [stage.name] if count.exceeds(plan.config.max_failed_fraction) else []
    return found
