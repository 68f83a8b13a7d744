"""The stages of a run on held-out prompts: a search's and a round's validation, and the evaluation."""

from __future__ import annotations

from rayflow.config import RunConfig
from rayflow.core.options import KindOptions
from rayflow.engines.base import SamplingOptions
from rayflow.models.resolve import resolve_model
from rayflow.pipeline.stages.base import Stage, Step
from rayflow.pipeline.stages.prompts import PromptStage
from rayflow.pipeline.stages.role import Purpose, Role
from rayflow.pipeline.stages.sample import SampleStage
from rayflow.pipeline.stages.set_aside import SetAsideStage
from rayflow.pipeline.stages.validation import validation_sampling
from rayflow.plans.comparison import (
    Side,
    comparison_stages,
    comparison_steps,
    scored_side,
    target_stage,
)
from rayflow.plans.drift import policy_steps
from rayflow.plans.samplers import sampling_seed_of, with_head_dtype
from rayflow.plans.trainer_nodes import on_trainer_nodes
from rayflow.rewards.verifiers.gold import GoldOptions

VALIDATION, EVALUATION = "valid-prompts", "eval-prompts"
ROUND_RESULT, BEST_RESULT = "valid-result", "valid-best-result"


def search_baseline_steps(config: RunConfig) -> list[Step]:
    """The validation prompts of `train.choose`, and the baseline's responses to them."""
    return [(_validation_prompts(config),), _search_baseline(config).step]


def candidate_steps(config: RunConfig, model: str) -> list[Step]:
    """A search's candidate: its responses to the validation prompts, its drift, and its win rate."""
    drift = policy_steps(config, model) if config.measures_drift else []
    if not config.train.validates:
        return on_trainer_nodes(config.compute, drift)
    reward, sampling = config.rewards[0], validation_sampling(config)
    answer = _sample(
        config, "valid-sample-policy", (VALIDATION,), model, sampling, Role("sample", "validation", "policy")
    )
    answer.model_is_input = True
    policy = scored_side(config, reward, answer, "valid-score-policy")
    *comparing, result = comparison_steps(
        config, reward, _search_baseline(config), policy, "valid-verdict", "valid-compare"
    )
    return on_trainer_nodes(config.compute, [policy.step, *comparing, *drift, result])


def validation_steps(config: RunConfig, trained: str) -> list[Step]:
    """A round's model and the starting model on the validation prompts, under every reward."""
    prompts: list[Step] = [] if config.train.validates else [(_validation_prompts(config),)]
    return prompts + _validated(config, trained, "trained", ROUND_RESULT)


def best_round_steps(config: RunConfig, model: str) -> list[Step]:
    """The same for the best round's model, if that was measured on earlier validation prompts."""
    return _validated(config, model, "best", BEST_RESULT)


def evaluation_steps(config: RunConfig, trained: str) -> list[Step]:
    """The trained policy and its baseline on the evaluation prompts, under every reward."""
    assert config.prompts.evaluation is not None and config.reward is not None
    sampling, reward = config.evaluate.sampling(config.sample), config.reward
    prompts = PromptStage(
        name=EVALUATION,
        role=Role("read", "evaluation"),
        source=config.prompts.evaluation,
        shard_size=config.compute.shard_size,
    )
    baseline = _baseline(config, reward, "evaluation", config.evaluate.baseline, sampling)
    role = Role("sample", "evaluation", "policy")
    answer = _sample(config, "eval-sample-policy", (EVALUATION, "train"), trained, sampling, role)
    answer.logprobs = float(isinstance(reward, GoldOptions))  # for the report's accuracy by confidence
    policy = scored_side(config, reward, answer, "eval-score-policy")
    comparing, result = comparison_stages(config, reward, baseline, policy, "evaluate", "eval-compare")
    steps: list[Step] = [(prompts,), baseline.step, policy.step + comparing, (result,)]
    deciding = baseline, policy
    for place, (name, opinion) in enumerate(config.evaluate.rewards.items()):
        sides = (
            scored_side(config, opinion, baseline.answer, f"baseline-score-{name}", name),
            scored_side(config, opinion, answer, f"policy-score-{name}", name),
        )
        steps += [side.scoring for side in sides if side.scoring]
        steps += comparison_steps(config, opinion, *sides, f"verdict-{name}", f"compare-{name}", name)
        deciding = deciding if place else sides
    return steps + _against_original(config, sampling, *deciding)


def _against_original(
    config: RunConfig, sampling: SamplingOptions, baseline: Side, policy: Side
) -> list[Step]:
    """The baseline and the policy, each against `evaluate.original_model`, under the deciding reward."""
    if config.evaluate.original_model is None:
        return []
    model, reward = resolve_model(config.evaluate.original_model), config.rewards[0]
    role = Role("sample", "evaluation", "original")
    answer = _sample(config, "original-sample", (EVALUATION,), model, sampling, role)
    original = scored_side(config, reward, answer, "original-score")
    steps = [original.step]
    for name, side in (("baseline", baseline), ("policy", policy)):
        steps += comparison_steps(
            config, reward, original, side, f"original-verdict-{name}", f"original-compare-{name}"
        )
    return steps


def _validated(config: RunConfig, model: str, side: str, result: str) -> list[Step]:
    """`side` and `result` are for the names of the model's stages. The start's stages are those of "trained"."""
    assert config.evaluate.validation is not None and config.reward is not None
    sampling = config.evaluate.sampling(config.sample, config.evaluate.validation.num_samples)
    role = Role("sample", "validation", "baseline")
    start = _sample(config, "valid-sample-start", (VALIDATION,), _baseline_model(config), sampling, role)
    role = Role("sample", "validation", "policy")
    answer = _sample(config, f"valid-sample-{side}", (VALIDATION, "train"), model, sampling, role)
    steps: list[Step] = []
    for name, reward in {"": config.reward, **config.evaluate.rewards}.items():
        suffix = f"-{name}" if name else ""
        baseline = scored_side(config, reward, start, f"valid-score-start{suffix}")
        policy = scored_side(config, reward, answer, f"valid-score-{side}{suffix}")
        new = (baseline, policy) if side == "trained" else (policy,)
        steps += filter(None, (each.scoring if name else each.step for each in new))
        steps += comparison_steps(
            config, reward, baseline, policy, f"{result}{suffix}", f"valid-compare-{side}{suffix}"
        )
    return steps


def _validation_prompts(config: RunConfig) -> Stage:
    source, size, options = config.prompts.validation, config.compute.shard_size, config.evaluate.validation
    role = Role("read", "validation")
    if source is None:
        rule = config.prompts.train.split_rule
        return SetAsideStage(
            name=VALIDATION, role=role, inputs=("prompts",), shard_size=size, split_rule=rule
        )
    span = None if options is None else (0, options.num_prompts)
    return PromptStage(name=VALIDATION, role=role, source=source, shard_size=size, span=span)


def _search_baseline(config: RunConfig) -> Side:
    assert config.train.choose is not None
    kind = config.train.choose.baseline
    return _baseline(config, config.rewards[0], "validation", kind, validation_sampling(config))


def _baseline(
    config: RunConfig, reward: KindOptions, purpose: Purpose, kind: str, sampling: SamplingOptions
) -> Side:
    """On the prompts of `purpose`: the responses of the baseline model, or the prompts' targets."""
    part, role = "eval" if purpose == "evaluation" else "valid", Role("sample", purpose, "baseline")
    prompts, model = f"{part}-prompts", _baseline_model(config)
    if kind == "target":
        answer: Stage = target_stage(config, f"{part}-encode-target", role, prompts, model)
    else:
        answer = _sample(config, f"{part}-sample-sft", (prompts,), model, sampling, role)
    return scored_side(config, reward, answer, f"{part}-score-{kind}")


def _baseline_model(config: RunConfig) -> str:
    return resolve_model(config.evaluate.baseline_model or config.model)


def _sample(
    config: RunConfig, name: str, inputs: tuple[str, ...], model: str, sampling: SamplingOptions, role: Role
) -> SampleStage:
    return SampleStage(
        name=name,
        role=role,
        inputs=inputs,
        model=model,
        engine_options=with_head_dtype(config, config.policy_engine),
        sampling=sampling,
        seed=sampling_seed_of(config) if config.evaluate.seed is None else config.evaluate.seed,
        pool=config.compute.sample,
        model_is_input="train" in inputs,
        side="policy" if role.side == "policy" else "baseline",
        logprobs=0.0,
        chat=config.chat,
        environment=config.environment,
    )
