"""The reward `judge`: a language model rates each response, or checks it against a rubric.

Equal responses to a prompt are judged once. A worker has up to 64 prompts in flight, from `compute.score.in_flight`
shards (2 if unset). Each worker warns of the first prompt for which it drops a criterion.

A score stage adds these columns, also if the judge is a member of another reward. Several judges' criteria carry
their members' names.

- `criteria`, `criterion_tags`, `criterion_weights`: each criterion, or `rating` for a plain rating. The weight is 0
  if the criterion was dropped.
- `criterion_scores`, `label_masses`: for each criterion, one value for each response. Both are NaN if the judge was
  not called, and the score is NaN if its verdict is missing.
- `rationales`: the judge's output for each response, with `store_rationales`.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Any

import numpy as np
from pydantic import Field, model_validator

from rayflow.core.options import JudgeOptions, KindOptions, build
from rayflow.core.registry import is_plug_in
from rayflow.core.rows import Prompt
from rayflow.endpoints.estimate import estimate_tokens
from rayflow.errors import ConfigError, DataError, RayflowError, RewardError
from rayflow.judges.base import Judge, JudgeSampling
from rayflow.redaction import hide
from rayflow.rewards.base import (
    ExpectedCalls,
    Explained,
    PointwiseOptions,
    close_reward,
    columns_of,
    reward_needs,
    scores_of,
)
from rayflow.rewards.judge.answer import YES_NO, Scale
from rayflow.rewards.judge.calls import CallOptions, JudgeCalls, Reply
from rayflow.rewards.judge.prompt import VERSION, JudgePrompt
from rayflow.rewards.judge.rubric import Criterion, RubricOptions, counted_weights, weighted_score
from rayflow.rewards.judge.rubric_writer import RubricWriter
from rayflow.runtime.coroutines import LoopThread
from rayflow.runtime.threads import event_loop_hidden

MISSING = "judge's answer is missing"
RATING = Criterion(criterion="rating")
"""What a plain rating is stored as."""
_RATING_SCALE = (1, 5)
_TYPICAL_CRITERION = Criterion(
    criterion="The response states the main point of the answer and explains the reason."
)


@dataclass(frozen=True)
class Assessment:
    """All that a judge reward finds for n responses to one prompt. NaN stands for a missing answer.

    Attributes:
        responses: n texts.
        criteria: c of them; `RATING` alone without a rubric.
        weights: [c] float64; 0 for a criterion that is left out because an answer is missing.
        scores: [c, n] float64, in [0, 1] for a rubric, and on its scale for a rating.
        masses: [c, n] float64, see `Rating.mass`; NaN for a criterion that only a verifier checks.
        rewards: [n] float64, from the expected values.
        likeliest: [n] float64, the same from the likeliest labels.
        rationales: n texts, what the judge wrote.
    """

    responses: Sequence[str]
    criteria: Sequence[Criterion]
    weights: np.ndarray
    scores: np.ndarray
    masses: np.ndarray
    rewards: np.ndarray
    likeliest: np.ndarray
    rationales: Sequence[str]


_recorded: ContextVar[list[tuple[JudgeReward, Assessment]] | None] = ContextVar("assessments", default=None)


@contextmanager
def recorded_assessments() -> Iterator[list[tuple[JudgeReward, Assessment]]]:
    """Collect the assessments made in the block, however deep inside other rewards."""
    assessments: list[tuple[JudgeReward, Assessment]] = []
    token = _recorded.set(assessments)
    try:
        yield assessments
    finally:
        _recorded.reset(token)


class JudgeReward:
    """Thread-safe. The judge runs on an event loop of its own, so calls from several threads keep its engine full."""

    class Config(CallOptions, PointwiseOptions):
        """A language model rates each response, or checks it against a rubric.

        Attributes:
            judge: the judge model: `engine` (local), `openai` (an endpoint) or a plugin.
            instructions: a description of a good response, shown to the judge.
            scale: the lowest and the highest rating. If unset, 1 to 5, or No and Yes for the criteria of a rubric.
            rubric: criteria that are scored one by one, instead of a single rating.
            use_target: show the judge the row's target as a reference answer.
            template: the judge's input before the question. It must contain {prompt} and {response}, and may contain
                {instructions} and {target}.
            min_label_mass: a verdict counts as missing if the total probability of the valid labels, or the fraction
                of parsable samples, is below this value.
            store_rationales: store the judge's output with the scores.
        """

        kind: str = "judge"
        judge: JudgeOptions
        instructions: str | None = None
        scale: tuple[int, int] | None = None
        rubric: RubricOptions | None = None
        use_target: bool = False
        template: str | None = None
        min_label_mass: float = Field(default=0.5, gt=0, le=1)
        store_rationales: bool = False

        @model_validator(mode="after")
        def _is_consistent(self) -> JudgeReward.Config:
            if self.scale is not None and not 0 <= self.scale[0] < self.scale[1] <= 100:
                raise ValueError("scale must be [lowest, highest], integers from 0 to 100, such as [1, 5]")
            needed = (
                ["prompt", "response"]
                + ["instructions"] * bool(self.instructions)
                + ["target"] * self.use_target
            )
            for name in needed if self.template is not None else ():
                if f"{{{name}}}" not in str(self.template):
                    raise ValueError(
                        f"template has no {{{name}}}. Give the text of the template, not a file path"
                    )
            return self

        @property
        def title(self) -> str:
            """The reward in a few words, for reports."""
            model = dict(self.judge).get("model") or self.judge.kind
            asked = "rubric" if self.rubric else "rating from {} to {}".format(*self.scale or _RATING_SCALE)
            return f"judge ({model}, {asked}{', with reasoning' * self.reasoning})"

        def identity(self) -> dict[str, Any]:
            """What decides the result: of each judge and verifier what it says of itself."""
            own = {**super().identity(), "judge": _judge_identity(self.judge), "wording": VERSION}
            if (rubric := self.rubric) is not None:
                own["rubric"] = {
                    "criteria": [each.identity() for each in rubric.criteria],
                    "column": rubric.column,
                    "verifiers": {name: each.identity() for name, each in rubric.verifiers.items()},
                }
                if (generate := rubric.generate) is not None:
                    writer = generate.judge and _judge_identity(generate.judge)
                    own["rubric"]["generate"] = {**generate.identity(), "judge": writer}
            return own

    waits = True
    explains = True
    reads_cut = True

    def __init__(self, options: Config) -> None:
        self.options = options
        rubric = options.rubric
        self.scale = Scale(*options.scale) if options.scale else YES_NO if rubric else Scale(*_RATING_SCALE)
        self.prompt = JudgePrompt(
            template=options.template or JudgePrompt.default_template(options.use_target),
            instructions=options.instructions or JudgePrompt.default_instructions(rubric is not None),
            scale=self.scale,
            reasoning=options.reasoning,
        )
        self.judge_options = {"judge": options.judge}
        self._writer = None
        if rubric is not None and rubric.generate is not None:
            writer = rubric.generate.judge or options.judge
            self._writer = RubricWriter(rubric.generate, writer, options.use_target)
            if writer != options.judge:
                self.judge_options["rubric.generate.judge"] = writer
        self.judges: tuple[Judge, ...] = tuple(build("judge", each) for each in self.judge_options.values())
        self.calls = JudgeCalls(self.judges[0], options.judge, self.prompt, options)
        given = [*(each.verifier for each in rubric.criteria), *rubric.verifiers.values()] if rubric else []
        self._verifiers = {repr(each): build("reward", each) for each in given if each is not None}
        self.members = tuple(self._verifiers.values())
        if relative := [each for each in self.members if reward_needs(each).relative]:
            raise ConfigError(
                f"The rubric's verifier '{relative[0].options.kind}' compares responses with each other. A criterion "
                "needs a pointwise reward from 0 to 1."
            )
        self._verifying = threading.Lock()
        self._loop: LoopThread | None = None

    @property
    def models(self) -> tuple[str, ...]:
        """The judges' and the verifiers' models."""
        return tuple(model for part in (*self.judges, *self.members) for model in part.models)

    @property
    def columns(self) -> tuple[str, ...] | None:
        """The rubric's column, and those of its verifiers."""
        inner, rubric = columns_of(self.members), self.options.rubric
        return (rubric.column, *inner) if inner is not None and rubric and rubric.column else inner

    def setup(self) -> None:
        """Load the judges and the verifiers."""
        with ExitStack() as undo:
            for member in self.members:
                member.setup()
                undo.callback(close_reward, member)
            for judge in self.judges:
                with event_loop_hidden():  # vLLM would bind itself to the caller's loop
                    judge.setup()
                undo.callback(judge.close)
            undo.pop_all()
        self.calls = JudgeCalls(self.judges[0], self.options.judge, self.prompt, self.options)
        self._loop = LoopThread("judge reward")

    def close(self) -> None:
        """Cancel what is in flight, and free the judges and the verifiers."""
        if self._loop is None:
            return
        self._loop.close()
        for judge in self.judges:
            judge.close()
        for member in self.members:
            close_reward(member)

    def check_row(self, prompt: Prompt) -> None:
        """Raise `RewardError` for a row without a readable rubric, or without what the judge or a verifier needs."""
        self.prompt.texts(prompt, ())
        for criterion in self._known_criteria(prompt):
            if criterion.verifier and (check := reward_needs(self._verifier(criterion)).check_row):
                with _named(criterion, self._verifier(criterion)):
                    check(prompt)

    def expected_calls(self, prompt: Prompt, num_responses: int, response_tokens: int) -> list[ExpectedCalls]:
        """See `RewardNeeds`. A rubric that a model writes is taken to have `max_criteria` criteria."""
        criteria, calls = self._known_criteria(prompt), []
        if (writer := self._writer_for(prompt)) is not None:
            criteria += (_TYPICAL_CRITERION,) * writer.options.max_criteria
            tokens = estimate_tokens(writer.request(prompt))
            calls.append(ExpectedCalls(writer.judge, 1, tokens, writer.options.max_tokens, 1, tokens, True))
        asked = [each.criterion for each in criteria if each.needs_judge]
        if asked or self.options.rubric is None:
            calls.append(self.calls.expected(prompt, num_responses, response_tokens, asked))
        return calls

    def score(self, prompt: Prompt, responses: Sequence[str], cut: np.ndarray | None = None) -> np.ndarray:
        """Rewards of one prompt's candidates: [n] float64, NaN where the judge's answer is missing."""
        return self.assess(prompt, responses, cut).rewards

    def explain(self, prompt: Prompt, responses: Sequence[str], cut: np.ndarray | None = None) -> Explained:
        """The same, with a reason for each response about which an answer is missing."""
        assessment = self.assess(prompt, responses, cut)
        has_missing = np.isnan(assessment.scores).any(axis=0)
        return Explained(assessment.rewards, tuple(MISSING if each else "" for each in has_missing))

    def assess(self, prompt: Prompt, responses: Sequence[str], cut: np.ndarray | None = None) -> Assessment:
        """Ask the judge and the verifiers about one prompt's responses; equal texts are judged once.

        Raises:
            RewardError: the row has no rubric, a verifier failed, or the judge refused a text.
        """
        has_rubric = self.options.rubric is not None
        criteria = self.criteria(prompt) if has_rubric else (RATING,)
        verified = {
            i: self._verified(each, prompt, responses, cut)
            for i, each in enumerate(criteria)
            if each.verifier
        }
        asked = [i for i, each in enumerate(criteria) if each.needs_judge]
        ratings = np.full((3, len(criteria), len(responses)), np.nan)
        rationales = [""] * len(responses)
        if asked and len(responses):
            texts = [criteria[i].criterion for i in asked] if has_rubric else []
            replies = self._replies(prompt, responses, texts)
            ratings[:, asked] = np.array([reply.ratings for reply in replies]).T
            rationales = [reply.text for reply in replies]
        # Both the expected and the likeliest values: [2, c, n].
        values, masses = np.where(ratings[2] >= self.options.min_label_mass, ratings[:2], np.nan), ratings[2]
        if has_rubric:
            values = (values - self.scale.low) / (self.scale.high - self.scale.low)
            for i, scores in verified.items():
                values[:, i] = (values[:, i] + scores) / 2 if criteria[i].judged else scores
            weights = counted_weights(np.array([each.weight for each in criteria]), values[0])
            rewards, likeliest = (weighted_score(weights, each) for each in values)
        else:
            weights, (rewards, likeliest) = np.ones(1), values[:, 0]
        assessment = Assessment(
            responses, criteria, weights, values[0], masses, rewards, likeliest, rationales
        )
        if (recorded := _recorded.get()) is not None:
            recorded.append((self, assessment))
        return assessment

    def criteria(self, prompt: Prompt) -> tuple[Criterion, ...]:
        """A prompt's whole rubric. The model writes its part now, unless that is stored."""
        writer = self._writer_for(prompt)
        return (writer.criteria(prompt, self._write) if writer else ()) + self._known_criteria(prompt)

    def _known_criteria(self, prompt: Prompt) -> tuple[Criterion, ...]:
        rubric = self.options.rubric
        return () if rubric is None else rubric.of_column(prompt) + rubric.criteria

    def _writer_for(self, prompt: Prompt) -> RubricWriter | None:
        rubric = self.options.rubric
        return self._writer if self._writer and rubric and not rubric.of_column(prompt) else None

    def _write(self, text: str, sampling: JudgeSampling, seed: int) -> str:
        assert self._loop is not None
        with _row_errors(self.judges[-1]):
            return self._loop.run(self.judges[-1].answers(text, 1, sampling, seed))[0]

    def _replies(self, prompt: Prompt, responses: Sequence[str], criteria: Sequence[str]) -> list[Reply]:
        assert self._loop is not None
        distinct = list(dict.fromkeys(responses))
        with _row_errors(self.judges[0]):
            replies = self._loop.run(self.calls.replies(prompt, distinct, criteria))
        by_text = {
            text: Reply(reply.ratings, hide(reply.text).encode(errors="replace").decode())
            for text, reply in zip(distinct, replies, strict=True)
        }
        return [by_text[text] for text in responses]

    def _verifier(self, criterion: Criterion) -> Any:
        return self._verifiers[repr(criterion.verifier)]

    def _verified(
        self, criterion: Criterion, prompt: Prompt, responses: Sequence[str], cut: np.ndarray | None
    ) -> np.ndarray:
        verifier = self._verifier(criterion)
        with self._verifying, _named(criterion, verifier):
            scores = scores_of(verifier, prompt, responses, cut)
            if len(outside := scores[(scores < 0) | (scores > 1)]):
                raise RewardError(f"gave {outside[0]:g}, but a criterion must score from 0 to 1")
        return scores


def _judge_identity(options: KindOptions) -> dict[str, Any]:
    identity = options.identity()
    if build("judge", options).models:  # the stage's fingerprint has their content, wherever they lie
        identity.pop("model", None)
    return identity


@contextmanager
def _row_errors(part: object) -> Iterator[None]:
    """Turn what concerns only this row into a `RewardError`, including whatever a plugin raises."""
    try:
        yield
    except DataError as error:
        raise RewardError(f"the judge rejected its input: {error}") from error
    except Exception as error:
        if isinstance(error, RayflowError) or not is_plug_in(part):
            raise
        raise RewardError(f"{type(error).__name__}: {error}") from error


@contextmanager
def _named(criterion: Criterion, verifier: object) -> Iterator[None]:
    try:
        yield
    except Exception as error:
        is_foreign = is_plug_in(verifier) and not isinstance(error, RayflowError)
        if not (is_foreign or isinstance(error, RewardError)):
            raise
        raise RewardError(f"the verifier of {criterion.criterion!r:.60}: {error}") from error
