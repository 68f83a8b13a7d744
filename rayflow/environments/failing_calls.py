"""A broken tool looks like wrong answers, so a stage stops when nearly all calls fail."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from rayflow.environments.episode import SampledEpisode
from rayflow.errors import StageError

FEWEST_PROMPTS = 8
RECENT_PROMPTS = 32
"""Prompts are counted and not calls, since the candidates of one hard prompt often all fail."""


class FailingCalls:
    """The calls of a worker's latest prompts."""

    def __init__(self, max_error_rate: float) -> None:
        self._max_error_rate = max_error_rate
        self._prompts: list[tuple[int, list[str]]] = []

    def add(self, episodes: Sequence[SampledEpisode]) -> None:
        """The episodes of one prompt."""
        if num_calls := sum(each.num_calls for each in episodes):
            self._prompts.append((num_calls, [error for each in episodes for error in each.errors]))

    def check(self) -> None:
        """Call it before a shard is committed.

        Raises:
            StageError: with the commonest error.
        """
        prompts, self._prompts = self._prompts, self._prompts[-RECENT_PROMPTS:]
        num_calls = sum(number for number, _ in prompts)
        errors = Counter(error for _, each in prompts for error in each)
        if len(prompts) < FEWEST_PROMPTS or errors.total() <= self._max_error_rate * num_calls:
            return
        ((commonest, times),) = errors.most_common(1)
        raise StageError(
            f"{errors.total():,} of the latest {num_calls:,} tool calls failed, on {len(prompts):,} prompts. The "
            f"commonest error ({times:,} times): {commonest[:300]}\nFinished shards are kept. Mend the tool or what it "
            "needs, and run again. If the model is at fault, set environment.max_error_rate: 1."
        )
