"""Encode: given responses to token ids. Row in: `Example`, or `Prompt` with a target. Row out: `Encoded`.

A target that stands beside other responses is encoded on its own. Row out: `EncodedTarget`. Where a file
brings the responses to a run's prompts, `GivenStage` finds them first. Row in: `Prompt`. Row out: `Given`.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from itertools import islice, zip_longest
from typing import Any, Literal

import numpy as np

from rayflow.config import PromptSource
from rayflow.core.ids import prompt_id
from rayflow.core.rows import (
    Encoded,
    EncodedTarget,
    Example,
    Failure,
    Given,
    Prompt,
    Row,
    Thoughts,
)
from rayflow.core.schema import to_table, view
from rayflow.errors import DataError
from rayflow.models.chat.decoding import ResponseDecoder
from rayflow.models.chat.multi_turn import SeveralTurns, is_own
from rayflow.models.chat.reasoning import Said, begins_with_thoughts, split
from rayflow.models.chat.template import (
    AS_GIVEN,
    ChatOptions,
    NoPlaceError,
    compared_token_ids,
    fit,
    prompt_token_ids,
    response_token_ids,
    why_no_place,
)
from rayflow.models.resolve import chat_template, context_length, load_tokenizer
from rayflow.pairing.limits import PairLimits
from rayflow.pipeline.stages.base import (
    CheckContext,
    ShardStage,
    StageContext,
    WholeStage,
    failure_of,
    read_rows,
)
from rayflow.pipeline.stages.prompts import PromptStage, source_identity
from rayflow.pipeline.stages.select import with_answers
from rayflow.rewards.base import below_answers
from rayflow.sources.base import BEYOND_LIMITS, OTHER_SPLIT, UNANSWERED
from rayflow.sources.columns.names import FOR_VERIFIERS
from rayflow.sources.published import original_questions
from rayflow.sources.read import Look, ignore, read_answers
from rayflow.sources.row_reader import FIRST_ROWS

_LONG_TEXT = 100_000
_Answer = tuple[str, str | None]
"""A response, and its finish reason; None where its row does not say it."""


@dataclass(kw_only=True)
class EncodeStage(ShardStage):
    """Writes given responses as the policy would have emitted them: the boundary is exact, EOS is scored.

    Attributes:
        answers: "responses" encodes those of an `Example`, "target" the prompt's target as the one response.
        preferred: of a row with pairs only the responses that were chosen, and never rejected, go on.
        chat: how prompts are shown, and thoughts told from answers.
        limits: which pairs are not kept.
        compared: whether the answers are compared with others, and nothing learns from them.
        max_model_len: the limit for a model without one of its own.
    """

    model: str
    answers: Literal["responses", "target"]
    preferred: bool = False
    chat: ChatOptions = AS_GIVEN
    limits: PairLimits = PairLimits()
    compared: bool = False
    max_model_len: int | None = None

    @property
    def writes(self) -> type[Row]:
        """With the thoughts where they are told from the answers."""
        return view(Encoded, Thoughts if self.chat.thoughts else None)

    @property
    def reads(self) -> type[Row]:
        """What holds the answers."""
        return Example if self.answers == "responses" else Prompt

    @property
    def models(self) -> tuple[str, ...]:
        """The policy, whose tokenizer and template are used."""
        return (self.model,)

    def identity(self) -> dict[str, Any]:
        """Which answers, which pairs of them, and how prompts are shown."""
        preferred = {"preferred": True} if self.preferred else {}
        limits = {"limits": self.limits.identity()} if self.limits.is_set else {}
        return {"answers": self.answers, **preferred, **limits, **self.chat.part()}

    def check(self, context: CheckContext) -> None:
        """Refuse given answers that have no place behind the prompt: some are encoded hours later.

        Raises:
            NoPlaceError: more of the first rows have such answers than may fail.
        """
        rows = context.stages[self.inputs[0]]
        if (
            self.compared
            or context.committed
            or not isinstance(rows, PromptStage)
            or not chat_template(self.model)
        ):
            return
        reason = why_no_place(load_tokenizer(self.model), self.chat)
        if reason is None:
            return
        given = [row for row in islice(rows.undrawn.read(), FIRST_ROWS) if isinstance(row, Prompt)]
        if sum(map(self.is_plain, given)) > context.config.max_failed_fraction * len(given):
            raise reason

    def setup(self) -> None:
        """Load the tokenizer, and look up how long a sequence may be."""
        self._tokenizer = load_tokenizer(self.model)
        self._responses = ResponseDecoder(self._tokenizer)
        self._context = context_length(self.model, self.max_model_len)

    async def process(self, rows: Sequence[Any]) -> Sequence[Encoded | Failure]:
        """Row by row; one without an answer is a failure."""
        return [self._one(row) for row in rows]

    def is_plain(self, row: Any) -> bool:
        """Whether a chat has an answer that begins without thoughts."""
        answers = row.responses if self.answers == "responses" else filter(None, (row.target,))
        return row.prompt is None and any(
            not begins_with_thoughts(each, self.chat.thoughts) for each in answers
        )

    def _one(self, row: Any) -> Encoded | Failure:
        given = self.answers == "responses"
        responses = row.responses if given else (row.target,) if row.target else ()
        finish_reasons = row.finish_reasons if given else ()
        rewards = row.rewards if given else np.full(len(responses), np.nan)
        if not responses:
            return failure_of(row.prompt_id, f"no {self.answers}", "the row has none")
        if detail := self._oversized(responses):
            return failure_of(row.prompt_id, "group longer than the context", detail)
        pairs = row.pairs if given else ()
        accepted = np.arange(len(responses), dtype=np.int32)
        if self.preferred and pairs:
            accepted, pairs = preferred_of(pairs), ()
            if not len(accepted):
                return failure_of(row.prompt_id, "no preferred response", "each was rejected for another one")
        several_turns = row.several_turns if given else ""
        try:
            if several_turns:
                whole = SeveralTurns.from_json(several_turns)
                prompt_ids, token_ids = whole.token_ids(self._tokenizer, self.chat)
            else:
                prompt_ids = prompt_token_ids(self._tokenizer, row, self.chat)
                write = compared_token_ids if self.compared else response_token_ids
                token_ids = tuple(
                    write(self._tokenizer, row, text, reason != "length", self.chat)
                    for text, reason in zip_longest(responses, finish_reasons)
                )
        except (DataError, NoPlaceError) as error:
            return failure_of(row.prompt_id, "response cannot be encoded", error)
        fitting = fit(prompt_ids, token_ids, self._context)
        if not fitting:
            return failure_of(row.prompt_id, "group longer than the context", fitting.detail)
        if several_turns or not self.chat.thoughts:  # each of several turns has thoughts of its own
            said = Said.answers_alone(responses)
        else:
            said = self._told_apart(row, responses, prompt_ids, token_ids)
        if pairs and self.limits.is_set:
            lengths = np.array([int(is_own(ids).sum()) for ids in token_ids]) - said.thought_tokens
            allowed = self.limits.allow(np.stack(pairs), lengths, said.answers)
            pairs = tuple(pair for pair, is_allowed in zip(pairs, allowed, strict=True) if is_allowed)
            if not pairs:
                told = f"its responses have {', '.join(map(str, lengths))} tokens"
                return failure_of(row.prompt_id, BEYOND_LIMITS, told)
        if said.unfinished.any():
            finish_reasons = said.endings(finish_reasons or ("stop",) * len(responses))
            if not self.compared:
                pairs = tuple(pair for pair in pairs if not said.unfinished[pair[0]])
                accepted = with_answers(accepted, finish_reasons, imitated=self.preferred)
                if not len(accepted):
                    return failure_of(
                        row.prompt_id, UNANSWERED, "the dataset's response ends inside a reasoning trace"
                    )
        columns = {
            "prompt_id": row.prompt_id,
            "prompt_token_ids": prompt_ids,
            "responses": said.answers,
            "token_ids": token_ids,
            "accepted": accepted,
            "pairs": pairs,
            "rewards": below_answers(rewards, said.unfinished),
            "finish_reasons": finish_reasons,
        }
        if not self.chat.thoughts:
            return Encoded(**columns)
        return view(Encoded, Thoughts)(**columns, thoughts=said.thoughts, thought_tokens=said.thought_tokens)

    def _oversized(self, responses: Sequence[str]) -> str:
        """Why a response cannot fit the context with any tokens, or "". Tokenizing megabytes takes gigabytes."""
        longest = max(map(len, responses))
        if longest > _LONG_TEXT and longest > self._context * self._longest_token:
            return f"a response of {longest:,} characters exceeds the context length of {self._context}"
        return ""

    @cached_property
    def _longest_token(self) -> int:
        return max(map(len, self._tokenizer.get_vocab()))

    def _told_apart(
        self, row: Prompt, responses: Sequence[str], prompt_ids: np.ndarray, token_ids: Sequence[np.ndarray]
    ) -> Said:
        """Thoughts and answers; what has no thoughts stays as the data has it."""
        written = "".join((str(self._tokenizer.chat_template), row.text, *responses))
        if not any(markers.opened in written for markers in self.chat.thoughts):
            return Said.answers_alone(responses)  # which saves decoding every response
        texts = self._responses.texts(prompt_ids, token_ids)
        is_chat = row.prompt is None
        said = split(self._tokenizer, prompt_ids, texts, token_ids, self.chat.thoughts, is_chat)
        parts = zip(responses, said.thoughts, said.answers, strict=True)
        return replace(said, answers=tuple(answer if thought else text for text, thought, answer in parts))

    def count_tokens(self, rows: Sequence[Encoded]) -> int:
        """Prompt and response tokens."""
        return sum(len(ids) for row in rows for ids in (row.prompt_token_ids, *row.token_ids))


def preferred_of(pairs: Sequence[np.ndarray]) -> np.ndarray:
    """[k] int32, ascending: the responses that were chosen in a (chosen, rejected) pair and rejected in none."""
    chosen, rejected = np.stack(pairs).T
    return np.setdiff1d(chosen, rejected).astype(np.int32)


class EncodeTargetStage(EncodeStage):
    """The targets of prompts whose group is made elsewhere, for a loss that reads them (`answers`: "target")."""

    writes = EncodedTarget

    def _one(self, row: Prompt) -> EncodedTarget | Failure:
        found = super()._one(row)
        if isinstance(found, Failure):
            return found
        return EncodedTarget(prompt_id=row.prompt_id, target_token_ids=found.token_ids[0])

    def count_tokens(self, rows: Sequence[EncodedTarget]) -> int:
        """The targets' tokens."""
        return sum(len(row.target_token_ids) for row in rows)


@dataclass(kw_only=True)
class GivenStage(WholeStage):
    """Finds each prompt's responses by the prompt's content; several rows of one prompt are taken together.

    Attributes:
        inputs: the prompts.
        source: the file.
    """

    source: PromptSource

    writes = Given

    def identity(self) -> dict[str, Any]:
        """The file's content and how it is read."""
        return source_identity(self.source)

    def read(self, look: Look = ignore) -> Iterator[Any]:
        """The rows of the source, in order; one that cannot be used is a `Failure`."""
        return read_answers(self.source, look)

    def run(self, context: StageContext) -> dict[str, Any]:
        """One shard for each of the prompts'; a prompt without a response is a failure.

        Raises:
            DataError: no prompt has one.
        """
        prompts, artifact = context.artifacts[self.inputs[0]], context.artifact
        answers, refused = self._answers()
        artifact.begin(context.identity, num_shards=prompts.num_shards)
        matched = 0
        for index in range(prompts.num_shards):
            found = {row.prompt_id: _answers_to(row, answers) for row in read_rows([prompts], index, Prompt)}
            kept = [_given(each, given) for each, given in found.items() if given]
            lost = [
                failure_of(each, "no response", f"{self.source.name} has none for this prompt")
                for each, given in found.items()
                if not given
            ]
            matched += len(kept)
            if not artifact.shards.has(index):
                artifact.shards.write(
                    index, to_table(kept, Given), failures=[*lost, *(refused if not index else ())]
                )
        if not matched:
            raise DataError(
                f"{self.source.name} has no response to any of the prompts. Its rows must hold the same prompts, "
                "word for word, as the prompts of this evaluation."
            )
        return {}

    def _answers(self) -> tuple[dict[str, list[_Answer]], list[Failure]]:
        found: dict[str, list[_Answer]] = {}
        refused = []
        for row in self.read():
            if isinstance(row, Failure):
                refused += [] if row.reason == OTHER_SPLIT else [row]
                continue
            given = row.responses or ((row.target,) if row.target is not None else ())
            if given:
                reasons = row.finish_reasons or (None,) * len(given)
                name = prompt_id(row.prompt, row.messages)
                found.setdefault(name, []).extend(zip(given, reasons, strict=True))
        return found, refused


def _answers_to(row: Prompt, answers: dict[str, list[_Answer]]) -> list[_Answer]:
    """A file of responses to IFEval or HumanEval may quote the published prompt alone, which is then plain text."""
    if row.prompt_id in answers or FOR_VERIFIERS.keys().isdisjoint(row.columns):
        return answers.get(row.prompt_id, [])
    return answers.get(prompt_id(original_questions(row)[0], ()), [])


def _given(name: str, answers: list[_Answer]) -> Given:
    """Where no row says how a response ended, that is not known; where one does, the others ended by themselves."""
    responses, told = zip(*answers, strict=True)
    reasons = tuple(reason or "stop" for reason in told) if any(told) else ()
    return Given(
        prompt_id=name,
        responses=responses,
        pairs=(),
        rewards=np.full(len(responses), np.nan),
        finish_reasons=reasons,
    )
