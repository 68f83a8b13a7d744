"""The verifier of exact text."""

from __future__ import annotations

import unicodedata
from collections.abc import Sequence
from typing import Literal

from pydantic import Field

from rayflow.core.rows import Prompt
from rayflow.errors import RewardError
from rayflow.rewards.verifiers.base import NO_ANSWER, RIGHT, WRONG, Verdict, Verifier
from rayflow.rewards.verifiers.gold import (
    GOLD_COLUMNS,
    GoldOptions,
    column_name,
    declared_columns,
    gold_answers,
    listed_in_text,
)
from rayflow.rewards.verifiers.markers import answer_text, last_marked, without_reasoning


class ExactVerifier(Verifier[frozenset[str]]):
    """1 for a response that is the gold text, or one of a list of gold texts; else 0."""

    class Config(GoldOptions):
        """Exact match verifier: 1 if the response equals the gold answer after whitespace normalization, else 0.

        Attributes:
            extraction: compare the "whole" response, or only its last "marked" answer.
            ignore_case: compare case-insensitively, so that "Paris" equals "paris".
            ignore_punctuation: ignore punctuation, so that "Paris." equals "Paris". Signs and separators in numbers
                still count.
            list_in_text: what a gold answer such as '["Rome", "Roma"]' is where it is text, as in a CSV cell: a list
                of "alternatives", or the "literal" response. If unset, such a row fails unless the column is `answers`
                or `targets`.
            separator: the answer is a set of labels, joined by this text. Their order does not count.
        """

        kind: str = "exact"
        extraction: Literal["whole", "marked"] = "whole"
        ignore_case: bool = False
        ignore_punctuation: bool = False
        list_in_text: Literal["alternatives", "literal"] | None = None
        separator: str | None = Field(default=None, min_length=1)

    is_light = True

    def __init__(self, options: Config) -> None:
        super().__init__(options)
        self.columns = declared_columns(options.column, GOLD_COLUMNS)

    def gold(self, prompt: Prompt) -> frozenset[str]:
        """The accepted texts, normalized."""
        return frozenset(map(self.normalized, self._texts(prompt)))

    def _texts(self, prompt: Prompt) -> list[str]:
        name, value = next(iter(gold_answers(prompt, self.options.column).items()))
        if self.options.list_in_text != "literal" and (listed := listed_in_text(value)):
            if self.options.list_in_text is None and name.lower() not in ("answers", "targets"):
                raise RewardError(
                    f"the gold answer {value!r:.80} in '{name}' is a list written as text. Set the reward's "
                    "list_in_text to 'alternatives' to accept each item, or to 'literal' to require that text"
                )
            value = listed
        values = value if isinstance(value, list) else [value]
        if not all(type(each) in (str, int, float, bool) for each in values):
            raise RewardError(
                f"the gold answer in '{name}' must be a string or a list of strings, not {value!r:.80}. Set the "
                f"reward's 'column' to the column with the text, such as '{name}.text'"
            )
        # pandas writes the whole numbers of a column with a gap as floats.
        whole = [int(each) for each in values if isinstance(each, float) and each.is_integer()]
        accepted = [text for text in map(str, [*whole, *values]) if self.normalized(text)]
        if not accepted:
            raise RewardError(f"the gold answer {value!r:.80} in '{name}' is empty after normalization")
        return accepted

    def gold_column(self, prompt: Prompt) -> str:
        """See `RewardNeeds`."""
        return column_name(prompt, next(iter(gold_answers(prompt, self.options.column))))

    def gold_warnings(self, prompts: Sequence[Prompt]) -> list[str]:
        """See `RewardNeeds`. A placeholder may also be the answer that is meant, so its row does not fail."""
        if count := sum(self.gold(each) in ({"n/a"}, {"N/A"}, {"nan"}, {"NaN"}) for each in prompts):
            return [f"The gold answer is n/a or NaN in {count:,} rows. If that means unknown, remove them."]
        sentences = {
            text for text in map(self.gold_response, prompts) if len(text.split()) > 8 and text[-1] in ".!?"
        }
        if 2 * len(sentences) > len(prompts):
            return [
                "The gold answers look like free text, which hardly any response will equal. Use the reward chrf."
            ]
        return []

    def gold_response(self, prompt: Prompt) -> str:
        """The first accepted text as a response."""
        text = self._texts(prompt)[0].strip()
        return f"<answer>{text}</answer>" if self.options.extraction == "marked" else text

    def verify(self, gold: frozenset[str], responses: Sequence[str]) -> list[Verdict]:
        """One verdict for each response."""
        return [self._verdict(gold, without_reasoning(response)) for response in responses]

    def _verdict(self, gold: frozenset[str], text: str) -> Verdict:
        spellings = [text]
        if self.options.extraction == "marked":
            marked = last_marked(answer_text(text)) or ""
            # The full stop and the emphasis may belong to the sentence around the answer.
            spellings = [
                marked,
                marked.removesuffix("."),
                marked.removesuffix(".").strip("*").removesuffix("."),
            ]
        if not spellings[0].strip():
            return NO_ANSWER
        return WRONG if gold.isdisjoint(map(self.normalized, spellings)) else RIGHT

    def normalized(self, text: str) -> str:
        """A text as it is compared."""
        if (separator := self.options.separator) is None:
            return self._normalized(text)
        return separator.join(sorted(set(map(self._normalized, text.split(separator))) - {""}))

    def _normalized(self, text: str) -> str:
        text = unicodedata.normalize("NFC", text.casefold() if self.options.ignore_case else text)
        if self.options.ignore_punctuation:
            text = "".join(
                character
                for character, following in zip(text, f"{text[1:]} ", strict=False)
                if not unicodedata.category(character).startswith("P")
                or (character in "-.,/:" and following.isdigit())
            )
        return " ".join(text.split())
