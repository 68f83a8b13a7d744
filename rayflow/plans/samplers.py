"""The stages that answer a run's training prompts: the policy, other local models, and endpoints."""

from __future__ import annotations

import math
from typing import Any

from rayflow.config import PoolOptions, RunConfig
from rayflow.config.sample import Source, origin_of
from rayflow.core.options import KindOptions
from rayflow.engines.base import endpoint_model, engine_needs
from rayflow.models.resolve import resolve_model
from rayflow.pipeline.stages.base import ShardStage
from rayflow.pipeline.stages.merge import MergeStage
from rayflow.pipeline.stages.role import Role
from rayflow.pipeline.stages.sample import Origin, SampleStage, WeakerSampleStage


def training_samplers(config: RunConfig) -> list[ShardStage]:
    """The stages in order. The last one is `sample`, which holds all candidates."""
    sources = config.sample.resolved_sources
    if not sources:
        return _of_models(config)
    if len(sources) == 1:
        return [_of_source(config, sources[0], "sample", Role("sample"))]
    stages = [
        _of_source(config, source, f"sample-{source.name}", Role("source", subject=source.name))
        for source in sources
    ]
    merge = MergeStage(
        name="sample",
        role=Role("sample"),
        inputs=tuple(stage.name for stage in stages),
        pool=config.compute.transform,
        seed=sampling_seed_of(config),
        thoughts=bool(config.chat.thoughts),
        num_candidates=config.sample.num_drawn,
        max_tokens=config.sample.longest_response,
    )
    return [*stages, merge]


def sampling_seed_of(config: RunConfig) -> int:
    """The seed of every stage that samples."""
    return config.seed if config.sample.seed is None else config.sample.seed


def _of_source(config: RunConfig, source: Source, name: str, role: Role) -> SampleStage:
    policy, chat = resolve_model(config.model), config.chat
    if source.template_kwargs is not None:
        chat = chat.model_copy(update={"template_kwargs": source.template_kwargs})
    return SampleStage(
        name=name,
        role=role,
        inputs=("prompts",),
        model=endpoint_model(source.engine) if source.is_endpoint else resolve_model(source.model or policy),
        engine_options=source.engine,
        sampling=source.sampling,
        seed=sampling_seed_of(config),
        pool=_pool_of(config, source),
        side=f"source {source.name}",  # two entries with the same model must not draw the same responses
        logprobs=1.0 if config.sample.logprobs == "always" else 0.0,
        chat=chat,
        origin=Origin(
            name=source.name,
            policy=policy,
            chat=config.chat,
            thoughts=source.thoughts,
            parameters=source.parameters,
        ),
    )


def _pool_of(config: RunConfig, source: Source) -> PoolOptions:
    """An endpoint's worker only waits. It holds enough shards to keep `num_concurrent` requests in flight."""
    compute = config.compute
    pool = compute.sources.get(source.name)
    if pool is not None or not source.is_endpoint:
        return pool or compute.sample
    shard_size = compute.shard_size or compute.min_shard_size
    in_flight = 1 + math.ceil(engine_needs(source.engine).num_concurrent / shard_size)
    return PoolOptions(num_cpus=0.25, in_flight=in_flight)


def _of_models(config: RunConfig) -> list[ShardStage]:
    """The policy or `sample.model`, and behind it `sample.weaker_model`."""
    sample, policy = config.sample, resolve_model(config.model)
    model = resolve_model(sample.model or policy)
    common: dict[str, Any] = {
        "engine_options": with_head_dtype(config, sample.engine),
        "sampling": sample.drawing(),
        "seed": sampling_seed_of(config),
        "pool": config.compute.sample,
        "logprobs": _share_of_logprobs(config),
        "by_token": config.loss_reads_sampler,
        "chat": config.chat,
        "environment": config.environment,
    }

    def origin(name: str) -> Origin:
        return Origin(name=name, policy=policy, chat=config.chat, thoughts=sample.thoughts, own_template=True)

    if sample.weaker_model is None:
        other = None if model == policy else origin(origin_of(model))
        return [
            SampleStage(
                name="sample", role=Role("sample"), inputs=("prompts",), model=model, origin=other, **common
            )
        ]
    stronger = SampleStage(
        name="sample-stronger",
        role=Role("source", subject="stronger"),
        inputs=("prompts",),
        model=model,
        origin=origin("stronger"),
        **common,
    )
    weaker = WeakerSampleStage(
        name="sample",
        role=Role("sample"),
        inputs=("prompts", stronger.name),
        model=resolve_model(sample.weaker_model),
        origin=origin("weaker"),
        **common,
    )
    return [stronger, weaker]


def with_head_dtype(config: RunConfig, engine: KindOptions) -> KindOptions:
    """An engine of the run, as exact as a trainer where the sampler's log-probabilities reach the loss.

    That holds for evaluations too. The baseline then shares the sampler's engine, and both sides are computed alike.
    """
    if _trains_on_logprobs(config) and getattr(engine, "head_dtype", "") is None:
        return engine.model_copy(update={"head_dtype": "float32"})
    return engine


def _share_of_logprobs(config: RunConfig) -> float:
    """Of how many prompts the sampler's log-probabilities are read: by the reference, or by the report beside it."""
    if config.sample.logprobs == "always" or _trains_on_logprobs(config):
        return 1.0
    return config.reference.check_fraction


def _trains_on_logprobs(config: RunConfig) -> bool:
    return config.reference.source == "sampler" or config.loss_reads_sampler
