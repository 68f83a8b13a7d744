"""The plan from which `tables.read_tables` reads a run that is running or was interrupted."""

from __future__ import annotations

import warnings
from dataclasses import dataclass, field
from functools import cached_property

from rayflow.errors import ArtifactError
from rayflow.pipeline.plan import Plan
from rayflow.storage.artifact import Artifact, as_written
from rayflow.storage.snapshot import Snapshot

_STAGES = {"candidates": ("sample", "score", "select"), "pairs": ("pair", "sample", "score", "select")}
"""What each table is read from besides the prompts. The first decides which shards it has."""


class UnfinishedRunWarning(UserWarning):
    """A table holds only the rows that are stored so far."""


@dataclass(frozen=True)
class _SnapshotPlan(Plan):
    snapshots: dict[str, Artifact] = field(default_factory=dict)

    @cached_property
    def artifacts(self) -> dict[str, Artifact]:
        return self.snapshots


def stored_so_far(plan: Plan, table: str) -> Plan:
    """The plan itself if a table is complete, or else one with the shards that are committed now.

    Raises:
        ArtifactError: there is no such shard yet.
    """
    names = [name for name in _STAGES.get(table, ()) if name in plan.stages]
    if not names or names[0] != _STAGES[table][0]:
        return plan  # `read_tables` says what is wrong
    artifacts = {name: as_written(artifact) for name, artifact in plan.artifacts.items()}
    draws = [name for name, stage in plan.stages.items() if stage.amends in names]
    unfinished = [name for name in (*names, *draws) if not artifacts[name].committed]
    if not unfinished:
        return plan
    # The last stage is listed first: whatever it has, the stages before it have by the time they are listed.
    stored = {
        name: artifacts[name].shards.committed() for name in reversed(plan.stages) if name in (*names, *draws)
    }
    indices, first = sorted(stored[names[0]]), artifacts[names[0]]
    if not indices:
        raise ArtifactError(f"Stage {first.folder} is not finished, and has stored no {table} yet.")
    # A further draw counts once it is scored too; else a prompt would have more responses than rewards.
    scored = {
        name: stored[name] & stored.get(name.replace("resample", "rescore"), stored[name]) for name in draws
    }
    for name in ("prompts", *(name for name in names if stored[name])):
        own = [draw for draw in draws if plan.stages[draw].amends == name]
        amendments = (
            {i: [artifacts[draw] for draw in own if i in scored[draw]] for i in indices} if own else {}
        )
        artifacts[name] = Snapshot(artifacts[name], indices, amendments)
    artifacts |= {draw: Snapshot(artifacts[draw], (), {}) for draw in draws}
    if partial := [name for name in unfinished if stored[name] or name in draws]:
        done = ", ".join(
            f"{name} has {len(stored[name]):,} of {first.num_shards:,} shards" for name in partial
        )
        message = (
            f"{plan.config.root} is not finished ({done}): these are the {table} that are stored so far."
        )
        warnings.warn(message, UnfinishedRunWarning, stacklevel=4)
    return _SnapshotPlan(plan.config, plan.steps, plan.method, snapshots=artifacts)
