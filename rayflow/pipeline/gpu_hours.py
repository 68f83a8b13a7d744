"""The GPU hours that a job's finished stages have used."""

from __future__ import annotations

from rayflow.pipeline.plan import Plan
from rayflow.pipeline.run_dir import is_reused
from rayflow.pipeline.runners.executors import read_waiting_gpus


def gpu_hours(plan: Plan) -> float | None:
    """The GPUs of each stage's pool times the hours for which it held them; None where no finished stage had a GPU.

    The pools are those of the configuration that was run last. A pool that grows counts with its most workers.
    """
    is_local = plan.config.compute.runner == "local"
    held: list[float] = []
    for step in plan.steps:
        seconds = 0.0
        for stage in step:
            artifact = plan.artifacts[stage.name]
            if not artifact.committed or is_reused(artifact):
                continue
            # On Ray the pools of a stream start together, and a manifest has only the time that its stage added.
            seconds = artifact.manifest().seconds + (0.0 if is_local else seconds)
            if stage.pool is not None and stage.pool.num_gpus:
                gpus = (
                    max(1.0, stage.pool.num_gpus)
                    if is_local
                    else stage.pool.most_workers * stage.pool.num_gpus
                )
                gpus += read_waiting_gpus(plan.config.root / "logs") if stage.name == "train" else 0.0
                held.append(gpus * seconds / 3600)
    return sum(held) if held else None
