"""The device of each stage's model. In a job with GPUs, a large model runs on a CPU only on request."""

from __future__ import annotations

from collections.abc import Iterable

from rayflow.errors import ConfigError
from rayflow.pipeline.checks.capacity import pool_name, size_of
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.stages.base import Stage
from rayflow.runtime.hardware import num_gpus
from rayflow.runtime.nvidia import find_driver

_LARGE = 400e6
"""Parameters. A smaller model, such as a base-sized encoder, may keep up on CPUs."""


def device_of(plan: Plan, stage: Stage) -> str:
    """The local runner gives this machine's GPU to every model, whatever its pool requests."""
    if plan.config.compute.runner == "local" and not plan.config.compute.nodes:
        return "GPU" if _models(stage) and find_driver() and num_gpus() else "CPU"
    return "GPU" if stage.num_gpus else "CPU"


def requested_gpus(plan: Plan) -> float:
    """Of the job's largest pool on Ray."""
    pools = [
        stage.pool for stage in plan.stages.values() if stage.pool and plan.config.compute.runner == "ray"
    ]
    return max((pool.most_workers * pool.num_gpus for pool in pools), default=0)


def check_devices(plan: Plan, stages: Iterable[Stage]) -> None:
    """Refuse a large model whose pool has no `num_gpus`, in a job with GPUs.

    The pool is not given a GPU, because the stages that run beside it may hold them all.
    """
    if not requested_gpus(plan):
        return
    for outer in stages:
        for stage in (outer, *(inner for step in outer.inner_steps for inner in step)):
            if stage.pool is None or stage.pool.has_device:
                continue
            for model in _models(stage):
                if (size := size_of(plan, model)) is not None and size.parameters >= _LARGE:
                    setting = f"compute.{pool_name(plan, stage)}.num_gpus"
                    raise ConfigError(
                        f"Stage '{stage.name}' would run {model} ({size.parameters / 1e9:.1f}B parameters) on a CPU, "
                        f"while other stages have GPUs. Set {setting}=1 or a fraction, or 0 to keep it on the CPU."
                    )


def _models(stage: Stage) -> tuple[str, ...]:
    used = stage.resources()
    return used.models if used else ()
