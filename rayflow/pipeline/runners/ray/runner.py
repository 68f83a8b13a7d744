"""The runner for Ray: the same stages and artifacts as the local runner, on the machines of a cluster."""

from __future__ import annotations

import contextlib
import logging
import os
import re
import socket
import time
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from rayflow.pipeline.runners.ray.environment import warn

import ray
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from rayflow.config import ComputeOptions, PoolOptions
from rayflow.config.run import WorkerRange
from rayflow.core.events import inform, with_listeners
from rayflow.errors import StageError
from rayflow.pipeline.placement import OTHER_MACHINES, check_groups, machine, models_on_cpus, shortages
from rayflow.pipeline.progress.workers import HEARTBEATS
from rayflow.pipeline.run_dir import run_name
from rayflow.pipeline.runners.base import Log, Metrics, OnStep, Result
from rayflow.pipeline.runners.executors import (
    RAY_DATA,
    RAY_TRAIN,
    record_executor,
    record_waiting_gpus,
)
from rayflow.pipeline.runners.ray.auth import keep_token_private, make_private_token, open_to_others
from rayflow.pipeline.runners.ray.cloud_metadata import without_metadata_queries
from rayflow.pipeline.runners.ray.heartbeat import TRAINING, listening
from rayflow.pipeline.runners.ray.loopback import on_loopback
from rayflow.pipeline.runners.ray.lost_nodes import reporting_lost_nodes
from rayflow.pipeline.runners.ray.monitor import append_ray_state, record_step
from rayflow.pipeline.runners.ray.stream import StreamOptions, run_stream, run_whole
from rayflow.pipeline.runners.stalls import stall_watch
from rayflow.pipeline.stages.base import ShardStage, ShardWorker
from rayflow.runtime.hardware import malloc_tunables
from rayflow.runtime.processes import environment
from rayflow.runtime.signals import raise_when_terminated
from rayflow.runtime.stderr import stderr_to
from rayflow.storage.bucket.path import Bucket
from rayflow.storage.log_file import LogFile
from rayflow.storage.notices import relayed_notices
from rayflow.storage.paths import Place, local
from rayflow.training.time_left import Estimate

if TYPE_CHECKING:
    from rayflow.pipeline.runners.ray.persistent_pools import PersistentPools
    from rayflow.training.job import TrainJob


ANSWER_S = 30.0
"""How long a cluster that is named by its address may take to answer."""
_FEWER_POLLS = {
    "RAY_LOG_MONITOR_MANY_FILES_THRESHOLD": "0",
    "LOG_NAME_UPDATE_INTERVAL_S": "3600",
    "REPORTER_UPDATE_INTERVAL_MS": "60000",
    "RAY_task_events_report_interval_ms": "0",
}
"""A private Ray has no dashboard and forwards no logs. Polling for them would interrupt the CPU workers' threads."""


class RayRunner:
    """Starts Ray, or connects to a cluster; leaves a cluster that was already there running.

    Args:
        compute: address and pools.
        logs: folder of the run for everything that workers print.
        pools: Ray Data's engine and reward pools that stay up after `stop`, as Ray then does. None starts new
            workers for every step.
    """

    def __init__(self, compute: ComputeOptions, logs: Place, pools: PersistentPools | None = None) -> None:
        self._pools = pools
        self._compute = compute
        self._logs = logs
        self._started = False
        self._quiet, self._watching = contextlib.ExitStack(), contextlib.ExitStack()

    def start(self, stages: Sequence[ShardStage]) -> None:
        """Connect, and refuse workers that this machine cannot hold; of a cluster, which may grow, it is only said.

        Raises:
            StageError: no cluster at the address, or one that this process cannot join.
            ConfigError: too few CPUs or GPUs for the workers of a stage, which is found no later than here.
        """
        log = self._quiet.enter_context(LogFile(self._logs / "driver.log"))
        self._quiet.enter_context(stderr_to(log))
        self._quiet.enter_context(relayed_notices(self._logs, with_listeners(inform)))
        if not ray.is_initialized():
            if not self._elsewhere:
                make_private_token()
            _wait_for(self._address)
            has_gpus = any(pool.num_gpus for pool in (self._compute.train, *(stage.pool for stage in stages)))
            polls = {name: os.environ.get(name, value) for name, value in _FEWER_POLLS.items()}
            try:
                with (
                    environment({} if self._elsewhere or has_gpus else malloc_tunables() | polls),
                    without_metadata_queries(),
                    contextlib.nullcontext() if self._elsewhere else on_loopback(),
                ):
                    context = ray.init(
                        # "local", for with None Ray would join a cluster that someone else runs on this machine.
                        address=self._address,
                        log_to_driver=False,
                        logging_level=logging.ERROR,
                        **({} if self._elsewhere else {"include_dashboard": False}),
                    )
            except ConnectionError as error:
                raise StageError(f"No Ray cluster responds at '{self._address}': {error}") from error
            except (RuntimeError, ray.exceptions.RayError) as error:
                raise StageError(f"{self._not_joined} {error}") from error
            if self._pools is not None:
                self._pools.owns_ray = True
            else:
                self._started = True
            raise_when_terminated()  # Ray has set a handler of its own
            warn(open_to_others(context.dashboard_url))
        keep_token_private()
        self._check_resources(stages)
        self._watching.enter_context(reporting_lost_nodes(self._logs))

    @property
    def _address(self) -> str:
        return self._compute.address or os.environ.get("RAY_ADDRESS") or "local"

    @property
    def _not_joined(self) -> str:
        if not self._elsewhere:
            return "Ray did not start on this machine:"
        return (
            f"The Ray cluster at '{self._address}' cannot be joined: it must have this environment's versions "
            "of Ray and Python, and a cluster with authentication requires its token (RAY_AUTH_TOKEN, or "
            "~/.ray/auth_token). From another environment use `rayflow submit`. Ray's error:"
        )

    @property
    def _elsewhere(self) -> bool:
        return self._address != "local"

    def _check_resources(self, stages: Sequence[ShardStage]) -> None:
        pools = [stage.pool for stage in stages]
        if not self._elsewhere:
            check_groups(stages, (machine("this machine", ray.cluster_resources(), pools),), OTHER_MACHINES)
        elif not self._compute.nodes:  # on those it was placed
            alive = [node["Resources"] for node in ray.nodes() if node["Alive"]]
            machines = [machine(f"node {i}", have, pools) for i, have in enumerate(alive, start=1)]
            for told in shortages(stages, machines):  # an autoscaling cluster may hold no such machines yet
                warn(told)
        warn(models_on_cpus(stages, self._have("GPU")))
        if self._elsewhere:
            warn(_grows_anywhere(stages))

    def _have(self, name: str) -> float:
        """CPUs or GPUs of the cluster: now, or of `compute.nodes` where it grows to them."""
        planned = sum(node.count * getattr(node, f"num_{name.lower()}s") for node in self._compute.nodes)
        return max(ray.cluster_resources().get(name, 0.0), planned)

    @property
    def _num_nodes(self) -> int:
        alive = sum(node["Alive"] for node in ray.nodes())
        return max(alive, sum(node.count for node in self._compute.nodes))

    def run_shards(
        self, workers: Sequence[ShardWorker], shards: Sequence[int], check: Callable[[], None]
    ) -> None:
        """As one Ray Data pipeline. The stream's first stages run on the pools that stay up, if there are any."""
        options = StreamOptions(self._logs, self._compute.max_restarts, self._compute.stall_minutes)
        record_executor(self._logs, RAY_DATA)
        warn(crowded(workers, self._have("CPU"), self._num_nodes))
        if self._pools is not None:
            if not (workers := self._pools.run_shards(workers, shards, options, check)):
                return
            self._pools.make_room([worker.stage.pool for worker in workers if worker.stage.pool])
        run_stream(workers, shards, options, check)

    def train(self, job: TrainJob, pool: PoolOptions, max_restarts: int, on_step: OnStep) -> list[Metrics]:
        """DeepSpeed over `pool.num_workers` workers of Ray Train."""
        from rayflow.pipeline.runners.ray.train import TrainCompute, train_with_ray
        from rayflow.training.checkpoints import refuse_others

        refuse_others(job.output_dir / "checkpoints", "step-*", "local")

        compute = TrainCompute(
            num_workers=pool.num_workers,
            resources_per_worker={
                "CPU": pool.num_cpus,
                **({"GPU": pool.num_gpus} if pool.num_gpus else {}),
                **pool.resources,
            },
            use_gpu=pool.num_gpus > 0,
            max_failures=max_restarts,
        )

        def on_metrics(metrics: Metrics) -> None:
            record_step(run_name(job.output_dir.parent), metrics)
            on_step(metrics)

        heading = f"train\n  {pool.num_workers} workers of {pool.num_cpus:g} CPU and {pool.num_gpus:g} GPU"
        minutes = self._compute.stall_minutes
        with (
            listening(TRAINING),
            stall_watch(
                minutes, lambda: _training_progress(job), lambda: heading, self._logs, append_ray_state
            ),
        ):
            if self._pools is not None and self._pools.has_memory:
                self._pools.make_room([pool])
                record_waiting_gpus(self._logs, self._pools.num_gpus)
            else:
                self.release()
            record_executor(self._logs, RAY_TRAIN)
            return train_with_ray(job, compute, "checkpoints", job.output_dir, on_metrics).metrics_history

    def beside_trainers(self, work: Callable[[Log], Result], log: Log) -> Result:
        """As a task that reserves nothing on a running node, because waiting engines may hold all its resources."""
        pool = self._compute.train
        asked = {"CPU": pool.num_cpus, "GPU": pool.num_gpus, **pool.resources}
        nodes = [
            node["NodeID"]
            for node in ray.nodes()
            if node["Alive"] and all(node["Resources"].get(name, 0) >= each for name, each in asked.items())
        ]
        if ray.get_runtime_context().get_node_id() in nodes:
            return work(log)
        place: dict[str, Any] = {"num_cpus": pool.num_cpus, "resources": dict(pool.resources)}
        if nodes:  # otherwise the autoscaler starts one
            place = {
                "num_cpus": 0,
                "scheduling_strategy": NodeAffinitySchedulingStrategy(nodes[0], soft=True),
            }
        task = ray.remote(max_calls=1, **place)(run_whole)
        try:
            return ray.get(task.remote(work, self._logs, os.getcwd()))
        except ray.exceptions.RayTaskError as error:
            raise error.cause from None
        except ray.exceptions.RayError as error:
            raise StageError(f"A task on a trainer's node was lost. Run again to resume. {error}") from error

    def release(self) -> None:
        """End the workers that stay up between steps."""
        if self._pools is not None:
            self._pools.release()

    def stop(self) -> None:
        """Shut down a Ray that this runner started."""
        try:
            self._watching.close()
            if self._started:
                ray.shutdown()
                self._started = False
        finally:
            self._quiet.close()


def _wait_for(address: str) -> None:
    """Knock before Ray does, which would try for minutes: at "host:port", for a head that is just starting.

    Raises:
        StageError: nothing listens there.
    """
    place = re.fullmatch(r"(?:ray://)?\[?([^/\[\]]+)\]?:(\d+)", address)
    if place is None:
        return
    until = time.monotonic() + ANSWER_S
    while True:
        try:
            socket.create_connection((place[1], int(place[2])), timeout=ANSWER_S).close()
            return
        except OSError as error:
            if time.monotonic() > until:
                raise StageError(f"No Ray cluster responds at '{address}': {error}") from error
        time.sleep(1)


def _grows_anywhere(stages: Sequence[ShardStage]) -> str:
    """What to say of pools that grow on machines of one group; "" if there are none.

    Ray Data asks the autoscaler for their CPUs and GPUs, and leaves the group's own resource out.
    """
    growing = [s.name for s in stages if s.pool.resources and isinstance(s.pool.num_workers, WorkerRange)]
    if not growing:
        return ""
    return (
        f"these pools autoscale and are pinned to one node group: {', '.join(growing)}. The cluster's "
        "autoscaler may start nodes of another group for them, which stay idle. Set num_workers to a fixed "
        "number, or remove resources from the pool."
    )


def _training_progress(job: TrainJob) -> tuple[object, ...]:
    """What changes as long as a training goes on: its files, and what its workers read, write and generate."""
    life = HEARTBEATS.signs_of_life(), Estimate.read(job.time_left_path)
    if isinstance(job.output_dir, Bucket):  # also the files of a checkpoint on its way there
        entries = job.output_dir.entries()
        return life, *(each.st_size for each in entries if not each.name.startswith(("logs/", "seconds")))
    converted = sum(1 for _ in local(job.converted_dir).rglob("*"))
    saved = sum(_size_and_time(path)[0] for path in (job.output_dir / "checkpoints").rglob("*"))
    return (
        life,
        *_size_and_time(job.metrics_path),
        *_size_and_time(job.saving_progress_path),
        converted,
        saved,
    )


def _size_and_time(path: Place) -> tuple[int, int]:
    """Size and time of a file's last change; zeros where it is not there yet."""
    try:
        found = path.stat()
    except FileNotFoundError:
        return 0, 0
    return found.st_size, found.st_mtime_ns


def crowded(workers: Sequence[ShardWorker], num_cpus: float, num_nodes: int) -> str:
    """What to say of a stream whose actor pools hold so many of `num_cpus` that the rest may wait; "" otherwise.

    Pools keep what they hold. Its tasks need room beside them; and with several machines a spare CPU, or what
    one of them takes with it when it is lost may fit nowhere else, and be waited for without an end.
    """
    pools = {w.stage.name: w.stage.pool for w in workers if w.stage.actor}
    tasks = max((w.stage.pool.num_cpus for w in workers if not w.stage.actor), default=0.0)
    taken = sum(pool.fewest_workers * pool.num_cpus for pool in pools.values())
    spare = max(tasks, 1.0 if num_nodes > 1 else 0.0)
    if taken + spare <= num_cpus:
        return ""
    asked = ", ".join(f"{name} {pool.fewest_workers} x {pool.num_cpus:g}" for name, pool in pools.items())
    advice = (
        f"Keep {spare:g} free, for tasks and for replacements of lost workers"
        if spare
        else "Some workers cannot start until others end"
    )
    return (
        f"the pools of this step request {taken:g} of the cluster's {num_cpus:g} CPUs ({asked}). {advice}: "
        "lower num_workers or num_cpus in the compute block."
    )
