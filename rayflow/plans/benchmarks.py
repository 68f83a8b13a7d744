"""The stages of benchmarks, in a run and in an evaluation.

Sampling and verifying are separate steps. So the samplers of all benchmarks can share the engine of an earlier step
whatever their rewards are (see `pipeline.execute`).

The stages are named `bench-NAME-...`, and belong to `--only evaluate`. The starting model generates on the engine
that samples the training data, once for all rounds. The verifier does not see the prompt template. Decontamination
uses all of a benchmark's questions, whatever its `limit`.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import replace

from rayflow.config import EvaluationOptions, PromptSource, RunConfig
from rayflow.config.benchmarks import BenchmarkOptions
from rayflow.config.evaluate import EvaluateConfig, IntervalOptions
from rayflow.core.options import KindOptions
from rayflow.errors import ConfigError
from rayflow.models.resolve import resolve_model
from rayflow.pipeline.method import Method
from rayflow.pipeline.stages.base import Stage, Step
from rayflow.pipeline.stages.benchmark import (
    BenchmarkPromptStage,
    BenchmarkScoreStage,
    BenchmarkStage,
    TrainingData,
)
from rayflow.pipeline.stages.role import ComparedModel, Role
from rayflow.pipeline.stages.sample import SampleStage
from rayflow.plans.samplers import with_head_dtype
from rayflow.sources.layouts.task_range import TaskRange
from rayflow.storage.paths import Place

SIDES: tuple[ComparedModel, ...] = ("baseline", "policy")
ORIGINAL: ComparedModel = "original"


def training_source(config: RunConfig) -> PromptSource:
    """The training data without the benchmarks' questions.

    All questions count, in the order of the benchmarks' names: another `limit` or order then retrains nothing.
    """
    source = config.prompts.train
    benchmarks = sorted(config.evaluate.benchmarks, key=lambda benchmark: benchmark.name)
    without = [_questions(benchmark) for benchmark in benchmarks if benchmark.decontaminate]
    return source.model_copy(update={"without": (*source.without, *without)}) if without else source


def _questions(benchmark: BenchmarkOptions) -> PromptSource:
    source = benchmark.source
    if benchmark.task_ids is None:
        return source
    first, last = benchmark.task_ids
    return source.model_copy(update={"layout": TaskRange.Config(first=first, last=last)})


def benchmark_steps(config: RunConfig, trained: Place) -> list[Step]:
    """The benchmarks of a run: its base model against the model in `trained`."""
    record = Method(config).prompts
    models = resolve_model(config.evaluate.baseline_model or config.model), str(trained)
    benchmarks = config.evaluate.benchmarks
    clean = [benchmark.name for benchmark in benchmarks if benchmark.decontaminate]
    steps = steps_of(config, benchmarks, models, config.evaluate, TrainingData(record), clean)
    if config.evaluate.original_model is None:
        return steps
    return steps + _against_original(config, resolve_model(config.evaluate.original_model))


def _against_original(config: RunConfig, model: str) -> list[Step]:
    """Each side against the original model, since losses that are too small to see in one step add up."""
    benchmarks = config.evaluate.benchmarks
    stages: list[Stage] = [_sample(config, each, ORIGINAL, model) for each in benchmarks]
    for each in benchmarks:
        stages.append(_score(config, each, ORIGINAL))
        stages += [
            BenchmarkStage(
                name=result_name(each.name, side),
                role=Role("result", "benchmark", ORIGINAL),
                options=each,
                baseline=_side(each, ORIGINAL),
                policy=_side(each, side),
                interval=config.evaluate,
            )
            for side in SIDES
        ]
    return [(stage,) for stage in stages]


def result_name(benchmark: str, against_original: str = "") -> str:
    """Of a benchmark's last stage. `against_original` is the side that is compared with the original model."""
    return f"bench-{benchmark}-result" + (f"-{against_original}-{ORIGINAL}" if against_original else "")


def steps_of(
    config: RunConfig | EvaluateConfig,
    benchmarks: Collection[BenchmarkOptions],
    models: tuple[str, str],
    interval: IntervalOptions | EvaluationOptions,
    training: TrainingData | None,
    decontaminated: Collection[str] = (),
) -> list[Step]:
    """Questions, the baseline's responses, the policy's responses, and then each benchmark's rewards and result.

    Args:
        config: the job, whose engine, chat settings and pools are used.
        benchmarks: what is measured.
        models: the baseline and the policy.
        interval: the confidence and the number of resamples.
        training: what the policy was trained on, if that is known.
        decontaminated: names of the benchmarks whose questions were left out of it.
    """
    size = config.compute.shard_size
    stages: list[Stage] = [
        BenchmarkPromptStage(
            name=_name(each, "prompts"),
            role=Role("read", "benchmark", subject=each.name),
            source=each.source,
            shard_size=size,
            options=each,
        )
        for each in benchmarks
    ]
    for side, model in zip(SIDES, models, strict=True):
        stages += [_sample(config, each, side, model) for each in benchmarks]
    for each in benchmarks:
        baseline, policy = (_side(each, side) for side in SIDES)
        stages += [_score(config, each, side) for side in SIDES]
        is_clean = each.name in decontaminated
        result = BenchmarkStage(
            name=result_name(each.name),
            role=Role("result", "benchmark"),
            options=each,
            baseline=baseline,
            policy=policy,
            interval=interval,
            decontaminated=is_clean,
            training=None if is_clean else training,
        )
        stages.append(result)
    return [(stage,) for stage in stages]


def _name(benchmark: BenchmarkOptions, stage: str) -> str:
    return f"bench-{benchmark.name}-{stage}"


def _side(benchmark: BenchmarkOptions, side: str) -> tuple[str, str, str]:
    return _name(benchmark, "prompts"), _name(benchmark, f"sample-{side}"), _name(benchmark, f"score-{side}")


def _score(config: RunConfig | EvaluateConfig, benchmark: BenchmarkOptions, side: ComparedModel) -> Stage:
    prompts, sample, name = _side(benchmark, side)
    return BenchmarkScoreStage(
        name=name,
        role=Role("score", "benchmark", side),
        inputs=(prompts, sample),
        reward_options=benchmark.reward,
        pool=config.compute.score,
        compared=True,
    )


def _sample(
    config: RunConfig | EvaluateConfig, benchmark: BenchmarkOptions, side: ComparedModel, model: str
) -> SampleStage:
    prompts, name, _ = _side(benchmark, side)
    engine = config.sample.engine
    if isinstance(config, RunConfig):
        engine = with_head_dtype(config, config.policy_engine)
    stage = SampleStage(
        name=name,
        role=Role("sample", "benchmark", side),
        inputs=(prompts,),
        model=model,
        engine_options=_engine(engine, benchmark),
        sampling=benchmark.sampling,
        seed=benchmark.seed,
        pool=config.compute.sample,
        side="baseline" if side == ORIGINAL else side,
        logprobs=0.0,
        chat=config.chat,
    )
    if side == "policy" and isinstance(config, RunConfig):
        return replace(stage, inputs=(prompts, "train"), model_is_input=True)
    return stage


def _engine(engine: KindOptions, benchmark: BenchmarkOptions) -> KindOptions:
    if benchmark.max_model_len is None:
        return engine
    if "max_model_len" not in type(engine).model_fields:
        raise ConfigError(
            f"Benchmark '{benchmark.name}' sets max_model_len, which engine '{engine.kind}' lacks: remove it."
        )
    return engine.model_copy(update={"max_model_len": benchmark.max_model_len})
