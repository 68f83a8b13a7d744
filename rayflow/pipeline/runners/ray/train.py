"""Training on a Ray cluster: Ray Train starts and restarts the workers, DeepSpeed splits the model's state.

Every worker runs the same `training.loop`. A lost worker restarts the group from the last checkpoint with the
loss history that an undisturbed run would have had; so does running the driver again with the same name and
storage path, also with another number of workers. Where a machine is lost and no other comes, the group goes on with
the workers that are left, and with all again, at a checkpoint, once there is room for them.

Checkpoints are written where they stay, in storage that all machines see: each worker's files, moved into one
folder. Ray Train would copy them from each machine's own disk, which a large model's optimizer state may not
fit on. Those in a bucket are `BucketStore`'s: Ray Train would reach it with another client and other credentials.
"""

from __future__ import annotations

import contextlib
import gc
import logging
import os
import signal
import tempfile
import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from rayflow.pipeline.runners.ray.environment import work_in

from rayflow.errors import (
    STORAGE_ERRORS,
    BudgetError,
    ConfigError,
    DataError,
    DivergedError,
    MissingPackageError,
    ModelError,
    RayflowError,
    StageError,
)
from rayflow.pipeline.runners.ray.checkpoints import (
    POLL_S,
    PREFIX,
    GrowingStore,
    MoreRoomError,
    RayStore,
)
from rayflow.pipeline.runners.ray.elastic import workers_to_resume_on
from rayflow.pipeline.runners.ray.heartbeat import TRAINING, heartbeats
from rayflow.pipeline.runners.ray.nodes import (
    is_any_lost,
    machines,
    room_for,
)
from rayflow.redaction import redact_streams
from rayflow.runtime.hardware import NO_GPUS, compute_on_all_cores
from rayflow.runtime.hidden_packages import hide_broken_packages
from rayflow.runtime.main_memory import rare_garbage_collection
from rayflow.runtime.secrets import unseal
from rayflow.runtime.threads import every
from rayflow.storage.bucket.path import Bucket
from rayflow.storage.log_file import LogFile
from rayflow.storage.paths import Place, as_place, delete, poll_seconds
from rayflow.training.bucket_checkpoints import BucketStore
from rayflow.training.metrics import Metrics, MetricsTail, read_metrics
from rayflow.training.out_of_memory import GpuMemoryError
from rayflow.training.overshoot import OvershootError

if TYPE_CHECKING:
    from rayflow.training.job import TrainJob


_TIMEOUT_S = 1800


@dataclass(frozen=True)
class TrainCompute:
    """Where training runs: never part of the result's identity.

    Attributes:
        num_workers: processes; each holds a copy of the weights under ZeRO-1 and 2.
        resources_per_worker: Ray resources, for instance {"CPU": 4, "GPU": 1}. The workers also need what
            Ray Train's controller takes, which is nothing by default.
        use_gpu: one GPU per worker and NCCL; otherwise gloo.
        max_failures: restarts from the last checkpoint before the stage gives up; a lost machine does not count.
        patience_s: how long a lost machine is waited for before training goes on without it, at least.
        timeout_s: how long a collective waits for a worker that does not come. DeepSpeed's own process groups are
            clones with torch's default.
    """

    num_workers: int = 1
    resources_per_worker: dict[str, float] = field(default_factory=lambda: {"CPU": 1})
    use_gpu: bool = False
    max_failures: int = 3
    patience_s: float = 300.0
    timeout_s: int = _TIMEOUT_S


@dataclass(frozen=True)
class TrainResult:
    """What came out.

    Attributes:
        metrics_history: one entry per optimizer step, from the first, restarts included.
        model_dir: the trained model folder.
        num_restarts: how often the workers were started again during this call.
    """

    metrics_history: list[Metrics]
    model_dir: Place
    num_restarts: int


def train_with_ray(
    job: TrainJob,
    compute: TrainCompute,
    name: str,
    storage_path: str | Place,
    on_progress: Callable[[Metrics], None] | None = None,
) -> TrainResult:
    """Train on the cluster that the caller has connected to (`ray.init`).

    Args:
        job: what is trained on what; its paths are seen by all machines.
        compute: workers and resources.
        name: of the run in the storage; the same name and path continue an unfinished run.
        storage_path: folder that all machines see, for the checkpoints.
        on_progress: called in a thread of the driver with each step's metrics, soon after the step.

    Raises:
        StageError: the workers failed more often than `max_failures`, or all tries met the same error.
    """
    starts = _starts_path(job)
    before = _count_lines(starts)
    with (
        LogFile(_logs(job) / "driver.log") as log,
        _quiet_driver(log),
        _tail_metrics(job.metrics_path, on_progress),
    ):
        _fit(job, compute, name, str(storage_path))
    return TrainResult(
        metrics_history=read_metrics(job.metrics_path),
        model_dir=job.model_dir,
        num_restarts=_count_lines(starts) - before - 1,
    )


def _fit(job: TrainJob, compute: TrainCompute, name: str, storage_path: str) -> None:
    """Train; start again after failures, as long as they are few."""
    import ray.train

    failures, num_workers, at_least = 0, compute.num_workers, 1
    if job.memory_limit and job.memory_limit.num_workers < num_workers:  # a node may still be missing
        num_workers = _workers_with_room(job, compute, at_least)
    while True:
        there = machines()
        delete(_hosts_path(job))
        _placement_group_path(job).unlink(missing_ok=True)
        try:
            return _fit_once(job, compute, num_workers, name, storage_path)
        except ray.train.TrainingFailedError as error:
            _remove_placement_group(job)
            cause = _cause(error)
            if isinstance(cause, GpuMemoryError) and not cause.smaller and num_workers < compute.num_workers:
                at_least = num_workers + 1  # too few workers are left, and no setting makes up for that
            elif not isinstance(cause, MoreRoomError):
                is_final = isinstance(cause, _FINAL)
                failures += not is_final and not is_any_lost(_hosts(job, num_workers) or there)
                if is_final or failures > compute.max_failures:
                    raise _explain(error, job) from error
        num_workers = _workers_with_room(job, compute, at_least)


def _workers_with_room(job: TrainJob, compute: TrainCompute, at_least: int) -> int:
    """All that were asked for, or those that are left where no other machine comes (see `elastic`)."""
    if job.options.optimizer == "adafactor":  # its state cannot be split anew
        return compute.num_workers
    available = partial(room_for, compute.num_workers, compute.resources_per_worker, compute.patience_s)
    return workers_to_resume_on(job, compute.num_workers, available, at_least)


def _fit_once(job: TrainJob, compute: TrainCompute, num_workers: int, name: str, storage_path: str) -> None:
    import ray.train
    from ray.train.torch import TorchTrainer

    from rayflow.pipeline.runners.ray.torch_backend import LoopbackTorchConfig

    checkpoints = as_place(storage_path) / name
    if isinstance(checkpoints, Bucket):  # Ray Train asks for a folder all the same, and leaves a mark in it
        storage_path = os.path.join(tempfile.gettempdir(), f"rayflow-train-{os.getuid()}")
    else:
        RayStore(checkpoints).mend_list()
    missing = (compute.num_workers - num_workers, compute.resources_per_worker)
    trainer = TorchTrainer(
        _worker,
        train_loop_config={"job": job, "checkpoints": checkpoints, "missing": missing, "folder": os.getcwd()},
        torch_config=LoopbackTorchConfig(
            backend="nccl" if compute.use_gpu else "gloo", timeout_s=compute.timeout_s
        ),
        scaling_config=ray.train.ScalingConfig(
            num_workers=num_workers,
            use_gpu=compute.use_gpu,
            resources_per_worker=compute.resources_per_worker,
        ),
        run_config=ray.train.RunConfig(
            name=name,
            storage_path=storage_path,
            failure_config=ray.train.FailureConfig(max_failures=0, max_preemption_failures=0),  # see `_fit`
            checkpoint_config=ray.train.CheckpointConfig(num_to_keep=job.options.keep_checkpoints),
            # Ray Train looks for GPUs before our code runs, and CUDA then keeps what it has seen.
            worker_runtime_env={} if compute.use_gpu else {"env_vars": NO_GPUS},
        ),
    )
    before = signal.getsignal(signal.SIGINT)
    try:
        trainer.fit()
    except SystemExit as error:  # Ray Train answers Ctrl-C with an end of the process that looks like success
        raise KeyboardInterrupt from error
    finally:
        if threading.current_thread() is threading.main_thread():
            # Ray Train leaves its own, which only this training understands.
            signal.signal(signal.SIGINT, before)


def _worker(config: dict[str, Any]) -> None:
    """What each worker runs; Ray Train has made the process group."""
    import ray.train

    hide_broken_packages()
    with rare_garbage_collection():
        from rayflow.training.backends.deepspeed import DeepSpeedBackend, import_deepspeed, logs_to
        from rayflow.training.loop import train

        import_deepspeed()
        # DeepSpeed collects garbage several times while it starts, which would visit all imported modules.
        gc.freeze()
    work_in(config["folder"])
    unseal()  # a reward that chooses the checkpoint may need a token
    redact_streams()  # until the process ends
    job: TrainJob = config["job"]
    rank = ray.train.get_context().get_world_rank()
    if rank == 0:
        with LogFile(_starts_path(job)) as starts, starts.open("a") as file:
            file.write("start\n")
        _record_placement_group(job)
    _hosts_path(job).mkdir(parents=True, exist_ok=True)
    (_hosts_path(job) / str(rank)).write_text(ray.get_runtime_context().get_node_id())
    backend, folder = DeepSpeedBackend(), config["checkpoints"]
    if backend.world_size == 1 and not ray.get_gpu_ids():
        compute_on_all_cores()
    keep = job.options.keep_checkpoints
    store = BucketStore(folder, keep, backend, PREFIX) if isinstance(folder, Bucket) else RayStore(folder)
    with LogFile(_logs(job) / f"worker-{rank}.log") as log, logs_to(log), heartbeats(TRAINING, with_io=True):
        train(job, backend, GrowingStore(store, *config["missing"]))


_FINAL = (BudgetError, ConfigError, DataError, DivergedError, MissingPackageError, ModelError, OvershootError)
"""What no further try changes."""


def _cause(error: Exception) -> Exception | None:
    """What one of our own workers raised; None for a worker that was lost, or an error of a library."""
    failures: dict[int, Exception] = getattr(error, "worker_failures", {})
    causes = (getattr(each, "_base_exc", each) for each in failures.values())  # Ray Train wraps them
    return next((each for each in causes if isinstance(each, (RayflowError, MoreRoomError))), None)


def _explain(error: Exception, job: TrainJob) -> RayflowError:
    """Our own error if a worker raised one, else one that says where to look."""
    cause = _cause(error)
    if isinstance(cause, RayflowError):
        return cause
    last = str(error).strip().splitlines()[-1]
    return StageError(f"Training failed and the restarts are used up: {last} (logs: {_logs(job)}).")


def _logs(job: TrainJob) -> Place:
    return as_place(job.output_dir) / "logs"


def _starts_path(job: TrainJob) -> Place:
    return _logs(job) / "starts.txt"


def _placement_group_path(job: TrainJob) -> Place:
    return _logs(job) / "placement-group.txt"


def _record_placement_group(job: TrainJob) -> None:
    import ray

    _placement_group_path(job).write_text(ray.get_runtime_context().get_placement_group_id() or "")


def _remove_placement_group(job: TrainJob) -> None:
    """Ray Train leaks it when Ray's memory monitor kills a worker. The next try needs its resources."""
    import ray
    from ray.util.placement_group import PlacementGroup, remove_placement_group

    if (path := _placement_group_path(job)).exists() and (group_id := path.read_text()):
        remove_placement_group(PlacementGroup(ray.PlacementGroupID.from_hex(group_id)))


def _hosts_path(job: TrainJob) -> Place:
    """Where each worker of a try names its machine."""
    return _logs(job) / "hosts"


def _hosts(job: TrainJob, num_workers: int) -> set[str]:
    """The machines of the last try; none where not all of its workers had begun."""
    found = [path.read_text() for path in _hosts_path(job).glob("*")]
    return set(found) if len(found) == num_workers and all(found) else set()


def _count_lines(path: Place) -> int:
    return len(path.read_text().splitlines()) if path.exists() else 0


@contextlib.contextmanager
def _quiet_driver(log: Path) -> Iterator[None]:
    """Ray Train's own messages on the driver go to a file: the terminal belongs to the progress bar."""
    handler = logging.FileHandler(log)
    logger = logging.getLogger("ray.train")
    handlers, propagate = logger.handlers, logger.propagate
    logger.handlers, logger.propagate = [handler], False
    try:
        yield
    finally:
        logger.handlers, logger.propagate = handlers, propagate
        handler.close()


@contextlib.contextmanager
def _tail_metrics(path: Place, on_progress: Callable[[Metrics], None] | None) -> Iterator[None]:
    """Report the steps that appear in `path`, each once, also across restarts that repeat some."""
    if on_progress is None:
        yield
        return
    tail, seen = MetricsTail(path), 0

    def report() -> None:
        nonlocal seen
        for metrics in tail.read():
            if metrics["step"] > seen:
                seen = int(metrics["step"])
                on_progress(metrics)

    with every(poll_seconds(path, POLL_S), report, "training", at_end=True, forgive=STORAGE_ERRORS):
        yield
