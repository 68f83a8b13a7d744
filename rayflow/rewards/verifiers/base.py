"""What all verifiers share. A verifier has three outcomes, and they are never confused:

the response is at fault    wrong, empty, too slow, too large: a reward below 1, with a reason that can be counted
the row is at fault         no readable gold answer: `RewardError`, and the row is a failure
the machine is at fault     no sandbox, no package: any other `RayflowError`, and the stage stops

`math`, `choice`, `constraints` and `tool_call` give 0 to a response that only repeats a question of three words or
more.
"""

from __future__ import annotations

import string
from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import Any, Generic, Literal, NamedTuple, TypeVar

import numpy as np

from rayflow.core.rows import Prompt
from rayflow.core.text import split_words
from rayflow.rewards.base import Explained, PointwiseOptions
from rayflow.rewards.guards import OptionalGuards

Gold = TypeVar("Gold")


class Verdict(NamedTuple):
    """The reward of one response in [0, 1], and the reason why it is below 1: a short phrase from a fixed set."""

    reward: float
    reason: str = ""


RIGHT = Verdict(1.0)
WRONG = Verdict(0.0, "wrong answer")
NO_ANSWER = Verdict(0.0, "no answer found")
EMPTY = Verdict(0.0, "empty")
TRUNCATED = Verdict(0.0, "truncated")
COPIED = Verdict(0.0, "copies the prompt")
MIN_ECHO_WORDS = 3
"""A shorter prompt, such as "Good morning" or "x + y", may well be its own answer."""


class VerifierOptions(PointwiseOptions):
    """Settings of every verifier.

    Attributes:
        truncated: how to score a response that was truncated at `max_tokens`: "wrong" gives it 0, "verify" checks
            it anyway.
    """

    truncated: Literal["wrong", "verify"] = "wrong"


class ConclusiveOptions(VerifierOptions):
    """Settings of a verifier whose gold answer, tests or schema decide whether a response is right.

    Attributes:
        guards: penalties for short, repetitive, copied and off-topic responses. Each applies only if you set its
            threshold.
    """

    guards: OptionalGuards | None = None


class Verifier(ABC, Generic[Gold]):
    """Reads a row's gold answer once, and verifies each distinct response once.

    A custom verifier has a `Config` that derives from `VerifierOptions`. Its `gold(prompt)` reads a row's answer, and
    `verify(gold, responses)` returns a `Verdict(reward, reason)` for each response.
    """

    verifier = True
    explains = True
    reads_cut = True
    models: tuple[str, ...] = ()
    is_light = False
    """Whether it scores quickly and without `setup`, so that a report can call it."""

    def __init__(self, options: Any) -> None:
        self.options = options

    def setup(self) -> None:  # noqa: B027
        """Load what the verifier needs."""

    @abstractmethod
    def gold(self, prompt: Prompt) -> Gold:
        """What responses are checked against, from the row's target and columns.

        Raises:
            RewardError: the row has none, or it cannot be read; the message names the column.
        """

    @abstractmethod
    def verify(self, gold: Gold, responses: Sequence[str]) -> Sequence[Verdict]:
        """One verdict for each response; the responses are distinct and not empty."""

    def check_row(self, prompt: Prompt) -> None:
        """Raise `RewardError` for a row that no response could get right."""
        self.gold(prompt)

    def is_copy(self, prompt: Prompt, response: str) -> bool:
        """Whether a response passes only by repeating the prompt. By default it may: a text may need no correction."""
        return False

    def explain(self, prompt: Prompt, responses: Sequence[str], cut: np.ndarray | None = None) -> Explained:
        """The rewards of one prompt's candidates, with their reasons."""
        gold = self.gold(prompt)
        truncated = cut if cut is not None and self.options.truncated == "wrong" else [False] * len(responses)
        pairs = list(zip(responses, truncated, strict=True))
        distinct = list(
            dict.fromkeys(text for text, is_truncated in pairs if text.strip() and not is_truncated)
        )
        by_text = dict(zip(distinct, self.verify(gold, distinct) if distinct else (), strict=True))
        by_text |= {text: COPIED for text in distinct if by_text[text].reward and self.is_copy(prompt, text)}
        verdicts = [TRUNCATED if is_truncated else by_text.get(text, EMPTY) for text, is_truncated in pairs]
        return Explained(
            np.array([verdict.reward for verdict in verdicts], np.float64),
            tuple(verdict.reason for verdict in verdicts),
        )

    def score(self, prompt: Prompt, responses: Sequence[str], cut: np.ndarray | None = None) -> np.ndarray:
        """Rewards of one prompt's candidates: [n] float64 in [0, 1]."""
        return self.explain(prompt, responses, cut).rewards


def is_echo(prompt: Prompt, response: str) -> bool:
    """Whether a response has the question's words and no others, in any case and punctuation."""
    asked = split_words(prompt.question)
    num_words = sum(word.isalpha() and (len(word) > 1 or not word.isascii()) for word in asked)
    return num_words >= MIN_ECHO_WORDS and split_words(response) in (asked, ["answer", *asked])


def is_blank(response: str) -> bool:
    """Whether a response has nothing but punctuation."""
    return not response.strip(string.punctuation + string.whitespace)
