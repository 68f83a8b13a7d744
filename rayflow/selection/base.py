"""The interface of a selection rule. Rows in: rewards [p, n], seeds [p]. Rows out: accepted indices.

A rule gets the prompts of a shard together and returns `Selections`; `PerRow` is for a rule that is easier to
say for one prompt. Rewards that are not numbers are refused: they would decide silently.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Literal, Protocol

import numpy as np
from pydantic import Field

from rayflow.core.options import KindOptions, build, declared, setting
from rayflow.runtime.hardware import keep_freed_memory

BLOCK_ELEMENTS = 1 << 16
"""Candidates that are worked on together: arrays of this size stay near the core, and their number stays small."""


class MinRewardOptions(KindOptions):
    """The setting that all built-in selections share. The select stage applies it, not the selection.

    Attributes:
        min_reward: the lowest reward of a response that the policy is trained to produce. A response below it is
            never imitated or chosen, but may be the rejected side of a pair. A prompt with no response that reaches
            it is skipped and counted, and is not a failure.
    """

    min_reward: float | None = None


def min_reward_of(options: KindOptions | None) -> float | None:
    """`MinRewardOptions.min_reward`; None for a selection that does not derive from that class."""
    return options.min_reward if isinstance(options, MinRewardOptions) else None


class CountOptions(MinRewardOptions):
    """Settings of every selection that accepts a fixed number of responses.

    Attributes:
        num_accepted: responses to accept per prompt.
        shortfall: what happens to a prompt with fewer than `num_accepted` acceptable responses. "keep" uses those
            that it has. "skip" makes it a failed row. "resample" samples and scores more candidates, selects again
            from all of them, and keeps a prompt that is still short. With `ceiling` or `pilot`, only the expected
            number is sampled.
        max_resamples: maximum number of additional sampling passes for a prompt, with `shortfall: resample`.
    """

    num_accepted: int = Field(default=8, gt=0)
    shortfall: Literal["keep", "skip", "resample"] = "keep"
    max_resamples: int = Field(default=2, gt=0)

    def identity(self) -> dict[str, Any]:
        """The settings that decide the result."""
        unused = set() if self.shortfall == "resample" else {"max_resamples"}
        return {name: value for name, value in super().identity().items() if name not in unused}


@dataclass(frozen=True)
class Selections:
    """Outcomes for p prompts.

    Attributes:
        accepted: [sum of num_accepted] int32 candidate indices, prompt after prompt; those of one prompt are
            distinct and in acceptance order.
        num_accepted: [p] int64, how many of them belong to each prompt.
        num_rounds: [p] int64, passes over the remaining candidates.
        num_visits: [p] int64, acceptance decisions made; acceptance rate = num_accepted / num_visits.
    """

    accepted: np.ndarray
    num_accepted: np.ndarray
    num_rounds: np.ndarray
    num_visits: np.ndarray

    def __len__(self) -> int:
        return len(self.num_accepted)

    def per_prompt(self) -> list[np.ndarray]:
        """The accepted indices of each prompt, as views."""
        ends = np.cumsum(self.num_accepted).tolist()
        return [self.accepted[begin:end] for begin, end in zip([0, *ends], ends, strict=False)]


class Selector(Protocol):
    """What every selection rule offers: a pure function of each prompt's rewards and seed.

    It may declare more: see `SelectionNeeds`.

    An edit of a rule of your own outdates what it has computed: see the setting `on_code_change`.
    """

    Config: type[KindOptions]

    def __init__(self, options: Any) -> None: ...

    def select(self, rewards: np.ndarray, seeds: np.ndarray) -> Selections:
        """Choose candidates of p prompts with n candidates each.

        The outcome of a row may depend on that row alone: `rayflow.core.draws` gives random numbers for that.

        Args:
            rewards: [p, n] float64, finite, n >= 1.
            seeds: [p] uint64, one per prompt, the only source of randomness.

        Raises:
            ValueError: a reward is not finite, or a row cannot be decided.
        """


@dataclass(frozen=True)
class SelectionNeeds:
    """What a rule declares by its attributes and settings; the defaults hold for one that declares nothing.

    Attributes:
        needs_keys: equal texts matter. `select` then gets a third argument, keys [p, n] int64 in [0, n): equal for two
            candidates of a prompt exactly where their texts are equal. For other rules the texts are never read.
        needs_range: it is built with its settings `low` and `high` measured over all rewards of the run.
        needs_beta: its setting `beta` is a `beta.BetaTarget`, and it is built with the number.
        uses_rewards: False for one that looks at the number of candidates only. If nothing else in the run reads
            rewards, the candidates are not scored, and the rule gets zeros.
        draws: False for one that leaves the seeds alone: runs that differ in their seed only then share its result.
        asks: it has a pairwise reward compare responses anew.
        stops_early: its acceptances stay what they are whatever is drawn later. `shortfall: resample` then asks its
            method `missing`, with the arguments of `select`, for the number of further candidates of each prompt
            [p] int64, 0 where there are enough.
        task_betas: for the prompts of these tasks it is built with that number as its setting `beta`.
        num_accepted, shortfall, max_resamples: see `CountOptions`.
        pilot: candidates of the first draw that it needs.
    """

    needs_keys: bool = False
    needs_range: bool = False
    needs_beta: bool = False
    uses_rewards: bool = True
    draws: bool = True
    asks: bool = False
    stops_early: bool = False
    task_betas: Mapping[str, float] | None = None
    num_accepted: int | None = setting(None)
    shortfall: str | None = setting(None)
    max_resamples: int = setting(1)
    pilot: int | None = setting(None)


def selection_needs(options: KindOptions | None) -> SelectionNeeds:
    """What the rule of these settings declares; the defaults for None."""
    return declared(SelectionNeeds, options and build("selection", options), options)


class PerRow:
    """Base of a rule that is easier to say for one prompt: define `select_one`, and a `Config` for its settings."""

    class Config(KindOptions):
        """No settings."""

    def __init__(self, options: Any) -> None:
        self.options = options

    def select_one(self, rewards: np.ndarray, rng: np.random.Generator) -> Any:
        """Choose candidates of one prompt.

        Args:
            rewards: [n] float64, finite.
            rng: the prompt's own generator.

        Returns:
            Candidate indices, distinct, in the order of acceptance.
        """
        raise NotImplementedError(f"{type(self).__name__} must define select_one")

    def select(self, rewards: np.ndarray, seeds: np.ndarray) -> Selections:
        """Row by row (see `Selector`).

        Raises:
            ValueError: a reward is not finite, or `select_one` gave an index twice or one that does not exist.
        """
        rewards = finite(rewards)
        num_prompts, n = rewards.shape
        chosen = [
            distinct(self.select_one(row, np.random.default_rng(int(seed))), n)
            for row, seed in zip(rewards, seeds, strict=True)
        ]
        return Selections(
            accepted=np.concatenate([np.empty(0, np.int32), *chosen]),
            num_accepted=np.array([len(indices) for indices in chosen], np.int64),
            num_rounds=np.ones(num_prompts, np.int64),
            num_visits=np.full(num_prompts, n, np.int64),
        )


def distinct(indices: Any, n: int) -> np.ndarray:
    """Candidate indices of one prompt as [k] int32.

    Raises:
        ValueError: one of them is not in [0, n), or comes twice.
    """
    found = np.asarray(indices, np.int32).reshape(-1)
    if found.size and (found.min() < 0 or found.max() >= n or len(np.unique(found)) < len(found)):
        raise ValueError(f"accepted {found.tolist()} must be distinct indices of the {n} candidates.")
    return found


def at_once(chosen: np.ndarray, num_visits: int) -> Selections:
    """Outcomes of a rule that decides in one round and accepts equally many of every prompt.

    Args:
        chosen: [p, k] candidate indices, in acceptance order.
        num_visits: candidates that it looked at, per prompt.
    """
    num_prompts, k = chosen.shape
    return Selections(
        accepted=np.ascontiguousarray(chosen, np.int32).reshape(-1),
        num_accepted=np.full(num_prompts, k, np.int64),
        num_rounds=np.ones(num_prompts, np.int64),
        num_visits=np.full(num_prompts, num_visits, np.int64),
    )


def concatenate(parts: Sequence[Selections]) -> Selections:
    """One batch after the other."""
    names = ("accepted", "num_accepted", "num_rounds", "num_visits")
    return Selections(*(np.concatenate([getattr(part, name) for part in parts]) for name in names))


def in_blocks(select: Callable[..., Selections], rewards: np.ndarray, *columns: np.ndarray) -> Selections:
    """`select` on blocks of rows of `rewards` [p, n] and of the other columns [p, ...], joined again.

    Rows are independent of each other, so this changes the speed and nothing else.
    """
    keep_freed_memory()  # a block of a few megabytes is freed and taken again at every step
    num_rows, n = rewards.shape
    size = max(1, BLOCK_ELEMENTS // max(1, n))
    starts = range(0, max(1, num_rows), size)
    blocks = ([column[i : i + size] for column in (rewards, *columns)] for i in starts)
    return concatenate([select(*block) for block in blocks])


def finite(rewards: np.ndarray) -> np.ndarray:
    """The rewards as [p, n] float64.

    Raises:
        ValueError: one of them is not finite. NaN passes every comparison as false, so rejection sampling as
            printed would always accept it.
    """
    rewards = np.asarray(rewards, dtype=np.float64)
    good = np.isfinite(rewards)
    if not good.all():
        row, candidate = np.argwhere(~good)[0]
        raise ValueError(
            f"{(~good).sum()} of {rewards.size} rewards are not finite "
            f"(row {row}, candidate {candidate}: {rewards[row, candidate]})."
        )
    return rewards
