"""Another model's responses as the policy's candidates. The text is encoded as a given response is.

Only text passes between the two models. Thoughts lose the source's markers and get the policy's, and tool calls are
written by the policy's chat template.

The responses of an endpoint are re-encoded, and those of a local source whose tokenizer or chat template differs from
the policy's. Reference log-probabilities are then always recomputed. `max_tokens` counts the source's tokens, and a
truncated response gets no end-of-turn token. A policy without reasoning markers uses the first of `chat.thoughts` for
a kept trace. If traces are dropped, so is a response that ended inside its trace.

Another policy can reuse a teacher's stored stage only with the same tokenizer, chat template and `sample.thoughts`. A
refresh sends a teacher only the new prompts, unless the teacher's settings change.
"""

from __future__ import annotations

import hashlib
import json
from collections import Counter
from collections.abc import Sequence
from dataclasses import replace
from functools import lru_cache
from typing import Any

import numpy as np

from rayflow.config.sample import ThoughtsMode
from rayflow.core.rows import Prompt
from rayflow.engines.base import TextResponse
from rayflow.errors import DataError
from rayflow.models.chat.decoding import ResponseDecoder
from rayflow.models.chat.reasoning import Markers, split, without_markers, written_form
from rayflow.models.chat.special_tokens import as_text, decode
from rayflow.models.chat.template import (
    ChatOptions,
    NoPlaceError,
    in_policy_format,
    prompt_token_ids,
    response_token_ids,
)
from rayflow.models.resolve import context_length, load_tokenizer, model_digest

IN_THOUGHTS = "ended in its thoughts"
NOT_ENCODED = "cannot be encoded"
TOO_LONG = "longer than the policy's context"

_TAIL = 32
"""Tokens at the end of a prompt that hold its last marker."""


def same_tokens(model: str, policy: str) -> bool:
    """Whether a model's token ids mean what the policy's do. A few added tokens, such as for padding, do no harm."""
    return model == policy or _same_tokens(model, policy, model_digest(model), model_digest(policy))


@lru_cache(maxsize=64)
def _same_tokens(model: str, policy: str, *contents: str) -> bool:
    known, own = (load_tokenizer(each).get_vocab() for each in (model, policy))
    shared = own.keys() & known.keys()
    return len(shared) >= 0.9 * len(own) and all(own[token] == known[token] for token in shared)


def encoding_digest(model: str) -> str:
    """Identity of a model's vocabulary, chat template and EOS. Training does not change it."""
    return _encoding_digest(model, model_digest(model))


@lru_cache(maxsize=64)
def _encoding_digest(model: str, content: str) -> str:
    tokenizer = load_tokenizer(model)
    parts = [tokenizer.get_vocab(), tokenizer.chat_template, tokenizer.eos_token_id]
    return hashlib.sha256(json.dumps(parts, sort_keys=True).encode()).hexdigest()[:16]


def with_inline_thoughts(response: TextResponse, markers: Sequence[Markers]) -> TextResponse:
    """A response with its thoughts taken out of its text, where the server has left them there."""
    if response.thoughts:  # a reasoning parser leaves the blank lines behind the marker
        return replace(response, text=response.text.lstrip())
    for each in markers:
        before, closed, answer = response.text.partition(each.closed)
        # Without the opening marker, the server's template has written it into the prompt.
        if before.lstrip().startswith(each.opened) or (closed and each.opened not in before):
            thoughts = each.opened + before.lstrip().removeprefix(each.opened) + closed
            thoughts, answer = without_markers(thoughts, (each,)), answer.lstrip()
            missing = response.missing or ("" if thoughts or answer else "empty")
            return replace(response, text=answer, thoughts=thoughts, missing=missing)
    return response


class _OmittedError(Exception):
    """One response cannot be a candidate. Its arguments are the reason and a detail."""


class Reencoder:
    """Holds the policy's tokenizer in a worker that samples from another model.

    Args:
        policy: the model that is trained.
        chat: how the policy is shown prompts.
        thoughts: see `SampleOptions`.
    """

    def __init__(self, policy: str, chat: ChatOptions, thoughts: ThoughtsMode) -> None:
        self._tokenizer = load_tokenizer(policy)
        self._decoder = ResponseDecoder(self._tokenizer)
        self._context = context_length(policy)
        self._chat = chat
        self._mode = thoughts
        template = str(self._tokenizer.chat_template)
        self._own_markers = next((each for each in chat.thoughts if each.opened in template), None)

    def prompt_ids(self, row: Prompt) -> np.ndarray:
        """The prompt as the policy reads it: [P] int32.

        Raises:
            DataError: its template refuses the prompt, or there is no room for a response.
        """
        ids = prompt_token_ids(self._tokenizer, row, self._chat)
        if len(ids) >= self._context:
            raise DataError(f"{len(ids)} prompt tokens fill the policy's context of {self._context}")
        return ids

    def columns(
        self, row: Prompt, prompt_ids: np.ndarray, responses: Sequence[TextResponse]
    ) -> dict[str, Any]:
        """The responses that the policy could have written, as columns of `Candidates`, `Thoughts` and `SourceNotes`.

        Raises:
            DataError: there is none; with the reasons.
        """
        markers = self._markers_for(row, prompt_ids)
        kept, token_ids, omitted, detail = [], [], [], ""
        for response in responses:
            try:
                token_ids.append(self._token_ids(row, len(prompt_ids), response, markers))
                kept.append(response)
            except _OmittedError as error:
                omitted.append(error.args[0])
                detail = detail or error.args[1]
        if not kept:
            counts = ", ".join(f"{count} {reason}" for reason, count in Counter(omitted).items())
            raise DataError(f"{counts}. {detail}".strip())
        texts = self._decoder.texts(prompt_ids, token_ids)
        said = split(self._tokenizer, prompt_ids, texts, token_ids, self._chat.thoughts, row.prompt is None)
        thoughts = {"thoughts": said.thoughts, "thought_tokens": said.thought_tokens}
        return {
            "prompt_token_ids": prompt_ids,
            "responses": said.answers,  # decoded, so that a reward reads what is trained on
            "token_ids": tuple(token_ids),
            "logprobs": np.full(len(kept), np.nan, np.float32),
            "finish_reasons": said.endings(["length" if each.truncated else "stop" for each in kept]),
            "origin_models": tuple(each.model for each in kept),
            "omitted": tuple(omitted),
            "num_thoughts_dropped": 0 if markers else sum(bool(each.thoughts) for each in kept),
            **(thoughts if self._chat.thoughts else {}),
        }

    def _markers_for(self, row: Prompt, prompt_ids: np.ndarray) -> Markers | None:
        """The markers in which thoughts are kept; None where they are dropped."""
        if self._mode == "keep":
            return self._own_markers or self._chat.thoughts[0]
        if self._mode == "drop" or self._own_markers is None or row.prompt is not None:
            return None
        # With thinking switched off, a template closes the thoughts in the prompt.
        end = decode(self._tokenizer, prompt_ids[-_TAIL:].tolist()).rstrip()
        return None if end.endswith(self._own_markers.closed) else self._own_markers

    def _token_ids(
        self, row: Prompt, num_prompt_tokens: int, response: TextResponse, markers: Markers | None
    ) -> np.ndarray:
        """[R] int32, with the token that ends the turn unless the response was truncated."""
        if response.missing:
            raise _OmittedError(response.missing, "")
        text, is_answered = response.text, bool(response.text)
        if response.thoughts and markers is not None:
            before, behind = written_form(markers)
            # Thoughts that quote the closing marker would end there.
            body = as_text(self._tokenizer, response.thoughts.replace(markers.closed, ""))
            text = before + body + (behind + text if is_answered else "")
        elif response.thoughts and not is_answered:
            raise _OmittedError(IN_THOUGHTS, "Raise max_tokens, or shorten the model's reasoning.")
        try:
            text = in_policy_format(self._tokenizer, row, text, response.call_format, self._chat)
            ids = response_token_ids(self._tokenizer, row, text, not response.truncated, self._chat)
        except (DataError, NoPlaceError) as error:
            raise _OmittedError(NOT_ENCODED, str(error)) from error
        if not len(ids):
            raise _OmittedError("empty", "")
        if num_prompt_tokens + len(ids) > self._context:
            detail = (
                f"{num_prompt_tokens} prompt tokens + {len(ids)} exceed {self._context}: lower max_tokens."
            )
            raise _OmittedError(TOO_LONG, detail)
        return ids
