"""Tables that bring their own responses with feedback: preference pairs, and rated logs."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass
from itertools import islice

from rayflow.config import PromptSource
from rayflow.core.rows import Example, Failure, Prompt
from rayflow.errors import ConfigError
from rayflow.models.chat.episode import episodes_of
from rayflow.sources.base import WRONG_TYPE
from rayflow.sources.logs.reader import LogReader
from rayflow.sources.row_reader import FIRST_ROWS, RowReader, ignore

_GOOD = 0.75
"""The position in the range of the ratings from which a response is imitated: four of five stars."""


@dataclass(frozen=True)
class Feedback:
    """A run's `source`, with `select.min_reward` for a log, and a sentence for the user."""

    source: str
    told: str
    min_reward: float | None = None


def feedback_of(source: PromptSource) -> Feedback | None:
    """None for a table of prompts or answers.

    Raises:
        ConfigError: it is a log whose ratings are not numbers.
    """
    if any(isinstance(row, Example) and row.pairs for _, row in islice(RowReader(source), FIRST_ROWS)):
        return Feedback("direct", "The table has preference pairs, which DPO trains on (source: direct).")
    ratings, num_responses = Counter[float](), 0
    for number, (_, row) in enumerate(LogReader(source, ignore)):
        if isinstance(row, Prompt):
            num_responses += 1
            ratings.update(each.reward for each in episodes_of(row.metadata) if each.reward is not None)
        elif (
            isinstance(row, Failure)
            and row.reason == WRONG_TYPE
            and "the reward in" in row.detail
            and not ratings
        ):
            raise ConfigError(f"This is a rated log, for source: given. {row.detail}, with --set.")
        if number >= FIRST_ROWS and not num_responses:
            break
    if not ratings:
        return None
    low, high = min(ratings), max(ratings)
    least = min(each for each in ratings if each >= low + _GOOD * (high - low))
    num_good = sum(number for rating, number in ratings.items() if rating >= least)
    told = (
        f"The table is a rated log (source: given), with ratings from {low:g} to {high:g}. The model imitates the "
        f"{num_good:,} of {ratings.total():,} responses that are rated {least:g} or more: see select.min_reward."
    )
    return Feedback("given", told, least)
