"""The numbers that a run on Ray publishes.

A Prometheus server can ask a running job through the metrics endpoint of every Ray node. Counters are
recorded where the work is done, once a shard, so they cost microseconds; a rate is the server's to derive:
`sum by (stage) (rate(ray_rayflow_rows_total[1m]))`, and in the same way tokens, scores and failures. The
acceptance rate is `accepted / visited`. How long the queue before each stage is, and how training goes, the
driver says.

For a round, the label `run` is `NAME/round-2`. Ray derives a histogram's `_sum` from its buckets, so the exact mean
time of a shard is `ray_rayflow_work_seconds_total / ray_rayflow_shard_seconds_count`. The head lists all nodes for
Prometheus in `prom_metrics_service_discovery.json` of its temporary directory.
"""

from __future__ import annotations

import contextlib
from collections import Counter as Tally
from collections.abc import Iterator, Sequence
from functools import cache
from pathlib import Path
from typing import Any

import ray
from ray.util.metrics import Counter, Gauge, Histogram

from rayflow.core.rows import Accepted, Scores
from rayflow.errors import STORAGE_ERRORS
from rayflow.pipeline.run_dir import run_name
from rayflow.pipeline.stages.base import ShardWorker, Work
from rayflow.runtime.threads import every
from rayflow.storage.artifact import PATCH_PREFIX
from rayflow.storage.paths import poll_seconds
from rayflow.training.metrics import Metrics

_TAGS = ("run", "stage")
_SECONDS = [
    *(0.01, 0.02, 0.05, 0.1, 0.15, 0.2, 0.3, 0.5, 0.7, 1, 1.5, 2, 3, 5, 7, 10, 15, 20, 30, 45, 60),
    *(90, 120, 200, 300, 450, 600, 900, 1200, 1800, 2700, 3600),
]
"""Narrow, because Ray exports a histogram's sum from the middles of its buckets. `work_seconds` is the exact sum."""
_QUEUE_S = 5.0
COUNTERS = {
    "rows": "Rows that a stage has finished.",
    "failures": "Rows that a stage could not finish.",
    "tokens": "Tokens that a stage has generated or processed.",
    "scores": "Responses that a reward has scored.",
    "visited": "Candidates that rejection sampling has visited.",
    "accepted": "Candidates that selection has accepted.",
    "work_seconds": "Seconds that workers have spent on shards.",
}

_TRAINING = {
    "step": "Optimizer steps done.",
    "loss": "Loss of the last step.",
    "tokens_per_second": "Response tokens per second of the last step.",
    "rewards/accuracies": "Fraction of the last step's pairs in which the chosen response is ahead.",
}


def append_ray_state(path: Path) -> None:
    """Add the cluster's resources and nodes to the file of a stalled run."""
    with open(path, "a", encoding="utf-8") as file:
        try:
            file.write(f"\nResources of the cluster: {ray.cluster_resources()}\n")
            file.write(f"Not in use: {ray.available_resources()}\n")
            for node in ray.nodes():
                alive = "alive" if node["Alive"] else "DEAD"
                file.write(
                    f"Node {node['NodeID'][:12]} {node['NodeManagerAddress']} {alive} {node['Resources']}\n"
                )
        except (ray.exceptions.RayError, RuntimeError, ConnectionError) as error:
            file.write(f"\nRay does not respond: {error}\n")


@cache
def _counter(name: str) -> Counter:
    """One of this process; Ray adds the processes of a node up. Its exporter appends `_total`."""
    return Counter(f"rayflow_{name}", COUNTERS[name], _TAGS)


@cache
def _seconds() -> Histogram:
    return Histogram("rayflow_shard_seconds", "Time that a worker spent on a shard.", _SECONDS, _TAGS)


@cache
def _gauge(name: str, description: str) -> Gauge:
    return Gauge(f"rayflow_{name}", description, _TAGS)


def record(worker: ShardWorker, work: Work | None) -> None:
    """Count a shard that this process has just committed; None was somebody else's."""
    if work is None:
        return
    tags = tags_of(worker)
    for name, value in (counts(work) | {"work_seconds": work.seconds}).items():
        if value > 0:
            _counter(name).inc(value, tags)
    _seconds().observe(work.seconds, tags)


def counts(work: Work) -> dict[str, float]:
    """What a shard adds to each counter."""
    found: Tally[str] = Tally(rows=len(work.rows), failures=len(work.failures), tokens=work.tokens)
    for row in work.rows:
        if isinstance(row, Scores):
            found["scores"] += len(row.rewards)
        elif isinstance(row, Accepted) and row.acceptance_rate > 0:
            found["accepted"] += len(row.accepted)
            found["visited"] += round(len(row.accepted) / row.acceptance_rate)
    return dict(found)


def tags_of(worker: ShardWorker) -> dict[str, str]:
    """The labels of a stage's numbers."""
    folder = worker.target.folder
    stage = folder.parent if folder.name.startswith(PATCH_PREFIX) else folder
    return {"run": run_name(stage.parent), "stage": worker.stage.name}


@contextlib.contextmanager
def watched_queues(workers: Sequence[ShardWorker]) -> Iterator[None]:
    """Publish, while the block runs, how many shards wait for each stage of a stream or are in it."""
    gauge = _gauge("queue_shards", "Shards that the upstream stage has finished and this one has not.")

    def publish() -> None:
        before = workers[0].target.num_shards
        for worker in workers:
            done = len(worker.target.shards.committed())
            gauge.set(max(0, before - done), tags_of(worker))
            before = done

    publish()
    # Listing very many shards may take a while.
    with every(
        poll_seconds(workers[0].target.folder, _QUEUE_S),
        publish,
        "queues",
        rest=20,
        at_end=True,
        forgive=STORAGE_ERRORS,
    ):
        yield


def record_step(run: str, metrics: Metrics) -> None:
    """Publish the last optimizer step; called on the driver."""
    tags: dict[str, Any] = {"run": run, "stage": "train"}
    for name, description in _TRAINING.items():
        value = metrics.get(name)
        if value is not None:
            _gauge(f"train_{name.replace('/', '_')}", description).set(value, tags)
