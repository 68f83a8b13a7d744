"""The interface of a layout: how one raw row of a data file becomes an `Example`.

Row in: a dict as the file holds it. Row out: `Example`, or a `RowError` that says why there is none.
"""

from __future__ import annotations

from typing import Any, ClassVar, Protocol

from rayflow.core.options import KindOptions
from rayflow.core.rows import Example
from rayflow.errors import DataError

MISSING_KEY = "missing key"
WRONG_TYPE = "wrong type"
NOT_UNICODE = "not Unicode text"
EMPTY_PROMPT = "empty prompt"
EMPTY_RESPONSE = "empty response"
IDENTICAL = "identical responses"
SEVERAL_TURNS = "a response of several turns"
PREFILL = "prompt ends with an answer"
TOOLS_OR_IMAGES = "tools or images"
TOO_LONG = "text too long"
NO_ANSWER = "no answer"
NO_DIALOGUE = "not a dialogue"
MULTIPLE_CHOICE = "choices of a question"
NO_PREFERENCE = "no preference"
"""Two answers were compared, and neither is better: dropped, not failed."""
UNDESIRED = "answer labelled as bad"
"""Unpaired preferences: their bad answers are nothing to learn, so dropped, not failed."""
UNKNOWN_LAYOUT = "unknown layout"
UNANSWERED = "no response came to an answer"
"""All that a model has said, or the data gives, ended in thoughts: nothing to learn, so dropped, not failed."""
BEYOND_LIMITS = "pair beyond the limits"
"""Left out because the configuration limits which pairs are learned from: dropped, not failed."""
UNLABELLED = "row without an answer"
OTHER_SPLIT = "another split"
"""Left out because the configuration asks for one split: dropped, not failed."""


class RowError(DataError):
    """A row that cannot be used: `reason` is its class, to be counted; the message is what was seen."""

    def __init__(self, reason: str, detail: str) -> None:
        super().__init__(detail)
        self.reason = reason


class Layout(Protocol):
    """What every layout offers.

    An edit of a layout of your own outdates the stored prompts: see the setting `on_code_change`.

    Attributes:
        Config: its settings.
        wants: the keys it reads, as a person writes them.
        reads_as_written: true of one of ours that gets each row as the file has it, as those of users do; left out, a
            row comes under the layouts' names.
    """

    Config: type[KindOptions]
    wants: ClassVar[str]

    def __init__(self, options: KindOptions) -> None: ...

    @staticmethod
    def fits(row: dict[str, Any]) -> bool:
        """Whether a row has this layout's keys, so that `auto` may choose it."""

    def example(self, row: dict[str, Any]) -> Example:
        """The row as an example. Its other columns become its `metadata`, unless that is set here ("{}": none).

        Raises:
            RowError: the row cannot be used.
        """
