"""Tries a reward outside a run. The checks before a job, `try-reward` and `check-judge` all do it here."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np

from rayflow.core.registry import is_plug_in
from rayflow.core.rows import Prompt
from rayflow.errors import DataError, RayflowError, RewardError
from rayflow.pipeline.score_row import checked_scoring
from rayflow.rewards.base import reward_needs
from rayflow.rewards.by_task import ByTaskReward
from rayflow.rewards.functions.process import FunctionTimeoutError
from rayflow.rewards.rule import RuleReward, position_warnings, rules_in

_RULE_ROWS = 8
_GOLD_ROWS = 1000


@dataclass(frozen=True)
class Attempt:
    """The result of scoring some responses to one prompt.

    Attributes:
        rewards: [n] float64; NaN after an error.
        reasons: one for each response; "" where the reward gives none.
        error: what would fail the row in a run.
    """

    rewards: np.ndarray
    reasons: tuple[str, ...]
    error: RewardError | None = None


class RewardTrial:
    """A reward that is set up, and what its trial has shown so far.

    Attributes:
        num_timeouts: calls that hung. Each costs its whole time limit, so callers stop after a few.
        rule_rows: for each function within the reward, the first rows that it can score.
    """

    def __init__(self, reward: Any) -> None:
        self.reward, self._needs = reward, reward_needs(reward)
        self.num_timeouts = 0
        self.rule_rows: dict[RuleReward, list[Prompt]] = {}
        self._gold_rows: dict[Any, list[Prompt]] = {}
        self._has_target = False

    def check_row(self, row: Prompt) -> str | None:
        """Why the reward cannot score the row, whatever the response; None if it can."""
        self._has_target |= row.target is not None
        try:
            if self._needs.check_row is not None:
                self._needs.check_row(row)
            if self._needs.guards is not None and self._needs.guards.topic_column:
                self._needs.guards.topic(row)
            rules = list(rules_in(self.reward, row))
        except Exception as error:
            is_foreign = is_plug_in(self.reward) and not isinstance(error, RayflowError)
            if not isinstance(error, RewardError | DataError) and not is_foreign:
                raise
            return str(error)
        for rule in rules:
            if len(kept := self.rule_rows.setdefault(rule, [])) < _RULE_ROWS:
                kept.append(row)
        for part in parts_of(self.reward, row):
            needs = reward_needs(part)
            is_verifier = needs.gold_column or needs.gold_warnings
            if is_verifier and len(kept := self._gold_rows.setdefault(part, [])) < _GOLD_ROWS:
                kept.append(row)
        return None

    def score(self, row: Prompt, responses: Sequence[str], cut: np.ndarray | None = None) -> Attempt:
        """Score as a run would. `cut` is [n] bool, and marks the truncated responses."""
        no_reasons = ("",) * len(responses)
        try:
            scoring = checked_scoring(self.reward, row, responses, cut)
        except RewardError as error:
            self.num_timeouts += isinstance(error, FunctionTimeoutError)
            return Attempt(np.full(len(responses), np.nan), no_reasons, error)
        return Attempt(scoring.rewards, tuple(scoring.reasons) or no_reasons)

    def warnings(self, source: str) -> Iterator[str]:
        """About the rows of `source` that were checked."""
        for rule, rows in self.rule_rows.items():
            yield from position_warnings(rule, rows[0])
            if rule.signature.needs_target and not self._has_target:
                yield f"{source}: no row has a target, so {rule.signature.title} receives None for it."
        for verifier, rows in self._gold_rows.items():
            if gold_warnings := reward_needs(verifier).gold_warnings:
                yield from (f"{source}: {each}" for each in gold_warnings(rows))

    def notes(self) -> Iterator[str]:
        """The columns in which the verifiers have found their gold answers."""
        for verifier, rows in self._gold_rows.items():
            gold_column = reward_needs(verifier).gold_column
            columns = Counter(gold_column(row) for row in rows if gold_column)
            if named := " or ".join(f"'{name}'" for name, _ in columns.most_common() if name):
                yield f"Reward '{verifier.options.kind}' checks responses against the column {named}."


def reward_for(reward: Any, prompt: Prompt) -> Any:
    """The reward of the prompt's task, where there are tasks."""
    return reward_for(reward.reward_of(prompt), prompt) if isinstance(reward, ByTaskReward) else reward


def parts_of(reward: Any, prompt: Prompt) -> Iterator[Any]:
    """The reward that scores the prompt, and all rewards within it."""
    yield (reward := reward_for(reward, prompt))
    for member in reward_needs(reward).members:
        yield from parts_of(member, prompt)
