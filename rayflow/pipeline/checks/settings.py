"""Checks of the settings: whether selection, pairing and loss go together, and what is set but never read."""

from __future__ import annotations

from typing import Any

from rayflow.config import RunConfig
from rayflow.config.run import (
    ComputeOptions,
    EvaluationOptions,
    PoolOptions,
    ReferenceOptions,
    RoundOptions,
    SampleOptions,
)
from rayflow.core.outcomes import RIGHT_REWARD
from rayflow.core.registry import is_plug_in
from rayflow.errors import ConfigError
from rayflow.losses.base import UNITS
from rayflow.pairing.delta import Delta
from rayflow.pipeline.method import Method
from rayflow.rewards.base import reward_needs
from rayflow.rewards.by_task import ByTaskReward
from rayflow.selection.base import selection_needs
from rayflow.selection.gumbel import Gumbel
from rayflow.selection.rejection import RejectionSampling
from rayflow.selection.threshold import Threshold
from rayflow.selection.top_k import TopK


def unread_settings(config: RunConfig) -> list[str]:
    """A sentence for each block that no stage of the run reads, with what to set or remove.

    It may be meant, such as a block that several configurations share, so it is said and not refused. The warnings of
    `right_wrong_warnings` follow.
    """
    told, method = [], Method(config)
    compares_rounds = config.rounds.num == "auto" or (config.rounds.num != 1 and config.prompts.validation)
    is_validated = compares_rounds or config.evaluate.validation
    if config.prompts.validation is not None and config.train.choose is None and not is_validated:
        told.append(
            "prompts.validation is used only by train.choose and rounds: set one, or remove prompts.validation."
        )
    if config.prompts.evaluation is None and not is_validated:
        read = {"engine", "rewards"} if config.train.choose else set()
        read |= {"temperature"} if config.train.searches else set()
        read |= {"engine", "drift"} if config.train.stay_close or config.train.searches else set()
        read |= {"drift"} if config.evaluate.drift is None else set()  # null asks for nothing
        usual = EvaluationOptions()
        told += _of_evaluation(config.evaluate.model_copy(update={name: dict(usual)[name] for name in read}))
    loss = config.train.loss
    if config.reference.identity() != ReferenceOptions().identity() and not method.needs.reference:
        told.append(
            f"Loss '{loss.kind}' reads no reference log-probabilities: the reference block has no effect."
        )
    applies_to_one_round = config.rounds.overrides or config.rounds.prompts_per_round
    if config.rounds != RoundOptions() and config.rounds.num == 1 and not applies_to_one_round:
        told.append("There is one round: the rounds block has no effect. Set rounds.num, or remove it.")
    pools = [pool for _, pool in config.compute if isinstance(pool, PoolOptions)]
    if config.budget and config.budget.gpu_hours and not any(pool.num_gpus for pool in pools):
        told.append("budget.gpu_hours bounds nothing, because no pool has num_gpus. Set budget.hours.")
    told += [
        *_of_one_process(config),
        *_of_pairs(config, method),
        *_of_samples(config),
    ]
    return [*told, *right_wrong_warnings(config, method)]


def _of_evaluation(evaluate: EvaluationOptions) -> list[str]:
    """The evaluate block of a run without held-out prompts."""
    usual = EvaluationOptions()
    if not evaluate.benchmarks:
        nothing = (
            "The evaluate block has no effect without evaluation prompts: set prompts.evaluation, or remove "
            "evaluate."
        )
        return [] if evaluate == usual else [nothing]
    if evaluate.rewards:
        return ["evaluate.rewards apply to prompts.evaluation, not to benchmarks: set it, or remove them."]
    if (evaluate.baseline, evaluate.num_samples, evaluate.temperature) == (
        usual.baseline,
        usual.num_samples,
        None,
    ):
        return []
    return [
        "evaluate.baseline, num_samples and temperature apply to prompts.evaluation, not to benchmarks: remove them."
    ]


def right_wrong_warnings(config: RunConfig, method: Method) -> list[str]:
    """Where a verifier's wrong answers would be imitated, or its right and wrong answers would give few pairs."""
    if config.select is None or not method.verified_tasks:
        return []
    warnings, loss, select = [], config.train.loss.kind, config.select
    has_floor = (method.imitation_floor or 0) > 0
    if not has_floor and not (isinstance(select, Threshold.Config) and select.excludes_zero):
        if method.needs.imitates:
            warnings.append(
                f"Loss '{loss}' imitates whatever select '{select.kind}' accepts, wrong answers too. Set "
                "select.min_reward: 1 to imitate only right ones."
            )
        elif (
            method.imitates_best and not method.needs.top_margin_fraction
        ):  # partial credit has a small margin
            warnings.append(
                f"Loss '{loss}' imitates a prompt's preferred response, also where that is not a right answer. Set "
                "select.min_reward: 1 to imitate only right ones."
            )
    if method.unit == "pairs" and isinstance(method.selection, RejectionSampling | Gumbel | TopK):
        warnings.append(
            f"select '{select.kind}' accepts mostly right answers, which tie: with rewards of 0 and 1, "
            "beta 0.1 gives no pair once a quarter of the candidates are right. Set select: all and pair: right_wrong."
        )
    return warnings


def loss_advice(config: RunConfig) -> list[str]:
    """One line for a run that samples, and leaves the loss to the default."""
    may_name_loss = "loss" in config.train.model_fields_set or config.rounds.overrides
    if may_name_loss or config.source != "sampled" or config.reward is None:
        return []
    return [
        "train.loss is not set, so this run uses DPO alone. The recipe has train.loss: margin_dpo_nll, "
        "in rounds (see rayflow/docs/choose-a-method.md)."
    ]


def _of_one_process(config: RunConfig) -> list[str]:
    """What only several workers have. A pool's GPUs are not among it: the one process refuses to go on without one."""
    compute, usual = config.compute, ComputeOptions()
    if compute.runner != "local":
        return []
    pools = {name: pool for name, pool in usual if isinstance(pool, PoolOptions)}
    wide = [
        name
        for name, pool in pools.items()
        if getattr(compute, name).num_workers not in (1, pool.num_workers)
    ]
    named = [f"compute.{name}.num_workers" for name in wide]
    named += ["compute.address"] if compute.address else []
    named += [f"train.zero_stage={config.train.zero_stage}"] if config.train.zero_stage != 1 else []
    if not named:
        return []
    return [
        f"compute.runner=local runs in one process and ignores {', '.join(named)}. Set compute.runner=ray, or "
        "remove these settings."
    ]


def _of_pairs(config: RunConfig, method: Method) -> list[str]:
    """Pairs that the loss does not look at; a plug-in's own loss may."""
    loss = config.train.loss
    paired = config.pair is not None and config.pair.kind != "none"
    if not paired or method.unit == "pairs" or is_plug_in(method.loss):
        return []
    return [
        f"Loss '{loss.kind}' does not use pairs: the pair block still builds them, but only for `rayflow "
        "export`. Set pair: none, or remove it."
    ]


def _of_samples(config: RunConfig) -> list[str]:
    """What is said of drawing where nothing is drawn, or not for training, or not again."""
    if config.source == "sampled":
        again = type(config.select).model_fields.get("max_resamples")
        unread = again is not None and config.select.max_resamples != again.default
        if not unread or selection_needs(config.select).shortfall in (None, "resample"):
            return []
        return ["select.max_resamples is used only with select.shortfall: resample. Set that, or remove it."]
    told, given = [], f"source '{config.source}' uses the dataset's responses"
    if config.prompts.evaluation is None and config.train.choose is None and not config.evaluate.benchmarks:
        if config.sample != SampleOptions(**{"thoughts": config.sample.thoughts} if config.selects else {}):
            told.append(f"The sample block has no effect: {given}. Remove sample.")
    elif config.sample.model is not None:
        told.append(f"sample.model generates the training responses, and {given}. Remove it.")
    elif config.sample.resolved_sources:
        key = "sample.sources" if config.sample.sources else "The endpoint of sample.engine"
        told.append(f"{key} generates responses to training prompts, and {given}. Remove it.")
    if config.score == "always" and not config.selects:
        told.append(f"score: always scores the sampled responses, and {given}. Remove score.")
    return told


def check_compares(reward: Any, key: str) -> None:
    """Refuse to compare two models by a reward that brings every prompt's responses to the same mean.

    Raises:
        ConfigError: with what to use instead.
    """
    if reward_needs(reward).within_prompts:
        raise ConfigError(
            f"{key} only ranks responses within one prompt (normalize: standardize, or a class with relative = "
            "True): both sides of a comparison would have the same mean on every prompt, and no model could be "
            "better. Compare with `rayflow evaluate`, by its members or with normalize: none, and remove "
            "prompts.evaluation and train.choose here."
        )


def check_method(config: RunConfig, method: Method) -> None:
    """Refuse a selection, pairing and loss that cannot go together.

    Raises:
        ConfigError: the loss would find nothing to train on.
    """
    unit = method.unit
    if unit not in UNITS:
        raise ConfigError(
            f"train.loss '{config.train.loss.kind}' has the unit {unit!r}: declare in its class what it returns "
            "one value for, with unit = 'pairs', 'responses' or 'groups'."
        )
    no_pairs = config.source == "targets" or (config.pair is not None and config.pair.kind == "none")
    if unit == "pairs" and no_pairs:
        raise ConfigError(
            f"Loss '{config.train.loss.kind}' trains on pairs, and this run makes none. Choose a pairing rule, or "
            "a loss over responses such as cross_entropy."
        )
    if config.selects and method.needs_range and method.reward_needs.relative:
        raise ConfigError(
            f"select.scale 'global' measures one range for all prompts, and rewards of '{config.reward.kind}' are "
            "relative to the other responses of their prompt. Use scale: prompt."
        )
    if config.source == "given" and method.imitates_best and method.imitation_floor is None:
        raise ConfigError(
            f"Loss '{config.train.loss.kind}' imitates each prompt's best response, even a bad one. Set "
            "select.min_reward to the lowest reward of a good response, or train.loss: dpo to learn only the "
            "preferences."
        )
    if config.source == "sampled":
        _check_drawn(config, method)
        _check_accepted(config, method)
        _check_min_reward(config, method)
    if config.selects:
        _check_task_betas(config, method)


def _check_min_reward(config: RunConfig, method: Method) -> None:
    """Refuse a lowest reward that means nothing, or that no response could reach.

    Raises:
        ConfigError: with the key.
    """
    floors = {
        "select.min_reward": method.min_reward,
        "pair.min_reward": method.pairing_needs.min_chosen_reward,
    }
    for key, floor in floors.items():
        if floor is not None and method.reward_needs.relative:
            raise ConfigError(
                f"{key} compares rewards with a fixed number, and rewards of '{config.reward.kind}' are relative to "
                "the other responses of their prompt. Remove it."
            )
        if floor is not None and floor > RIGHT_REWARD and method.reward_needs.verifier:
            raise ConfigError(f"{key}={floor:g} cannot be reached: a verifier's highest reward is 1.")


def _check_task_betas(config: RunConfig, method: Method) -> None:
    """Refuse a beta for a task that the reward does not have.

    Raises:
        ConfigError: with the tasks that there are.
    """
    given = set(method.selection_needs.task_betas or ())
    if given and not method.by_task:
        raise ConfigError("select.beta_by_task needs a reward of kind by_task: set select.beta instead.")
    if isinstance(config.reward, ByTaskReward.Config) and (unknown := given - set(config.reward.tasks)):
        raise ConfigError(
            f"select.beta_by_task names '{min(unknown)}', which is not in reward.tasks: "
            f"{', '.join(config.reward.tasks)}."
        )


def _check_drawn(config: RunConfig, method: Method) -> None:
    """Refuse what a selection asks of the number of candidates, or of their rewards, and no prompt could give.

    Raises:
        ConfigError: with the numbers.
    """
    select = config.select
    drawn = config.sample.num_drawn if config.sample.sources else config.sample.num_candidates
    if isinstance(config.pair, Delta.Config):
        _check_delta(config, config.pair)
    if config.sample.weaker_model is not None and method.num_resamples:
        raise ConfigError(
            "select.shortfall 'resample' would resample only one of the two sampling models: use 'keep' or 'skip'."
        )
    if method.needs_beta and (select.beta.ess or 0) >= drawn:
        raise ConfigError(
            f"select.beta.ess={select.beta.ess:g} must be below sample.num_candidates={drawn}: it is the "
            "effective sample size among a prompt's candidates."
        )
    if (method.selection_needs.pilot or 0) > drawn:
        raise ConfigError(
            f"select.pilot={select.pilot} is more than sample.num_candidates={drawn}: the pilot is part of the "
            "first batch of candidates."
        )
    if method.selection_needs.stops_early and method.reward_needs.relative:
        raise ConfigError(
            "select.ceiling and select.pilot compare later candidates with earlier ones, and rewards of "
            f"'{config.reward.kind}' are relative to the other responses of their prompt. Remove them."
        )


def _check_delta(config: RunConfig, pair: Delta.Config) -> None:
    """Refuse delta pairs that do not have two sides.

    Raises:
        ConfigError: with the names of the sources.
    """
    names = [source.name for source in config.sample.resolved_sources]
    if len(names) < 2:
        if pair.chosen:
            raise ConfigError(
                "pair.chosen names one of several sample.sources: list at least two, or remove it."
            )
        if config.sample.weaker_model is None or config.select.kind != "all":
            raise ConfigError(
                "pair.kind 'delta' prefers one model's candidates to another's: name the other one with "
                "sample.weaker_model, or both in sample.sources, and set select: all, which keeps both."
            )
        return
    if not pair.chosen:
        raise ConfigError(
            f"pair.kind 'delta' needs pair.chosen, the source that is preferred: {', '.join(names)}."
        )
    for key, given in (("chosen", pair.chosen), ("rejected", pair.rejected)):
        if unknown := set(given) - set(names):
            raise ConfigError(
                f"pair.{key} names '{min(unknown)}', which is not in sample.sources: {', '.join(names)}."
            )
    if set(pair.chosen) >= set(names):
        raise ConfigError("pair.chosen names every source, which leaves none to reject.")


def _check_accepted(config: RunConfig, method: Method) -> None:
    """Refuse a number of accepted responses that no prompt could give, or that no pair could be made of.

    Raises:
        ConfigError: with the numbers.
    """
    accepted, resamples = method.selection_needs.num_accepted or 0, method.num_resamples
    drawn = config.sample.num_drawn * (1 + resamples)
    if accepted > drawn:
        asked_for = config.sample.num_drawn if config.sample.sources else config.sample.num_candidates
        again = f", resampled at most select.max_resamples={resamples} times" if resamples else ""
        raise ConfigError(
            f"select.num_accepted={accepted} is more than sample.num_candidates="
            f"{asked_for}{again}: no prompt could ever give that many."
        )
    fixed = getattr(method.selection, "num_accepted", drawn)  # of a rule without that setting
    if method.unit == "pairs" and min(drawn, accepted or fixed) < 2:
        asked = {"sample.num_candidates": drawn, "select.num_accepted": accepted or fixed}
        key, number = next((key, number) for key, number in asked.items() if number < 2)
        chosen = f" (select.kind '{config.select.kind}' accepts one)" if not accepted and drawn > 1 else ""
        raise ConfigError(
            f"Loss '{config.train.loss.kind}' trains on pairs, and with {key}={number}{chosen} no prompt could ever "
            "give two responses to pair. Accept more, or choose a loss over responses such as cross_entropy."
        )
