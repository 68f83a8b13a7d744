"""The size of the shards where `compute.shard_size` is unset.

A shard costs two files in every stage, and a kill loses the shards in flight. So shards grow with the job, from
`compute.min_shard_size`, while every worker still gets 32 of them and the slowest model needs minutes for one.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TypeVar

from rayflow.pipeline.checks.row_counts import (
    num_drawn,
    response_tokens,
    source_of,
    stage_prompt_tokens,
    stage_rows,
    usable_at_least,
)
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.stages.base import ShardStage, Stage
from rayflow.pipeline.stages.prompts import PromptStage
from rayflow.pipeline.stages.set_aside import SetAsideStage

_Stage = TypeVar("_Stage", bound=Stage)
_MAX_ROWS = 2048
_SHARDS_PER_WORKER = 32
_GPU_TOKENS, _CPU_TOKENS = 2**21, 2**15
"""The most that an engine may have to generate for one shard: a few minutes of its work."""
_MAX_SHARDS_PER_CPU_WORKER = 1024
"""A job with more would take a CPU weeks, unless its engine is much faster than a model, or is an endpoint."""
_READ_PER_GENERATED = 8
"""Tokens of a forward pass that take as long as one generated token."""
_GIVEN_TOKENS = 512
"""Assumed for the responses that a dataset has for a prompt."""


def with_shard_size(plan: Plan, stage: _Stage) -> _Stage:
    """A stage that decides the shards, with their size; any other stage as it is."""
    if isinstance(stage, PromptStage | SetAsideStage) and stage.shard_size is None:
        return replace(stage, shard_size=shard_size_of(plan, stage)[0])  # type: ignore[return-value]
    return stage


def shard_size_of(plan: Plan, stage: Stage) -> tuple[int, bool]:
    """The prompts in a stage's shards, and whether that is fixed because they are stored."""
    compute, source = plan.config.compute, source_of(plan, stage)
    artifact = plan.artifacts[source.name]
    if artifact.identity is not None:
        stored = None if isinstance(stage, SetAsideStage) else artifact.shard_size
        return stored or compute.shard_size or compute.min_shard_size, True
    return compute.shard_size or max(compute.min_shard_size, _largest(plan, source)), False


def _largest(plan: Plan, source: Stage) -> int:
    rows = stage_rows(plan, source) or usable_at_least(source)
    size = min(_MAX_ROWS, rows // _SHARDS_PER_WORKER)
    if size <= plan.config.compute.min_shard_size:
        return size
    prompt_tokens = stage_prompt_tokens(plan, source)
    for stage in plan.stages.values():
        if isinstance(stage, ShardStage) and source_of(plan, stage).name == source.name:
            is_pooled = stage.pool is not None and stage.actor and plan.config.compute.runner == "ray"
            share = rows // stage.pool.most_workers if stage.pool and is_pooled else rows
            size = min(size, share // _SHARDS_PER_WORKER, _within_minutes(plan, stage, share, prompt_tokens))
    return size


def _within_minutes(plan: Plan, stage: ShardStage, share: int, prompt_tokens: float) -> int:
    """The prompts that a worker gets through in a few minutes. `share` is its part of all prompts."""
    if (used := stage.resources()) is None:
        return _MAX_ROWS
    if used.work == "generate":
        tokens = used.num_generated * used.max_tokens + prompt_tokens / _READ_PER_GENERATED
    else:
        sampled = response_tokens(plan, stage, num_drawn(plan, stage))
        responses = sampled / (stage_rows(plan, stage) or 1) if sampled else _GIVEN_TOKENS
        tokens = (prompt_tokens + responses) / _READ_PER_GENERATED
    if stage.num_gpus:
        return int(_GPU_TOKENS / max(1, tokens))
    return max(int(_CPU_TOKENS / max(1, tokens)), share // _MAX_SHARDS_PER_CPU_WORKER)
