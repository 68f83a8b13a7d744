"""Several rewards as one: a weighted sum, with the parts and their variance kept.

Row in: a prompt with its responses. Row out: their rewards, and each member's.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from typing import Any, Literal

import numpy as np
from pydantic import Field, field_validator, model_validator

from rayflow.core.options import KindOptions, MemberOptions, Options, build
from rayflow.core.registry import is_plug_in
from rayflow.core.rows import Prompt
from rayflow.core.stats import logit, sigmoid
from rayflow.errors import ConfigError, RayflowError, RewardError
from rayflow.rewards.base import (
    ComponentRewards,
    close_reward,
    columns_of,
    missing_eos_penalty,
    penalty_in,
    preferences,
    reward_needs,
    scored,
    scores_of,
)

_ROUNDING = 4 * float(np.finfo(np.float32).eps)
"""Relative spread up to which rewards are equal: models score in float32, where the last bits depend on the batch."""


class Member(Options):
    """One member of an ensemble.

    Attributes:
        reward: any reward.
        weight: the member's factor in the sum; negative for something to avoid. The sum is not normalized by the
            weights, so they also set the scale of the selection's beta. The member's `missing_eos_penalty` is
            multiplied too, so a member with a negative weight cannot have one.
        name: the member's name in stored scores and reports. If empty, the reward's kind.
    """

    reward: MemberOptions
    weight: float = 1.0
    name: str = ""

    @model_validator(mode="after")
    def _a_penalty_is_no_bonus(self) -> Member:
        if self.weight < 0 and penalty_in(self.reward):
            raise ValueError(
                f"the negative weight {self.weight:g} would turn missing_eos_penalty into a bonus for truncated "
                "responses. Move the penalty to a member with a positive weight, such as a function that returns 0"
            )
        return self

    @property
    def title(self) -> str:
        """The name that is shown."""
        return self.name or self.reward.kind


class EnsembleReward:
    """The weighted sum of its members' rewards, be they several models of one quality or several qualities.

    With a pairwise member it is pairwise too: the log-odds of a preference are the weighted sum of each
    member's, where a pointwise member's are the difference of its two rewards (Bradley-Terry).
    """

    class Config(KindOptions):
        """A weighted sum of several rewards.

        Attributes:
            members: the rewards to add up, at least one. Two members of the same kind need names. A row fails if
                every member is a TRL function that returns None for it.
            normalize: "none" adds the raw rewards. "standardize" first scales each member's rewards within a prompt
                to mean 0 and standard deviation 1 (all 0 if they are equal). Standardized rewards, also those of a
                nested ensemble, cannot be combined with pairwise members.
        """

        kind: str = "ensemble"
        members: tuple[Member, ...] = Field(min_length=1)
        normalize: Literal["none", "standardize"] = "none"

        @field_validator("members")
        @classmethod
        def _names_differ(cls, members: tuple[Member, ...]) -> tuple[Member, ...]:
            titles = [member.title for member in members]
            twice = sorted({title for title in titles if titles.count(title) > 1})
            if twice:
                raise ValueError(f"two members are named '{twice[0]}': give each a unique 'name'")
            return members

        def identity(self) -> dict[str, Any]:
            """What decides the result: of each member what it says of itself."""
            members = [{**m.identity(), "reward": m.reward.identity()} for m in self.members]
            return {**super().identity(), "members": members}

    def __init__(self, options: Config) -> None:
        self.options = options
        self.members = tuple(build("reward", member.reward) for member in options.members)
        self.components = tuple(member.title for member in options.members)
        self._needs = needs = [reward_needs(member) for member in self.members]
        self.pairwise = any(each.pairwise for each in needs)
        self.relative = options.normalize != "none" or any(each.relative for each in needs)
        self.reads_cut = any(each.reads_cut for each in needs) or any(map(missing_eos_penalty, self.members))
        self.waits = all(each.waits for each in needs)
        self._weights = np.array([member.weight for member in options.members])
        if self.pairwise and options.normalize != "none":
            raise ConfigError(
                "reward.normalize: 'standardize' cannot be combined with a pairwise member, whose comparisons "
                "are log-odds of two responses with no group to standardize over. Use normalize: none and set "
                "weights."
            )
        within = [name for name, each in zip(self.components, needs, strict=True) if each.within_prompts]
        if self.pairwise and within:
            raise ConfigError(
                f"reward.members: '{within[0]}' cannot be combined with a pairwise member. Its rewards are "
                "relative to the other responses in the same call, so a label would depend on which other pairs "
                "were compared. Set normalize: none on it, or remove one of the two members."
            )

    @property
    def models(self) -> tuple[str, ...]:
        """All members' models."""
        return tuple(model for member in self.members for model in member.models)

    @property
    def columns(self) -> tuple[str, ...] | None:
        """All members' columns."""
        return columns_of(self.members)

    def check_row(self, prompt: Prompt) -> None:
        """Raise `RewardError` for a row that a member could not score."""
        for index, needs in enumerate(self._needs):
            if needs.check_row is not None:
                with self._named(index):
                    needs.check_row(prompt)

    def setup(self) -> None:
        """Set up every member."""
        for member in self.members:
            member.setup()

    def close(self) -> None:
        """Close the members that hold a process."""
        for member in self.members:
            close_reward(member)

    def score(self, prompt: Prompt, responses: Sequence[str], cut: np.ndarray | None = None) -> np.ndarray:
        """Rewards of one prompt's candidates: [n] float64, the weighted sum."""
        return self.score_components(prompt, responses, cut).rewards

    def score_components(
        self, prompt: Prompt, responses: Sequence[str], cut: np.ndarray | None = None
    ) -> ComponentRewards:
        """The sum, and each member's own rewards as they enter it before their weight.

        The variance is that of the members on one response, each counted once whatever its weight: a measure
        of doubt where they judge the same thing on the same scale.

        Raises:
            RewardError: a member failed, gave the wrong number of rewards, or one that is not finite.
        """
        parts = np.stack([self._scores(i, prompt, responses, cut, True) for i in range(len(self.members))])
        if np.isnan(parts).all(axis=0).any():
            raise RewardError("every member returned None, so the row belongs to no member's task")
        parts = np.nan_to_num(parts)  # TRL's sum skips None
        if self.options.normalize == "standardize":
            parts = standardized(parts)
        return ComponentRewards(self._weights @ parts, tuple(parts), parts.var(axis=0))

    def compare(
        self, prompt: Prompt, responses: Sequence[str], pairs: np.ndarray, cut: np.ndarray | None = None
    ) -> np.ndarray:
        """Probabilities [p] that the first of each pair [p, 2] is better (see `PairwiseReward`)."""
        odds = np.stack([self._log_odds(i, prompt, responses, pairs, cut) for i in range(len(self.members))])
        return sigmoid(self._weights @ odds)

    def _log_odds(
        self,
        index: int,
        prompt: Prompt,
        responses: Sequence[str],
        pairs: np.ndarray,
        cut: np.ndarray | None,
    ) -> np.ndarray:
        """[p] float64; a pointwise member reads only the responses that occur in the pairs."""
        if self._needs[index].pairwise:
            with self._named(index):
                return logit(preferences(self.members[index], prompt, responses, pairs, cut))
        used, places = np.unique(pairs, return_inverse=True)
        texts = [responses[i] for i in used]
        rewards = self._scores(index, prompt, texts, None if cut is None else cut[used])[
            places.reshape(-1, 2)
        ]
        return rewards[:, 0] - rewards[:, 1]

    def _scores(
        self,
        index: int,
        prompt: Prompt,
        responses: Sequence[str],
        cut: np.ndarray | None,
        may_abstain: bool = False,
    ) -> np.ndarray:
        """One member's rewards: [n] float64, finite. With `may_abstain`, a function of TRL's may have NaN for None."""
        member = self.members[index]
        with self._named(index):
            if may_abstain and getattr(member, "may_abstain", False):
                rewards = scored(member, prompt, responses, cut).rewards
                if np.isinf(rewards).any():
                    raise RewardError("returned an infinite reward")
                return rewards
            return scores_of(member, prompt, responses, cut)

    def _named(self, index: int) -> AbstractContextManager[None]:
        return named_errors(self.components[index], self.members[index])


@contextmanager
def named_errors(name: str, member: object) -> Iterator[None]:
    """Say whose error it is; whatever someone's own class lets through concerns the row, as it would alone."""
    try:
        yield
    except RewardError as error:
        raise RewardError(f"member '{name}': {error}") from error
    except Exception as error:
        if isinstance(error, RayflowError) or not is_plug_in(member):
            raise
        raise RewardError(f"member '{name}': {type(error).__name__}: {error}") from error


def standardized(rewards: np.ndarray) -> np.ndarray:
    """Each row of [c, n] float64 with mean 0 and standard deviation 1; a row of equal numbers becomes 0.

    Numbers that differ by rounding alone are equal: brought to deviation 1, noise would count like a judgement.
    """
    spread = rewards.std(axis=1, keepdims=True)
    centred = rewards - rewards.mean(axis=1, keepdims=True)
    size = np.abs(rewards).max(axis=1, keepdims=True)
    equal = np.ptp(rewards, axis=1, keepdims=True) <= _ROUNDING * size
    return np.where(equal, 0.0, centred / np.where(equal, 1.0, spread))
