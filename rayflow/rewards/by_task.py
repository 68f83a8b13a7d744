"""One reward for each task: a column of the row, or its source in a mixture, chooses the reward.

The task is stored with the scores. If all rewards are verifiers, right responses are paired with wrong ones by
default.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

import numpy as np
from pydantic import Field, field_validator

from rayflow.core.options import KindOptions, MemberOptions, build
from rayflow.core.rows import SOURCE_COLUMN, Prompt
from rayflow.errors import ConfigError, RewardError
from rayflow.rewards.base import Explained, close_reward, columns_of, reward_needs, scored

DEFAULT = "default"


class ByTaskReward:
    """Scores a prompt with its task's reward, guards and penalty. The task is stored with the scores."""

    class Config(KindOptions):
        """A different reward for each task, for multi-task training.

        Attributes:
            tasks: the reward of each task, keyed by the value of `column`. The task "default" takes all other rows;
                without it, those rows fail.
            column: the dataset column that names a row's task, such as verl's `data_source`. If unset, the task is
                the row's source in the dataset mixture.
        """

        kind: str = "by_task"
        tasks: dict[str, MemberOptions] = Field(min_length=1)
        column: str | None = None

        @field_validator("tasks", mode="before")
        @classmethod
        def _names_are_texts(cls, tasks: Any) -> Any:
            """YAML reads the key of `1: math` as a number."""
            return {str(name): reward for name, reward in tasks.items()} if isinstance(tasks, dict) else tasks

        def identity(self) -> dict[str, Any]:
            """What decides the result: of each task's reward what it says of itself."""
            return {
                **super().identity(),
                "tasks": {name: each.identity() for name, each in self.tasks.items()},
            }

    explains = True
    reads_cut = True

    def __init__(self, options: Config) -> None:
        self.options = options
        self._rewards = {name: build("reward", each) for name, each in options.tasks.items()}
        self._needs = {name: reward_needs(reward) for name, reward in self._rewards.items()}
        for name, needs in self._needs.items():
            if needs.pairwise:
                raise ConfigError(
                    f"reward.tasks.{name} is a pairwise reward, but by_task needs pointwise rewards. Use a "
                    "classifier for this task, or train on it in a separate run."
                )
        self.members = tuple(self._rewards.values())
        self.verifier = all(needs.verifier for needs in self._needs.values())
        self.relative = any(needs.relative for needs in self._needs.values())
        self.waits = all(needs.waits for needs in self._needs.values())
        self._column = options.column or SOURCE_COLUMN

    @property
    def columns(self) -> tuple[str, ...] | None:
        """The task's column, and those of all rewards."""
        inner = columns_of(self.members)
        return None if inner is None else (self._column, *inner)

    @property
    def models(self) -> tuple[str, ...]:
        """All rewards' models."""
        return tuple(model for reward in self.members for model in reward.models)

    def setup(self) -> None:
        """Set up every reward."""
        for reward in self.members:
            reward.setup()

    def close(self) -> None:
        """Close the rewards that hold a process."""
        for reward in self.members:
            close_reward(reward)

    def task_of(self, prompt: Prompt) -> str:
        """The key of `tasks` for a prompt.

        Raises:
            RewardError: there is none, and no default.
        """
        value = prompt.columns.get(self._column)
        if value is not None and str(value) in self._rewards:
            return str(value)
        if DEFAULT in self._rewards:
            return DEFAULT
        if value is not None:
            raise RewardError(
                f"no reward for the task {value!r:.80}: add it, or '{DEFAULT}', to reward.tasks"
            )
        if self.options.column is None:
            raise RewardError(
                "the row is not from a dataset mixture: set reward.column to the column that names its task"
            )
        raise RewardError(f"the row has no column '{self._column}', which names its task")

    def reward_of(self, prompt: Prompt) -> Any:
        """The reward of a prompt's task."""
        return self._rewards[self.task_of(prompt)]

    def check_row(self, prompt: Prompt) -> None:
        """Raise `RewardError` for a row without a task, or one that its task's reward could not score."""
        if check := self._needs[self.task_of(prompt)].check_row:
            check(prompt)

    def explain(self, prompt: Prompt, responses: Sequence[str], cut: np.ndarray | None = None) -> Explained:
        """The rewards of one prompt's candidates, with reasons where its reward has any."""
        scoring = scored(self.reward_of(prompt), prompt, responses, cut)
        return Explained(scoring.rewards, scoring.reasons or ("",) * len(responses))

    def score(self, prompt: Prompt, responses: Sequence[str], cut: np.ndarray | None = None) -> np.ndarray:
        """Rewards of one prompt's candidates: [n] float64."""
        return self.explain(prompt, responses, cut).rewards


def scorers_of(reward: Any, prompt: Prompt) -> Iterator[Any]:
    """A reward, and those of its members that score this prompt, at any depth."""
    yield reward
    members = reward_needs(reward).members
    if isinstance(reward, ByTaskReward):
        try:
            members = [reward.reward_of(prompt)]
        except RewardError:
            return
    for member in members:
        yield from scorers_of(member, prompt)


def is_verified(reward: Any, prompt: Prompt) -> bool:
    """Whether this prompt's rewards are a verifier's, for which 0 means wrong."""
    own = (part for part in scorers_of(reward, prompt) if not isinstance(part, ByTaskReward))
    return reward_needs(next(own, None)).verifier
