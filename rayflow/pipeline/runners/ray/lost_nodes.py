"""Says that a node was lost, in the job's output and for `rayflow status`."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Mapping
from typing import Any

from rayflow.pipeline.runners.ray.environment import warn

import ray

from rayflow.core.events import with_listeners
from rayflow.pipeline.progress.status_file import note_lost_node
from rayflow.runtime.threads import every
from rayflow.storage.paths import Place

LOOK_S = 5.0
_HOW = {1: "was shut down", 3: "was preempted"}
_IDLE = 4
"""Of Ray's `NodeDeathInfo.Reason`: the autoscaler has given back a node that ran nothing."""


@contextlib.contextmanager
def reporting_lost_nodes(logs: Place) -> Iterator[None]:
    """Report each node that goes while the block runs, once."""
    known = {node["NodeID"] for node in ray.nodes() if not node["Alive"]}

    @with_listeners
    def look() -> None:
        nodes = ray.nodes()
        for node in nodes:
            if not node["Alive"] and node["NodeID"] not in known:
                known.add(node["NodeID"])
                if node.get("DeathReason") != _IDLE:
                    text = _sentence(node, sum(each["Alive"] for each in nodes))
                    warn(text)
                    note_lost_node(logs, text)

    with every(LOOK_S, look, "lost-nodes", rest=50, forgive=(ray.exceptions.RayError, OSError, RuntimeError)):
        yield


def _sentence(node: Mapping[str, Any], left: int) -> str:
    how = _HOW.get(node.get("DeathReason", 0), "was lost")
    return (
        f"Node {node['NodeID'][:8]} ({node['NodeManagerAddress']}) {how}; nodes left: {left}. Committed shards "
        "and checkpoints are kept, and its work in progress is recomputed."
    )
