"""What the stages that are left take of GPUs and disk, known before anything starts; what cannot fit is refused.

Weights and the optimizer's state are exact, from the model's files. What a stage takes besides, and its time, are
estimates: the time for responses as long as they may be, from the speed and the memory bandwidth that NVIDIA publishes
for a GPU, of which samplers and trainers are known to reach a part (see `throughput`).
"""

from __future__ import annotations

import itertools
import math
import os
import shutil
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cache, partial
from pathlib import Path

import pyarrow.parquet as pq
from rich.console import Console
from rich.table import Table

from rayflow.config import ComputeOptions, NodeOptions, PoolOptions, PromptSource, RunConfig
from rayflow.config.reward import RewardConfig
from rayflow.core.formatting import count, memory, verbatim
from rayflow.core.rows import Prompt
from rayflow.errors import ArtifactError, ConfigError, DataError
from rayflow.models.chat.episode import episodes_of
from rayflow.models.device_map import bytes_over
from rayflow.models.kv_cache import kv_cache
from rayflow.pairing.base import pairing_needs
from rayflow.pipeline.checks.data import surveyed
from rayflow.pipeline.checks.held_gpus import IN_SEARCH, held_gpu_hours
from rayflow.pipeline.checks.main_memory import check_main_memory, tight_main_memory
from rayflow.pipeline.checks.pool_advice import (
    describe_sampler,
    engine_warnings,
    idle_workers,
    imbalance,
    rounded,
    speed_advice,
)
from rayflow.pipeline.checks.throughput import READING, Sampler
from rayflow.pipeline.checks.training_plan import (
    assumed_sizes,
    describe_training,
    expected_options,
    idle_trainers,
    missing_kernels,
    smaller_training,
    validation_bytes,
)
from rayflow.pipeline.placement import gpus_at_once, hosts, machine, unused_gpus
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.stages.base import Resources, ShardStage, Stage, read_rows
from rayflow.pipeline.stages.drift import TopLogprobsStage
from rayflow.pipeline.stages.prompts import PromptStage
from rayflow.pipeline.stages.sample import SampleStage
from rayflow.pipeline.stages.score import ScoreStage
from rayflow.pipeline.stages.search import SearchStage
from rayflow.pipeline.stages.set_aside import SetAsideStage, num_set_aside
from rayflow.pipeline.stages.validation import validation_sampling
from rayflow.runtime.gpu_specs import GIB, Gpu, gpu_called
from rayflow.runtime.hardware import smallest_gpu
from rayflow.runtime.nvidia import find_driver
from rayflow.selection.base import selection_needs
from rayflow.sources.files.locate import data_files
from rayflow.storage.bucket.path import Bucket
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
from rayflow.training.search import first_rate, planned_models, rate_text

_BYTES_PER_TOKEN = 6
"""On disk, of a sampled token: its id and its text, compressed."""
_TEXT_BYTES = 4
"""Of a prompt's text for each of its tokens; no tokenizer is loaded for an estimate."""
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


def gpu_for(compute: ComputeOptions, pool: PoolOptions) -> Gpu | None:
    """The smallest GPU that a worker of a pool may get; None: it gets none, or nothing is known of them."""
    if not pool.num_gpus:
        return None
    if compute.nodes:
        return _smallest(pool, compute.nodes)
    if compute.runner == "ray" and (address := _address(compute)):
        return _smallest(pool, _ASKED.get(address, ()))
    return smallest_gpu()


def _smallest(pool: PoolOptions, nodes: Iterable[NodeOptions]) -> Gpu | None:
    """Of the GPUs of those machines that a worker may run on; None: not all of them are known."""
    found = [gpu_called(node.gpu) for node in hosts(pool, nodes)]
    known = [gpu for gpu in found if gpu is not None]
    return min(known, key=lambda gpu: gpu.memory) if found and len(known) == len(found) else None


def _address(compute: ComputeOptions) -> str | None:
    return compute.address or os.environ.get("RAY_ADDRESS")


_ASKED: dict[str, list[NodeOptions]] = {}
"""The machines of the clusters that were asked, by address."""


def ask_cluster(compute: ComputeOptions) -> None:
    """Ask the cluster that a run joins for its GPUs, where `compute.nodes` does not name them. Not for a dry run."""
    pools = [pool for _, pool in compute if isinstance(pool, PoolOptions)]
    pools += compute.sources.values() if isinstance(compute, ComputeOptions) else []
    address = _address(compute)
    if compute.runner != "ray" or not address or compute.nodes or not any(pool.num_gpus for pool in pools):
        return
    from rayflow.pipeline.runners.ray.nodes import kind_of, machines_at

    _ASKED[address] = [
        machine("", have, pools).model_copy(update={"gpu": kind_of(have), "memory_gib": _memory_gib(have)})
        for have in machines_at(address)
    ]


def _memory_gib(resources: Mapping[str, float]) -> float | None:
    """Of a node, by what Ray has divided it into."""
    return (resources.get("memory", 0) + resources.get("object_store_memory", 0)) / GIB or None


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
        if _pool_name(plan, stage) not in pools and (idle := _idle_workers(plan, stage)):
            need = need or Need(stage.name)
            need = replace(need, warnings=(*need.warnings, *idle))
        pools.add(_pool_name(plan, stage))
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
        sum(planned_models(search.options, _search_steps(plan))),
    )
    for step in steps:
        stream = IN_SEARCH + step[0].name if plan.config.compute.runner == "ray" else ""
        for stage in step:
            need = _need(inner, stage) if stage.num_gpus else None
            if need is not None:
                hours = need.hours and models * need.hours
                yield replace(need, stage=IN_SEARCH + stage.name, hours=hours, stream=stream, sampler=None)


def _idle_workers(plan: Plan, stage: Stage) -> list[str]:
    pool = stage.pool
    if (
        pool is None
        or not (isinstance(stage, ShardStage) and stage.actor)
        or plan.config.compute.runner != "ray"
    ):
        return []
    if pool.fewest_workers == 1 or not (rows := _num_rows(plan, stage)):
        return []
    block = f"compute.{_pool_name(plan, stage)}"
    return list(idle_workers(pool.fewest_workers, rows, *_shard_size(plan, stage), block))


def _shard_size(plan: Plan, stage: Stage) -> tuple[int, bool]:
    """The prompts in a stage's shards, and whether that is fixed because they are stored."""
    artifact = plan.artifacts[_source(plan, stage).name]
    if artifact.identity is None:
        return plan.config.compute.shard_size, False
    return artifact.shard_size or plan.config.compute.shard_size, True


def _busy_workers(plan: Plan, stage: Stage) -> int:
    """Those of a pool that get a shard."""
    assert stage.pool is not None
    shards = math.ceil((_num_rows(plan, stage) or 1) / _shard_size(plan, stage)[0])
    return min(_num_workers(plan.config.compute, stage.pool), shards)


def _need(plan: Plan, stage: Stage) -> Need | None:
    used = stage.resources()
    if used is None or stage.pool is None:
        return None
    if used.training is not None:
        return _of_training(plan, stage, used.models[0], used.training)
    if not stage.pool.num_gpus and used.work != "generate":
        return None
    sizes = [size for model in used.models if (size := _size_of(plan, model)) is not None]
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


def _size_of(plan: Plan, model: str) -> ModelSize | None:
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
        disk=(_tokens(plan, stage, used.num_stored) or 0) * _BYTES_PER_TOKEN,
        remedy=remedy,
    )
    if gpu is None or not gpu.teraflops or not isinstance(stage, SampleStage) or not used.num_generated:
        return need
    shape = kv_cache(used.models[0]) or kv_cache(plan.config.model)
    work = (_prompt_tokens(plan, stage), used.max_tokens, used.num_generated)
    return _with_speed(
        plan, stage, need, Sampler.of(stage.engine_options, size, shape, gpu, pool.num_gpus, *work)
    )


def _with_speed(plan: Plan, stage: SampleStage, need: Need, sampler: Sampler) -> Need:
    """A sampling stage's need with its hours, and with advice where they are many."""
    pool, compute = stage.pool, plan.config.compute
    assert pool is not None
    rows, (shard_size, _) = _num_rows(plan, stage), _shard_size(plan, stage)
    workers = _busy_workers(plan, stage)
    prompts = min(pool.in_flight * shard_size, math.ceil(rows / workers) if rows else math.inf)
    sampler = replace(sampler, offered=prompts * sampler.num_candidates)
    warnings = list(engine_warnings(sampler))
    if not rows:
        return replace(need, sampler=sampler, warnings=tuple(warnings))
    hours = rows * sampler.seconds_per_prompt * sampler.memory_gpus / 3600
    if hours >= 1:
        on_one_node = min((node.num_gpus for node in hosts(pool, compute.nodes)), default=need.gpus)
        most = int(min(on_one_node, need.gpus)) if stage.engine_options.kind == "vllm" else 1
        warnings += speed_advice(sampler, workers, rows, shard_size, most)
    busy = math.ceil(workers * pool.num_gpus)
    return replace(need, hours=hours, busy=busy, sampler=sampler, warnings=tuple(warnings))


def _of_reading(plan: Plan, stage: Stage, used: Resources, sizes: list[ModelSize]) -> Need:
    """A model that reads responses: a reward, or the reference."""
    pool = stage.pool
    assert pool is not None
    gpu = gpu_for(plan.config.compute, pool)
    weights = sum(size.loaded(used.precision) for size in sizes)
    spread = max(1.0, pool.num_gpus)
    if spread > 1 and used.engine.tensor_parallel_size is None:
        weights = bytes_over(int(spread), weights)  # what `device_map.place` demands
    responses = _accepted(plan) if used.accepted_only else _drawn(plan, stage)
    tokens = _read_tokens(plan, stage, responses) if responses else None
    block = f"compute.{_pool_name(plan, stage)}"
    return Need(
        stage=stage.name,
        gpus=_num_workers(plan.config.compute, pool) * pool.num_gpus,
        gpu=gpu,
        least=weights / spread,
        likely=weights / spread + _BESIDE_WEIGHTS,
        room=(used.engine.gpu_memory_utilization or min(1.0, pool.num_gpus)) * gpu.memory if gpu else None,
        # Layers that are spread over several GPUs take turns on them.
        hours=_hours(gpu, 2 * sum(size.active for size in sizes) * spread, tokens),
        busy=math.ceil(_busy_workers(plan, stage) * pool.num_gpus),
        remedy=f"Give each worker more GPUs: raise {block}.num_gpus"
        + (f", or {used.alternative}" if used.alternative else ""),
    )


def _pool_name(plan: Plan, stage: Stage) -> str:
    """The name in `compute` of a stage's pool."""
    compute = plan.config.compute
    named = (name for name in type(compute).model_fields if getattr(compute, name) is stage.pool)
    sources = compute.sources.items() if isinstance(compute, ComputeOptions) else ()
    derived = {ScoreStage: "score", SampleStage: "sample", TopLogprobsStage: "sample"}
    return next(
        itertools.chain(named, (f"sources.{name}" for name, pool in sources if pool is stage.pool)),
        next((name for kind, name in derived.items() if isinstance(stage, kind)), stage.name),
    )


def _of_training(plan: Plan, stage: Stage, model: str, given: TrainOptions) -> Need | None:
    size, pool, config = model_size(model), _training_pool(plan, stage), plan.config
    if size is None or pool is None:
        return None
    gpu, workers = gpu_for(config.compute, pool), _num_workers(config.compute, pool)
    rows, accepted = _num_rows(plan, stage), _accepted(plan)
    sizes, beside, options = PassSizes(shared=size.shares_prompts), 0.0, given
    if isinstance(config, RunConfig) and accepted:
        lengths = max(1, round(_prompt_tokens(plan, stage))), config.sample.longest_response, accepted
        sizes = assumed_sizes(size, given, workers, *lengths)
    tokens = _read_tokens(plan, stage, accepted)
    if pool.num_gpus and (groups := _episode_tokens(plan, stage)):
        prompt, longest = max(1, round(_prompt_tokens(plan, stage))), max(groups, key=max)
        sizes = assumed_sizes(size, given, workers, prompt, max(longest), len(longest))
        tokens = rows and rows * (prompt + sum(map(sum, groups)) / len(groups))
    if pool.num_gpus:
        if isinstance(config, RunConfig):
            on_a_node = min([workers, *(node.num_gpus for node in hosts(pool, config.compute.nodes))])
            beside = validation_bytes(config, size, on_a_node)
        options = expected_options(size, given, workers, gpu, sizes, beside)
    kept = 0
    if options.checkpoint_every_steps and rows:
        steps = math.ceil(rows / options.batch_size) * options.num_epochs
        kept = min((steps - 1) // options.checkpoint_every_steps, options.keep_checkpoints + 1)
    # Forward, backward through the layers, and, of what is trained, to its weights.
    times = (4 if options.adapter else 6) + (2 if options.gradient_checkpointing else 0)
    # A search holds the winner so far, the model that it came from, and the next model with its average.
    trainings, saved = 1, saved_bytes(size, options)
    if options.searches:  # where the starting model wins, it is copied whole
        trainings, saved = planned_models(options, _search_steps(plan))[0], max(4 * saved, size.stored)
    nodes = config.compute.nodes or _ASKED.get(_address(config.compute) or "", ())
    return Need(
        stage=stage.name,
        gpus=workers * pool.num_gpus,
        gpu=gpu,
        least=state_bytes(size, options, workers),
        likely=training_bytes(size, options, workers, sizes),
        room=gpu.memory if gpu else None,
        disk=kept * checkpoint_bytes(size, options) + saved,
        hours=_hours(gpu, times * size.active, tokens and tokens * options.num_epochs * trainings),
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


def _hours(gpu: Gpu | None, operations: float, tokens: float | None) -> float | None:
    """GPU hours for so many tokens of so many operations each; None where the GPU or the tokens are not known."""
    if gpu is None or not gpu.teraflops or not tokens:
        return None
    return tokens * operations / (READING * gpu.teraflops * 1e12) / 3600


def _read_tokens(plan: Plan, stage: Stage, responses: int | None) -> float | None:
    """Of each prompt once, and of so many responses to it."""
    tokens = _tokens(plan, stage, responses)
    return tokens and tokens + (_num_rows(plan, stage) or 0) * _prompt_tokens(plan, stage)


def _prompt_tokens(plan: Plan, stage: Stage) -> float:
    """The mean tokens of the first prompts that a stage works on; 0 where they cannot be read yet."""
    return prompt_tokens(_first_prompts(plan, stage))


def _episode_tokens(plan: Plan, stage: Stage) -> list[list[int]]:
    """With `source: given`, the tokens of each response of the first prompts, estimated from their bytes."""
    groups = filter(None, (episodes_of(each.metadata) for each in _first_prompts(plan, stage)))
    return [
        [1 + len(each.text.encode(errors="replace")) // _TEXT_BYTES for each in group] for group in groups
    ]


def _first_prompts(plan: Plan, stage: Stage) -> Sequence[Prompt]:
    source = _source(plan, stage)
    artifact = plan.artifacts[source.name]
    if not isinstance(source, PromptStage):
        return ()
    try:
        return read_rows([artifact], 0, Prompt) if artifact.committed else surveyed(source).first
    except (DataError, ArtifactError):  # a study has still to write them; damage is told when they are read
        return ()


def prompt_tokens(prompts: Sequence[Prompt]) -> float:
    """Their mean tokens, estimated from their bytes."""
    return (
        sum(len(each.text.encode(errors="replace")) for each in prompts) / max(1, len(prompts)) / _TEXT_BYTES
    )


def _tokens(plan: Plan, stage: Stage, responses: int | None) -> float | None:
    """Of so many responses to each prompt, as long as they may be."""
    config = plan.config
    rows = _num_rows(plan, stage)
    if rows is None or responses is None or isinstance(config, RewardConfig):
        return None
    samplers = (each.resources() for each in (stage, *map(plan.stages.__getitem__, stage.inputs)))
    own = next(
        (used.max_tokens for used in samplers if used and used.max_tokens), None
    )  # a benchmark's differs
    longest = config.sample.longest_response if isinstance(config, RunConfig) else config.sample.max_tokens
    return rows * responses * (own or longest)


def _drawn(plan: Plan, stage: Stage) -> int | None:
    """How many responses to a prompt a stage reads: those of the sampler before it."""
    before = [plan.stages[name].resources() for name in stage.inputs]
    return sum(used.num_stored for used in before if used) or None


def _accepted(plan: Plan) -> int | None:
    """How many responses to a prompt are learned from, at the most."""
    config = plan.config
    if not isinstance(config, RunConfig) or config.source != "sampled":
        return None
    accepted = selection_needs(config.select).num_accepted or config.sample.num_drawn
    pairs = pairing_needs(config.pair).pairs_wanted
    return min(accepted, 2 * pairs) if pairs and plan.method and not plan.method.needs.unpaired else accepted


def _source(plan: Plan, stage: Stage) -> Stage:
    """The stage that stores the prompts which this one works on."""
    while stage.inputs:
        stage = plan.stages[stage.inputs[0]]
    return stage


def _num_rows(plan: Plan, stage: Stage) -> int | None:
    """The prompts that a stage works on."""
    rows = _source_rows(plan, _source(plan, stage))
    return rows and rows_after_set_aside(plan, stage, rows)


def rows_after_set_aside(plan: Plan, stage: Stage, source_rows: int) -> int:
    """Those of its source's rows that a stage works on: fewer if it validates on a part of the training prompts."""
    is_set_aside = any(isinstance(plan.stages[name], SetAsideStage) for name in stage.inputs[:1])
    return num_set_aside(source_rows) if is_set_aside else source_rows


def _search_steps(plan: Plan) -> int:
    """The optimizer steps of each training of a search; 0 without one, or where the rows are not known."""
    search = plan.stages.get("train")
    if not isinstance(search, SearchStage) or not (rows := _num_rows(plan, search)):
        return 0
    rows -= num_set_aside(rows) if search.set_aside else 0
    return math.ceil(rows / search.options.batch_size) * search.options.num_epochs


def describe_search(plan: Plan) -> str:
    """The dry run's line on what a search adds to one training; "" without one."""
    config, train = plan.config, plan.stages.get("train")
    if train is None or not isinstance(config, RunConfig) or not config.train.searches:
        return ""
    options, rows, size = config.train, _num_rows(plan, train), model_size(config.model)
    steps = _search_steps(plan)
    trainings = ("" if options.rates else "up to ") + count(planned_models(options, steps)[0], "training")
    if not options.rates and rows and size:
        trainings += f", beginning near {rate_text(first_rate(options, size.parameters, steps))}"
    line = f"Learning rate search: {trainings}, on the same samples and scores."
    validating = _num_rows(plan, plan.stages["valid-sample-sft"])
    if not (rows and validating):
        return line
    responses = validating * validation_sampling(config).num_candidates
    source = "set aside from training" if config.prompts.validation is None else "of prompts.validation"
    line += f" Each model or average generates {count(responses, 'response')} to {count(validating, 'prompt')} {source}"
    if accepted := _accepted(plan):
        line += (
            f", and each training reads up to {rows * accepted * options.num_epochs:,} responses. Sampling generates "
            f"{rows * config.sample.num_drawn:,}, once"
        )
    return f"{line}."


def _source_rows(plan: Plan, stage: Stage) -> int | None:
    artifact = plan.artifacts[stage.name]
    if artifact.committed:
        return artifact.manifest().num_rows
    if not isinstance(stage, PromptStage):
        return None
    try:
        seen = surveyed(stage)
    except DataError:  # a study has still to write it
        return None
    return seen.num_usable if seen.is_whole else num_rows(stage.source)


def num_rows(source: PromptSource) -> int | None:
    """About how many rows a large source has; None where they would have to be read for that."""
    total = _of_mix(source) if source.mix else _in_files(data_files(source))
    if total is not None and source.hash_range:
        total = round(total * (source.hash_range[1] - source.hash_range[0]))
    return source.limit if total is None else min(total, source.limit or total)


def _of_mix(source: PromptSource) -> int | None:
    """All rows of its sources; by weight, as many as there are until one of them has no more."""
    counts = [count for part in source.mix if (count := num_rows(part)) is not None]
    weights = [part.weight for part in source.mix if part.weight is not None]
    if len(counts) < len(source.mix):
        return None
    if len(weights) < len(counts):
        return sum(counts)
    return int(sum(weights) * min(count / weight for count, weight in zip(counts, weights, strict=True)))


def _in_files(paths: Iterable[Path]) -> int | None:
    total = 0
    for path in paths:
        if path.suffix == ".parquet":
            total += pq.read_metadata(path).num_rows
        elif path.suffix == ".jsonl":
            found = path.stat()
            total += _lines(path, found.st_size, found.st_mtime_ns)
        else:
            return None
    return total


@cache
def _lines(path: Path, size: int, changed: int) -> int:
    """Of a file of this size and time: every stage of a plan asks."""
    with path.open("rb") as file:
        return sum(part.count(b"\n") for part in iter(partial(file.read, 1 << 20), b""))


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
            nodes = compute.nodes if compute.nodes or _address(compute) else None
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


def print_needs(plan: Plan, found: list[Need], console: Console) -> None:
    """Print what the stages take: a table where there are GPUs, and a line where the disk is too small."""
    if any(need.gpus for need in found):
        _print_table(plan, found, console)
        for line in filter(None, (need.settings for need in found)):
            console.print(line, soft_wrap=True, highlight=False)
    for need in found:
        if need.gpus and need.room is not None and need.least <= need.room < need.likely:
            told = f"{need.stage} may run out of memory. {need.remedy}."
            console.print(f"[yellow]{verbatim(told)}[/]", soft_wrap=True)
    for told in (*_warnings(found), *gpus_at_once(plan, [need.stage for need in found]), *unused_gpus(plan)):
        console.print(f"[yellow]{verbatim(told)}[/]", soft_wrap=True, highlight=False)
    _warn_of_disk(plan, sum(need.disk for need in found), console)


def _warnings(found: list[Need]) -> Iterator[str]:
    """Those of all stages, equal ones once; and of the pools of each stream together."""
    first = {told: need.stage for need in reversed(found) for told in need.warnings}
    yield from (
        f"{need.stage}: {told}" for need in found for told in need.warnings if first[told] == need.stage
    )
    for step in _steps(found):
        yield from imbalance(
            {need.stage: (need.hours, need.busy) for need in step if need.hours and need.gpus >= 1}
        )


def _steps(found: list[Need]) -> list[list[Need]]:
    """The needs of the stages that run side by side, step by step."""
    return [list(step) for _, step in itertools.groupby(found, key=lambda need: need.stream or id(need))]


def _clock_hours(step: list[Need]) -> float:
    """A stream takes as long as its slowest pool, or as its pools together where they share GPUs."""
    together = sum(need.hours or 0 for need in step) / max(1, math.ceil(sum(need.gpus for need in step)))
    return max(together, *(need.clock_hours or 0 for need in step))


def _print_table(plan: Plan, found: list[Need], console: Console) -> None:
    table = Table(box=None, pad_edge=False)
    for heading in ("estimate", "GPUs", "memory per GPU", "disk", "GPU hours", "clock hours"):
        table.add_column(heading, no_wrap=True, justify="left" if heading == "estimate" else "right")
    for need in found:
        if need.least:
            table.add_row(need.stage, *_cells(need))
    console.print(table)
    kinds = sorted({need.gpu.name for need in found if need.gpu and need.hours is not None})
    if kinds:
        total = _rounded(sum(need.hours or 0 for need in found))
        clock = _rounded(sum(map(_clock_hours, _steps(found))))
        told = (
            f"GPU hours: {total} in total, {clock} of wall-clock time, estimated from the published speed of "
            f"{' and '.join(kinds)}."
        )
        if plan.config.compute.nodes and plan.config.compute.runner == "ray":
            held = held_gpu_hours(
                plan, {need.stage: need.clock_hours or 0 for need in found}, _search_steps(plan)
            )
            told += f" With startup and idle time, nodes are held for {_rounded(held)} GPU hours."
        console.print(told, soft_wrap=True, highlight=False)
    samplers = [need for need in found if need.sampler]
    for need in samplers:
        if need.sampler and (need is samplers[0] or (need.hours or 0) >= 1):
            console.print(
                verbatim(f"{need.stage}: {describe_sampler(need.sampler)}."), soft_wrap=True, highlight=False
            )
    if any(need.gpus and need.gpu is None for need in found):
        told = "Set the GPU type (gpu: H100 in compute.nodes) to check that each stage fits into its memory."
        console.print(told, soft_wrap=True, highlight=False)


def _cells(need: Need) -> Iterator[str]:
    """What a row says behind the stage's name; nothing where nothing is known."""
    yield f"{need.gpus:g} {need.gpu.name if need.gpu else ''}".strip() if need.gpus else ""
    of = f" of {need.gpu.memory / GIB:.0f}" if need.gpu else ""
    yield f"{need.likely / GIB:.0f}{of} GiB" if need.gpus else ""
    yield memory(need.disk) if need.disk >= GIB else ""
    yield from ("" if hours is None else _rounded(hours) for hours in (need.hours, need.clock_hours))


def _rounded(hours: float) -> str:
    return "under 1" if hours < 1 else rounded(hours)


def _warn_of_disk(plan: Plan, wanted: float, console: Console) -> None:
    place = plan.config.root
    if isinstance(place, Bucket):
        return
    while not place.exists():
        place = place.parent
    free = shutil.disk_usage(place).free
    if wanted > free:
        told = (
            f"{plan.config.runs_dir} has {memory(free)} free, and this run may store {memory(wanted)}: free "
            "disk space, or lower train.keep_checkpoints."
        )
        console.print(f"[yellow]{verbatim(told)}[/]", soft_wrap=True)
