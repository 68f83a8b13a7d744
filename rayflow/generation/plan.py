"""The stages of a generation: prompts, responses, and scores if the best response is kept."""

from __future__ import annotations

from rayflow.config.generate import GenerateConfig
from rayflow.engines.base import SamplingOptions, engine_needs
from rayflow.models.resolve import resolve_model
from rayflow.pipeline.plan import JobChecks, Plan
from rayflow.pipeline.stages.base import Stage
from rayflow.pipeline.stages.prompts import PromptStage
from rayflow.pipeline.stages.role import Role
from rayflow.pipeline.stages.sample import SampleStage
from rayflow.pipeline.stages.score import ScoreStage


def build_generation_plan(config: GenerateConfig) -> Plan:
    """A repeated prompt is computed once; `output` gives its response to every row that has it."""
    compute = config.compute
    prompts = PromptStage(
        name="prompts",
        role=Role("read"),
        source=config.sources[0],
        shard_size=compute.shard_size,
        has_all_splits=True,
    )
    stream: list[Stage] = [
        SampleStage(
            name="sample",
            role=Role("sample"),
            inputs=("prompts",),
            model=resolve_model(config.model),
            engine_options=config.sample.engine,
            sampling=SamplingOptions(**config.sample.values_of(SamplingOptions)),
            seed=config.seed,
            pool=compute.sample,
            side="policy",
            logprobs=float(config.confidence),
            chat=config.chat,
            keeps_violations=True,
        )
    ]
    if config.best:
        assert config.reward is not None
        inputs = ("prompts", "sample")
        stream.append(
            ScoreStage(
                name="score",
                role=Role("score"),
                inputs=inputs,
                reward_options=config.reward,
                pool=compute.score,
                tokenizer_model=config.model,
            )
        )
    checks = JobChecks(
        rewards=() if config.reward is None else (config.reward,),
        max_model_len=engine_needs(config.sample.engine).max_model_len,
        returns_all_rows=True,
    )
    return Plan(config, ((prompts,), tuple(stream)), checks=checks)
