"""Which of the two executors runs a job, and whether its engine and reward stay loaded between steps and rounds."""

from __future__ import annotations

import os
import sys
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from typing import Any

from rayflow.config import ComputeOptions, PoolOptions, RunConfig
from rayflow.core.events import inform, warn
from rayflow.core.formatting import memory
from rayflow.pipeline.execute import make_runner
from rayflow.pipeline.resident_memory import resident_bytes
from rayflow.pipeline.runners.base import Runner
from rayflow.pipeline.runners.executors import LOCAL, RAY_DATA, RAY_TRAIN
from rayflow.pipeline.runners.local import LocalRunner
from rayflow.pipeline.runners.resident import Residents
from rayflow.pipeline.stages.base import Stage
from rayflow.pipeline.stages.sample import SampleStage
from rayflow.pipeline.stages.train import TrainStage
from rayflow.runtime.hardware import num_gpus
from rayflow.runtime.main_memory import allocatable_bytes
from rayflow.runtime.nvidia import find_driver
from rayflow.runtime.signals import stoppable

Steps = Sequence[Sequence[Stage]]
MakeRunner = Callable[[Any], Runner]

_MEMORY_MARGIN = 1.1
"""For the error of the estimate, and for the libraries' code, which counts as free page cache."""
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
        if _wants_residents(config, steps):
            warn(_memory_shortage(config, steps), label="Models are loaded again at every step:")
        with stoppable(), closing(Residents(keeps_models(config, steps))) as residents:
            yield lambda each: LocalRunner(each.compute, residents, each.root / "logs")
    elif dry_run or not (config.rounds.num != 1 or _wants_residents(config, steps)):
        yield make_runner
    else:
        from rayflow.pipeline.runners.ray.persistent_pools import PersistentPools
        from rayflow.pipeline.runners.ray.runner import RayRunner

        if shortage := _memory_shortage(config, steps, is_local=False):
            inform(f"The engine starts again after each training: {shortage}")
        with stoppable(), closing(PersistentPools(steps, config.root / "logs", not shortage)) as pools:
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
    return _wants_residents(config, steps) and not _memory_shortage(config, steps)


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


def _memory_shortage(config: RunConfig, steps: Steps, is_local: bool = True) -> str:
    """A sentence if this machine cannot hold all models at once, or else ""."""
    if not is_local and _is_cluster(config.compute):
        return ""
    needed = resident_bytes(_pools(steps), is_local)
    if _MEMORY_MARGIN * needed <= (free := allocatable_bytes()):
        return ""
    return (
        f"the engine, the reward and the trainer together need about {memory(needed)} of main "
        f"memory, and this machine has {memory(free)} free."
    )
