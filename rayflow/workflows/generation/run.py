"""A generation from start to end: the prompts are read, answered and perhaps scored, and joined with their table."""

from __future__ import annotations

from collections.abc import Sequence

from rayflow.config.generate import GenerateConfig
from rayflow.core.events import Notice, emit, inform
from rayflow.engines.base import SamplingOptions, engine_needs
from rayflow.models.resolve import resolve_model
from rayflow.pipeline.checks.cluster_gpus import ask_cluster
from rayflow.pipeline.command import Command
from rayflow.pipeline.plan import JobChecks, Plan
from rayflow.pipeline.stages.base import Stage
from rayflow.pipeline.stages.prompts import PromptStage
from rayflow.pipeline.stages.role import Role
from rayflow.pipeline.stages.sample import SampleStage
from rayflow.pipeline.stages.score import ScoreStage
from rayflow.results.run_models import with_run_models
from rayflow.results.stored_config import keep_defaults
from rayflow.storage.paths import Place
from rayflow.workflows import job
from rayflow.workflows.generation.output import write_output


def run_generation(
    config: GenerateConfig, force: Sequence[str] = (), dry_run: bool = False, retry_failed: bool = False
) -> None:
    """Begin or resume a generation, whose configuration comes from `generation_config`. See `job.run` for the rest."""
    with job.announced_job(config, dry_run) as announcement:
        if not dry_run:
            ask_cluster(config.compute)
        plan = build_generation_plan(keep_defaults(with_run_models(config)))
        announcement.describe = job.carry_out(
            plan, Command(force, dry_run, retry_failed=retry_failed), _finish
        )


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
            environment=config.environment,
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


def _finish(plan: Plan) -> tuple[Place, str]:
    output, lead = write_output(plan)
    emit(Notice(f"\n{lead}", "paragraph"))
    inform(str(output), label="Output:")
    return output, lead
