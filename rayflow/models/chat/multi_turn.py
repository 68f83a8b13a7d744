"""Answers of several turns as token ids: an assistant that calls a tool, reads what came back, and goes on.

The model's chat template writes the whole conversation. A token that the policy has not written itself, but only read,
stands among the response's ids as its complement (`~id`, which is negative): it is never scored, and learned from by
nobody.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np

from rayflow.errors import DataError
from rayflow.models.chat.special_tokens import continuation_ids, token_ids
from rayflow.models.chat.template import AS_GIVEN, ChatOptions, answer_text, templated
from rayflow.models.chat.tokenizer import has_encoder

Turn = dict[str, Any]
"""As `rendering.Turn`, and to be stored."""


@dataclass(frozen=True)
class SeveralTurns:
    """What the texts of an `Example` leave out.

    Attributes:
        tools: the functions that the assistant may call, as JSON schemas.
        context: the turns before the answers.
        answers: of each response its turns, the last one an assistant's.
        prompt_ids, sampled_ids, truncated: of sampled episodes, the tokens of the prompt and of each answer, and
            whether each reached a limit.
    """

    tools: list[dict[str, Any]]
    context: list[Turn]
    answers: list[list[Turn]]
    prompt_ids: list[int] | None = None
    sampled_ids: list[list[int]] | None = None
    truncated: list[bool] | None = None

    def to_json(self) -> str:
        """As it is stored beside the texts."""
        given = {name: value for name, value in vars(self).items() if value is not None}
        return json.dumps(given, ensure_ascii=False, separators=(",", ":"))

    @classmethod
    def from_json(cls, text: str) -> SeveralTurns:
        """What `to_json` has written."""
        return cls(**json.loads(text))

    def token_ids(
        self, tokenizer: Any, chat: ChatOptions = AS_GIVEN, appended: bool = False
    ) -> tuple[np.ndarray, tuple[np.ndarray, ...]]:
        """Ids of the prompt [P], and of each response [R_i], int32.

        With `appended`, turns stay as they were generated where the template rewrites them once others follow.
        Episodes keep their sampled tokens, unless this tokenizer or its template gives their prompt other tokens.

        Raises:
            ModelError: the tokenizer has no chat template, or one that cannot continue these turns.
            DataError: the template refuses the turns, or leaves out the tools or their calls.
        """
        before = templated(tokenizer, self.context, chat, self.tools, add_generation_prompt=True)
        _check_written(tokenizer, before, [*_names_of_tools(self.tools), *_names_called(self.context)])
        prompt_ids = np.asarray(token_ids(tokenizer, before), dtype=np.int32)
        if self.sampled_ids and prompt_ids.tolist() == self.prompt_ids:
            size = len(tokenizer)
            if all(-size <= min(ids) and max(ids) < size for ids in self.sampled_ids):
                return prompt_ids, tuple(np.array(ids, np.int32) for ids in self.sampled_ids)
        appended = appended or self.truncated is not None
        answers = [self._answer_ids(tokenizer, before, answer, chat, appended) for answer in self.answers]
        for place in np.flatnonzero(self.truncated or ()):
            answers[place] = answers[place][:-1]
        if has_encoder(tokenizer) and not all(is_own(ids).all() for ids in answers):
            raise DataError(
                "An encoder-decoder learns one assistant turn from a row. Give each turn its own row."
            )
        return prompt_ids, tuple(answers)

    def _answer_ids(
        self, tokenizer: Any, written: str, answer: Sequence[Turn], chat: ChatOptions, appended: bool
    ) -> np.ndarray:
        ids: list[int] = []
        end, num_ends = "", 0
        for place, turn in enumerate(answer):
            if turn["role"] != "assistant":
                continue  # the template writes it before the next turn of the assistant
            turns = [*self.context, *answer[:place]]
            before = templated(tokenizer, turns, chat, self.tools, add_generation_prompt=True)
            if before.startswith(written):
                between = before[len(written) :]
            elif appended and end and before.count(end) >= num_ends:
                between = before.split(end, num_ends)[-1]
            else:
                raise DataError(
                    f"The chat template of {tokenizer.name_or_path} renders earlier turns differently once later "
                    "turns follow, so a multi-turn response is not a continuation of its prompt."
                )
            if between:
                ids += [~each for each in continuation_ids(tokenizer, between)]
            text, end = answer_text(tokenizer, turns, turn, chat, self.tools)
            _check_written(tokenizer, text, _names_called([turn]))
            own = continuation_ids(tokenizer, text + end)
            ids += [~each for each in own] if turn.get("weight") == 0 else own
            written = before + text + end
            num_ends = written.count(end)
        return np.asarray(ids, dtype=np.int32)


def is_own(ids: np.ndarray) -> np.ndarray:
    """[R] bool, which tokens of a response the policy has written itself."""
    return ids >= 0


def as_read(ids: np.ndarray) -> np.ndarray:
    """The ids that a model reads, its own and the others."""
    return np.where(ids >= 0, ids, ~ids)


def _names_of_tools(tools: Sequence[dict[str, Any]]) -> Iterator[str]:
    yield from (tool.get("function", tool).get("name", "") for tool in tools)


def _names_called(turns: Sequence[Turn]) -> Iterator[str]:
    for turn in turns:
        yield from _names_of_tools(turn.get("tool_calls") or ())


def _check_written(tokenizer: Any, text: str, names: Sequence[str] | Iterator[str]) -> None:
    """A template that knows no tools leaves them out without a word."""
    if missing := next((name for name in names if name not in text), None):
        raise DataError(
            f"The chat template of {tokenizer.name_or_path} does not render the tool '{missing}'. Use a model "
            "that was trained for tool calling, or remove the rows with tools."
        )
