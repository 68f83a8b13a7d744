"""Checks of a job's rewards before anything is sampled: they can be set up, and they can score the data's rows."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

import numpy as np

from rayflow.core.formatting import count
from rayflow.core.options import KindOptions, build
from rayflow.core.rows import Example, Prompt
from rayflow.errors import ArtifactError, ConfigError, DataError, RewardError
from rayflow.models.resolve import resolve_model
from rayflow.pipeline.checks.data import LOG_ROWS, Looked, surveyed
from rayflow.pipeline.checks.models import checked_reward, ranker_warnings
from rayflow.pipeline.checks.trial import RewardTrial
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.stages.base import read_rows
from rayflow.pipeline.stages.prompts import PromptStage
from rayflow.rewards.base import reward_needs
from rayflow.rewards.functions.process import FunctionTimeoutError, uses_ray
from rayflow.rewards.functions.sampled import sampled_texts
from rayflow.rewards.rule import RuleReward

MAX_ROWS = 2_000
"""How many rows of one source are checked; a larger source is judged by its first rows."""
FEWEST_ROWS = 40
"""A fraction of fewer rows than this says too little about the rest of a source."""
TRIAL_RESPONSES = ("The answer is 1.", "1")
_SHOWN = 3
_REFRESH_LAYOUTS = "rayflow.workflows.refresh."


@dataclass(frozen=True)
class _LookedWithRewards(Looked):
    """A source with the warnings of its rewards."""

    reward_warnings: tuple[str, ...] = ()

    def warnings(self) -> list[str]:
        return [*super().warnings(), *self.reward_warnings]


@dataclass
class _RowCheck:
    """What `check_row` said of a source. `examples` are the first rows that failed, each with its reason."""

    num_rows: int = 0
    num_failed: int = 0
    is_whole: bool = True
    examples: list[str] = field(default_factory=list)

    def sentence(self, source: str) -> str:
        rows = ("" if self.is_whole else "the first ") + count(self.num_rows, "row")
        return f"{source}: the reward cannot score {self.num_failed:,} of {rows}. " + " ".join(self.examples)


def check_rewards(
    plan: Plan, rewards: Iterable[KindOptions], looked: Sequence[Looked], redo: Collection[str] = ()
) -> list[Looked]:
    """Set each reward up, check the rows that it has yet to score, and try its functions.

    Returns:
        `looked`, with the rewards' warnings.

    Raises:
        ConfigError, ModelError: a reward cannot be set up, or a function fails on every row that was tried.
        DataError: a reward cannot score more rows than `max_failed_fraction` allows.
        ArtifactError: the stored prompts lack columns that a reward needs.
    """
    result = list(looked)
    for options in rewards:
        with checked_reward(build("reward", options)) as reward:
            for index, stage in enumerate(_sources(plan, options, redo)):
                warnings, notes = _check_source(plan, stage, reward, stage.name in redo)
                warnings += [] if index else ranker_warnings(reward)
                if warnings or (notes and any(each.source == stage.source for each in result)):
                    _add_warnings(result, plan, stage, warnings, notes)
    return result


def _sources(plan: Plan, options: KindOptions, redo: Collection[str]) -> list[PromptStage]:
    """The prompts that a reward has yet to score."""
    scoring = [stage for stage in plan.left(None, redo) if stage.reward_options == options]
    inputs = [plan.stages[name] for name in dict.fromkeys(name for each in scoring for name in each.inputs)]
    # A refresh has checked its whole source. Its inner run may hold nothing but the rows that failed last time.
    return [
        stage
        for stage in inputs
        if isinstance(stage, PromptStage)
        and stage.snapshot is None
        and not stage.source.layout.kind.startswith(_REFRESH_LAYOUTS)
    ]


def _check_source(
    plan: Plan, stage: PromptStage, reward: Any, is_redone: bool
) -> tuple[list[str], list[str]]:
    needs = reward_needs(reward)
    if needs.check_row is None and not (needs.guards and needs.guards.topic_column):
        return [], []
    stored, limit = plan.artifacts[stage.name], plan.config.max_failed_fraction
    check_rows = partial(_check_rows, has_episodes=getattr(plan.config, "environment", None) is not None)
    if is_redone or not stored.committed or stored.changes(plan.identities[stage.name]):
        return check_rows(reward, _source_rows(stage), stage.source.name, limit)
    shards = (read_rows([stored], index, stage.writes) for index in range(stored.num_shards or 0))
    try:
        return check_rows(reward, (row for rows in shards for row in rows), stage.source.name, limit)
    except (ConfigError, DataError) as error:
        was_stored_without = not any(row.metadata for row in read_rows([stored], 0, Prompt))
        if not was_stored_without or not any(row.metadata for row in surveyed(stage).first):
            raise
        check_rows(reward, _source_rows(stage), stage.source.name, limit)
        raise ArtifactError(
            f"{stored.folder.name} was stored without the data's columns, and the reward "
            f"needs them. Run again with --force-stage {stage.name}, which also samples again. {error}"
        ) from None


def _source_rows(stage: PromptStage) -> Iterable[Prompt]:
    stage, survey = stage.undrawn, surveyed(stage)
    if survey.all_rows is not None:
        return survey.all_rows
    if stage.is_grouped and not survey.is_whole:
        stage = replace(
            stage,
            source=stage.source.model_copy(update={"limit": min(stage.source.limit or LOG_ROWS, LOG_ROWS)}),
        )
    return (row for row in stage.read() if isinstance(row, Prompt))


def _check_rows(
    reward: Any, rows: Iterable[Prompt], source: str, max_failed_fraction: float, has_episodes: bool = False
) -> tuple[list[str], list[str]]:
    """The warnings about one source, and the notes for the dry run."""
    trial = RewardTrial(reward)
    check = _checked(trial, rows)
    if check.num_failed and (check.is_whole or check.num_rows >= FEWEST_ROWS):
        if check.num_failed == check.num_rows:
            raise DataError(check.sentence(source))
        if check.num_failed > max_failed_fraction * check.num_rows:
            raise DataError(
                f"{check.sentence(source)} That is more than max_failed_fraction={max_failed_fraction:g} allows: "
                "correct or remove these rows, or raise it."
            )
    warnings = [check.sentence(source)] if check.num_failed else []
    warnings += trial.warnings(source)
    for rule, rule_rows in trial.rule_rows.items():
        if has_episodes and rule.signature.is_trls:
            continue  # it reads turns and environments, which a made-up response lacks
        if rule.options.trial and not uses_ray(rule.options.function):  # Ray has not been started yet
            warnings += _try(rule, rule_rows, source)
    return warnings, list(trial.notes())


def _checked(trial: RewardTrial, rows: Iterable[Prompt]) -> _RowCheck:
    check = _RowCheck()
    for number, row in enumerate(rows, start=1):
        if number > MAX_ROWS:
            check.is_whole = False
            break
        if isinstance(row, Example) and row.rewards.size and np.isfinite(row.rewards).all():
            continue  # the data's own scores are used
        check.num_rows += 1
        if (fault := trial.check_row(row)) is None:
            continue
        check.num_failed += 1
        if len(check.examples) < _SHOWN:
            reason = fault.rstrip(".")
            is_repeated = bool(check.examples) and check.examples[0].endswith(f"{reason}.")
            shown = "the same" if is_repeated else reason
            check.examples.append(f"Prompt {number} ({row.question[:50]!r}): {shown}.")
    return check


def _try(rule: RuleReward, rows: Sequence[Prompt], source: str) -> list[str]:
    """Call a function until it succeeds once. It may rightly fail on one row, or on a response made up here.

    Raises:
        ConfigError: it never does.
    """
    trial = RewardTrial(rule)
    errors: list[RewardError] = []
    for row in rows:
        own = row.responses[:1] if isinstance(row, Example) else ()
        for response in dict.fromkeys(filter(None, (*own, row.target, *TRIAL_RESPONSES))):
            texts = sampled_texts([response], token_ids=[list(response.encode(errors="replace"))])
            if (error := trial.score(row, texts).error) is None:
                return [f"{source}: in a trial, {errors[0]}"] if errors else []
            errors.append(error)
            if isinstance(error, FunctionTimeoutError):
                break
        if trial.num_timeouts > 1:
            break
    raise ConfigError(
        f"The reward function failed in every trial on the first rows of {source}: {errors[0]}\n"
        "Nothing was sampled. If it can only score real samples, set trial: false next to function."
    )


def _add_warnings(
    looked: list[Looked], plan: Plan, stage: PromptStage, warnings: Sequence[str], notes: Sequence[str]
) -> None:
    place = next((i for i, each in enumerate(looked) if each.source == stage.source), len(looked))
    if place == len(looked):
        looked.append(
            Looked(stage.source, surveyed(stage), resolve_model(plan.config.model), plan.config.chat)
        )
    own = vars(looked[place])
    earlier = own.get("reward_warnings", ())
    looked[place] = _LookedWithRewards(
        **own | {"reward_warnings": (*earlier, *warnings), "notes": (*own["notes"], *notes)}
    )
