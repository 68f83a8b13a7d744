"""What the stages that are left take of GPUs and disk, known before anything starts; what cannot fit is refused.

Weights and the optimizer's state are exact, from the model's files. What a stage takes besides, and its time, are
estimates: the time for responses as long as they may be, from the speed and the memory bandwidth that NVIDIA publishes
for a GPU, of which samplers and trainers are known to reach a part (see `throughput`).
"""

from __future__ import annotations

import itertools
import math
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, replace
from pathlib import Path

from rayflow.config import ComputeOptions, PoolOptions
from rayflow.core.formatting import memory
from rayflow.errors import ConfigError
from rayflow.models.device_map import bytes_over
from rayflow.models.kv_cache import kv_cache
from rayflow.pipeline.checks.cluster_gpus import (
    cluster_address,
    gpu_for,
    known_nodes,
)
from rayflow.pipeline.checks.main_memory import check_main_memory, tight_main_memory
from rayflow.pipeline.checks.pool_advice import engine_warnings, idle_workers
from rayflow.pipeline.checks.row_counts import (
    episode_tokens,
    num_accepted,
    num_drawn,
    read_tokens,
    response_tokens,
    search_steps,
    stage_prompt_tokens,
    stage_rows,
)
from rayflow.pipeline.checks.shard_size import shard_size_of
from rayflow.pipeline.checks.throughput import Sampler, reading_seconds
from rayflow.pipeline.checks.training_plan import (
    assumed_sizes,
    describe_training,
    expected_options,
    idle_trainers,
    missing_kernels,
    smaller_training,
    validation_bytes,
)
from rayflow.pipeline.placement import hosts
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.stages.base import Resources, ShardStage, Stage
from rayflow.pipeline.stages.drift import TopLogprobsStage
from rayflow.pipeline.stages.reference import LogprobStage
from rayflow.pipeline.stages.sample import SampleStage
from rayflow.pipeline.stages.score import ScoreStage
from rayflow.pipeline.stages.search import SearchStage
from rayflow.runtime.gpu_specs import GIB, Gpu
from rayflow.runtime.hardware import smallest_gpu
from rayflow.runtime.nvidia import find_driver
from rayflow.training.memory import (
    ModelSize,
    checkpoint_bytes,
    model_size,
    saved_bytes,
    state_bytes,
    training_bytes,
)
from rayflow.training.options import TrainOptions
from rayflow.training.pass_sizes import PassSizes
from rayflow.training.search import planned_models

_IN_SEARCH = "search: "
"""Before the name of a stage that measures a search's models."""
_BYTES_PER_TOKEN = 6
"""On disk, of a sampled token: its id and its text, compressed."""
_BESIDE_WEIGHTS = 2 * GIB
"""What an engine needs at the least besides the model's weights."""


@dataclass(frozen=True)
class Need:
    """What one stage takes.

    Attributes:
        stage: its name.
        gpus: of all its workers; 0: it computes on cores.
        gpu: of which kind; None: not known.
        least: bytes on each GPU without which it cannot begin, exactly known.
        likely: bytes on each GPU with what it computes.
        room: bytes that it may take of each; None: not known.
        disk: bytes that it stores at the most.
        hours: of all its GPUs together; None where nothing is known.
        remedy: what to set if it does not fit.
        busy: GPUs that work on it at the same time.
        stream: the first stage of those that run side by side with it; "" where it runs alone.
        sampler: one of its engines.
        warnings: about its pool.
        settings: the line about the memory settings of a training on GPUs.
    """

    stage: str
    gpus: float = 0.0
    gpu: Gpu | None = None
    least: float = 0.0
    likely: float = 0.0
    room: float | None = None
    disk: float = 0.0
    hours: float | None = None
    remedy: str = ""
    busy: float = 1.0
    stream: str = ""
    sampler: Sampler | None = None
    warnings: tuple[str, ...] = ()
    settings: str = ""

    @property
    def clock_hours(self) -> float | None:
        """Hours on the clock, if nothing keeps it waiting."""
        return None if self.hours is None else self.hours / self.busy


def _num_workers(compute: ComputeOptions, pool: PoolOptions) -> int:
    """How many a pool has at the most: the local runner is one process, whatever is set."""
    return 1 if compute.runner == "local" else pool.most_workers


def needs(plan: Plan, only: Collection[str] | None = None, redo: Collection[str] = ()) -> list[Need]:
    """What every stage takes that is left to compute, and that takes a GPU or much of the disk.

    Args:
        plan: all of it.
        only: stages to look at; all if None.
        redo: stages that are computed again although they are stored.
    """
    is_ray = plan.config.compute.runner == "ray"
    streams = {stage.name: step[0].name for step in plan.steps if is_ray and len(step) > 1 for stage in step}
    found, pools = [], set[str]()
    for stage in plan.left(only, redo):
        need = _need(plan, stage)
        # Of a pool's first stage alone: the held-out prompts that follow are few by design.
        if pool_name(plan, stage) not in pools and (idle := _idle_workers(plan, stage)):
            need = need or Need(stage.name)
            need = replace(need, warnings=(*need.warnings, *idle))
        pools.add(pool_name(plan, stage))
        if need is not None:
            found.append(replace(need, stream=streams.get(stage.name, "")))
        if isinstance(stage, SearchStage):
            found += _of_measuring(plan, stage)
    return found


def _of_measuring(plan: Plan, search: SearchStage) -> Iterator[Need]:
    """The stages on GPUs that measure a search's models, with the hours of all of them."""
    steps = search.inner_steps
    inner, models = (
        plan.inner(steps, plan.config.root),
        sum(planned_models(search.options, search_steps(plan))),
    )
    for step in steps:
        stream = _IN_SEARCH + step[0].name if plan.config.compute.runner == "ray" else ""
        for stage in step:
            need = _need(inner, stage) if stage.num_gpus else None
            if need is not None:
                hours = need.hours and models * need.hours
                yield replace(need, stage=_IN_SEARCH + stage.name, hours=hours, stream=stream, sampler=None)


def _idle_workers(plan: Plan, stage: Stage) -> list[str]:
    pool = stage.pool
    if (
        pool is None
        or not (isinstance(stage, ShardStage) and stage.actor)
        or plan.config.compute.runner != "ray"
    ):
        return []
    if pool.fewest_workers == 1 or not (rows := stage_rows(plan, stage)):
        return []
    block = f"compute.{pool_name(plan, stage)}"
    return list(idle_workers(pool.fewest_workers, rows, *shard_size_of(plan, stage), block))


def _busy_workers(plan: Plan, stage: Stage) -> int:
    """Those of a pool that get a shard."""
    assert stage.pool is not None
    shards = math.ceil((stage_rows(plan, stage) or 1) / shard_size_of(plan, stage)[0])
    return min(_num_workers(plan.config.compute, stage.pool), shards)


def _need(plan: Plan, stage: Stage) -> Need | None:
    used = stage.resources()
    if used is None or stage.pool is None:
        return None
    if used.training is not None:
        return _of_training(plan, stage, used.models[0], used.training)
    if not stage.pool.num_gpus and used.work != "generate":
        return None
    sizes = [size for model in used.models if (size := size_of(plan, model)) is not None]
    if len(sizes) < len(used.models) or not sizes:
        return None
    if used.work == "generate":
        return _of_sampling(plan, stage, used, sizes[0])
    return _of_reading(plan, stage, used, sizes)


def _trainings(stages: Iterable[Stage]) -> Iterator[tuple[Stage, str, TrainOptions]]:
    """The stages that train, each with its model and settings."""
    for stage in stages:
        if (used := stage.resources()) and used.training is not None:
            yield stage, used.models[0], used.training


def size_of(plan: Plan, model: str) -> ModelSize | None:
    """Of a policy that is not trained yet, that of the model that it starts from."""
    return model_size(model) or (model_size(plan.config.model) if Path(model).name == "model" else None)


def _of_sampling(plan: Plan, stage: Stage, used: Resources, size: ModelSize) -> Need:
    pool, engine = stage.pool, used.engine
    assert pool is not None
    is_vllm = engine.tensor_parallel_size is not None
    spread = engine.tensor_parallel_size or max(1.0, pool.num_gpus)
    share = engine.gpu_memory_utilization or min(1.0, pool.num_gpus)
    as_stored = size.quantized and is_vllm
    weights = size.loaded("auto" if as_stored else engine.dtype)
    gpu = gpu_for(plan.config.compute, pool)
    room = share * gpu.memory if gpu else None
    remedy = ""
    if room:
        wanted = 2 ** math.ceil(math.log2(max(1.0, weights / max(GIB, room - _BESIDE_WEIGHTS))))
        split = f"sample.engine.tensor_parallel_size={wanted}, " if is_vllm else ""
        remedy = f"Use more GPUs per engine: {split}compute.sample.num_gpus={wanted}"
    need = Need(
        stage=stage.name,
        gpus=_num_workers(plan.config.compute, pool) * pool.num_gpus,
        gpu=gpu,
        least=weights / spread,
        likely=weights / spread + _BESIDE_WEIGHTS,
        room=room,
        disk=(response_tokens(plan, stage, used.num_stored) or 0) * _BYTES_PER_TOKEN,
        remedy=remedy,
    )
    if gpu is None or not gpu.teraflops or not isinstance(stage, SampleStage) or not used.num_generated:
        return need
    shape = kv_cache(used.models[0]) or kv_cache(plan.config.model)
    work = (stage_prompt_tokens(plan, stage), used.max_tokens, used.num_generated)
    sampler = Sampler.of(stage.engine_options, size, shape, gpu, pool.num_gpus, *work)
    need = replace(need, sampler=sampler, warnings=tuple(engine_warnings(sampler)))
    if not (rows := stage_rows(plan, stage)):
        return need
    hours = rows * sampler.seconds_per_prompt * sampler.memory_gpus / 3600
    return replace(need, hours=hours, busy=math.ceil(_busy_workers(plan, stage) * pool.num_gpus))


def _of_reading(plan: Plan, stage: Stage, used: Resources, sizes: list[ModelSize]) -> Need:
    """A model that reads responses: a reward, or the reference."""
    pool = stage.pool
    assert pool is not None
    gpu = gpu_for(plan.config.compute, pool)
    weights = sum(size.loaded(used.precision) for size in sizes)
    spread = max(1.0, pool.num_gpus)
    if spread > 1 and used.engine.tensor_parallel_size is None:
        weights = bytes_over(int(spread), weights)  # what `device_map.place` demands
    responses = num_accepted(plan) if used.accepted_only else num_drawn(plan, stage)
    tokens = read_tokens(plan, stage, responses) if responses else None
    block = f"compute.{pool_name(plan, stage)}"
    return Need(
        stage=stage.name,
        gpus=_num_workers(plan.config.compute, pool) * pool.num_gpus,
        gpu=gpu,
        least=weights / spread,
        likely=weights / spread + _BESIDE_WEIGHTS,
        room=(used.engine.gpu_memory_utilization or min(1.0, pool.num_gpus)) * gpu.memory if gpu else None,
        # Layers that are spread over several GPUs take turns on them.
        hours=_hours(gpu, sum(size.active for size in sizes) * spread, tokens),
        busy=math.ceil(_busy_workers(plan, stage) * pool.num_gpus),
        remedy=f"Give each worker more GPUs: raise {block}.num_gpus"
        + (f", or {used.alternative}" if used.alternative else ""),
    )


def pool_name(plan: Plan, stage: Stage) -> str:
    """The name in `compute` of a stage's pool."""
    compute = plan.config.compute
    named = (name for name in type(compute).model_fields if getattr(compute, name) is stage.pool)
    sources = compute.sources.items() if isinstance(compute, ComputeOptions) else ()
    derived = {
        ScoreStage: "score",
        SampleStage: "sample",
        TopLogprobsStage: "sample",
        LogprobStage: "reference",
    }
    return next(
        itertools.chain(named, (f"sources.{name}" for name, pool in sources if pool is stage.pool)),
        next((name for kind, name in derived.items() if isinstance(stage, kind)), stage.name),
    )


def _of_training(plan: Plan, stage: Stage, model: str, given: TrainOptions) -> Need | None:
    size, pool, config = model_size(model), _training_pool(plan, stage), plan.config
    if size is None or pool is None:
        return None
    gpu, workers = gpu_for(config.compute, pool), _num_workers(config.compute, pool)
    rows, accepted = stage_rows(plan, stage), num_accepted(plan)
    sizes, beside, options = PassSizes(shared=size.shares_prompts), 0.0, given
    if config.sampling and accepted:
        lengths = max(1, round(stage_prompt_tokens(plan, stage))), config.sampling.longest_response, accepted
        sizes = assumed_sizes(size, given, workers, *lengths)
    tokens = read_tokens(plan, stage, accepted)
    if pool.num_gpus and (groups := episode_tokens(plan, stage)):
        prompt, longest = max(1, round(stage_prompt_tokens(plan, stage))), max(groups, key=max)
        sizes = assumed_sizes(size, given, workers, prompt, max(longest), len(longest))
        tokens = rows and rows * (prompt + sum(map(sum, groups)) / len(groups))
    if pool.num_gpus:
        if plan.method is not None:
            on_a_node = min([workers, *(node.num_gpus for node in hosts(pool, config.compute.nodes))])
            beside = validation_bytes(plan.method.config, size, on_a_node)
        options = expected_options(size, given, workers, gpu, sizes, beside)
    kept = 0
    if options.checkpoint_every_steps and rows:
        steps = options.steps_per_epoch(rows) * options.num_epochs
        kept = min((steps - 1) // options.checkpoint_every_steps, options.keep_checkpoints + 1)
    # Forward, backward through the layers, and, of what is trained, to its weights.
    passes = (2 if options.adapter else 3) + (1 if options.gradient_checkpointing else 0)
    # A search holds the winner so far, the model that it came from, and the next model with its average.
    trainings, saved = 1, saved_bytes(size, options)
    if options.searches:  # where the starting model wins, it is copied whole
        trainings, saved = planned_models(options, search_steps(plan))[0], max(4 * saved, size.stored)
    nodes = known_nodes(config.compute)
    return Need(
        stage=stage.name,
        gpus=workers * pool.num_gpus,
        gpu=gpu,
        least=state_bytes(size, options, workers),
        likely=training_bytes(size, options, workers, sizes),
        room=gpu.memory if gpu else None,
        disk=kept * checkpoint_bytes(size, options) + saved,
        hours=_hours(gpu, passes * size.active, tokens and tokens * options.num_epochs * trainings),
        busy=workers,
        warnings=(
            *tight_main_memory(size, options, pool, workers, nodes),
            *idle_trainers(options, workers, sizes, rows),
            *(missing_kernels(size) if pool.num_gpus else ()),
        ),
        remedy=smaller_training(size, given, workers, gpu, sizes) if gpu else "",
        settings=describe_training(given, options, gpu) if pool.num_gpus else "",
    )


def _training_pool(plan: Plan, stage: Stage) -> PoolOptions | None:
    """The local runner trains on this machine's GPU, whether its pool requests one or not."""
    pool = stage.pool
    if (
        pool
        and not pool.num_gpus
        and plan.config.compute.runner == "local"
        and find_driver()
        and smallest_gpu()
    ):
        return pool.model_copy(update={"num_gpus": 1})
    return pool


def _hours(gpu: Gpu | None, parameters: float, tokens: float | None) -> float | None:
    """GPU hours to pass the tokens through so many parameters; None where the GPU or the tokens are not known."""
    if gpu is None or not gpu.teraflops or not tokens:
        return None
    return reading_seconds(gpu, parameters, tokens) / 3600


def check_memory(plan: Plan, only: Collection[str] | None = None, redo: Collection[str] = ()) -> None:
    """Refuse a stage whose model cannot lie in the memory of its GPUs.

    Args:
        plan, only, redo: see `needs`.

    Raises:
        ConfigError: with the numbers, and what would fit.
    """
    compute = plan.config.compute
    for stage, model, options in _trainings(plan.left(only, redo)):
        if (pool := _training_pool(plan, stage)) and (size := model_size(model)):
            nodes = compute.nodes if compute.nodes or cluster_address(compute) else None
            check_main_memory(stage.name, size, options, pool, _num_workers(compute, pool), nodes)
    for need in needs(plan, only, redo):
        if need.gpu and need.room is not None and need.least > need.room:
            has = memory(need.gpu.memory)
            may = (
                f"{has}"
                if need.room == need.gpu.memory
                else f"{has}, of which the stage may use {memory(need.room)}"
            )
            raise ConfigError(
                f"Stage '{need.stage}' cannot fit into the GPUs' memory: it needs {memory(need.least)} per GPU, "
                f"and {need.gpu.name} has {may}. {need.remedy}."
            )
