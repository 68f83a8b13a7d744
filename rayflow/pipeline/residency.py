"""Whether a run's workers stay up between its steps and rounds, and the runners that share them."""

from __future__ import annotations

import os
import sys
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from typing import Any

import psutil

from rayflow.config import ComputeOptions, PoolOptions, RunConfig
from rayflow.config.run import WorkerRange
from rayflow.core.events import inform, warn
from rayflow.core.formatting import memory
from rayflow.errors import RayflowError
from rayflow.pipeline.execute import make_runner
from rayflow.pipeline.runners.base import Runner
from rayflow.pipeline.runners.executors import LOCAL, RAY_DATA, RAY_TRAIN, RESIDENT
from rayflow.pipeline.runners.local import LocalRunner
from rayflow.pipeline.runners.resident import Residents, role_of
from rayflow.pipeline.stages.base import ShardStage, Stage
from rayflow.pipeline.stages.sample import SampleStage
from rayflow.pipeline.stages.train import TrainStage
from rayflow.runtime.gpu_specs import GIB
from rayflow.runtime.main_memory import allocatable_bytes
from rayflow.runtime.signals import stoppable
from rayflow.training.memory import model_size

Steps = Sequence[Sequence[Stage]]
MakeRunner = Callable[[Any], Runner]

_RESTARTING = "Workers restart at every step"
_CPU_ENGINE_BYTES = 3 * GIB
"""Besides its weights: the default KV cache, and the engine's process."""
_TRAINING_COPIES = 5
"""Of each trained weight in float32: itself, its master copy, its gradient and two moments."""


@contextmanager
def runners(config: RunConfig, steps: Steps, dry_run: bool = False) -> Iterator[MakeRunner]:
    """Makes the runner of each round. Resident workers end with the block.

    Args:
        config: of the whole run.
        steps: of all its rounds.
        dry_run: only tell that, and name the executor.
    """
    compute = config.compute
    steps = [*steps, *(inner for step in steps for stage in step for inner in stage.inner_steps)]
    wanted, has_pools = wants_residents(config, steps), keeps_pools(config)
    if wanted and (reason := why_not_resident(config, steps)):
        outcome = "Ray Data and Ray Train take the place of resident workers" if has_pools else _RESTARTING
        warn(f"{reason}.", label=f"{outcome}:")
        wanted = False
    if dry_run:
        on_ray = RESIDENT if wanted else f"{RAY_DATA} and {RAY_TRAIN}"
        inform(f"Executor: {LOCAL if compute.runner == 'local' else on_ray}.")
    if dry_run or not (wanted or has_pools):
        yield make_runner
    elif not wanted:
        from rayflow.pipeline.runners.ray.persistent_pools import PersistentPools
        from rayflow.pipeline.runners.ray.runner import RayRunner

        has_memory = _is_cluster(compute) or _resident_bytes(config, steps) <= allocatable_bytes()
        with stoppable(), closing(PersistentPools(steps, config.root / "logs", has_memory)) as pools:
            yield lambda each: RayRunner(each.compute, each.root / "logs", pools=pools)
    elif compute.runner == "local":
        with stoppable(), closing(Residents()) as residents:
            yield lambda each: LocalRunner(each.compute, residents, each.root / "logs")
    else:
        from rayflow.pipeline.runners.ray.resident_pool import ResidentPool
        from rayflow.pipeline.runners.ray.runner import RayRunner

        with stoppable(), closing(ResidentPool(steps, config.root / "logs", compute.max_restarts)) as pool:
            yield lambda each: RayRunner(each.compute, each.root / "logs", pool)


def keeps_pools(config: RunConfig) -> bool:
    """Whether Ray Data keeps the engines and the rewards between steps, where workers are not resident."""
    return config.compute.runner == "ray" and config.rounds.num != 1


def wants_residents(config: RunConfig, steps: Steps) -> bool:
    """`compute.resident_workers`, with "auto" decided.

    Resident workers save startup time on one small machine. They keep every GPU reserved, and one loss ends them all.
    """
    compute = config.compute
    if compute.resident_workers != "auto":
        return compute.resident_workers
    if compute.runner == "ray" and (_is_cluster(compute) or _resident_gpus(steps) > 1):
        return False
    return config.rounds.num != 1 or config.train.searches or is_laptop_run(config, steps)


def held_gpus(config: RunConfig, steps: Steps) -> float:
    """The GPUs that resident workers keep for the whole run; 0 without such workers."""
    if not wants_residents(config, steps) or why_not_resident(config, steps):
        return 0.0
    gpus = _resident_gpus(steps)
    return min(gpus, 1.0) if config.compute.runner == "local" else gpus


def _resident_gpus(steps: Steps) -> float:
    """Pools with equal `num_gpus` take turns on the same workers."""
    most: Counter[float] = Counter()
    for step in steps:
        most |= Counter(pool.num_gpus for _, pool in _pools([step]) for _ in range(pool.most_workers))
    return sum(gpus * workers for gpus, workers in most.items())


def _is_cluster(compute: ComputeOptions) -> bool:
    ray = sys.modules.get("ray")
    is_joined = ray is not None and ray.is_initialized()
    return bool(compute.address or compute.nodes or os.environ.get("RAY_ADDRESS") or is_joined)


def is_laptop_run(config: RunConfig, steps: Steps) -> bool:
    """Whether a run samples with vLLM and trains, on this machine's CPUs, with memory to spare for resident workers.

    Startup is a large part of such a run. On a cluster it is not, and Ray Data and Ray Train recover from lost nodes.
    """
    compute, pools = config.compute, _pools(steps)
    if _is_cluster(compute) or compute.runner != "ray" or any(pool.num_gpus for _, pool in pools):
        return False
    samples = any(
        isinstance(stage, SampleStage) and stage.engine_options.kind == "vllm" for stage, _ in pools
    )
    if not (samples and any(isinstance(stage, TrainStage) for stage, _ in pools)):
        return False
    try:
        # Twice, because the estimate omits activations and the processes themselves.
        has_room = 2 * _resident_bytes(config, steps) <= allocatable_bytes()
        return has_room and not why_not_resident(config, steps)
    except (RayflowError, OSError, ValueError):  # a broken model, which the preflight checks explain
        return False


def why_not_resident(config: RunConfig, steps: Steps) -> str:
    """What the configuration alone says against resident workers; "" if nothing. Ray is asked for room later."""
    compute, pools = config.compute, _pools(steps)
    for stage, pool in pools if compute.runner == "ray" else ():
        if stage.actor and isinstance(pool.num_workers, WorkerRange):
            return f"the pool of '{stage.name}' autoscales"
        if not stage.actor and (pool.num_gpus or pool.resources):
            return f"the tasks of '{stage.name}' request GPUs or custom resources"
    if compute.address or compute.nodes:
        return ""
    needed, total = _resident_bytes(config, steps), psutil.virtual_memory().total
    if needed > total:
        return (
            f"the engine, the reward and the trainers together need about {memory(needed)} of main "
            f"memory, and this machine has {memory(total)}"
        )
    return ""


def _pools(steps: Steps) -> list[tuple[Stage, PoolOptions]]:
    return [(stage, stage.pool) for step in steps for stage in step if stage.pool]


def _resident_bytes(config: RunConfig, steps: Steps) -> float:
    """About the main memory of the CPU workers that are loaded at the same time."""
    needed: dict[str, float] = {}
    for stage, pool in _pools(steps):
        role = role_of(stage) if isinstance(stage, ShardStage) else ""
        workers = pool.most_workers if config.compute.runner == "ray" else 1
        needed[role] = max(needed.get(role, 0.0), 0.0 if pool.num_gpus else workers * _main_memory(stage))
    return sum(needed.values())


def _main_memory(stage: Stage) -> float:
    """About the bytes of one CPU worker."""
    used = stage.resources()
    if used is None:
        return 0.0
    sizes = [size for size in map(model_size, used.models) if size is not None]
    if used.training is not None and used.training.adapter is None:
        return _TRAINING_COPIES * sum(size.loaded("float32") for size in sizes)
    cache = _CPU_ENGINE_BYTES if used.work == "generate" and sizes else 0
    return cache + sum(size.loaded("float32") for size in sizes)
