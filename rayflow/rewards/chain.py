"""Rewards in a chain, cheap ones first: each member sees only the responses that the members before it have passed.

A reward below `rejected_reward` is raised to it, so a rejected response never beats one that passed. The report
counts the reasons: the filter's own, `rejected by NAME`, or `raised to rejected_reward`. If a judge returns no rating
for a response, its reward stays missing.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import numpy as np
from pydantic import Field, model_validator

from rayflow.core.options import KindOptions, MemberOptions, Options, build
from rayflow.core.registry import shown_kind
from rayflow.core.rows import Prompt
from rayflow.errors import ConfigError, RewardError
from rayflow.rewards.base import Explained, Scoring, close_reward, columns_of, reward_needs, scored
from rayflow.rewards.ensemble import named_errors


class Link(Options):
    """One member of a chain. All members but the last are filters.

    Attributes:
        reward: any pointwise reward.
        min_reward: a response passes this filter with at least this reward. If unset, 1 for a verifier without
            `top_k`.
        top_k: only the best k responses of a prompt pass this filter. Ties go to the earlier response.
        name: the member's name in reasons and messages. If empty, the reward's kind.
    """

    reward: MemberOptions
    min_reward: float | None = None
    top_k: int | None = Field(default=None, gt=0)
    name: str = ""

    @property
    def title(self) -> str:
        """The name that is shown."""
        return self.name or shown_kind(self.reward.kind)


class ChainReward:
    """The last member's reward for the responses that pass all filters, and `rejected_reward` for the others."""

    class Config(KindOptions):
        """Cheap rewards filter the responses, and an expensive reward scores only those that pass.

        Attributes:
            members: the filters in order, then the reward that scores the remaining responses.
            rejected_reward: the reward of a response that a filter rejects, and the lower bound of all rewards. If
                unset, 0 if the last member is a verifier, and -1 if it is a judge. Required with any other last
                member. Keep it below the last member's rewards.
        """

        kind: str = "chain"
        members: tuple[Link, ...] = Field(min_length=2)
        rejected_reward: float | None = None

        @model_validator(mode="after")
        def _the_last_is_no_filter(self) -> ChainReward.Config:
            if self.members[-1].min_reward is not None or self.members[-1].top_k is not None:
                raise ValueError(
                    "the last member gives the reward and filters nothing: remove its min_reward and top_k"
                )
            return self

        def identity(self) -> dict[str, Any]:
            """What decides the result: of each member what it says of itself."""
            members = [{**each.identity(), "reward": each.reward.identity()} for each in self.members]
            return {**super().identity(), "members": members}

    explains = True
    reads_cut = True

    def __init__(self, options: Config) -> None:
        self.options = options
        self.members = tuple(build("reward", link.reward) for link in options.members)
        self._needs = needs = [reward_needs(member) for member in self.members]
        for place, (link, own) in enumerate(zip(options.members, needs, strict=True)):
            if own.pairwise:
                raise ConfigError(
                    f"reward.members.{place} ('{link.title}') is a pairwise reward, but a chain needs pointwise "
                    "rewards. Use a classifier or a judge."
                )
            if place < len(needs) - 1 and link.min_reward is None and link.top_k is None and not own.verifier:
                raise ConfigError(
                    f"reward.members.{place} ('{link.title}') is not a verifier, so it has no default threshold. "
                    "Set min_reward or top_k on this member."
                )
        self.rejected_reward = self._rejected_reward()
        self.verifier = needs[-1].verifier and self.rejected_reward == 0
        self.relative = any(own.relative for own in needs) or any(link.top_k for link in options.members)
        self.waits = all(own.waits for own in needs)

    def _rejected_reward(self) -> float:
        last, given = self._needs[-1], self.options.rejected_reward
        if given is not None:
            return given
        if last.verifier or last.expected_calls is not None:
            return 0.0 if last.verifier else -1.0
        raise ConfigError(
            f"reward.rejected_reward is required, because the range of '{self.options.members[-1].title}' is "
            "unknown. Set it below the lowest reward that this member gives."
        )

    @property
    def models(self) -> tuple[str, ...]:
        """All members' models."""
        return tuple(model for member in self.members for model in member.models)

    @property
    def columns(self) -> tuple[str, ...] | None:
        """All members' columns."""
        return columns_of(self.members)

    def most_scored(self, num_responses: int) -> list[int]:
        """How many of a prompt's responses each member sees at most."""
        sizes = [num_responses]
        for link in self.options.members[:-1]:
            sizes.append(min(sizes[-1], link.top_k or num_responses))
        return sizes

    def check_row(self, prompt: Prompt) -> None:
        """Raise `RewardError` for a row that a member could not score."""
        for link, member, needs in zip(self.options.members, self.members, self._needs, strict=True):
            if needs.check_row is not None:
                with named_errors(link.title, member):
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
        """Rewards of one prompt's candidates: [n] float64."""
        return self.explain(prompt, responses, cut).rewards

    def explain(self, prompt: Prompt, responses: Sequence[str], cut: np.ndarray | None = None) -> Explained:
        """The rewards, with the filter that stopped each response. A member's missing reward stays NaN.

        Raises:
            RewardError: a member failed, or gave the wrong number of rewards.
        """
        rewards = np.full(len(responses), self.rejected_reward)
        reasons = np.full(len(responses), "", dtype=object)
        left = np.arange(len(responses))
        for place, link in enumerate(self.options.members):
            if not len(left):
                break
            found = self._scored(
                place, prompt, [responses[i] for i in left.tolist()], None if cut is None else cut[left]
            )
            own = np.array(found.reasons or ("",) * len(left), dtype=object)
            is_missing = ~np.isfinite(found.rewards)
            rewards[left[is_missing]], reasons[left[is_missing]] = np.nan, own[is_missing]
            left, values, own = left[~is_missing], found.rewards[~is_missing], own[~is_missing]
            if place == len(self.members) - 1:
                own[(values < self.rejected_reward) & (own == "")] = "raised to rejected_reward"
                rewards[left], reasons[left] = np.maximum(values, self.rejected_reward), own
            else:
                passes = _passes(link, values)
                reasons[left[~passes]] = [reason or f"rejected by {link.title}" for reason in own[~passes]]
                left = left[passes]
        return Explained(rewards, tuple(reasons))

    def _scored(
        self, place: int, prompt: Prompt, responses: Sequence[str], cut: np.ndarray | None
    ) -> Scoring:
        with named_errors(self.options.members[place].title, self.members[place]):
            found = scored(self.members[place], prompt, responses, cut)
            if found.rewards.shape != (len(responses),):
                raise RewardError(f"returned shape {found.rewards.shape} for {len(responses)} responses")
        return found


def _passes(link: Link, rewards: np.ndarray) -> np.ndarray:
    """[n] bool of finite rewards [n]."""
    lowest = 1.0 if link.min_reward is None and link.top_k is None else link.min_reward
    passes = np.ones(len(rewards), bool) if lowest is None else rewards >= lowest
    if link.top_k is not None:
        passes[np.argsort(-rewards, kind="stable")[link.top_k :]] = False
    return passes
