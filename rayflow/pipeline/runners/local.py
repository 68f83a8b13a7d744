"""The runner for one process."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import ExitStack
from typing import TYPE_CHECKING

from rayflow.config import ComputeOptions, PoolOptions
from rayflow.pipeline.runners.base import Log, Metrics, OnStep, Result
from rayflow.pipeline.runners.bundles import bundles, gather_and_unwind, run_bundle
from rayflow.pipeline.runners.resident import Residents
from rayflow.pipeline.stages.base import ShardStage, ShardWorker
from rayflow.runtime.stderr import libraries_to
from rayflow.storage.bucket.path import Bucket
from rayflow.storage.log_file import LogFile
from rayflow.storage.paths import Place

if TYPE_CHECKING:
    from rayflow.training.job import TrainJob


class LocalRunner:
    """One process, one stage after another, so that one model is in memory at a time.

    With `residents`, the engine and the reward stay loaded for later steps, also after `stop`.
    With `logs`, the libraries' progress bars and warnings go to `driver.log` in that directory.
    """

    def __init__(
        self, compute: ComputeOptions, residents: Residents | None = None, logs: Place | None = None
    ) -> None:
        self._compute, self._logs, self._quiet = compute, logs, ExitStack()
        self._residents = residents or Residents(keeps_models=False)

    def start(self, stages: Sequence[ShardStage]) -> None:
        """Refuse GPUs that are not there."""
        if self._logs is not None:
            self._quiet.enter_context(
                libraries_to(self._quiet.enter_context(LogFile(self._logs / "driver.log")))
            )
        if any(stage.pool.num_gpus for stage in stages):
            from rayflow.runtime.hardware import require_gpus

            require_gpus(1)

    def run_shards(
        self, workers: Sequence[ShardWorker], shards: Sequence[int], check: Callable[[], None]
    ) -> None:
        """Stage by stage; within a stage, `in_flight` shards at once."""
        for worker in workers:
            done = {id(each): each.target.shards.committed() for each in worker.all}
            owners = ((index, *worker.owner(index)) for index in shards)
            left = [index for index, owner, own in owners if owner and own not in done[id(owner)]]
            pending = bundles(worker, left)
            if pending:
                with self._residents.stage(worker):
                    self._residents.run(worker.stage, run_concurrently(worker, pending, check))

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
        """Give standard error back."""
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


async def run_concurrently(worker: ShardWorker, pending: Sequence[range], check: Callable[[], None]) -> None:
    """Each bundle through the worker or its guest, at most `in_flight` at a time."""
    waiting = iter(pending)

    async def take() -> None:
        for bundle in waiting:  # one iterator for all: a bundle is taken once
            await run_bundle(worker, bundle, lambda *_: check())

    await gather_and_unwind(take() for _ in range(min(worker.stage.pool.in_flight, len(pending))))
