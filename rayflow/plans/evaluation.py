"""The plan of an evaluation: both sides' answers, what each judge says of them, and the numbers.

`rayflow evaluate` is given a YAML file, or the folder of a run to evaluate, which says the rest itself.
Stages that hold models are steps of their own: an evaluation may name many, and a small machine holds one at
a time.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from rayflow.config import PoolOptions, PromptSource, RunConfig
from rayflow.config.evaluate import EvaluateConfig, SideBySideOptions, SideOptions
from rayflow.config.interpret import verbatim
from rayflow.config.load import load_options
from rayflow.core.options import KindOptions, build
from rayflow.endpoints.options import endpoints_in
from rayflow.engines.base import SamplingOptions
from rayflow.errors import ArtifactError, ConfigError
from rayflow.models.resolve import resolve_model
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.stages.base import Stage, Step
from rayflow.pipeline.stages.benchmark import TrainingData
from rayflow.pipeline.stages.encode import EncodeStage, GivenStage
from rayflow.pipeline.stages.evaluate import EvaluateStage
from rayflow.pipeline.stages.measure import Divergent, DiversityStage, MeasureStage
from rayflow.pipeline.stages.prompts import PromptStage
from rayflow.pipeline.stages.reference import LogprobStage
from rayflow.pipeline.stages.role import ComparedModel, Role
from rayflow.pipeline.stages.sample import SampleStage
from rayflow.pipeline.stages.side_by_side import SideBySideStage
from rayflow.plans.benchmarks import steps_of
from rayflow.plans.checks import EvaluationChecks
from rayflow.plans.comparison import comparison_stages, scored_side, target_stage
from rayflow.plans.run import build_run_plan
from rayflow.results.result import keeps_start, result_run, starting_model
from rayflow.results.stored_config import config_of, job_of, names_other_file, stored_config
from rayflow.rounds.weights import stored_model
from rayflow.storage.paths import Place, as_place

PROMPTS = "prompts"


@dataclass(frozen=True)
class Side:
    """One side of the comparison.

    Attributes:
        name: "policy" or "baseline".
        answer: the stage that holds its responses.
        steps: how they come to be.
        diversity: the stage that measures how different they are; "" for single ones.
    """

    name: str
    answer: Stage
    steps: tuple[Step, ...]
    diversity: str


def build_evaluation_plan(config: EvaluateConfig) -> Plan:
    """The stages that a configuration asks for."""
    steps = [] if config.prompts is None else _comparison(config, config.prompts)
    if config.benchmarks:
        models = model_of(config.baseline, config), model_of(config.policy, config)
        steps += steps_of(config, config.benchmarks, models, config.interval, _training_data(config.policy))
    checks = EvaluationChecks(config=config, rewards=tuple(config.rewards.values()))
    return Plan(config, tuple(steps), checks=checks)


def _training_data(policy: SideOptions) -> TrainingData | None:
    """The stored prompts of the run that trained the policy; None for a model from elsewhere."""
    if policy.run is None:
        return None
    run = build_run_plan(stored_config(result_run(as_place(policy.run).expanduser()), RunConfig))
    stage, artifact = run.stages["prompts"], run.artifacts["prompts"]
    assert isinstance(stage, PromptStage)
    return TrainingData(stage.writes, artifact) if artifact.committed else None


def _comparison(config: EvaluateConfig, source: PromptSource) -> list[Step]:
    """Both sides on the evaluation's own prompts."""
    prompts = PromptStage(
        name=PROMPTS, role=Role("read", "evaluation"), source=source, shard_size=config.compute.shard_size
    )
    policy, baseline = _side(config, "policy"), _side(config, "baseline")
    steps: list[Step] = [(prompts,), *baseline.steps, *policy.steps]
    verdicts = {}
    for name, reward in config.rewards.items():
        added, verdict = _judged(config, (name, reward), policy, baseline)
        steps += added
        verdicts[name] = verdict
    steps += [(verdict,) for verdict in verdicts.values()]
    divergent = None
    if config.kl is not None:
        added, divergent = _divergence(config, policy)
        steps += added
    if config.side_by_side is not None:
        inputs = (PROMPTS, baseline.answer.name, policy.answer.name)
        judge = SideBySideStage(
            name="side-by-side",
            role=Role("score", "evaluation"),
            inputs=inputs,
            options=config.side_by_side,
            seed=config.seed,
            pool=_judge_pool(config, config.side_by_side),
        )
        steps.append((judge,))
    measure = MeasureStage(
        name="measure",
        role=Role("measure", "evaluation"),
        verdicts=verdicts,
        diversity={side.name: side.diversity for side in (policy, baseline) if side.diversity},
        divergent=divergent,
        judged=config.side_by_side and "side-by-side",
        side_by_side=config.side_by_side,
        interval=config.interval,
        seed=config.seed,
    )
    return [*steps, (measure,)]


def _judge_pool(config: EvaluateConfig, side_by_side: SideBySideOptions) -> PoolOptions:
    """The sampler's, unless one is named; one worker without a GPU for a judge that an endpoint answers for."""
    if config.compute.judge is not None:
        return config.compute.judge
    holds_model = bool(build("judge", side_by_side.judge).models)
    return config.compute.sample if holds_model else PoolOptions(num_cpus=0.25)


def model_of(side: SideOptions, config: EvaluateConfig) -> str:
    """The model that answers for a side; the SFT policy, whose tokenizer counts, where the answers are given."""
    if side.run is not None:
        return result_model(as_place(side.run).expanduser())
    return resolve_model(side.model or config.model)


def result_model(folder: Place) -> str:
    """The model that a run has trained. For a job of rounds it is the result, which may be the starting model.

    Raises:
        ArtifactError: no run's folder, or it has not trained yet.
    """
    config = stored_config(result_run(folder), RunConfig)
    if keeps_start(folder):
        return starting_model(config)
    artifact = build_run_plan(config).artifacts["train"]
    if not artifact.committed:
        raise ArtifactError(f"The run {folder} has not finished its training. Finish it first: rayflow run.")
    return str(stored_model(artifact))


def _side(config: EvaluateConfig, name: ComparedModel) -> Side:
    options: SideOptions = getattr(config, name)
    diversity, model = f"{name}-diversity", model_of(options, config)
    role = Role("sample", "evaluation", name)
    if options.samples:
        sample = _sample(config, name, role, model, config.sample.drawing(name))
        if config.sample.fewest == 1:
            return Side(name, sample, ((sample,),), "")
        # More responses have more in common, so both sides are measured on equally many.
        measured = DiversityStage(
            name=diversity,
            role=Role("measure", "evaluation", name),
            inputs=(PROMPTS, sample.name),
            pool=config.compute.transform,
            first=config.sample.fewest,
        )
        return Side(name, sample, ((sample, measured),), diversity)
    if options.target:
        encode = target_stage(config, f"{name}-encode", role, PROMPTS, model)
        return Side(name, encode, ((encode,),), "")
    assert options.responses is not None
    given = GivenStage(name=f"{name}-responses", role=role, inputs=(PROMPTS,), source=options.responses)
    encode = EncodeStage(
        name=f"{name}-encode",
        role=role,
        inputs=(PROMPTS, given.name),
        model=model,
        answers="responses",
        pool=config.compute.encode,
        chat=config.chat,
        compared=True,
    )
    measured = DiversityStage(
        name=diversity,
        role=Role("measure", "evaluation", name),
        inputs=(PROMPTS, encode.name),
        pool=config.compute.transform,
    )
    return Side(name, encode, ((given,), (encode, measured)), diversity)


def _judged(
    config: EvaluateConfig, named: tuple[str, KindOptions], policy: Side, baseline: Side
) -> tuple[list[Step], EvaluateStage]:
    """What a reward needs to be computed, and the verdicts that follow from it."""
    name, reward = named
    scored = [
        scored_side(config, reward, side.answer, f"{side.name}-score-{name}", name)
        for side in (policy, baseline)
    ]
    comparing, verdict = comparison_stages(
        config, reward, scored[1], scored[0], f"verdict-{name}", f"compare-{name}", name
    )
    return [step for step in (*(side.scoring for side in scored), comparing) if step], verdict


def _divergence(config: EvaluateConfig, policy: Side) -> tuple[list[Step], Divergent]:
    """Samples of the policy itself, and both models' passes over them."""
    assert config.kl is not None
    model, sampled = model_of(config.policy, config), policy.answer.name
    steps: list[Step] = []
    if not config.sample.is_plain:
        sampled = "kl-sample"
        plain = SamplingOptions(
            num_candidates=config.kl.num_samples,
            temperature=1.0,
            top_k=0,
            top_p=1.0,
            max_tokens=config.sample.max_tokens,
            stop=config.sample.stop,
        )
        steps.append((_sample(config, "kl", Role("sample", "evaluation"), model, plain),))
    for name, scorer in (("kl-policy", model), ("kl-sft", resolve_model(config.model))):
        pool = config.compute.reference_pool
        steps.append(
            (
                LogprobStage(
                    name=name,
                    role=Role("measure", "evaluation"),
                    inputs=(sampled,),
                    model=scorer,
                    options=config.kl,
                    pool=pool,
                    sampler=model,
                ),
            )
        )
    return steps, Divergent(sampled, "kl-policy", "kl-sft")


def _sample(
    config: EvaluateConfig, side: str, role: Role, model: str, sampling: SamplingOptions
) -> SampleStage:
    return SampleStage(
        name=f"{side}-sample",
        role=role,
        inputs=(PROMPTS,),
        model=model,
        engine_options=config.sample.engine,
        sampling=sampling,
        seed=config.seed,
        pool=config.compute.sample,
        side=side,
        logprobs=0.0,
        chat=config.chat,
        environment=config.environment,
    )


def evaluation_config(given: Place, overrides: list[str]) -> EvaluateConfig:
    """The configuration of an evaluation.

    Args:
        given: its YAML file, or the folder of an evaluation, to go on with it; or a run's folder, whose trained model
            is then compared, by the run's own reward and with its own settings, with the policy it started from, on
            the run's evaluation prompts.
        overrides: "a.b=value" settings.

    Raises:
        ConfigError: it cannot be used, or the run has no evaluation prompts and none are given.
        ArtifactError: the folder is not a run's.
    """
    if not given.is_dir() or job_of(given).schema is EvaluateConfig:
        return config_of(given, overrides, EvaluateConfig)
    settings = evaluation_of_run(given)
    if names_other_file(overrides, ["prompts"], settings.get("prompts")):
        del settings["prompts"]
    if "prompts" not in settings and not any(each.startswith("prompts") for each in overrides):
        if "benchmarks" not in settings and not any(each.startswith("benchmarks") for each in overrides):
            raise ConfigError(
                f"The run {given} has no evaluation prompts. Add some: --set prompts.path=FILE (held out from "
                "training). Or add benchmarks: --set 'benchmarks=[ifeval, gsm8k]'."
            )
        settings |= {"rewards": {}, "baseline": "sft"}
    return load_options(verbatim(settings), overrides, EvaluateConfig, f"The evaluation of {given}")


def evaluation_of_run(folder: Place) -> dict[str, Any]:
    """What a run says of its own evaluation; of rounds, the result is evaluated."""
    best = result_run(folder)
    run = stored_config(best, RunConfig)
    stored = run.model_dump(mode="json")
    sampling = run.evaluate.sampling(run.sample).model_dump(mode="json")
    settings: dict[str, Any] = {
        "name": f"{folder.absolute().name}-evaluation",
        "runs_dir": str(folder.absolute().parent),
        "seed": run.seed,
        "model": run.evaluate.baseline_model or run.model,
        "policy": {"run": str((folder if keeps_start(folder) else best).absolute())},
        "baseline": run.evaluate.baseline,
        "chat": stored["chat"],
        "environment": stored["environment"],
        "sample": {**sampling, "engine": run.policy_engine.model_dump(mode="json")},
        "interval": {name: stored["evaluate"][name] for name in ("confidence", "num_resamples")},
        "limits": run.limits.model_dump(mode="json"),
        "max_failed_fraction": run.max_failed_fraction,
        "compute": stored["compute"],
    }
    if stored["reward"] is not None:
        second = stored["evaluate"]["rewards"]
        settings["rewards"] = second | {"proxy": stored["reward"]} | second
    if run.budget is not None and any(endpoints_in(run.rewards)):  # the evaluation pays the same judge
        settings["budget"] = stored["budget"]
    if stored["evaluate"]["benchmarks"]:
        settings["benchmarks"] = stored["evaluate"]["benchmarks"]
    if stored["prompts"]["evaluation"] is not None:
        settings["prompts"] = stored["prompts"]["evaluation"]
    return settings
