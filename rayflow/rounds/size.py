"""The size of a round under `prompts_per_round: auto`, which gives every engine and every trainer enough to do."""

from __future__ import annotations

from rayflow.config import RunConfig

_PER_CPU_ENGINE, _PER_GPU_ENGINE = 64, 1024
"""Prompts. GPUs need minutes to start engines and trainers, which a smaller round would not repay."""
_PER_TRAINER = 8
"""Prompts of an optimizer step."""
_MIN_BATCHES = 8
"""That a round's prompts fill. The recipe trains on half of them, and the adaptive rate needs four steps."""


def round_size(config: RunConfig) -> int | None:
    """The prompts of a round on today's pools; None for all."""
    size, pool = config.rounds.prompts_per_round, config.compute.sample
    if size != "auto":
        return size
    num_engines = pool.most_workers if config.compute.runner == "ray" else 1
    return num_engines * (_PER_GPU_ENGINE if pool.num_gpus else _PER_CPU_ENGINE)


def batch_size(config: RunConfig, num_prompts: int) -> int:
    """For a round of so many prompts. It is never below `train.batch_size`."""
    num_trainers = config.compute.train.most_workers if config.compute.runner == "ray" else 1
    return max(config.train.batch_size, min(_PER_TRAINER * num_trainers, num_prompts // _MIN_BATCHES))


def with_sizes(config: RunConfig, num_prompts: int | None, batch: int | None) -> RunConfig:
    """The configuration with these sizes. A `batch` of None keeps the configured one."""
    rounds = config.rounds.model_copy(update={"prompts_per_round": num_prompts})
    train = config.train.model_copy(update={"batch_size": batch}) if batch else config.train
    return config.model_copy(update={"rounds": rounds, "train": train})
