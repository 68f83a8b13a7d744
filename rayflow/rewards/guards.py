"""Guards against reward hacking: a response that is too short, repeats itself, echoes the prompt or leaves its topic.

A verifier alone is gamed within a few steps, since three words meet most constraints. The guards count words, so they
need no model; they catch a collapse, and do not measure quality.

Stemming and stop words are English. In Chinese, Japanese and Thai each character counts as a word, and the n-grams
are two or four times as long.

`constraints` skips a guard that contradicts the row's instructions, such as `min_words` with "less than 15 words". If
a response has to repeat the request, the guards check only what follows it; otherwise a policy learns to echo the
prompt and stop. A postscript in the first line does not count as an answer either.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Any

from pydantic import Field, model_validator

from rayflow.core.options import Options
from rayflow.core.rows import Prompt
from rayflow.core.text import content_words, copied_fraction, repeated_fraction, split_words
from rayflow.errors import RewardError

TOO_SHORT = "guard: too short"
REPETITIVE = "guard: repetitive"
COPIED = "guard: copies the prompt"
OFF_TOPIC = "guard: off topic"
SETTINGS = {
    TOO_SHORT: "min_words",
    REPETITIVE: "max_repetition",
    COPIED: "max_copied",
    OFF_TOPIC: "min_topic_words",
}


class Guards(Options):
    """Guards against reward hacking. `guards: {}` enables all of them, and null or 0 disables a single guard.

    Attributes:
        min_words: minimum number of words in a response.
        max_repetition: maximum fraction of a response's word 3-grams that repeat an earlier 3-gram.
        max_copied: maximum fraction of a response's word 4-grams that also occur in the prompt.
        min_topic_words: minimum number of distinct content words of the topic that a response must use, in any
            inflection.
        topic_column: the column with the topic, as a string or a list of words. If unset, the topic is the last
            user message.
        penalty: subtracted from the reward of a response that fails a guard. A verifier's reward does not go below
            0.
    """

    min_words: int | None = Field(default=10, ge=0)
    max_repetition: float | None = Field(default=0.3, ge=0, le=1)
    max_copied: float | None = Field(default=0.5, ge=0, le=1)
    min_topic_words: int | None = Field(default=1, ge=0)
    topic_column: str | None = None
    penalty: float = Field(default=1.0, gt=0)

    def faults(
        self, prompt: Prompt, responses: Sequence[str], waived: Collection[str] = ()
    ) -> list[list[str]]:
        """The guards that each response fails; those among `waived` do not apply to this prompt.

        Raises:
            RewardError: the row lacks `topic_column`.
        """
        prompt_words, topic = split_words(prompt.text), self.topic(prompt)
        needed = min(self.min_topic_words or 0, len(topic))

        def of(response: str) -> list[str]:
            words = split_words(response)
            failed = {
                TOO_SHORT: len(words) < (self.min_words or 0),
                REPETITIVE: repeated_fraction(words) > (self.max_repetition or 1),
                COPIED: copied_fraction(words, prompt_words) > (self.max_copied or 1),
                OFF_TOPIC: len(topic & content_words(words)) < needed,
            }
            return [name for name, fails in failed.items() if fails and name not in waived]

        return [of(response) for response in responses]

    def topic(self, prompt: Prompt) -> set[str]:
        """The stems of the topic's content words.

        Raises:
            RewardError: the row lacks `topic_column`.
        """
        if self.topic_column is None:
            return content_words(split_words(prompt.question))
        value = prompt.columns.get(self.topic_column)
        if value is None:
            raise RewardError(f"guards.topic_column is '{self.topic_column}', and the row has no such column")
        return content_words(
            split_words(" ".join(map(str, value)) if isinstance(value, list) else str(value))
        )


class OptionalGuards(Guards):
    """Guards of a verifier with a gold answer, tests or a schema. Only the thresholds that you set apply.

    Right code repeats its docstring, and a right answer may be one word, so the defaults for prose do not apply.
    """

    min_words: int | None = Field(default=None, ge=0)
    max_repetition: float | None = Field(default=None, ge=0, le=1)
    max_copied: float | None = Field(default=None, ge=0, le=1)
    min_topic_words: int | None = Field(default=None, ge=0)

    @model_validator(mode="before")
    @classmethod
    def _a_topic_is_checked(cls, data: Any) -> Any:
        return {"min_topic_words": 1, **data} if isinstance(data, dict) and data.get("topic_column") else data
