"""`compute.evaluate_on_trainers`: trained models are measured on the nodes that trained them.

Those nodes are up and idle then. The other node groups would be started anew for a minute's work after each training.
"""

from __future__ import annotations

from rayflow.config import ComputeOptions, PoolOptions
from rayflow.pipeline.stages.base import Step
from rayflow.pipeline.stages.drift import TopLogprobsStage
from rayflow.pipeline.stages.sample import SampleStage

_POLICY_STAGES = (SampleStage, TopLogprobsStage)


def on_trainer_nodes(compute: ComputeOptions, steps: list[Step]) -> list[Step]:
    """The steps after a training, with their pools pinned to the trainers' node group where it has room."""
    rewards = [pool for pool in (compute.score, compute.label) if _is_movable(pool, compute.train)]
    total = compute.train.most_workers
    for_rewards = max(total // 4, *map(_size, rewards)) if rewards else 0
    if not compute.evaluate_on_trainers or total - for_rewards < _size(compute.sample):
        return steps
    for step in steps:
        if isinstance(step[0], _POLICY_STAGES) and not step[0].model_is_input:
            continue  # the starting model's: it runs before training, beside the stage that has that model loaded
        for stage in step:
            if stage.pool is not None and stage.actor and _is_movable(stage.pool, compute.train):
                room = total - for_rewards if isinstance(stage, _POLICY_STAGES) else for_rewards
                stage.pool = _moved(stage.pool, compute.train, room)
    return steps


def _is_movable(pool: PoolOptions, train: PoolOptions) -> bool:
    return bool(pool.resources) and bool(pool.num_gpus) == bool(train.num_gpus)


def _size(pool: PoolOptions) -> float:
    """Of one worker, in training workers."""
    return pool.num_gpus or 1


def _moved(pool: PoolOptions, train: PoolOptions, room: float) -> PoolOptions:
    resources = {name: amount * _size(pool) for name, amount in train.resources.items()}
    num_workers = max(1, min(pool.most_workers, int(room / _size(pool))))
    return pool.model_copy(update={"num_workers": num_workers, "resources": resources})
