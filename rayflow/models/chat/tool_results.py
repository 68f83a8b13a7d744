"""The tokens between a sampled turn that calls tools and the assistant's next turn.

The sampled ids are never rendered or tokenized again. Only what the template writes after them is added: the rest of
the turn's ending, the results, and the opening of the next turn. It is taken from a short conversation with the same
calls, so a template that drops earlier reasoning cannot change what was sampled.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np

from rayflow.errors import DataError
from rayflow.models.chat.special_tokens import continuation_ids, decode
from rayflow.models.chat.template import ChatOptions, templated
from rayflow.models.chat.tool_calls import ParsedTurn, ToolCall, call_id
from rayflow.models.chat.turn_end import turn_end

_ARGUMENT, _RESULT = "argumenttext", "resulttext"


class ToolResults:
    """The results of one turn's calls.

    Args:
        names: of the called tools, in order.
        first_number: of the first call within the conversation.
        last_token: the sampled token that ended the turn.

    Raises:
        DataError: the template cannot write these calls with their results, as when it allows one call a turn.
    """

    def __init__(
        self,
        tokenizer: Any,
        chat: ChatOptions,
        tools: Sequence[Mapping[str, Any]],
        names: Sequence[str],
        first_number: int,
        last_token: int,
    ) -> None:
        self._tokenizer, self._chat, self._tools = tokenizer, chat, tools
        self._names, self._first_number = names, first_number
        before, found, _ = self._rendered([_RESULT] * len(names)).partition(_RESULT)
        calls, has_calls, gap = before.rpartition(_ARGUMENT)
        end = turn_end(tokenizer)
        # A model may stop with another of its stop tokens than the template writes here.
        closers = (decode(tokenizer, [last_token]), end.text, *end.stop_tokens, tokenizer.eos_token)
        closer = next((each for each in closers[bool(end.text) :] if each and each in gap), None)
        if not (found and has_calls and closer):
            raise DataError(
                f"The chat template of {tokenizer.name_or_path} does not write a tool's result after the end of the "
                "turn that calls it."
            )
        self._start = len(calls) + len(_ARGUMENT) + gap.index(closer) + len(closer)

    def messages(self, results: Sequence[str]) -> list[dict[str, Any]]:
        """As chat templates read them."""
        numbered = enumerate(zip(self._names, results, strict=True), start=self._first_number)
        return [
            {"role": "tool", "tool_call_id": call_id(number), "name": name, "content": result}
            for number, (name, result) in numbered
        ]

    def token_ids(self, results: Sequence[str]) -> np.ndarray:
        """[T] int32. What looks like a special token in a result stays text."""
        return np.asarray(continuation_ids(self._tokenizer, self._rendered(results)[self._start :]), np.int32)

    def _rendered(self, results: Sequence[str]) -> str:
        calls = tuple(ToolCall(name, {"argument": _ARGUMENT}) for name in self._names)
        turns = (
            {"role": "user", "content": "question"},
            ParsedTurn("", calls).message(self._first_number),
            *self.messages(results),
        )
        return templated(self._tokenizer, turns, self._chat, self._tools, add_generation_prompt=True)
