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
from rayflow.core.options import KindOptions, build
from rayflow.engines.base import SamplingOptions, engine_needs
from rayflow.errors import ConfigError
from rayflow.models.resolve import resolve_model
from rayflow.pipeline.checks.accepted import stored_accepted_warning
from rayflow.pipeline.method import Method
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.plans.benchmarks import benchmark_steps, training_source
from rayflow.pipeline.plans.drift import STAY_STAGES, drift_start, policy_steps, start_steps
from rayflow.pipeline.plans.samplers import sampling_seed_of, training_samplers, with_head_dtype
from rayflow.pipeline.plans.trainer_nodes import on_trainer_nodes
from rayflow.pipeline.stages.base import Stage, Step
from rayflow.pipeline.stages.beta import BetaStage
from rayflow.pipeline.stages.encode import EncodeStage, EncodeTargetStage
from rayflow.pipeline.stages.evaluate import CompareStage, EvaluateStage
from rayflow.pipeline.stages.given import ColumnScoreStage, EpisodeScoreStage, EpisodeStage
from rayflow.pipeline.stages.pair import PairStage
from rayflow.pipeline.stages.prompts import PromptStage
from rayflow.pipeline.stages.reference import ReferenceStage
from rayflow.pipeline.stages.resample import ResampleStage, RescoreStage
from rayflow.pipeline.stages.sample import SampleStage
from rayflow.pipeline.stages.score import GivenScoreStage, ScoreStage
from rayflow.pipeline.stages.search import SearchStage
from rayflow.pipeline.stages.select import JudgedSelectStage, RangeStage, SelectStage
from rayflow.pipeline.stages.set_aside import SetAsideStage
from rayflow.pipeline.stages.train import TrainStage
from rayflow.pipeline.stages.validation import Validation, validation_sampling
from rayflow.rewards.base import reward_needs
from rayflow.rewards.verifiers.gold import GoldOptions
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
    return Plan(config, tuple(steps), method)


def _after_training(config: RunConfig, trained: Place) -> list[Step]:
    evaluation = [] if config.prompts.evaluation is None else _evaluation(config, trained)
    evaluation += benchmark_steps(config, trained)
    drift: list[Step] = []
    if config.measures_drift:
        drift += [] if config.train.searches else start_steps(config)
        drift += policy_steps(config, str(trained), ("train",))
    if config.evaluate.validation is None:
        return [*evaluation, *drift]
    # Only the best round is evaluated, afterwards. Its other stages keep their numbers then.
    return [*drift, *_validation_of_trained(config, trained), *evaluation]


def _training(config: RunConfig, groups: tuple[str, ...]) -> list[Step]:
    """The train stage, after the stages that its choice of a model and `stay_close` read."""
    model, options = resolve_model(config.model), config.train
    if options.searches and options.choose is not None:
        options = options.model_copy(
            update={"choose": options.choose.model_copy(update={"limits": config.limits})}
        )
    steps = _validation(config) if options.validates else []
    validated = tuple(stage.name for step in steps for stage in step)
    steps += start_steps(config, for_training=True) if options.stay_close else []
    common: dict[str, Any] = {
        "name": "train",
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
        measuring=partial(_candidate_steps, config, validated),
        rewards=config.rewards,
        set_aside="valid-prompts" if validated and config.prompts.validation is None else None,
        start_is_baseline=baselines == {model},
    )
    return [*steps, (search,)]


def _candidate_steps(config: RunConfig, baseline: tuple[str, ...], model: str) -> list[Step]:
    """A candidate's responses to the validation prompts, its drift, and its win rate."""
    drift = policy_steps(config, model) if config.measures_drift else []
    if not baseline:
        return on_trainer_nodes(config.compute, drift)
    prompts, reward = baseline[0], config.rewards[0]
    answer = sample_stage(
        config, "valid-sample-policy", (prompts,), model, validation_sampling(config), "policy"
    )
    answer.model_is_input = True
    policy = _scored(config, reward, answer, "valid-score-policy", prompts)
    *compare, verdict = _verdict(
        config, reward, "valid-verdict", "valid-compare", baseline, _names(prompts, policy)
    )
    return on_trainer_nodes(config.compute, [policy, *compare, *drift, verdict])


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


def _given(config: RunConfig, model: str, method: Method) -> list[tuple[Stage, ...]]:
    """The data's own responses, scored where the loss reads rewards, or its targets."""
    answers = "responses" if config.source == "direct" else "target"
    prompts = PromptStage(
        name="prompts",
        source=training_source(config),
        shard_size=config.compute.shard_size,
        writes=method.given,
        span=config.prompts.train_range,
    )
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
        inputs=answers_at,
        reward_options=config.reward,
        pool=config.compute.score,
        tokenizer_model=config.model,
    )
    return [(prompts,), (encode, score)]


def _baseline(
    config: RunConfig, reward: KindOptions, part: str, side: str, sampling: SamplingOptions
) -> tuple[Stage, ...]:
    """What a trained policy is compared with on the prompts of `part`: answered, and scored."""
    prompts = f"{part}-prompts"
    model = resolve_model(config.evaluate.baseline_model or config.model)
    if side == "target":
        name = f"{part}-encode-target"
        answer: Stage = EncodeStage(
            name=name,
            inputs=(prompts,),
            model=model,
            answers="target",
            pool=config.compute.encode,
            chat=config.chat,
            compared=True,
            max_model_len=engine_needs(config.sample.engine).max_model_len,
        )
    else:
        answer = sample_stage(config, f"{part}-sample-sft", (prompts,), model, sampling, "baseline")
    return _scored(config, reward, answer, f"{part}-score-{side}", prompts)


def _validation(config: RunConfig) -> list[Step]:
    """The baseline's answers to the validation prompts, scored where they are compared by their scores."""
    assert config.train.choose is not None
    prompts, side = _validation_prompts(config), config.train.choose.baseline
    return [(prompts,), _baseline(config, config.rewards[0], "valid", side, validation_sampling(config))]


def _validation_prompts(config: RunConfig) -> Stage:
    source, size, options = config.prompts.validation, config.compute.shard_size, config.evaluate.validation
    if source is None:
        version = config.prompts.train.reader_version
        return SetAsideStage(
            name="valid-prompts", inputs=("prompts",), shard_size=size, reader_version=version
        )
    span = None if options is None else (0, options.num_prompts)
    return PromptStage(name="valid-prompts", source=source, shard_size=size, span=span)


def _validation_of_trained(config: RunConfig, trained: Place) -> list[Step]:
    """The starting model and the trained one on the validation prompts, under every reward."""
    assert config.evaluate.validation is not None and config.reward is not None
    prompts = "valid-prompts"
    sampling = config.evaluate.sampling(config.sample, config.evaluate.validation.num_samples)
    model = resolve_model(config.evaluate.baseline_model or config.model)
    start = sample_stage(config, "valid-sample-start", (prompts,), model, sampling, "baseline")
    policy = sample_stage(
        config, "valid-sample-trained", (prompts, "train"), str(trained), sampling, "policy"
    )
    steps: list[Step] = [] if config.train.validates else [(_validation_prompts(config),)]
    for name, reward in {"": config.reward, **config.evaluate.rewards}.items():
        suffix = f"-{name}" if name else ""
        sides = [
            _scored(config, reward, start, f"valid-score-start{suffix}", prompts),
            _scored(config, reward, policy, f"valid-score-trained{suffix}", prompts),
        ]
        steps += [side[1:] for side in sides if side[1:]] if name else sides
        names = (_names(prompts, side) for side in sides)
        steps += _verdict(config, reward, f"valid-result{suffix}", f"valid-compare-trained{suffix}", *names)
    return steps


def _evaluation(config: RunConfig, trained: Place) -> list[Step]:
    """The trained policy and what it is compared with, each answered and scored, then each reward's verdicts."""
    assert config.prompts.evaluation is not None and config.reward is not None
    prompts, sampling, reward = "eval-prompts", config.evaluate.sampling(config.sample), config.reward
    held_out = PromptStage(
        name=prompts, source=config.prompts.evaluation, shard_size=config.compute.shard_size
    )
    baseline = _baseline(config, reward, "eval", config.evaluate.baseline, sampling)
    answer = sample_stage(config, "eval-sample-policy", (prompts, "train"), str(trained), sampling, "policy")
    answer.logprobs = float(isinstance(reward, GoldOptions))  # for the report's accuracy by confidence
    policy = _scored(config, reward, answer, "eval-score-policy", prompts)
    *compare, verdict = _verdict(
        config, reward, "evaluate", "eval-compare", _names(prompts, baseline), _names(prompts, policy)
    )
    steps = [(held_out,), baseline, sum(compare, policy), verdict]
    deciding = [baseline, policy]
    for place, (name, second) in enumerate(config.evaluate.rewards.items()):
        sides = [
            _scored(config, second, stage, f"{side}-score-{name}", prompts)
            for side, stage in (("baseline", baseline[0]), ("policy", answer))
        ]
        steps += [side[1:] for side in sides if side[1:]]
        steps += _verdict(
            config, second, f"verdict-{name}", f"compare-{name}", *(_names(prompts, s) for s in sides)
        )
        deciding = deciding if place else sides
    return steps + _against_original(config, prompts, sampling, deciding)


def _against_original(
    config: RunConfig, prompts: str, sampling: SamplingOptions, sides: list[Step]
) -> list[Step]:
    """The baseline and the policy, each against `evaluate.original_model`, under the deciding reward."""
    if config.evaluate.original_model is None:
        return []
    model, reward = resolve_model(config.evaluate.original_model), config.rewards[0]
    answer = sample_stage(config, "original-sample", (prompts,), model, sampling, "baseline")
    steps = [original := _scored(config, reward, answer, "original-score", prompts)]
    for name, side in zip(("baseline", "policy"), sides, strict=True):
        names = _names(prompts, original), _names(prompts, side)
        steps += _verdict(config, reward, f"original-verdict-{name}", f"original-compare-{name}", *names)
    return steps


def _names(prompts: str, side: Step) -> tuple[str, ...]:
    return prompts, *(stage.name for stage in side)


def _verdict(
    config: RunConfig,
    reward: KindOptions,
    name: str,
    compare_name: str,
    baseline: tuple[str, ...],
    policy: tuple[str, ...],
) -> list[Step]:
    """The win rate, after a pairwise reward's comparisons. Each side is its prompts, responses and scores."""
    compared = compare_name if _is_pairwise(reward) else None
    verdict = EvaluateStage(
        name=name,
        policy=policy,
        baseline=baseline,
        options=config.evaluate,
        seed=config.seed,
        reward=reward,
        compared=compared,
    )
    if compared is None:
        return [(verdict,)]
    read = (*baseline, policy[1])
    return [
        (CompareStage(name=compared, inputs=read, reward_options=reward, pool=config.compute.label),),
        (verdict,),
    ]


def _is_pairwise(reward: KindOptions) -> bool:
    return reward_needs(build("reward", reward)).pairwise


def _scored(config: RunConfig, reward: KindOptions, answer: Stage, name: str, prompts: str) -> Step:
    """Answers with their scores; without, if two sides are to be compared by a pairwise reward."""
    if _is_pairwise(reward):
        return (answer,)
    return (answer, score_stage(config, name, (prompts, answer.name), reward))


def _sampled(config: RunConfig, method: Method) -> list[tuple[Stage, ...]]:
    """From prompts to pairs, as one stream; as several where a further draw has to wait for the one before, or
    selection for all scores.

    A stream keeps its engines until it ends, so further draws in the same one would need an engine each.
    """
    prompts = PromptStage(
        name="prompts",
        source=training_source(config),
        shard_size=config.compute.shard_size,
        writes=method.prompts,
        span=config.prompts.train_range,
    )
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
        waited.append((RangeStage(name="range", inputs=("score",), by_task=method.by_task),))
    if method.needs_beta:
        beta = BetaStage(
            name="beta",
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
        inputs=("prompts",),
        model=model,
        answers="responses",
        pool=compute.encode,
        chat=config.chat,
        thoughts=config.sample.thoughts,
    )
    score: Stage = ColumnScoreStage(name="score", inputs=("sample",), pool=compute.transform)
    if config.reward is not None:
        score = EpisodeScoreStage(
            name="score",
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
        inputs=("prompts", groups, rewards),
        model=sample.model,
        engine_options=sample.engine_options,
        sampling=sample.sampling,
        seed=sample.seed,
        pool=sample.pool,
        logprobs=sample.logprobs,
        by_token=sample.by_token,
        chat=sample.chat,
        side=sample.side,
        origin=sample.origin,
        select=select,
        draw=draw,
        pair=pair,
    )
    inputs = ("prompts", rewards, again.name)
    return again, RescoreStage(
        name=f"rescore-{draw}",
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
        inputs=stored,
        options=config.select,
        seed=config.seed,
        pool=compute.transform,
        scored=scored,
        measured=measures,
        measured_at=None if measured is None else measured.artifacts[str(measures)].folder,
        thoughts=bool(config.chat.thoughts),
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
        texts = config.chat.thoughts or config.pair_limits.is_set or method.pairing_needs.needs_responses
        drawn = ("sample",) if texts else ()
        inputs, pool, ranker = (*drawn, *stored, "select"), config.compute.transform, None
    needed = method.unit == "pairs"
    keeps_ties = getattr(config.pair, "ties", None) == "random" and method.is_scored and ranker is None
    return PairStage(
        name="pair",
        inputs=inputs,
        options=config.pair,
        seed=config.seed,
        pool=pool,
        ranker=ranker,
        scored=method.is_scored,
        limits=config.pair_limits,
        needed=needed,
        min_reward=method.min_reward,
        drops_poor_ties=keeps_ties and method.imitates_best and not config.began_before("0.6.0"),
    )


def score_stage(
    config: RunConfig, name: str, inputs: tuple[str, ...], compared_by: KindOptions | None = None
) -> ScoreStage:
    """A stage that scores candidates with the run's reward, or one side of a comparison with `compared_by`."""
    assert config.reward is not None
    pool = config.compute.score
    return ScoreStage(
        name=name,
        inputs=inputs,
        reward_options=compared_by or config.reward,
        pool=pool,
        compared=compared_by is not None,
        tokenizer_model=config.model,
    )


def sample_stage(
    config: RunConfig, name: str, inputs: tuple[str, ...], model: str, sampling: SamplingOptions, side: str
) -> SampleStage:
    """A stage in which a local model answers held-out prompts, as one `side` of a comparison."""
    return SampleStage(
        name=name,
        inputs=inputs,
        model=model,
        engine_options=with_head_dtype(config, config.policy_engine),
        sampling=sampling,
        seed=sampling_seed_of(config) if config.evaluate.seed is None else config.evaluate.seed,
        pool=config.compute.sample,
        model_is_input="train" in inputs,
        side=side,
        logprobs=0.0,
        chat=config.chat,
    )
