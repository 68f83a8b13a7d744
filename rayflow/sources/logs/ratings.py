"""A log's rating cell to the numbers of each response."""

from __future__ import annotations

import math
from collections.abc import Mapping
from decimal import Decimal
from typing import Any

from rayflow.core.stats import as_float
from rayflow.sources.base import WRONG_TYPE, RowError
from rayflow.sources.columns.names import first_column
from rayflow.sources.columns.paths import MISSING, decoded
from rayflow.sources.columns.winners import is_good, number

REWARD_COLUMNS = (
    *("reward", "rewards", "score", "scores", "rating", "ratings", "success", "resolved"),
    *("thumbs_up", "is_good", "desirable"),
)


def reward_column(row: Mapping[str, Any]) -> str | None:
    """The column of a row that has a reward's usual name."""
    column = first_column(row, REWARD_COLUMNS)
    if column is None and str(row.get("label")).lower() in ("true", "false"):
        return "label"
    return column


class Scale:
    """Reads ratings as numbers.

    Args:
        values: the source's `reward_values`.
    """

    def __init__(self, values: Mapping[str, float | None]) -> None:
        self._values = {_key(word): value for word, value in values.items()}

    def of_responses(self, cell: Any, column: str, num_responses: int) -> list[list[float]]:
        """The ratings of each response. A list next to one response holds its votes.

        Raises:
            RowError: a rating is no number, or the ratings cannot be matched with the responses.
        """
        ratings = self.ratings(cell, column)
        if num_responses == 1 or not ratings:
            return [ratings] * num_responses
        value = decoded(cell)
        cells = value if isinstance(value, list) else [value]
        if len(cells) != num_responses:
            raise RowError(WRONG_TYPE, f"has {num_responses} responses and {len(cells)} rewards")
        return [self.ratings(each, column) for each in cells]

    def ratings(self, cell: Any, column: str) -> list[float]:
        """All numbers in a cell.

        Raises:
            RowError: a rating is no finite number.
        """
        value = decoded(cell)
        if isinstance(value, list):
            return [rating for each in value for rating in self.ratings(each, column)]
        if value is MISSING or value is None:
            return []
        if self._values and _key(value) in self._values:
            rating = self._values[_key(value)]
        else:
            rating = self._number(value, column)
        return [] if rating is None else [rating]

    def _number(self, value: Any, column: str) -> float | None:
        rating = number(float(value) if isinstance(value, Decimal) else value)
        if rating is None:
            return None
        if isinstance(rating, str) and not self._values:  # a user's scale need not end at 0 and 1
            rating = is_good(rating)
        if isinstance(rating, int | float) and math.isfinite(as_float(rating)):
            return float(rating)
        advice = "give its number in reward_values"
        if isinstance(value, dict):
            advice = "give the number's path as columns.reward"
        raise RowError(
            WRONG_TYPE, f"the reward in '{column}' must be a finite number, not {value!r:.60}: {advice}"
        )


def _key(value: Any) -> str:
    """A rating is the same in any case, and as a number or its text. YAML reads a key `yes` as true."""
    word = str(value).strip().casefold().removesuffix(".0")
    return {"yes": "true", "no": "false"}.get(word, word)
