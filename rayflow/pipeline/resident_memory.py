"""The main memory of a job on one machine whose engine and reward stay loaded while it trains on CPUs.

The constants are the measured private memory of the processes, on Linux. Workers on GPUs count for nothing.
"""

from __future__ import annotations

from collections.abc import Iterable

from rayflow.config import PoolOptions
from rayflow.errors import RayflowError
from rayflow.models.vllm.settings import CPU_KV_CACHE_GIB
from rayflow.pipeline.runners.resident import role_of
from rayflow.pipeline.stages.base import Resources, ShardStage, Stage
from rayflow.runtime.gpu_specs import GIB
from rayflow.runtime.hardware import computed_in, torch_dtype
from rayflow.training.memory import ModelSize, cpu_training_bytes, model_size

_PROCESS = 0.6 * GIB
"""With PyTorch and transformers imported."""
_RAY = 1.3 * GIB
"""Ray's own processes, and the actors that coordinate Ray Data and Ray Train."""
_ENGINE = 1.35 * GIB
"""vLLM's own process and its activations."""


def resident_bytes(pools: Iterable[tuple[Stage, PoolOptions]], is_local: bool) -> float:
    """The peak, if these stages run in one process or on a Ray of their own. 0 if no model computes on CPUs."""
    needed: dict[str, float] = {}
    for stage, pool in pools:
        workers = 1 if is_local else pool.most_workers
        if not pool.num_gpus and (each := _worker_bytes(stage, workers)):
            role = role_of(stage) if isinstance(stage, ShardStage) else ""
            needed[role] = max(needed.get(role, 0.0), each if is_local else workers * (each + _PROCESS))
    return sum(needed.values()) + _PROCESS + (0.0 if is_local else _RAY) if needed else 0.0


def _worker_bytes(stage: Stage, num_workers: int) -> float:
    """Of one worker, besides its process."""
    try:
        used = stage.resources()
        sizes = [size for size in map(model_size, used.models if used else ()) if size is not None]
    except (RayflowError, OSError, ValueError):  # a broken model, which the preflight checks explain
        return 0.0
    return _model_bytes(used, sizes, num_workers) if used and sizes else 0.0


def _model_bytes(used: Resources, sizes: list[ModelSize], num_workers: int) -> float:
    if (options := used.training) is not None:
        options = options.model_copy(update={"precision": _computed_in(options.precision)})
        return sum(cpu_training_bytes(size, options, num_workers) for size in sizes)
    if used.work == "generate":
        weights = sum(size.loaded(_computed_in(used.engine.dtype)) for size in sizes)
        return weights + _ENGINE + (used.engine.kv_cache_gib or CPU_KV_CACHE_GIB) * GIB
    return sum(size.loaded(_computed_in(used.precision)) for size in sizes)


def _computed_in(precision: str | None) -> str:
    wanted = torch_dtype("float32" if precision == "float32" else "bfloat16")
    return str(computed_in(wanted, "cpu")).removeprefix("torch.")
