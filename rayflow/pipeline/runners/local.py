"""The runner for one process."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import ExitStack, nullcontext
from typing import TYPE_CHECKING

from rayflow.config import ComputeOptions, PoolOptions
from rayflow.core.events import warn
from rayflow.errors import EngineDeadError
from rayflow.pipeline.runners.base import Log, Metrics, OnStep, Result
from rayflow.pipeline.runners.bundles import bundles, gather_and_unwind, run_bundle
from rayflow.pipeline.runners.executors import LOCAL, record_executor
from rayflow.pipeline.runners.resident import Residents
from rayflow.pipeline.runners.stalls import stream_watch
from rayflow.pipeline.stages.base import ShardStage, ShardWorker
from rayflow.runtime.processes import environment, loopback_variables
from rayflow.runtime.stderr import libraries_to
from rayflow.storage.bucket.path import Bucket
from rayflow.storage.log_file import LogFile
from rayflow.storage.paths import Place

if TYPE_CHECKING:
    from rayflow.training.job import TrainJob


class LocalRunner:
    """One process, one stage after another, so that one model works at a time.

    With `residents`, the engine and the reward stay loaded for later steps, also after `stop`.
    With `logs`, the libraries' progress bars and warnings go to `driver.log` in that directory, and a stalled
    stream is stopped.
    """

    def __init__(
        self, compute: ComputeOptions, residents: Residents | None = None, logs: Place | None = None
    ) -> None:
        self._compute, self._logs, self._quiet = compute, logs, ExitStack()
        self._residents = residents or Residents(keeps_models=False)

    def start(self, stages: Sequence[ShardStage]) -> None:
        """Refuse GPUs that are not there."""
        self._quiet.enter_context(environment(loopback_variables()))
        if self._logs is not None:
            if not self._compute.has_runner:  # the stored configuration does not say so
                record_executor(self._logs, LOCAL)
            self._quiet.enter_context(
                libraries_to(self._quiet.enter_context(LogFile(self._logs / "driver.log")))
            )
        if any(stage.pool.num_gpus for stage in stages):
            from rayflow.runtime.hardware import require_gpus

            require_gpus(1)

    def run_shards(
        self, workers: Sequence[ShardWorker], shards: Sequence[int], check: Callable[[], None]
    ) -> None:
        """Stage by stage, except that a stage that only waits for an endpoint runs concurrently with its neighbor."""
        minutes, logs = self._compute.stall_minutes, self._logs
        with nullcontext() if logs is None else stream_watch(workers, minutes, logs):
            for group in _concurrent_groups(workers):
                self._run_with_restarts(group, shards, check)

    def _run_with_restarts(
        self, workers: Sequence[ShardWorker], shards: Sequence[int], check: Callable[[], None]
    ) -> None:
        """An engine has a process of its own, so it can die and be replaced."""
        for _ in range(self._compute.max_restarts):
            try:
                return self._run(workers, shards, check)
            except EngineDeadError as error:
                warn(f"{error} The step resumes with a new engine.")
        return self._run(workers, shards, check)

    def _run(self, workers: Sequence[ShardWorker], shards: Sequence[int], check: Callable[[], None]) -> None:
        left = [_uncommitted(worker, shards) for worker in workers]
        workers = [worker for worker, own in zip(workers, left, strict=True) if own]
        if not workers:
            return
        pending = bundles(workers[0], sorted(set[int]().union(*left)))
        with ExitStack() as loaded:
            for worker in workers:
                loaded.enter_context(self._residents.stage(worker))
            # A model answers on its own event loop only.
            busy = next((each for each in workers if not each.stage.only_waits), workers[0])
            self._residents.run(busy.stage, run_concurrently(workers, pending, check))

    def train(self, job: TrainJob, pool: PoolOptions, max_restarts: int, on_step: OnStep) -> list[Metrics]:
        """A plain training loop in this process; an error ends it, running again resumes it."""
        from rayflow.training.metrics import read_metrics

        with self._residents.training():
            _train(job, on_step)
        return read_metrics(job.metrics_path)

    def beside_trainers(self, work: Callable[[Log], Result], log: Log) -> Result:
        """In this process."""
        return work(log)

    def release(self) -> None:
        """Close the resident engine and reward."""
        self._residents.close()

    def stop(self) -> None:
        """Restore standard error and the environment."""
        self._quiet.close()


def _train(job: TrainJob, on_step: OnStep) -> None:
    from rayflow.training.backends.single import PlainBackend
    from rayflow.training.bucket_checkpoints import BucketStore
    from rayflow.training.checkpoints import FolderStore, refuse_others
    from rayflow.training.loop import train

    folder, keep, backend = job.output_dir / "checkpoints", job.options.keep_checkpoints, PlainBackend()
    refuse_others(folder, "checkpoint_*", "ray")
    store = BucketStore(folder, keep, backend) if isinstance(folder, Bucket) else FolderStore(folder, keep)
    train(job, backend, store, on_step)


def _concurrent_groups(workers: Sequence[ShardWorker]) -> list[list[ShardWorker]]:
    """Split a stream into consecutive stages, of which at most one computes in this process."""
    groups: list[list[ShardWorker]] = []
    for worker in workers:
        if groups and (worker.stage.only_waits or all(each.stage.only_waits for each in groups[-1])):
            groups[-1].append(worker)
        else:
            groups.append([worker])
    return groups


def _uncommitted(worker: ShardWorker, shards: Sequence[int]) -> set[int]:
    done = {id(each): each.target.shards.committed() for each in worker.all}
    owners = ((index, *worker.owner(index)) for index in shards)
    return {index for index, owner, own in owners if owner and own not in done[id(owner)]}


async def run_concurrently(
    workers: Sequence[ShardWorker], pending: Sequence[range], check: Callable[[], None]
) -> None:
    """Pass each bundle through one stage after another, with at most `in_flight` bundles in each stage."""
    queues = [asyncio.Queue[range]() for _ in range(len(workers) + 1)]
    for bundle in pending:
        queues[0].put_nowait(bundle)
    turns = [
        iter(pending) for _ in workers
    ]  # shared by a stage's tasks, which together take every bundle once

    async def take(place: int) -> None:
        for _ in turns[place]:
            bundle = await queues[place].get()
            await run_bundle(workers[place], bundle, lambda *_: check())
            queues[place + 1].put_nowait(bundle)

    await gather_and_unwind(
        take(place)
        for place, worker in enumerate(workers)
        for _ in range(min(worker.stage.pool.in_flight, len(pending)))
    )
