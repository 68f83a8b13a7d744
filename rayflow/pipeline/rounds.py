"""Several rounds of the whole job: each starts from the policy that the one before has trained.

    runs/<name>/round-1/, round-2/, ...   each a run of its own, with its artifacts and its report
    runs/<name>/summary.json              the rounds side by side

With `resample: false` every round learns from the first round's samples and scores (ReST's improve steps,
whose threshold rises): those stages are shared as files and not computed again.

A later round is made anew where an earlier one is no longer what it was made from. What is stored tells that,
not what this call has done: a call that was killed between two rounds leaves nothing that the next one could
take for up to date.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, TypeVar

from rich.console import Console

from rayflow.config import RoundOptions, RunConfig, override
from rayflow.core.rows import Prompt
from rayflow.core.seeds import derive
from rayflow.errors import ConfigError
from rayflow.pipeline.checks.preflight import preflight
from rayflow.pipeline.execute import make_way
from rayflow.pipeline.plan import Plan, stored_stages
from rayflow.pipeline.plans.drift import STAY_STAGES
from rayflow.pipeline.plans.run import build_run_plan
from rayflow.pipeline.reuse import remade, same_making, share, take_over
from rayflow.pipeline.run_dir import open_run, stored_config
from rayflow.pipeline.stages.benchmark import BenchmarkStage
from rayflow.pipeline.stages.drift import START_STAGES
from rayflow.pipeline.stages.prompts import PromptStage
from rayflow.pipeline.stages.search import candidates_of
from rayflow.pipeline.user_code.changes import check_code
from rayflow.storage.artifact import Artifact, differences
from rayflow.storage.files import read_json, write_json
from rayflow.storage.paths import Place
from rayflow.training.search import winner

Config = TypeVar("Config", bound=RunConfig)

PLACED = ("name", "runs_dir", "rounds", "compute", "budget")
"""Settings that are the whole run's: a round's folder, what rounds there are, and the machines and budget of all."""


def round_name(number: int) -> str:
    """Folder of a round, counted from 1."""
    return f"round-{number}"


def round_configs(config: RunConfig) -> Iterator[RunConfig]:
    """The configuration of each round; the next one is made when the last one's policy exists.

    The policy starts from the previous round's. The reference is the previous policy or the original, as
    `rounds.reference` says; the evaluation always compares with the original.
    """
    model = config.model
    for number in range(1, config.rounds.num + 1):
        yield (made := round_config(config, number, model))
        model = str(trained_model(made))
        if candidates := candidates_of(build_run_plan(made).artifacts["train"]):
            config = starting_at(config, winner(candidates).learning_rate)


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
    rounds = [round_config(config, number, config.model) for number in range(1, config.rounds.num + 1)]
    if not config.rounds.resample:
        for number, each in enumerate(rounds[1:], start=2):
            _check_takes_over(rounds[0], each, number)
    if config.rounds.prompts_per_round:
        _check_enough_prompts(rounds[-1], config.rounds)
    return rounds


def _check_enough_prompts(last: RunConfig, rounds: RoundOptions) -> None:
    """Refuse a dataset that ends before the last round has all its prompts.

    Raises:
        ConfigError: with the numbers.
    """
    plan, size = build_run_plan(last), rounds.prompts_per_round or 0
    stage = plan.stages["prompts"]
    assert isinstance(stage, PromptStage)
    if plan.artifacts["prompts"].committed:
        return
    found = sum(isinstance(row, Prompt) for row in replace(stage, span=(0, rounds.num * size)).read())
    if found < rounds.num * size:
        raise ConfigError(
            f"{rounds.num} rounds of {size:,} new prompts need {rounds.num * size:,}, and {stage.source.name} has "
            f"{found:,} usable ones. Lower rounds.num or rounds.prompts_per_round, or add prompts."
        )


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

    Raises:
        ConfigError: its overrides cannot be used.
    """
    overrides = config.rounds.overrides[number - 1 : number]
    for each in overrides:
        _check_own(each, number)
    if size := config.rounds.prompts_per_round:
        if config.prompts.train_range is not None:
            raise ConfigError(
                "rounds.prompts_per_round sets prompts.train_range for each round: remove one of them."
            )
        prompts = config.prompts.model_copy(update={"train_range": ((number - 1) * size, number * size)})
        config = config.model_copy(update={"prompts": prompts})
    if config.rounds.num == 1:  # the run itself
        alone = config.model_copy(update={"rounds": RoundOptions()})
        return override(alone, overrides[0]) if overrides else alone
    settings: dict[str, Any] = {
        "runs_dir": str(config.root),
        "name": round_name(number),
        "rounds": RoundOptions(),
        "model": model,
    }
    if number > 1:
        settings |= _later(config, number, model)
    return override(config.model_copy(update=settings), overrides[0] if overrides else {})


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


def trained_model(config: RunConfig) -> Place:
    """Where a run leaves its model."""
    return build_run_plan(config).artifacts["train"].folder / "model"


def write_summary(config: RunConfig) -> list[dict[str, Any]]:
    """Write the rounds' summaries side by side; returns those that are there."""
    found = []
    for number in range(1, config.rounds.num + 1):
        path = config.root / round_name(number) / "summary.json"
        if path.exists():
            found.append({"round": number, **read_json(path)})
    write_json(config.root / "summary.json", {"name": config.name, "rounds": found})
    return found


def renew(plan: Plan, first: Plan | None, force: Sequence[str], console: Console) -> None:
    """Make way in a later round for what is to be redone, and share the first round's samples and scores.

    Args:
        plan: the round's; the rounds before it are finished.
        first: the first round's, if its samples and scores are this round's too; None if it has its own.
        force: stages to redo in every round.
        console: for the person who waits.

    Raises:
        ArtifactError: another configuration made what is stored; nothing was set aside.
    """
    preflight(plan)
    shared = () if first is None else plan.shared  # forced, they were made anew in the first round, for all
    forced = [name for name in force if name in plan.stages and name not in shared]
    with open_run(plan.config):
        old = outdated(plan, first)
        if old:
            redo = plan.dependents([*forced, *old])
            console.print(f"[yellow]Recomputed, because an earlier round has changed:[/] {', '.join(redo)}.")
        code = check_code(plan, [*forced, *old])
        code.say(console)
        make_way(plan, code.redo)
        code.store(plan)
        if first is not None:
            take_over(first, plan)
        _share_baselines(plan)


def _share_baselines(plan: Plan) -> None:
    """Take the base model's responses to benchmarks and ordinary prompts from the first round: it answers them once."""
    stored = stored_stages(plan.config.root.parent / round_name(1))
    chains = [stage.baseline for stage in plan.stages.values() if isinstance(stage, BenchmarkStage)]
    for chain in (*chains, START_STAGES, STAY_STAGES):
        for name in (name for name in chain if name in plan.stages):
            fitting = (Artifact(path) for path in stored.get(name, []))
            found = next((a for a in fitting if a.committed and a.identity == plan.identities[name]), None)
            if found is not None:
                share(found, plan.artifacts[name])
            if found is None or not same_making(found, plan.artifacts[name]):
                break  # the later stages were made from other rows


def outdated(plan: Plan, first: Plan | None) -> list[str]:
    """Stored stages that were made with an earlier round's former policy, or from the first round's former scores.

    Args:
        plan, first: see `renew`.
    """
    found = [name for name in plan.stages if _has_former_policy(plan, name)]
    if first is not None:
        found += remade(first, plan, plan.shared)
    return found


def _has_former_policy(plan: Plan, name: str) -> bool:
    """Whether a stored stage was made with a policy of an earlier round that has been trained anew since.

    A stage that a changed configuration gives another model is no such stage: that is refused, as any other change.
    """
    stored, stage = plan.artifacts[name].identity, plan.stages[name]
    if stored is None:
        return False
    digests = zip(stage.models, stored["models"], plan.identities[name]["models"], strict=False)
    changed = [i for i, (_, before, now) in enumerate(digests) if before != now]
    made_by = [_round_of(model, plan) for model in stage.models]
    if not any(made_by[i] for i in changed):
        return False
    before = build_run_plan(stored_config(plan.config.root, RunConfig)).stages.get(name)
    models = before.models if before is not None else ()
    return any(i < len(models) and made_by[i] and _round_in(models[i]) == made_by[i] for i in changed)


def _round_of(model: str, plan: Plan) -> str | None:
    """The round beside a round's folder that has trained a model; None for a model from elsewhere."""
    beside = Path(model).is_relative_to(str(plan.config.root.parent))
    return _round_in(model) if beside else None


def _round_in(model: str) -> str | None:
    """The round's folder in the path of a trained model, `round-1/07-train/model`: the run may have been moved."""
    parts = Path(model).parts
    return parts[-3] if len(parts) > 2 and parts[-3].startswith("round-") else None
