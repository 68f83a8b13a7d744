"""The plan of a run: prompts, candidates, scores, selection, pairs, reference, training, evaluation.

Which of these there are follows from the source of the responses and from what the method reads. Nothing is
scored whose rewards nobody reads, and prompts that selection leaves short are sampled again only where the
configuration says so.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import Any

from rayflow.config import RunConfig
from rayflow.core.rows import Prompt
from rayflow.engines.base import engine_needs
from rayflow.errors import ConfigError
from rayflow.models.resolve import resolve_model
from rayflow.pipeline.checks.accepted import stored_accepted_warning
from rayflow.pipeline.method import Method
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.stages.base import Stage, Step
from rayflow.pipeline.stages.beta import BetaStage
from rayflow.pipeline.stages.draw import DrawnPromptStage
from rayflow.pipeline.stages.encode import EncodeStage, EncodeTargetStage
from rayflow.pipeline.stages.given import ColumnScoreStage, EpisodeScoreStage, EpisodeStage
from rayflow.pipeline.stages.pair import PairStage
from rayflow.pipeline.stages.prompts import PromptStage
from rayflow.pipeline.stages.reference import ReferenceStage
from rayflow.pipeline.stages.resample import ResampleStage, RescoreStage
from rayflow.pipeline.stages.role import Role
from rayflow.pipeline.stages.sample import SampleStage
from rayflow.pipeline.stages.score import GivenScoreStage, ScoreStage
from rayflow.pipeline.stages.search import SearchStage
from rayflow.pipeline.stages.select import JudgedSelectStage, RangeStage, SelectStage
from rayflow.pipeline.stages.train import TrainStage
from rayflow.pipeline.stages.validation import Validation
from rayflow.plans.benchmarks import benchmark_steps, training_source
from rayflow.plans.checks import RunChecks
from rayflow.plans.drift import STAY_STAGES, drift_start, policy_steps, start_steps
from rayflow.plans.held_out import (
    candidate_steps,
    evaluation_steps,
    search_baseline_steps,
    validation_steps,
)
from rayflow.plans.samplers import training_samplers
from rayflow.plans.trainer_nodes import on_trainer_nodes
from rayflow.storage.paths import Place


def build_run_plan(config: RunConfig) -> Plan:
    """The stages that a configuration asks for."""
    model, method = resolve_model(config.model), Method(config)
    wanted, scored = method.needs, ("score",) if method.is_scored else ()
    if config.selects:
        steps, groups = _sampled(config, method), ("sample", *scored, "select", "pair")
    else:
        steps, groups = _given(config, model, method), ("encode", *scored)
    if wanted.reference:
        steps.append((_reference(config, method),))
    if wanted.targets:
        encode = EncodeTargetStage(
            name="encode-target",
            inputs=("prompts",),
            model=model,
            answers="target",
            pool=config.compute.encode,
            chat=config.chat,
        )
        steps.append((encode,))
    inputs = (
        *(("encode-target",) if wanted.targets else ()),
        *groups,
        *(("reference",) if wanted.reference else ()),
    )
    steps += _training(config, inputs)
    is_compared = config.prompts.evaluation or config.evaluate.validation or config.evaluate.benchmarks
    if is_compared or config.measures_drift:
        trained = Plan(config, tuple(steps)).artifacts["train"].folder / "model"
        steps += on_trainer_nodes(config.compute, _after_training(config, trained))
    max_model_len = engine_needs(config.sample.engine).max_model_len
    checks = RunChecks(method=method, rewards=config.rewards, max_model_len=max_model_len)
    return Plan(config, tuple(steps), method, checks)


def _after_training(config: RunConfig, trained: Place) -> list[Step]:
    evaluation = [] if config.prompts.evaluation is None else evaluation_steps(config, str(trained))
    evaluation += benchmark_steps(config, trained)
    drift: list[Step] = []
    if config.measures_drift:
        drift += [] if config.train.searches else start_steps(config)
        drift += policy_steps(config, str(trained), ("train",))
    if config.evaluate.validation is None:
        return [*evaluation, *drift]
    # Only the best round is evaluated, afterwards. Its other stages keep their numbers then.
    return [*drift, *validation_steps(config, str(trained)), *evaluation]


def _training(config: RunConfig, groups: tuple[str, ...]) -> list[Step]:
    """The train stage, after the stages that its choice of a model and `stay_close` read."""
    model, options = resolve_model(config.model), config.train
    if options.searches and options.choose is not None:
        options = options.model_copy(
            update={"choose": options.choose.model_copy(update={"limits": config.limits})}
        )
    steps = search_baseline_steps(config) if options.validates else []
    validated = tuple(stage.name for step in steps for stage in step)
    steps += start_steps(config, for_training=True) if options.stay_close else []
    common: dict[str, Any] = {
        "name": "train",
        "role": Role("train"),
        "groups": groups,
        "model": model,
        "options": options,
        "seed": config.seed,
        "pool": config.compute.train,
        "max_restarts": config.compute.max_restarts,
        "validation": Validation.of(config, validated) if validated else None,
        "ordinary": STAY_STAGES[1:] if options.stay_close else (),
        "shuffles_ordinary": config.evaluate.validation is not None,
        "warning": partial(stored_accepted_warning, config) if config.source == "sampled" else None,
    }
    if not options.searches:
        return [*steps, (TrainStage(**common),)]
    baselines = {resolve_model(config.evaluate.baseline_model or model)}
    if config.measures_drift:
        steps += start_steps(config)
        baselines.add(drift_start(config))
    search = SearchStage(
        **common,
        measuring=partial(candidate_steps, config),
        rewards=config.rewards,
        set_aside="valid-prompts" if validated and config.prompts.validation is None else None,
        start_is_baseline=baselines == {model},
    )
    return [*steps, (search,)]


def _reference(config: RunConfig, method: Method) -> ReferenceStage:
    """The frozen policy's log-probabilities of what the loss reads."""
    sampled = config.selects
    paired = not method.needs.unpaired and (not sampled or method.pairing_leaves_out)
    drawn = ("sample", "select", *(("pair",) if paired else ()))
    model = resolve_model(config.reference.model or config.model)
    same_model = resolve_model(config.sample.model or config.model) == model
    is_alone = (
        config.source == "sampled"
        and config.sample.weaker_model is None
        and not config.sample.resolved_sources
        and config.sample.structured_outputs is None
    )
    same_weights = is_alone and config.reference.precision != "4bit"
    return ReferenceStage(
        name="reference",
        inputs=drawn if sampled else ("encode",),
        model=model,
        options=config.reference,
        sampled=sampled and same_model and same_weights,
        seed=config.seed,
        pool=config.compute.reference_pool,
        paired=paired,
    )


def _prompts(config: RunConfig, record: type[Prompt]) -> PromptStage:
    rows: dict[str, Any] = {
        "name": "prompts",
        "role": Role("read"),
        "source": training_source(config),
        "shard_size": config.compute.shard_size,
        "writes": record,
        "span": config.prompts.train_range,
    }
    size = config.prompts.train_size
    return PromptStage(**rows) if size is None else DrawnPromptStage(**rows, size=size, seed=config.seed)


def _given(config: RunConfig, model: str, method: Method) -> list[tuple[Stage, ...]]:
    """The data's own responses, scored where the loss reads rewards, or its targets."""
    answers = "responses" if config.source == "direct" else "target"
    prompts = _prompts(config, method.given)
    # A loss that imitates what it is given, such as cross_entropy, gets the preferred responses.
    preferred = config.source == "direct" and not method.needs.rejected
    encode = EncodeStage(
        name="encode",
        inputs=("prompts",),
        model=model,
        answers=answers,
        pool=config.compute.encode,
        preferred=preferred,
        max_model_len=engine_needs(config.sample.engine).max_model_len,
        chat=config.chat,
        limits=config.pair_limits,
    )
    if not method.is_scored:
        return [(prompts,), (encode,)]
    assert config.reward is not None
    answers_at = ("prompts", "encode") if config.chat.thoughts else ("prompts",)
    score = GivenScoreStage(
        name="score",
        role=Role("score"),
        inputs=answers_at,
        reward_options=config.reward,
        pool=config.compute.score,
        tokenizer_model=config.model,
    )
    return [(prompts,), (encode, score)]


def _sampled(config: RunConfig, method: Method) -> list[tuple[Stage, ...]]:
    """From prompts to pairs, as one stream; as several where a further draw has to wait for the one before, or
    selection for all scores.

    A stream keeps its engines until it ends, so further draws in the same one would need an engine each.
    """
    prompts = _prompts(config, method.prompts)
    if config.source == "given":
        earlier, (sample, *scoring) = [], _episodes(config, method)
    else:
        _check_reward(config, method)
        *earlier, sample = training_samplers(config)
        scoring = [score_stage(config, "score", ("prompts", "sample"))] if method.is_scored else []
    before: tuple[tuple[Stage, ...], ...] = ((prompts,), *((stage,) for stage in earlier))
    first = (sample, *scoring)
    waited: list[tuple[Stage, ...]] = []
    if method.needs_range:
        waited.append(
            (RangeStage(name="range", role=Role("select"), inputs=("score",), by_task=method.by_task),)
        )
    if method.needs_beta:
        beta = BetaStage(
            name="beta",
            role=Role("select"),
            inputs=("score",),
            target=config.select.beta,
            by_task=method.by_task,
            given_tasks=tuple(method.selection_needs.task_betas or ()),
        )
        waited.append((beta,))
    select = _select(config, method, Plan(config, (*before, first, *waited)) if waited else None)
    pair = _pair(config, method)
    counted = pair if method.resamples_for_pairs else None
    waited += [_further_draw(config, sample, select, counted, i + 1) for i in range(method.num_resamples)]
    if method.reward_needs.verifier and method.is_scored and config.source == "sampled":
        pair = replace(pair, scores_at=Plan(config, (*before, first, *waited)).artifacts["score"])
    last = (select, pair)
    return [*before, first, *waited, last] if waited else [*before, (*first, *last)]


def _episodes(config: RunConfig, method: Method) -> list[Stage]:
    """The data's own responses as candidates, and their scores."""
    if method.num_resamples:
        raise ConfigError(
            "select.shortfall 'resample' samples again, and source 'given' cannot: use 'keep' or 'skip'."
        )
    compute, model = config.compute, resolve_model(config.model)
    sample = EpisodeStage(
        name="sample",
        role=Role("sample"),
        inputs=("prompts",),
        model=model,
        answers="responses",
        pool=compute.encode,
        chat=config.chat,
        thoughts=config.sample.thoughts,
    )
    score: Stage = ColumnScoreStage(
        name="score", role=Role("score"), inputs=("sample",), pool=compute.transform
    )
    if config.reward is not None:
        score = EpisodeScoreStage(
            name="score",
            role=Role("score"),
            inputs=("prompts", "sample"),
            reward_options=config.reward,
            pool=compute.score,
            tokenizer_model=config.model,
        )
    return [sample, score] if method.is_scored else [sample]


def _check_reward(config: RunConfig, method: Method) -> None:
    """Refuse a method that reads rewards in a run without a reward."""
    if config.reward is None and method.is_scored:
        raise ConfigError(
            f"reward is required: select '{config.select.kind}', pair '{config.pair.kind}', the loss or score: always "
            "reads rewards. To learn from all responses without one, set select: all, and either train.loss: "
            "cross_entropy, or pair: delta to prefer one model to another."
        )


def _further_draw(
    config: RunConfig, sample: Stage, select: Stage, pair: PairStage | None, draw: int
) -> tuple[Stage, ...]:
    """A further draw for short prompts, and its scores."""
    if not isinstance(sample, SampleStage):
        raise ConfigError(
            "select.shortfall 'resample' would resample only one of several sources: use 'keep' or 'skip'."
        )
    if not isinstance(select, SelectStage):
        raise ConfigError(
            f"select.shortfall 'resample' cannot be combined with '{config.select.kind}', which would call the "
            "pairwise reward again: use 'keep' or 'skip'."
        )
    groups, rewards = ("sample", "score") if draw == 1 else (f"resample-{draw - 1}", f"rescore-{draw - 1}")
    again = ResampleStage(
        name=f"resample-{draw}",
        role=Role("sample"),
        inputs=("prompts", groups, rewards),
        model=sample.model,
        engine_options=sample.engine_options,
        sampling=sample.sampling,
        seed=sample.seed,
        pool=sample.pool,
        logprobs=sample.logprobs,
        by_token=sample.by_token,
        chat=sample.chat,
        environment=sample.environment,
        side=sample.side,
        origin=sample.origin,
        select=select,
        draw=draw,
        pair=pair,
    )
    inputs = ("prompts", rewards, again.name)
    return again, RescoreStage(
        name=f"rescore-{draw}",
        role=Role("score"),
        inputs=inputs,
        reward_options=config.reward,
        pool=config.compute.score,
        tokenizer_model=config.model,
    )


def _select(config: RunConfig, method: Method, measured: Plan | None) -> SelectStage | JudgedSelectStage:
    """By the stored rewards, or, where the rule asks and the reward is pairwise, by new comparisons.

    Args:
        config, method: the run's.
        measured: the stages up to the one that measures what the rule needs of all rewards; None if it needs nothing.
    """
    compute, scored, imitated = config.compute, method.is_scored, method.needs.imitates
    stored = ("sample", "score") if scored else ("sample",)
    if method.selection_asks:
        inputs, pool = ("prompts", *stored), compute.label
        return JudgedSelectStage(
            name="select",
            role=Role("select"),
            inputs=inputs,
            options=config.select,
            ranker=config.reward,
            seed=config.seed,
            pool=pool,
            scored=scored,
            imitated=imitated,
        )
    measures = None if measured is None else list(measured.stages)[-1]
    return SelectStage(
        name="select",
        role=Role("select"),
        inputs=stored,
        options=config.select,
        seed=config.seed,
        pool=compute.transform,
        scored=scored,
        measured=measures,
        measured_at=None if measured is None else measured.artifacts[str(measures)].folder,
        thoughts=bool(config.chat.thoughts or config.environment),
        imitated=imitated,
        verifier=method.reward_needs.verifier,
        by_task=method.by_task,
    )


def _pair(config: RunConfig, method: Method) -> PairStage:
    """By the stored rewards, or, where the rule asks for labels and the reward is pairwise, by new calls."""
    stored = ("score",) if method.is_scored else ()
    if method.pairing_asks:
        if method.pairing_needs.temperature:
            raise ConfigError(
                f"pair.temperature converts rewards to probabilities, and '{config.reward.kind}' already "
                "returns probabilities: remove it."
            )
        inputs, pool, ranker = ("prompts", "sample", *stored, "select"), config.compute.label, config.reward
    else:
        texts = (
            config.chat.thoughts
            or config.environment
            or config.pair_limits.is_set
            or method.pairing_needs.needs_responses
        )
        drawn = ("sample",) if texts else ()
        inputs, pool, ranker = (*drawn, *stored, "select"), config.compute.transform, None
    needed = method.unit == "pairs"
    keeps_ties = getattr(config.pair, "ties", None) == "random" and method.is_scored and ranker is None
    return PairStage(
        name="pair",
        role=Role("select"),
        inputs=inputs,
        options=config.pair,
        seed=config.seed,
        pool=pool,
        ranker=ranker,
        scored=method.is_scored,
        limits=config.pair_limits,
        needed=needed,
        min_reward=method.min_reward,
        drops_poor_ties=keeps_ties and method.imitates_best,
    )


def score_stage(config: RunConfig, name: str, inputs: tuple[str, ...]) -> ScoreStage:
    """A stage that scores candidates with the run's reward."""
    assert config.reward is not None
    return ScoreStage(
        name=name,
        role=Role("score"),
        inputs=inputs,
        reward_options=config.reward,
        pool=config.compute.score,
        tokenizer_model=config.model,
    )
