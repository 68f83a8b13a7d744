"""The stages on ordinary prompts: those that measure drift, and those that `train.stay_close` reads."""

from __future__ import annotations

from rayflow.config import PoolOptions, PromptSource, RunConfig
from rayflow.engines.base import SamplingOptions, engine_needs
from rayflow.models.loading import Precision
from rayflow.models.resolve import resolve_model
from rayflow.pipeline.stages import drift
from rayflow.pipeline.stages.base import Step
from rayflow.pipeline.stages.drift import BundledPromptStage, KlStage, TopLogprobsStage
from rayflow.pipeline.stages.prompts import PromptStage
from rayflow.pipeline.stages.role import Purpose, Role
from rayflow.pipeline.stages.sample import SampleStage
from rayflow.plans.samplers import with_head_dtype

STAY_STAGES = ("stay-prompts", "stay-sample-start", "stay-logprobs")
_MAX_STAY_PROMPTS = 1024
"""Each training worker holds their distributions in memory: 130 MB at 64 tokens."""


def drift_start(config: RunConfig) -> str:
    """The model from which drift is measured."""
    assert config.evaluate.drift is not None
    return resolve_model(config.evaluate.drift.model or config.model)


def start_steps(config: RunConfig, for_training: bool = False) -> list[Step]:
    """Ordinary prompts, the starting model's responses, and its distributions.

    Training gets other prompts than the measurement, which would otherwise show too little drift.
    """
    assert config.evaluate.drift is not None
    name, sample, logprobs = STAY_STAGES if for_training else drift.START_STAGES
    source, size = config.evaluate.drift.prompts, config.compute.shard_size
    purpose: Purpose = "stay_close" if for_training else "drift"
    role = Role("read", purpose)
    prompts: PromptStage
    if source is None:
        path = f"jobs/prompts/ordinary-{'train' if for_training else 'eval'}.jsonl"
        prompts = BundledPromptStage(
            name=name, role=role, source=PromptSource(path=path, chat=False), shard_size=size
        )
    else:
        if config.train.stay_close:
            low, high = source.hash_range or (0.0, 1.0)
            half = ((low + high) / 2, high) if for_training else (low, (low + high) / 2)
            source = source.model_copy(update={"hash_range": half})
        span = (0, _MAX_STAY_PROMPTS) if for_training else None
        prompts = PromptStage(name=name, role=role, source=source, shard_size=size, span=span)
    model = drift_start(config)
    precision: Precision | None = (
        "4bit" if for_training and _has_quantized_targets(config) else config.train.precision
    )
    distributions = TopLogprobsStage(
        name=logprobs,
        role=Role("measure", purpose, "baseline"),
        inputs=(sample,),
        model=model,
        precision=precision,
        pool=_pool(config),
    )
    responses = _sample(config, sample, Role("sample", purpose, "baseline"), (name,), model)
    if for_training:
        responses.seed = config.train.stay_close_seed
    return [(prompts,), (responses,), (distributions,)]


def _has_quantized_targets(config: RunConfig) -> bool:
    """With other targets, a QLoRA adapter learns to cancel a quantization error that the served model lacks."""
    adapter = config.train.adapter
    return adapter is not None and adapter.base == "4bit"


def policy_steps(config: RunConfig, model: str, made_by: tuple[str, ...] = ()) -> list[Step]:
    """A trained model's responses to the ordinary prompts, and its KL; `made_by` is the stage that trains it."""
    sample = _sample(
        config, drift.POLICY_SAMPLE, Role("sample", "drift", "policy"), (drift.PROMPTS, *made_by), model
    )
    sample.model_is_input = True
    kl = KlStage(
        name=drift.POLICY_KL,
        role=Role("result", "drift"),
        inputs=(drift.START_SAMPLE, drift.START_LOGPROBS, *made_by),
        model=model,
        model_is_input=True,
        precision=config.train.precision,
        pool=_pool(config),
    )
    return [(sample,), (kl,)]


def _pool(config: RunConfig) -> PoolOptions:
    """One of the sampler's workers. It can hold the model, and a run without a reference pass sizes no other pool."""
    return config.compute.sample.model_copy(update={"num_workers": 1, "in_flight": 1})


def _sample(config: RunConfig, name: str, role: Role, inputs: tuple[str, ...], model: str) -> SampleStage:
    options, engine = config.evaluate.drift, with_head_dtype(config, config.policy_engine)
    assert options is not None
    max_tokens = min(options.max_tokens, (engine_needs(engine).max_model_len or 2**31) // 2)
    return SampleStage(
        name=name,
        role=role,
        inputs=inputs,
        model=model,
        engine_options=engine,
        sampling=SamplingOptions(num_candidates=1, temperature=1.0, top_k=0, max_tokens=max_tokens),
        # The same for both models and in every run: responses then differ only where the models do.
        seed=0,
        side="ordinary",
        pool=config.compute.sample,
        logprobs=0.0,
        chat=config.chat.model_copy(update={"system": None}),  # the system message is part of the task
        bundled=options.prompts is None,
    )
