"""The calls of a judge about one prompt's responses: by label probabilities where it has them, else by samples."""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal, NamedTuple

from pydantic import Field, model_validator

from rayflow.core.options import KindOptions, Options
from rayflow.core.rows import Prompt
from rayflow.core.seeds import SEED_SPACING, sampling_seed
from rayflow.endpoints.estimate import estimate_tokens
from rayflow.errors import ConfigError, RewardError
from rayflow.judges.base import Judge, JudgeSampling, LabelQuery, judge_needs
from rayflow.rewards.base import ExpectedCalls
from rayflow.rewards.judge.answer import Rating, read_answer, read_tokens
from rayflow.rewards.judge.prompt import JudgePrompt
from rayflow.runtime.coroutines import gather_or_cancel
from rayflow.runtime.waiting import notify

_REASONING_TOKENS = 1024
_TOKENS_PER_VERDICT = 8
"""The label is one token. The rest is room for a criterion's number, or for "**Rating:**" before the label."""


class CallOptions(Options):
    """Settings of the calls to a judge.

    Attributes:
        method: "probabilities" uses the expected value of the label token. "samples" uses the mean of `num_samples`
            sampled verdicts. "auto" uses probabilities if the judge returns them.
        reasoning: the judge reasons or explains before its verdict. Its verdicts are then sampled.
        num_samples: verdicts per response, if verdicts are sampled.
        temperature: the judge's sampling temperature, if verdicts are sampled.
        top_p: the judge's nucleus sampling threshold, if verdicts are sampled.
        max_tokens: the maximum length of the judge's output. If unset, 8 per verdict, or at least 1,024 with
            `reasoning`.
        criteria_per_call: rubric criteria in one request. If unset, 1 for a local model, whose prefix cache shares
            prompt and response, and all criteria for an endpoint, which bills the prompt for each request.
        seed: the seed of sampled verdicts. It is combined with a hash of the judge's input.
    """

    method: Literal["auto", "probabilities", "samples"] = "auto"
    reasoning: bool = False
    num_samples: int = Field(default=5, gt=0, le=SEED_SPACING)
    temperature: float = Field(default=1.0, gt=0)
    top_p: float = Field(default=1.0, gt=0, le=1)
    max_tokens: int | None = Field(default=None, gt=0)
    criteria_per_call: int | None = Field(default=None, gt=0)
    seed: int = Field(default=0, ge=0)

    @model_validator(mode="after")
    def _reasoning_is_sampled(self) -> CallOptions:
        if self.reasoning and self.method == "probabilities":
            raise ValueError(
                "a judge with reasoning is sampled and gives no probabilities: remove either reasoning or method"
            )
        return self


class Reply(NamedTuple):
    """The judge's reply about one response: a rating for each criterion, and its text."""

    ratings: list[Rating]
    text: str


@dataclass(frozen=True)
class _Call:
    """One request: its whole text, and the response and criteria that it is about."""

    text: str
    response: str
    criteria: Sequence[str]

    @property
    def count(self) -> int:
        return max(1, len(self.criteria))


class JudgeCalls:
    """Asks one judge. Its coroutines must all run on one event loop."""

    def __init__(
        self, judge: Judge, judge_options: KindOptions, prompt: JudgePrompt, options: CallOptions
    ) -> None:
        """Raises `ConfigError` if probabilities are demanded and cannot be had."""
        self._judge, self._judge_options, self._prompt, self._options = judge, judge_options, prompt, options
        self._needs = judge_needs(judge)
        self._is_local = bool(judge.models)
        self._probe = asyncio.Lock()
        self._is_probed = False
        obstacle = ""
        if not prompt.scale.fits_one_token:
            obstacle = f"a scale up to {prompt.scale.high} has labels of several tokens"
        elif not (self._needs.label_probabilities or self._needs.top_logprobs):
            obstacle = f"the judge '{judge_options.kind}' gives only text"
        if obstacle and options.method == "probabilities":
            raise ConfigError(
                f"The judge reward has method: probabilities, but {obstacle}. Use method: samples."
            )
        self.uses_probabilities = not (obstacle or options.reasoning or options.method == "samples")

    async def replies(self, prompt: Prompt, responses: Sequence[str], criteria: Sequence[str]) -> list[Reply]:
        """The reply about each response. Without `criteria` it has one rating, of the response as a whole.

        Raises:
            ConfigError: probabilities are demanded, and the server or model gives none.
        """
        texts = self._prompt.texts(prompt, responses)
        if self.uses_probabilities:
            if self._needs.label_probabilities:
                replies = await self._by_labels(texts, criteria)
            else:
                replies = await self._by_top_logprobs(self._calls(texts, responses, criteria), len(texts))
            if replies is not None:
                return replies
            self._fall_back()  # for the whole group, so that its rewards are of one kind
        calls = self._calls(texts, responses, criteria)
        return _joined(calls, await gather_or_cancel(map(self._by_samples, calls)), len(texts))

    def label_query(self, texts: Sequence[str], criteria: Sequence[str]) -> LabelQuery:
        """What a judge with `label_probabilities` is asked."""
        questions = [self._prompt.question(group) for group in self._groups(criteria, 1)]
        return LabelQuery(texts, questions, self._prompt.answer_prefix, self._prompt.scale.labels)

    def expected(
        self, prompt: Prompt, num_responses: int, response_tokens: int, criteria: Sequence[str]
    ) -> ExpectedCalls:
        """The calls of `replies`, for distinct responses of `response_tokens` each."""
        one_token = self.uses_probabilities and self._needs.label_probabilities is not None
        groups = self._groups(criteria, 1 if one_token else None)
        shared = estimate_tokens(self._prompt.texts(prompt, [""])[0])
        questions = [self._prompt.request("", self._prompt.question(group)) for group in groups]
        question_tokens = sum(map(estimate_tokens, questions))
        answers = 1 if self.uses_probabilities else self._options.num_samples
        output = sum(1 if one_token else self._max_tokens(max(1, len(group))) for group in groups)
        return ExpectedCalls(
            judge=self._judge_options,
            requests=num_responses * len(groups),
            input_tokens=num_responses * (len(groups) * (shared + response_tokens) + question_tokens),
            output_tokens=num_responses * answers * output,
            answers_per_request=answers,
            computed_tokens=shared + num_responses * (response_tokens + question_tokens),
        )

    async def _by_labels(self, texts: Sequence[str], criteria: Sequence[str]) -> list[Reply] | None:
        assert self._needs.label_probabilities is not None
        query, scale = self.label_query(texts, criteria), self._prompt.scale
        probabilities = await self._needs.label_probabilities(query)
        if probabilities is None:
            return None
        if probabilities.shape != (shape := (len(texts), len(query.questions), len(query.labels))):
            raise RewardError(f"label_probabilities gave the shape {probabilities.shape}, not {shape}")
        return [
            Reply(
                [Rating.of_probabilities(each, scale) for each in rows],
                "\n".join(f"{query.answer_prefix} {query.labels[each.argmax()][0]}" for each in rows),
            )
            for rows in probabilities
        ]

    async def _by_top_logprobs(self, calls: Sequence[_Call], num_responses: int) -> list[Reply] | None:
        first: list[Reply | None] = []
        # The very first call goes alone, so that a server without logprobs is paid for one useless request.
        async with self._probe:
            if not self._is_probed:
                first = [await self._greedy(calls[0])]
                self._is_probed = True
                if first[0] is None:
                    self._fall_back()
        if not self.uses_probabilities:
            return None
        replies = [*first, *await gather_or_cancel(map(self._greedy, calls[len(first) :]))]
        given = [reply for reply in replies if reply is not None]
        return _joined(calls, given, num_responses) if len(given) == len(calls) else None

    async def _greedy(self, call: _Call) -> Reply | None:
        assert self._needs.top_logprobs is not None
        tokens = await self._needs.top_logprobs(call.text, self._max_tokens(call.count), self._seed(call))
        if tokens is None:
            return None
        return Reply(
            read_tokens(tokens, call.count, self._prompt.scale), "".join(each.text for each in tokens)
        )

    async def _by_samples(self, call: _Call) -> Reply:
        options = self._options
        sampling = JudgeSampling(
            temperature=options.temperature, top_p=options.top_p, max_tokens=self._max_tokens(call.count)
        )
        answers = await self._judge.answers(call.text, options.num_samples, sampling, self._seed(call))
        scale = self._prompt.scale
        values = [read_answer(each, call.count, scale, options.reasoning, call.response) for each in answers]
        ratings = [Rating.of_samples([each[index] for each in values]) for index in range(call.count)]
        return Reply(ratings, "\n---\n".join(answers))

    def _fall_back(self) -> None:
        if self._options.method == "probabilities":
            raise ConfigError(
                "The judge reward has method: probabilities, but the judge gives none. Use method: samples, or a "
                "server that returns logprobs."
            )
        if self.uses_probabilities:
            self.uses_probabilities = False
            notify(
                f"The judge gives no token probabilities, so each rating is the mean of {self._options.num_samples} "
                "samples. Set method: samples to include them in the estimate of the dry run."
            )

    def _groups(self, criteria: Sequence[str], size: int | None) -> list[Sequence[str]]:
        """The criteria of each call about a response; one call without any for a plain rating."""
        size = size or self._options.criteria_per_call or (1 if self._is_local else max(1, len(criteria)))
        return [criteria[start : start + size] for start in range(0, len(criteria), size)] or [()]

    def _calls(self, texts: Sequence[str], responses: Sequence[str], criteria: Sequence[str]) -> list[_Call]:
        questions = [(self._prompt.question(group), group) for group in self._groups(criteria, None)]
        return [
            _Call(self._prompt.request(text, question), response, group)
            for text, response in zip(texts, responses, strict=True)
            for question, group in questions
        ]

    def _max_tokens(self, count: int) -> int:
        verdicts = _TOKENS_PER_VERDICT * (count if count == 1 else count + 1)
        return self._options.max_tokens or (
            _REASONING_TOKENS * (1 + count // 16) if self._options.reasoning else verdicts
        )

    def _seed(self, call: _Call) -> int:
        """From the text alone, so that a response has the same reward in every group, stage and resumed run."""
        digest = hashlib.sha256(call.text.encode(errors="replace")).hexdigest()
        return sampling_seed(self._options.seed, "judge reward", digest)


def _joined(calls: Sequence[_Call], replies: Sequence[Reply], num_responses: int) -> list[Reply]:
    """One reply for each response, from those to its consecutive calls."""
    size = len(calls) // num_responses
    joined = []
    for start in range(0, len(calls), size):
        own = list(zip(calls[start : start + size], replies[start : start + size], strict=True))
        headings = [f"[{' | '.join(call.criteria)}]\n" if size > 1 else "" for call, _ in own]
        text = "\n\n".join(heading + reply.text for heading, (_, reply) in zip(headings, own, strict=True))
        joined.append(Reply([rating for _, reply in own for rating in reply.ratings], text))
    return joined
