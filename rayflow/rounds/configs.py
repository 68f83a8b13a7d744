"""The configuration of each round, which is a run of its own.

With `resample: false` every round learns from the first round's samples and scores (ReST's improve steps,
whose threshold rises): those stages are shared as files and not computed again.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any, TypeVar

from rayflow.config import RoundOptions, RunConfig, override
from rayflow.config.run import RunBudget, ValidationOptions
from rayflow.core.seeds import derive
from rayflow.endpoints.options import Budget
from rayflow.errors import ConfigError
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.stages.base import Step
from rayflow.pipeline.stages.reference import ReferenceStage
from rayflow.pipeline.stages.train import TrainStage
from rayflow.plans.benchmarks import training_source
from rayflow.plans.run import build_run_plan
from rayflow.plans.samplers import sampling_seed_of
from rayflow.rounds.history import History, Round, round_name
from rayflow.rounds.size import batch_size, round_size, with_sizes
from rayflow.storage.artifact import differences
from rayflow.training.options import ADAPTIVE

Config = TypeVar("Config", bound=RunConfig)

PLACED = ("name", "runs_dir", "rounds", "compute", "budget")
"""Settings that are the whole run's: a round's folder, what rounds there are, and the machines and budget of all."""


def loop_config(config: RunConfig, history: History) -> RunConfig:
    """What all rounds of a job have in common: held-out prompts and seeds, and under `auto` one training each."""
    if history.is_sequence:
        return config
    prompts, evaluate, train = config.prompts, config.evaluate, config.train
    if evaluate.seed is None:
        evaluate = evaluate.model_copy(update={"seed": sampling_seed_of(config)})
    if (validation := history.validation) is not None:
        size = ValidationOptions(num_prompts=validation.num_prompts, num_samples=validation.num_samples)
        evaluate = evaluate.model_copy(update={"validation": evaluate.validation or size})
        if prompts.validation is None and validation.border is not None:
            low, high = prompts.train.hash_range or (0.0, 1.0)
            held_out = {
                "hash_range": (validation.lowest or validation.border, high),
                "limit": validation.num_rows,
            }
            sources = {
                "train": prompts.train.model_copy(update={"hash_range": (low, validation.border)}),
                "validation": prompts.train.model_copy(update=held_out),
            }
            prompts = prompts.model_copy(update=sources)
        elif prompts.validation is not None and validation.lowest is not None:
            _, high = prompts.validation.hash_range or (0.0, 1.0)
            sample = prompts.validation.model_copy(update={"hash_range": (validation.lowest, high)})
            prompts = prompts.model_copy(update={"validation": sample})
    if history.is_auto and train.searches and train.choose is not None:
        asks_for_search = len(train.rates) > 1 or (train.choose.max_trainings or 0) > 1
        if not asks_for_search:
            evaluate = evaluate.model_copy(update={"limits": config.limits})
            choose = train.choose.model_copy(update={"limits": None}) if train.validates_checkpoints else None
            # An override may give a round a teacher.
            is_adaptive = train.is_adaptive or (config.trains_on_own_samples and not config.rounds.overrides)
            unnamed = train.choose.first_rate or (ADAPTIVE if is_adaptive else "auto")
            train = train.model_copy(update={"choose": choose, "learning_rate": (*train.rates, unnamed)[0]})
    return config.model_copy(update={"prompts": prompts, "evaluate": evaluate, "train": train})


def chosen_config(config: RunConfig, round_: Round, model: str) -> RunConfig:
    """The configuration of a round with the settings that the loop chose. `config` is from `loop_config`."""
    train = config.train
    weight = train.stay_close if round_.stay_close is None else round_.stay_close
    if train.searches:
        config = starting_at(config, round_.learning_rate)
    elif round_.target_kl:
        train = train.model_copy(update={"target_kl": round_.target_kl, "stay_close": weight})
        config = config.model_copy(update={"train": train})
    elif round_.learning_rate and (round_.number > 1 or not train.rates):
        train = train.model_copy(update={"learning_rate": round_.learning_rate, "stay_close": weight})
        config = config.model_copy(update={"train": train})
    if round_.train_size or round_.train_range:
        config = with_sizes(config, round_.train_size, round_.batch_size)
        prompts = config.prompts.model_copy(
            update={"train_range": round_.train_range or config.prompts.train_range}
        )
        config = config.model_copy(update={"prompts": prompts})
    return round_config(config, round_.number, model)


def without_evaluation(config: RunConfig) -> RunConfig:
    """A round under `auto`, until it has become the result. The benchmarks' questions stay out of its training."""
    prompts = config.prompts.model_copy(update={"train": training_source(config), "evaluation": None})
    evaluate = config.evaluate.model_copy(update={"benchmarks": ()})
    return config.model_copy(update={"prompts": prompts, "evaluate": evaluate})


def without_repeated_checks(plan: Plan) -> Plan:
    """A round like round 1, which has tried to save a model and has checked the sampler's log-probabilities.

    No stored result depends on these checks, so the fingerprints stay the same.
    """
    steps: list[Step] = []
    for step in plan.steps:
        stage = step[0]
        if isinstance(stage, ReferenceStage) and stage.sampled and stage.options.source == "sampler":
            steps[-1] += (replace(stage, is_checked=True, pool=plan.config.compute.transform),)
        elif isinstance(stage, TrainStage):
            steps.append((replace(stage, is_checked=True),))
        else:
            steps.append(step)
    return replace(plan, steps=tuple(steps))


def starting_at(config: Config, learning_rate: float | None) -> Config:
    """The configuration whose `learning_rate: auto` begins at an earlier search's winner, if there was one."""
    train = config.train
    if learning_rate is None or train.learning_rate != "auto" or train.choose is None:
        return config
    choose = train.choose.model_copy(update={"first_rate": learning_rate})
    return config.model_copy(update={"train": train.model_copy(update={"choose": choose})})


def checked_rounds(config: RunConfig) -> list[RunConfig]:
    """The configurations of all rounds, as far as they are known before the first policy is trained.

    All of them now: what the last round cannot do is not to be found out after the others.

    Raises:
        ConfigError: a round's overrides cannot be used, or would change what it takes over from the first round.
    """
    num = config.rounds.num
    numbers = range(1, 1 + (config.rounds.first_alike + 1 if num == "auto" else num))
    rounds = [round_config(config, number, config.model) for number in numbers]
    if not config.rounds.resample:
        for number, each in enumerate(rounds[1:], start=2):
            _check_takes_over(rounds[0], each, number)
    return rounds


def _check_takes_over(first: RunConfig, later: RunConfig, number: int) -> None:
    """Refuse other prompts, samples or scores under `resample: false`: they are the first round's files.

    Raises:
        ConfigError: which settings.
    """
    plan = build_run_plan(later)
    wanted, stored = plan.identities, build_run_plan(first).identities
    for name in plan.shared:
        if name not in stored:
            raise ConfigError(
                f"Round {number} reads {name}, which round 1 does not make, and with rounds.resample=false it has no "
                "other: set score=always, or rounds.resample=true."
            )
        if changed := differences(stored[name], wanted[name]):
            raise ConfigError(
                f"rounds.overrides would change {name} in round {number} ({'; '.join(changed)}), and with "
                "rounds.resample=false every round learns from the first one's. Remove that from "
                "rounds.overrides, set it for all rounds, or set rounds.resample=true."
            )


def _check_own(overrides: dict[str, Any], number: int) -> None:
    """Refuse to override what rounds have in common.

    Raises:
        ConfigError: which setting.
    """
    for key in overrides:
        if key.split(".")[0] in PLACED:
            raise ConfigError(
                f"rounds.overrides of round {number} sets '{key}', which belongs to the entire run "
                f"({', '.join(PLACED)} cannot differ between rounds). Set it outside of rounds.overrides."
            )


def round_config(config: RunConfig, number: int, model: str) -> RunConfig:
    """The configuration of one round, from 1, that starts from `model`.

    The reference is that model or the original, as `rounds.reference` says; the evaluation always compares with the
    original.

    Raises:
        ConfigError: its overrides cannot be used.
    """
    overrides = config.rounds.overrides[number - 1 : number]
    for each in overrides:
        _check_own(each, number)
    if number < config.rounds.first_sampled:
        config = _as_warm_up(config)
    if size := round_size(config):
        if config.rounds.prompts_per_round == "auto":
            config = with_sizes(config, size, batch_size(config, size))
        if config.prompts.train_size is not None:
            raise ConfigError(
                "rounds.prompts_per_round sets prompts.train_size for each round: remove one of them."
            )
        prompts = config.prompts.model_copy(update={"train_size": size})
        config = config.model_copy(update={"prompts": prompts})
    if config.rounds.num == 1:  # the run itself
        alone = config.model_copy(update={"rounds": RoundOptions()})
        return _overridden(alone, overrides[0]) if overrides else alone
    settings: dict[str, Any] = {
        "runs_dir": str(config.root),
        "name": round_name(number),
        "rounds": RoundOptions(),
        "model": model,
        "budget": for_endpoints(config.budget),
    }
    if not config.train.searches:  # the engines that measure a model go on to sample the next round
        settings["compute"] = config.compute.model_copy(update={"evaluate_on_trainers": False})
    if number > 1:
        settings |= _later(config, number, model)
    return _overridden(config.model_copy(update=settings), overrides[0] if overrides else {})


def _as_warm_up(config: RunConfig) -> RunConfig:
    """SFT on all training prompts that have a target. Its model is measured exactly as those of later rounds are."""
    options = config.rounds.warm_up
    assert options is not None
    settings: dict[str, Any] = {
        "source": "targets",
        "select": None,
        "pair": None,
        "prompts.train.require_target": True,
        "prompts.train_size": None,
        "prompts.train_range": None,
        "reference.source": "recompute",
        "rounds.warm_up": None,
        "rounds.prompts_per_round": None,
        "train.loss": {"kind": "sft"},
        "train.num_epochs": options.num_epochs,
        "train.learning_rate": options.learning_rate,
        "train.choose": None,
    }
    if config.train.searches:
        settings["evaluate.limits"] = config.limits.model_dump(mode="json")
    return _overridden(config, settings)


def _overridden(config: RunConfig, settings: dict[str, Any]) -> RunConfig:
    """`override` reads the settings again, and so would forget the executor that was chosen for the job."""
    changed = override(config, settings)
    if changed.compute.has_runner or config.compute.runner != "local":
        return changed
    return changed.model_copy(update={"compute": changed.compute.in_one_process()})


def for_endpoints(budget: RunBudget | None) -> RunBudget | None:
    """The loop keeps the hours."""
    limits = {
        name: limit for name, limit in budget or () if name in Budget.model_fields and limit is not None
    }
    return RunBudget(**limits) if limits else None


def _later(config: RunConfig, number: int, model: str) -> dict[str, Any]:
    rounds, first = config.rounds, config.model
    settings: dict[str, Any] = {}
    sample = config.sample
    if rounds.resample:
        # From equal seeds a policy that has hardly changed would draw nearly the last round's texts again.
        settings["seed"] = _seed(config.seed, number)
        if sample.seed is not None:
            sample = sample.model_copy(update={"seed": _seed(sample.seed, number)})
    if not sample.resolved_sources:
        sample = sample.model_copy(update={"model": sample.model or (model if rounds.resample else first)})
    elif not rounds.resample and sample.sources:
        # The first round's policy has written the samples, and keeps its name.
        sources = (
            each if own.model_name else each.model_copy(update={"name": own.name, "model": first})
            for each, own in zip(sample.sources, sample.resolved_sources, strict=True)
        )
        sample = sample.model_copy(update={"sources": tuple(sources)})
    if config.train.is_adaptive and not rounds.resample:  # the first model's samples are no teacher's
        settings["train"] = config.train.model_copy(update={"learning_rate": ADAPTIVE})
    reference = config.reference.model or (model if rounds.reference == "previous" else first)
    baseline = config.evaluate.baseline_model or first
    return settings | {
        "sample": sample,
        "reference": config.reference.model_copy(update={"model": reference}),
        "evaluate": config.evaluate.against(baseline, first),
    }


def _seed(seed: int, number: int) -> int:
    """The seed of a later round: short, for people read it in the configuration."""
    return derive(seed, "round", number) % 2**31
