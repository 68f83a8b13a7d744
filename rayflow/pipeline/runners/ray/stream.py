"""Shard stages on Ray Data.

Consecutive shard stages are one Ray Data pipeline: actor pools for models, tasks for the rest. What flows
through Ray are shard numbers; the columns are read from and committed to storage by the workers. So the
object store stays empty, a stage starts on a shard as soon as the one before it has committed it, and a lost
worker costs the shards that it held.

On a laptop a sampler has every core busy. A scorer with a thread of its own would take one from it half of
the time, for which the sampler's other threads wait as well, and would be alone on one core when the sampler
is done. So workers that ask for less than a core compute on all idle cores, behind the others.
The only worker of a step takes all cores too.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import re
import secrets
import socket
import sys
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from rayflow.pipeline.runners.ray.environment import warn, work_in

import numpy as np
import ray

from rayflow import errors
from rayflow.config import PoolOptions
from rayflow.config.run import WorkerRange
from rayflow.core.formatting import count
from rayflow.errors import EngineDeadError, RayflowError, StageError
from rayflow.pipeline.runners.base import Log, Result
from rayflow.pipeline.runners.bundles import bundles, count_own, fair_share, run_bundle
from rayflow.pipeline.runners.ray.autoscaling import without_resource_requests
from rayflow.pipeline.runners.ray.heartbeat import (
    count_failed_start,
    forget_failed_starts,
    heartbeats,
    interval_for,
    listening,
)
from rayflow.pipeline.runners.ray.monitor import append_ray_state, record, watched_queues
from rayflow.pipeline.runners.ray.restarts import MachineLostError, Restarts, without_lost_machines
from rayflow.pipeline.runners.stalls import stream_watch
from rayflow.pipeline.stages.base import ShardWorker
from rayflow.redaction import redact_streams
from rayflow.runtime.hardware import compute_on_all_cores, cores_to_share, gpu_to_itself, hide_gpus
from rayflow.runtime.hidden_packages import hide_broken_packages
from rayflow.runtime.main_memory import rare_garbage_collection
from rayflow.runtime.secrets import unseal
from rayflow.runtime.waiting import notify
from rayflow.storage.bucket.path import Bucket
from rayflow.storage.log_file import LogFile
from rayflow.storage.notices import publish_notices
from rayflow.storage.paths import Place

Batch = dict[str, np.ndarray]
_MAX_THREADS = 16


REFUSALS = (errors.ConfigError, errors.DataError, errors.ModelError, errors.MissingPackageError)
"""What no further try changes, unlike an engine that did not start, for want of memory or a port."""


class ShardActor:
    """Holds a stage's model, and takes several shards at once into it."""

    def __init__(
        self, worker: ShardWorker, restarts: Restarts, folder: str, alone: bool, channel: str
    ) -> None:
        self._loaded = False
        unseal()  # a bucket's credentials may be among the secrets
        # Two machines may have a process of this number. In a bucket one's log would replace the other's.
        host = f"{socket.gethostname()}-" if isinstance(restarts.logs, Bucket) else ""
        self._log = LogFile(restarts.logs / f"{worker.stage.name}-{host}{os.getpid()}.log")
        log_to(self._log.__enter__())  # until the process ends
        publish_notices(restarts.logs)
        self._refused: Exception | None = None
        try:
            restarts.count(worker.stage.name)
        except StageError as error:
            # Raised here, it would only make Ray Data start another actor, whose losses are counted from none.
            self._refused = error
            return
        _begin(worker, folder)
        self._worker, self._alone = worker, alone
        self._behind = leaves_cores_to_others(worker.stage.pool) and not worker.stage.only_waits
        try:
            with gpu_to_itself(worker.stage.pool.num_gpus), rare_garbage_collection():
                worker.setup()
        except REFUSALS as error:
            # It would be the same in every further try: the first shard says so, and ends the run.
            self._refused = error
        except Exception as error:
            # Ray Data has one budget for all pools of a stream: that of the largest.
            allowed = failed_starts_allowed(worker.stage.pool, restarts.limit)
            if count_failed_start(channel, worker.stage.name) <= allowed:
                raise
            self._refused = error
        else:
            self._loaded = True
            forget_failed_starts(channel, worker.stage.name)
            self._ends = contextlib.ExitStack()  # until the process ends
            self._ends.enter_context(heartbeats(channel, interval_for(worker.stage.pool.most_workers)))
        finally:
            self._log.send()

    async def __call__(self, batch: Batch) -> Batch:
        """Commit the shards of `batch`, and hand their numbers on."""
        if self._refused is not None:
            raise self._refused
        if self._behind:
            leave_cores_to_others()
        elif self._alone:
            compute_on_all_cores()
        try:
            for bundle in _bundles_of(batch):
                await run_bundle(self._worker, bundle, record)
        except EngineDeadError as error:
            # An actor whose engine died would go on failing every shard. Ending the process makes Ray start
            # a fresh one and give it the same shards again.
            logging.getLogger(__name__).error("%s Ending this worker.", error)
            self._log.send()
            os._exit(1)
        except Exception:
            self._log.send()
            raise
        return batch

    def __del__(self) -> None:
        """Ray Data's only hook for the end of an actor. A killed actor does not reach it."""
        if self._loaded:
            self._worker.stage.close()


def failed_starts_allowed(pool: PoolOptions, max_restarts: int) -> int:
    """Starts in a row that may fail in a pool: all its workers may fail together, as when the Hub is down."""
    return max_restarts * pool.most_workers


def run_task(batch: Batch, worker: ShardWorker, folder: str) -> Batch:
    """Commit the shards of `batch` in a stage that holds nothing."""
    _begin(worker, folder)
    worker.setup()
    for bundle in _bundles_of(batch):
        asyncio.run(run_bundle(worker, bundle, record))
    return batch


def run_whole(work: Callable[[Log], Result], logs: Place, folder: str) -> Result:
    """A task without shards or GPUs, whose progress goes to the driver as notices."""
    hide_broken_packages()
    work_in(folder)
    unseal()
    redact_streams()
    hide_gpus()
    publish_notices(logs)
    import torch

    # Ray gives a task one thread. The node's other workers wait for this one.
    torch.set_num_threads(min(_MAX_THREADS, os.cpu_count() or 1))
    return work(notify)


def _bundles_of(batch: Batch) -> list[range]:
    return [range(start, stop) for start, stop in zip(batch["shard"], batch["stop"], strict=True)]


def _begin(worker: ShardWorker, folder: str) -> None:
    """What a process does before anything else; `folder` is the command's."""
    hide_broken_packages()
    work_in(folder)
    unseal()
    redact_streams()  # until the process ends
    if not worker.stage.pool.num_gpus:
        hide_gpus()


@dataclass(frozen=True)
class StreamOptions:
    """How a stream is run.

    Attributes:
        logs: folder for what the workers print.
        max_restarts: how often each actor may lose its process before the stream fails (see `restarts`); and how
            often each may fail to start.
        stall_minutes: without a token, a row or a shard, after which the stream is ended; 0: never.
    """

    logs: Place
    max_restarts: int = 3
    stall_minutes: float = 0.0


def run_stream(
    workers: Sequence[ShardWorker], shards: Sequence[int], options: StreamOptions, check: Callable[[], None]
) -> None:
    """Run the stages of one stream on these shards.

    Args:
        workers: one per stage, in order.
        shards: indices that at least one stage lacks.
        options: logs and restarts.
        check: called after every shard; raises to stop.

    Raises:
        RayflowError: what a worker raised, or StageError for workers that Ray could not keep alive.
    """

    def run(left: Sequence[int]) -> None:
        with without_lost_machines(workers, options.logs):
            _run_pipeline(workers, left, options, check)

    until_committed(workers, shards, run)


def until_committed(
    workers: Sequence[ShardWorker], shards: Sequence[int], run: Callable[[Sequence[int]], None]
) -> None:
    """Call `run` with the shards, and again with those that are left whenever it has waited for a lost node."""
    left = list(shards)
    while True:
        try:
            return run(left)
        except MachineLostError:
            done = set.intersection(*(worker.target.shards.committed() for worker in workers))
            left = [index for index in left if index not in done]
            warn(
                "a node was lost and not replaced: the remaining workers take over the rest "
                f"({count(len(left), 'shard')})."
            )


def configure_ray_data(pools: Sequence[PoolOptions], max_restarts: int) -> None:
    """For the next dataset, which has these actor pools."""
    context = ray.data.DataContext.get_current()
    context.enable_progress_bars = False
    context.print_on_execution_start = False
    # Ray Data would end a stream after 30 minutes without a finished shard. The stall watch sees tokens, too.
    context.execution_no_progress_timeout_s = -1
    budgets = (failed_starts_allowed(pool, max_restarts) for pool in pools)
    context.max_consecutive_actor_init_deaths = max(budgets, default=0)


def _run_pipeline(
    workers: Sequence[ShardWorker], shards: Sequence[int], options: StreamOptions, check: Callable[[], None]
) -> None:
    pools = [worker.stage.pool for worker in workers if worker.stage.actor]
    configure_ray_data(pools, options.max_restarts)
    pending = bundles(workers[0], shards)
    items = [{"shard": bundle.start, "stop": bundle.stop} for bundle in pending]
    data = ray.data.from_items(items, override_num_blocks=len(items))
    alone, channel = is_one_cpu_worker(pools), secrets.token_hex(8)
    for worker in workers:
        data = _add(data, worker, options, alone, channel, count_own(workers[0], pending), len(pending))
    try:
        with watched(workers, options, channel), without_resource_requests(pools):
            for _ in data.iter_batches(batch_size=1, prefetch_batches=0):
                check()
    except (ray.exceptions.RayError, RuntimeError) as error:
        raise explain(error, workers, options.logs) from error


@contextlib.contextmanager
def watched(workers: Sequence[ShardWorker], options: StreamOptions, channel: str) -> Iterator[None]:
    """Around a stream: collect its heartbeats, publish its queue lengths, and end it if it stalls."""
    with (
        listening(channel),
        watched_queues(workers),
        stream_watch(workers, options.stall_minutes, options.logs, append_ray_state),
    ):
        yield


def _add(
    data: ray.data.Dataset,
    worker: ShardWorker,
    options: StreamOptions,
    alone: bool,
    channel: str,
    num_bundles: int,
    all_bundles: int,
) -> ray.data.Dataset:
    stage = worker.stage
    pool = stage.pool
    resources = resources_of(pool)
    if not stage.actor:
        given = {"worker": worker, "folder": os.getcwd()}
        # A task reserves a fraction of a CPU, and each concurrent one starts a process with all its imports.
        cores = max(1, int(ray.cluster_resources().get("CPU", 1)), pool.most_workers)
        return data.map_batches(
            run_task,
            batch_size=1,
            compute=ray.data.TaskPoolStrategy(size=min(cores, all_bundles)),
            fn_kwargs=given,
            **resources,
        )
    share = fair_share(pool, num_bundles)
    # An actor that gets no shard would still load its model, and make an autoscaler start a node.
    size = min(pool.num_workers, all_bundles) if isinstance(pool.num_workers, int) else pool.num_workers
    return data.map_batches(
        ShardActor,
        batch_size=1,
        compute=actor_strategy(size, pool.in_flight, share),
        fn_constructor_kwargs={
            "worker": worker,
            "restarts": Restarts(options.logs, options.max_restarts),
            "folder": os.getcwd(),
            "alone": alone,
            "channel": channel,
        },
        # As is by default; but an argument that tasks do not have keeps Ray Data from running the tasks before an
        # actor inside of it, where they would hold up its other shards.
        max_restarts=-1,
        **resources,
    )


def resources_of(pool: PoolOptions) -> dict[str, Any]:
    """Ray's arguments for one worker."""
    custom = {"resources": dict(pool.resources)} if pool.resources else {}
    return {"num_cpus": pool.num_cpus, "num_gpus": pool.num_gpus, **custom}


def actor_strategy(workers: int | WorkerRange, in_flight: int, share: float) -> ray.data.ActorPoolStrategy:
    """An actor pool in which each worker holds at most `share` bundles."""
    return ray.data.ActorPoolStrategy(
        max_concurrent_calls_per_actor=min(in_flight, share), **_pool_size(workers, in_flight, share)
    )


def _pool_size(workers: int | WorkerRange, in_flight: int, share: float) -> dict[str, int]:
    """Size and queue of an actor pool."""
    if isinstance(workers, int):
        # One more than can run, so that the next shard is already there when one ends.
        return {"size": workers, "max_tasks_in_flight_per_actor": min(in_flight + 1, share)}
    # Ray Data grows a pool once 1.75 times as many shards are at its actors as can run: let them queue there.
    return {
        "min_size": workers.min,
        "max_size": workers.max,
        "max_tasks_in_flight_per_actor": 2 * in_flight,
    }


def explain(error: BaseException, workers: Sequence[ShardWorker], logs: Place) -> RayflowError:
    """The error that a person can act on, out of Ray's wrappings around it.

    Causes do not survive the way from a worker to the driver; its printed traceback does.
    """
    ours = re.findall(
        r"^rayflow\.errors\.(\w+): (.*?)(?=\n\n|\n\x1b|\Z)", str(error), re.MULTILINE | re.DOTALL
    )
    if ours:
        name, text = ours[-1]
        return getattr(errors, name)(text.strip())
    names = ", ".join(worker.stage.name for worker in workers)
    said = [line for line in str(error).splitlines() if re.match(r"[\w.]*(Error|Exception)\b.*: ", line)]
    last = (said or str(error).strip().splitlines() or [repr(error)])[-1][:300]
    return StageError(
        f"A worker of {names} failed: {last}\nIts log is in {logs}. Finished shards are kept; run again to resume."
    )


def log_to(path: Path) -> None:
    """Send what this process, and every process it starts, prints to a file of the run."""
    path.parent.mkdir(parents=True, exist_ok=True)
    with open(path, "ab", buffering=0) as file:
        sys.stdout.flush()
        sys.stderr.flush()
        os.dup2(file.fileno(), 1)
        os.dup2(file.fileno(), 2)


def leaves_cores_to_others(pool: PoolOptions) -> bool:
    """Whether the workers of a pool leave the cores to others first."""
    small = pool.num_cpus < 1 and not pool.num_gpus
    return small and hasattr(os, "SCHED_IDLE") and bool(cores_to_share())


def leave_cores_to_others() -> None:
    """The calling thread, and those that it starts from now on, run where nobody else wants the core.

    torch, if it is loaded, then computes on all of them: Ray allows an actor of its size one thread. Nothing is
    done where the machine does not let a process choose.
    """
    if os.sched_getscheduler(0) == os.SCHED_IDLE:
        return
    try:
        os.sched_setscheduler(0, os.SCHED_IDLE, os.sched_param(0))
    except OSError:
        return
    compute_on_all_cores()


def is_one_cpu_worker(pools: Sequence[PoolOptions]) -> bool:
    """Whether the pools of a step are one worker without a GPU, beside which a laptop's other cores would idle."""
    return sum(pool.most_workers for pool in pools) == 1 and not any(pool.num_gpus for pool in pools)
