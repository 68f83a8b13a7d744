"""A run on Ray, watched: the numbers that it publishes, and the end of a run in which nothing is finished any more.

A lost machine can leave Ray waiting for resources that will not come back. Nobody sees that at night, so a
step that gets no token, row or training step done for `compute.stall_minutes` is ended with an error that says so;
what was finished is kept, and running again goes on.

A Prometheus server can ask a running job through the metrics endpoint of every Ray node. Counters are
recorded where the work is done, once a shard, so they cost microseconds; a rate is the server's to derive:
`sum by (stage) (rate(ray_rayflow_rows_total[1m]))`, and in the same way tokens, scores and failures. The
acceptance rate is `accepted / visited`. How long the queue before each stage is, and how training goes, the
driver says.
"""

from __future__ import annotations

import contextlib
import faulthandler
import itertools
import threading
import time
import warnings
from collections import Counter as Tally
from collections.abc import Callable, Hashable, Iterator, Sequence
from functools import cache
from pathlib import Path
from typing import Any

import ray
from ray.util.metrics import Counter, Gauge, Histogram

from rayflow.core.rows import Accepted, Scores
from rayflow.errors import STORAGE_ERRORS, StageError
from rayflow.pipeline.progress.workers import HEARTBEATS
from rayflow.pipeline.run_dir import run_name
from rayflow.pipeline.stages.base import ShardWorker, Work
from rayflow.runtime.signals import interrupt_main_thread
from rayflow.runtime.threads import every
from rayflow.storage.artifact import PATCH_PREFIX
from rayflow.storage.log_file import LogFile
from rayflow.storage.paths import Place, poll_seconds
from rayflow.training.metrics import Metrics

_POLL_S = 30.0
_ASK_RAY_S = 20.0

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


@contextlib.contextmanager
def stall_watch(
    minutes: float, progress: Callable[[], Hashable], state: Callable[[], str], logs: Place
) -> Iterator[None]:
    """End the block when it makes no progress.

    Args:
        minutes: without progress, after which it is ended; 0 never ends it.
        progress: changes whenever something was finished.
        state: what is being done, in a first line for the error, and how far it is, for the file.
        logs: folder for the state that is written down.

    Raises:
        StageError: nothing was finished for so long; it names the file with the state.
    """
    stop = threading.Event()
    stalled: list[tuple[str, str]] = []

    def end() -> None:
        stalled.append(_state_of(state, minutes, logs))
        if not stop.is_set() and not interrupt_main_thread():
            warnings.warn(
                f"{_said(stalled[0], minutes)} It cannot be stopped automatically: stop it manually.",
                stacklevel=2,
            )

    thread = threading.Thread(
        target=_watch, args=(minutes, progress, stop, end), daemon=True, name="stall-watch"
    )
    if minutes:
        thread.start()
    try:
        yield
    except KeyboardInterrupt as error:
        if not stalled:
            raise
        raise StageError(
            f"{_said(stalled[0], minutes)} The run was stopped. A common cause is a lost node whose workers fit "
            "on no other node. Finished shards are kept; run again when resources are available. If loading a "
            "model or a single reward call takes longer than that, raise compute.stall_minutes."
        ) from error
    finally:
        stop.set()


def _state_of(state: Callable[[], str], minutes: float, logs: Place) -> tuple[str, str]:
    """The first line of what is being done, and where the rest is; the run is ended, whatever cannot be written."""
    try:
        what = state()
        return what.splitlines()[0], f"is in {_write_state(what, minutes, logs)}"
    except STORAGE_ERRORS as error:
        return "the run", f"could not be saved ({error})"


def _watch(
    minutes: float, progress: Callable[[], Hashable], stop: threading.Event, end: Callable[[], None]
) -> None:
    """Call `end` once nothing has changed for so long."""
    seen: Hashable = None
    since = time.monotonic()
    while not stop.wait(min(_POLL_S, 60 * minutes / 4)):
        now = seen
        # Storage that does not answer has made no progress either.
        with contextlib.suppress(*STORAGE_ERRORS):
            now = progress()
        if now != seen:
            seen, since = now, time.monotonic()
        elif time.monotonic() - since > 60 * minutes:
            end()
            return


def _said(stalled: tuple[str, str], minutes: float) -> str:
    what, told = stalled
    return (
        f"{what}: nothing was finished for {minutes:g} minutes. The state of Ray's resources and pending work "
        f"{told}."
    )


def signs_of_life(workers: Sequence[ShardWorker]) -> tuple[int, int]:
    """What changes as long as a stream gets anything done: its committed shards, and its workers' tokens and rows."""
    shards = sum(len(each.target.shards.committed()) for worker in workers for each in worker.all)
    return shards, HEARTBEATS.signs_of_life()


def stream_state(workers: Sequence[ShardWorker]) -> str:
    """A heading, and a line for every stage: how far it is and what it asks for."""
    lines = [", ".join(worker.stage.name for worker in workers)]
    for worker in itertools.chain.from_iterable(each.all for each in workers):
        pool, pending = worker.stage.pool, worker.target.pending_shards()
        held = f"{pool.num_workers} workers" if worker.stage.actor else "tasks"
        lines.append(
            f"  {worker.stage.name}: {len(pending)} of {worker.target.num_shards} shards pending "
            f"{pending[:20]}; {held} of {pool.num_cpus:g} CPU and {pool.num_gpus:g} GPU each"
        )
    return "\n".join(lines)


def _write_state(what: str, minutes: float, logs: Place) -> Place:
    """A file with all that is known.

    First what cannot hang, then what Ray says, if it answers.
    """
    path = logs / f"stall-{time.strftime('%Y%m%dT%H%M%SZ', time.gmtime())}.txt"
    with LogFile(path) as log:
        with open(log, "w", encoding="utf-8") as file:
            file.write(
                f"Nothing was finished for {minutes:g} minutes.\n\n{what}\n\nThreads of this process:\n"
            )
            file.flush()
            faulthandler.dump_traceback(file)
        asking = threading.Thread(target=_append_ray_state, args=(log,), daemon=True)
        asking.start()
        asking.join(_ASK_RAY_S)
    return path


def _append_ray_state(path: Path) -> None:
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
