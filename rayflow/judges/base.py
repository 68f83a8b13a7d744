"""The interface of a judge. Row in: one filled template. Row out: sampled answers, as text.

A judge writes; what a verdict is, is read from its words elsewhere (`judges.verdict`), the same for all. A judge may
also offer token probabilities: see `JudgeNeeds`.

A custom judge needs `Config`, `models`, `setup`, `answers` and `close` (see `Judge`). For expected values, add one of
the methods in `JudgeNeeds`. An engine plugin gives them through `next_token_logprobs` (see `EngineNeeds`).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Protocol

import numpy as np
from pydantic import Field

from rayflow.core.options import KindOptions, Options, declared


class JudgeSampling(Options):
    """Sampling parameters of an LLM judge.

    Attributes:
        temperature: sampling temperature. It must be above 0, or all verdicts of an item would be identical.
        top_p: nucleus sampling: keep the smallest set of tokens with this probability mass.
        max_tokens: maximum length of the judge's output in tokens, including the explanation before the verdict.
    """

    temperature: float = Field(default=0.7, gt=0)
    top_p: float = Field(default=1.0, gt=0, le=1)
    max_tokens: int = Field(default=256, gt=0)


class Judge(Protocol):
    """What every judge offers. Built on the driver without heavy imports; loaded on its worker in `setup`.

    All of its coroutines run on one event loop, many at a time.
    """

    Config: type[KindOptions]

    def __init__(self, options: KindOptions) -> None: ...

    @property
    def models(self) -> tuple[str, ...]:
        """Model folders or hub ids whose content belongs to the stage's fingerprint; empty for a server."""

    def setup(self) -> None:
        """Load the model, or look for the token.

        Raises:
            ModelError, ConfigError: what was configured cannot be used.
        """

    async def answers(self, text: str, num: int, sampling: JudgeSampling, seed: int) -> tuple[str, ...]:
        """`num` sampled answers to one filled template.

        Args:
            text: what the judge reads.
            num: answers.
            sampling: how they are drawn.
            seed: below 2**62; answer i may use seed + i.

        Raises:
            DataError, RewardError: this item cannot be judged; it becomes a failure.
            StageError: nothing can be judged.
        """

    def close(self) -> None:
        """Free the model; safe to call twice."""


@dataclass(frozen=True)
class GeneratedToken:
    """One token of a judge's answer.

    Attributes:
        text: the token, decoded. The texts of all tokens together are the answer.
        top_logprobs: the log-probabilities of the most likely tokens at this position, by their decoded text.
    """

    text: str
    top_logprobs: Mapping[str, float]


@dataclass(frozen=True)
class LabelQuery:
    """Several texts, each followed by each of several questions, to be answered with one of a few labels.

    Attributes:
        texts: n beginnings of what the judge reads.
        questions: q endings. The judge reads `texts[i] + questions[j]`.
        answer_prefix: the start of the judge's answer, such as "Rating:". The label follows it.
        labels: l labels, each as all of its spellings: ("Yes", "yes", "YES").
    """

    texts: Sequence[str]
    questions: Sequence[str]
    answer_prefix: str
    labels: Sequence[Sequence[str]]


@dataclass(frozen=True)
class JudgeNeeds:
    """The optional methods of a judge. The judge reward samples `answers` from one that has neither.

    Either returns None if this model or server gives no probabilities, and raises as `Judge.answers` does.

    Attributes:
        label_probabilities: `async (query)`, for a judge that holds its model. Returns [n, q, l] float64: the
            probability of each label as the next token, summed over its spellings and not renormalized.
        top_logprobs: `async (text, max_tokens, seed)`, for an endpoint. Returns the tokens of the greedy answer; none
            for an answer that is empty or was filtered.
    """

    label_probabilities: Callable[[LabelQuery], Awaitable[np.ndarray | None]] | None = None
    top_logprobs: Callable[[str, int, int], Awaitable[Sequence[GeneratedToken] | None]] | None = None


def judge_needs(judge: Judge) -> JudgeNeeds:
    """What a judge offers besides `answers`."""
    return declared(JudgeNeeds, judge)
