"""The reward that an environment gives itself."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import numpy as np

from rayflow.core.rows import Prompt
from rayflow.errors import RewardError
from rayflow.rewards.base import PointwiseOptions, reward_needs
from rayflow.rewards.functions.sampled import episode_of


class EnvironmentReward:
    """Reads what `get_reward()` returned when each episode ended."""

    class Config(PointwiseOptions):
        """The value of `get_reward()` of `environment.factory`. It is the default reward of a job with that setting.

        Attributes:
            verifier: declares that rewards are in [0, 1] and that 1 means right.
        """

        kind: str = "environment"
        verifier: bool = False

    models: tuple[str, ...] = ()

    def __init__(self, options: Config) -> None:
        self.options = options
        self.verifier = options.verifier

    def setup(self) -> None:
        """Nothing is loaded."""

    def score(self, prompt: Prompt, responses: Sequence[str]) -> np.ndarray:
        """[n] float64.

        Raises:
            RewardError: a response is no episode with a reward, or a verifier's reward is out of range.
        """
        values = [episode and episode.reward for episode in map(episode_of, responses)]
        if None in values:
            raise RewardError(
                "The reward 'environment' needs episodes that were sampled with an environment.factory whose "
                "get_reward() returns a number."
            )
        rewards = np.array(values, np.float64)
        if self.verifier and len(outside := rewards[(rewards < 0) | (rewards > 1)]):
            raise RewardError(
                f"get_reward() returned {outside[0]:g}, but verifier: true requires rewards from 0 to 1."
            )
        return rewards


def reads_environment(reward: Any) -> bool:
    """Whether a reward is the environment's, or has it as a member."""
    return isinstance(reward, EnvironmentReward) or any(map(reads_environment, reward_needs(reward).members))
