"""Similarity to one or several reference texts: chrF++ (Popović 2017), as sacrebleu computes it."""

from __future__ import annotations

from collections.abc import Sequence
from functools import cached_property
from typing import Any

from pydantic import Field

from rayflow.core.rows import Prompt
from rayflow.errors import MissingPackageError, RewardError
from rayflow.rewards.verifiers.base import Verdict, Verifier
from rayflow.rewards.verifiers.gold import (
    GOLD_COLUMNS,
    GoldOptions,
    column_name,
    declared_columns,
    gold_answers,
    listed_in_text,
)
from rayflow.rewards.verifiers.markers import without_reasoning


class ChrfReward(Verifier[list[str]]):
    """From 0 to 1, against the reference that the response is most like."""

    class Config(GoldOptions):
        """For free text: the character n-gram F-score against a reference text, or a list of them, from 0 to 1.

        Attributes:
            word_order: the longest word n-grams. 2 is chrF++, and 0 is chrF.
            beta: how many times recall counts as much as precision. With 2, longer responses score higher.
        """

        kind: str = "chrf"
        word_order: int = Field(default=2, ge=0)
        beta: float = Field(default=2.0, gt=0)

    verifier = False  # a good response seldom gets 1, so it is selected by rank and not as right or wrong
    is_light = True

    def __init__(self, options: Config) -> None:
        super().__init__(options)
        self.columns = declared_columns(options.column, GOLD_COLUMNS)

    @cached_property
    def _metric(self) -> Any:
        try:
            from sacrebleu.metrics import CHRF
        except ImportError:
            raise MissingPackageError.of("sacrebleu", "The reward 'chrf'", "verify") from None
        return CHRF(word_order=self.options.word_order, beta=self.options.beta)

    def setup(self) -> None:
        """Raise `MissingPackageError` without sacrebleu."""
        assert self._metric is not None

    def gold(self, prompt: Prompt) -> list[str]:
        """The references."""
        name, value = next(iter(gold_answers(prompt, self.options.column).items()))
        values = value if isinstance(value, list) else listed_in_text(value) or [value]
        if not all(isinstance(each, str | int | float) for each in values):
            raise RewardError(
                f"the reference in '{name}' must be a text or a list of texts, not {value!r:.80}"
            )
        return [str(each).strip() for each in values]

    def gold_column(self, prompt: Prompt) -> str:
        """See `RewardNeeds`."""
        return column_name(prompt, next(iter(gold_answers(prompt, self.options.column))))

    def gold_response(self, prompt: Prompt) -> str:
        """The first reference."""
        return self.gold(prompt)[0]

    def verify(self, gold: list[str], responses: Sequence[str]) -> list[Verdict]:
        """One score for each response."""
        return [
            Verdict(self._metric.sentence_score(without_reasoning(each), gold).score / 100)
            for each in responses
        ]
