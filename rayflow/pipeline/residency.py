"""Which of the two executors runs a job, and whether its engine and reward stay loaded between steps and rounds."""

from __future__ import annotations

import os
import sys
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from typing import Any

import psutil

from rayflow.config import ComputeOptions, PoolOptions, RunConfig
from rayflow.core.events import inform, warn
from rayflow.core.formatting import memory
from rayflow.errors import RayflowError
from rayflow.pipeline.execute import make_runner
from rayflow.pipeline.runners.base import Runner
from rayflow.pipeline.runners.executors import LOCAL, RAY_DATA, RAY_TRAIN
from rayflow.pipeline.runners.local import LocalRunner
from rayflow.pipeline.runners.resident import Residents, role_of
from rayflow.pipeline.stages.base import ShardStage, Stage
from rayflow.pipeline.stages.sample import SampleStage
from rayflow.pipeline.stages.train import TrainStage
from rayflow.runtime.gpu_specs import GIB
from rayflow.runtime.hardware import num_gpus
from rayflow.runtime.main_memory import allocatable_bytes
from rayflow.runtime.nvidia import find_driver
from rayflow.runtime.signals import stoppable
from rayflow.training.memory import model_size

Steps = Sequence[Sequence[Stage]]
MakeRunner = Callable[[Any], Runner]

_CPU_ENGINE_BYTES = 3 * GIB
"""Besides its weights: the default KV cache, and the engine's process."""
_TRAINING_COPIES = 5
"""Of each trained weight in float32: itself, its master copy, its gradient and two moments."""
_RAY_CHECKPOINTS = [
    f"{run}*-train/{training}checkpoints/checkpoint_*"
    for run in ("", "round-*/")
    for training in ("", "search/*/")
]


@contextmanager
def runners(config: RunConfig, steps: Steps, dry_run: bool = False) -> Iterator[MakeRunner]:
    """Makes the runner of each round. The engine and the reward that the runners share end with the block.

    Args:
        config: of the whole run, from `with_executor`.
        steps: of all its rounds.
        dry_run: name the executor. The runners are not to be started.
    """
    steps = _with_inner_steps(steps)
    is_local = config.compute.runner == "local"
    if dry_run:
        inform(f"Executor: {LOCAL if is_local else f'{RAY_DATA} and {RAY_TRAIN}'}.")
    if is_local:
        warn(_memory_shortage(config, steps), label="Models are loaded again at every step:")
        with stoppable(), closing(Residents(keeps_models(config, steps))) as residents:
            yield lambda each: LocalRunner(each.compute, residents, each.root / "logs")
    elif dry_run or not (config.rounds.num != 1 or _wants_residents(config, steps)):
        yield make_runner
    else:
        from rayflow.pipeline.runners.ray.persistent_pools import PersistentPools
        from rayflow.pipeline.runners.ray.runner import RayRunner

        has_memory = _is_cluster(config.compute) or _resident_bytes(steps) <= allocatable_bytes()
        with stoppable(), closing(PersistentPools(steps, config.root / "logs", has_memory)) as pools:
            yield lambda each: RayRunner(each.compute, each.root / "logs", pools)


def with_executor(config: RunConfig, steps_of: Callable[[RunConfig], Steps]) -> RunConfig:
    """The configuration whose `compute.runner` names the executor. The checks and estimates read it there."""
    if config.compute.has_runner or not runs_in_one_process(config, _with_inner_steps(steps_of(config))):
        return config
    return config.model_copy(update={"compute": config.compute.in_one_process()})


def runs_in_one_process(config: RunConfig, steps: Steps) -> bool:
    """`compute.runner`. Without that setting, a job avoids Ray where starting workers would be much of its time."""
    if config.compute.has_runner:
        return config.compute.runner == "local"
    return (
        _wants_residents(config, steps)
        and _fits_one_process(config, steps)
        # Only DeepSpeed can resume these.
        and not any(any(config.root.glob(pattern)) for pattern in _RAY_CHECKPOINTS)
    )


def _fits_one_process(config: RunConfig, steps: Steps) -> bool:
    """Whether one process on this machine ignores nothing that the configuration requests."""
    if _is_cluster(config.compute) or config.train.zero_stage != 1 or _num_gpus(steps) > 1:
        return False
    has_gpu = bool(find_driver() and num_gpus())
    for stage, pool in _pools(steps):
        # The default of two trainers on CPUs only divides this machine's cores.
        most = 2 if isinstance(stage, TrainStage) and not pool.num_gpus else 1
        if pool.most_workers > most or pool.resources:
            return False
        # One process gives its GPU to every model.
        if (pool.num_gpus or stage.models) and bool(pool.num_gpus) != has_gpu:
            return False
    return True


def _wants_residents(config: RunConfig, steps: Steps) -> bool:
    """`compute.resident_workers`, with "auto" decided: on one small machine, startup is a large part of a job."""
    compute = config.compute
    if compute.resident_workers != "auto":
        return compute.resident_workers
    repeats = config.rounds.num != 1 or config.train.searches
    if compute.has_runner and compute.runner == "local":
        return repeats
    return not _is_cluster(compute) and _num_gpus(steps) <= 1 and (repeats or _is_laptop_run(steps))


def _is_laptop_run(steps: Steps) -> bool:
    """Whether a run samples with vLLM and trains, all on CPUs."""
    stages = [stage for stage, _ in _pools(steps)]
    samples = any(isinstance(each, SampleStage) and each.engine_options.kind == "vllm" for each in stages)
    return samples and any(isinstance(each, TrainStage) for each in stages) and not _num_gpus(steps)


def keeps_models(config: RunConfig, steps: Steps) -> bool:
    """Whether the one process keeps its engine and its reward loaded between steps."""
    if not _wants_residents(config, steps) or _memory_shortage(config, steps):
        return False
    if config.compute.resident_workers is True or config.rounds.num != 1 or config.train.searches:
        return True
    # A single round gains little, so it takes no risk: the estimate omits activations and the process itself.
    return 2 * _resident_bytes(steps, is_local=True) <= allocatable_bytes()


def held_gpus(config: RunConfig, steps: Steps) -> float:
    """The GPUs that the one process holds for the whole run. Ray's pools record their own."""
    steps = _with_inner_steps(steps)
    is_held = config.compute.runner == "local" and keeps_models(config, steps)
    return min(_num_gpus(steps), 1.0) if is_held else 0.0


def _with_inner_steps(steps: Steps) -> Steps:
    return [*steps, *(inner for step in steps for stage in step for inner in stage.inner_steps)]


def _pools(steps: Steps) -> list[tuple[Stage, PoolOptions]]:
    return [(stage, stage.pool) for step in steps for stage in step if stage.pool]


def _num_gpus(steps: Steps) -> float:
    """That the job uses, if pools with equal `num_gpus` take turns on the same devices."""
    most: Counter[float] = Counter()
    for step in steps:
        most |= Counter(pool.num_gpus for _, pool in _pools([step]) for _ in range(pool.most_workers))
    return sum(gpus * workers for gpus, workers in most.items())


def _is_cluster(compute: ComputeOptions) -> bool:
    ray = sys.modules.get("ray")
    is_joined = ray is not None and ray.is_initialized()
    return bool(compute.address or compute.nodes or os.environ.get("RAY_ADDRESS") or is_joined)


def _memory_shortage(config: RunConfig, steps: Steps) -> str:
    """A sentence if one process should hold all models at once and cannot, or else ""."""
    if config.compute.address or config.compute.nodes or not _wants_residents(config, steps):
        return ""
    needed, total = _resident_bytes(steps, is_local=True), psutil.virtual_memory().total
    if needed <= total:
        return ""
    return (
        f"the engine, the reward and the trainer together need about {memory(needed)} of main "
        f"memory, and this machine has {memory(total)}."
    )


def _resident_bytes(steps: Steps, is_local: bool = False) -> float:
    """About the main memory of the CPU workers that are loaded at the same time."""
    needed: dict[str, float] = {}
    for stage, pool in _pools(steps):
        role = role_of(stage) if isinstance(stage, ShardStage) else ""
        workers = 1 if is_local else pool.most_workers
        needed[role] = max(needed.get(role, 0.0), 0.0 if pool.num_gpus else workers * _main_memory(stage))
    return sum(needed.values())


def _main_memory(stage: Stage) -> float:
    """About the bytes of one CPU worker."""
    try:
        used = stage.resources()
        sizes = [size for size in map(model_size, used.models if used else ()) if size is not None]
    except (RayflowError, OSError, ValueError):  # a broken model, which the preflight checks explain
        return 0.0
    if used is None:
        return 0.0
    if used.training is not None and used.training.adapter is None:
        return _TRAINING_COPIES * sum(size.loaded("float32") for size in sizes)
    cache = _CPU_ENGINE_BYTES if used.work == "generate" and sizes else 0
    return cache + sum(size.loaded("float32") for size in sizes)
