"""Token ids of a prompt with each response, in a sequence classifier's input format (see `input_format`).

The model's own tokenizer is used, which may differ from the policy's.

- `pair` has `token_type_ids`. Its first text is the prompt's messages, with roles only if the chat has earlier
  assistant turns.
- `chat` makes a plain prompt one user message. A system message that the template rejects moves into the first user
  message.
- `text` writes a chat as lines of "role: content".
- A plain-text prompt that was already rendered with the model's own template is continued, not wrapped again.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any, Literal

from rayflow.core.rows import Message, Prompt
from rayflow.errors import DataError, RewardError
from rayflow.models.chat.special_tokens import has_special, token_ids_of_all
from rayflow.models.chat.template import (
    brings_bos,
    compared_token_ids,
    conversation_token_ids,
    prompt_token_ids,
    templated,
)
from rayflow.models.loading import has_token_types
from rayflow.rewards.classifier.input_format import InputFormat, is_decoder

Truncation = Literal["prompt", "longest_first"] | None
Pooling = Literal["last_token", "last_non_padding"]

PROBE = "Qz7"
"""A text that no chat template writes by itself."""
_AS_TEXT: dict[str, Any] = {"split_special_tokens": True, "verbose": False}
"""Tokenizer arguments with which a "[SEP]" in a response stays text."""


@dataclass(frozen=True)
class Encoded:
    """A classifier's inputs for n responses.

    Attributes:
        token_type_ids: None unless the model tells the two texts of a pair apart by them.
    """

    input_ids: list[list[int]]
    token_type_ids: list[list[int]] | None = None


@dataclass(frozen=True)
class InputEncoder:
    """Encodes in one format. It needs no weights, so the dry run uses it too.

    Attributes:
        config: the model's transformers configuration.
        max_length: in tokens.
        truncation, pooling: as in `ClassifierReward.Config`.
    """

    config: Any
    tokenizer: Any
    format: InputFormat
    max_length: int
    truncation: Truncation = None
    pooling: Pooling = "last_token"

    def encode(self, prompt: Prompt, answers: Sequence[tuple[str, bool]]) -> Encoded:
        """The inputs for each answer: a response, and whether it ended before `max_tokens`.

        Raises:
            RewardError: an input is empty, or longer than `max_length`.
            DataError: the chat template refuses the turns, or leaves the response out.
        """
        if self.format == "pair":
            encoded = self._pairs(prompt, [response for response, _ in answers])
        else:
            encoded = Encoded(self._single_texts(prompt, answers))
        lengths = [len(ids) for ids in encoded.input_ids]
        if max(lengths) > self.max_length:
            truncate = "set the reward's truncation, " if self.format == "pair" else ""
            raise RewardError(
                f"prompt {prompt.prompt_id}: a conversation of {max(lengths)} tokens exceeds the reward model's "
                f"max_length of {self.max_length}, and truncating it would change what is scored. Lower "
                f"sample.max_tokens, drop long prompts, {truncate}or raise the reward's max_length if the model "
                "allows it."
            )
        if min(lengths) == 0:
            raise RewardError(
                f"prompt {prompt.prompt_id}: prompt and response are both empty, so there is nothing to score."
            )
        if self.pooling == "last_non_padding" and self.pad_token_id is not None:
            # Under causal attention, later tokens do not change an earlier one's score.
            return Encoded([_without_trailing(ids, self.pad_token_id) for ids in encoded.input_ids])
        return encoded

    @cached_property
    def pad_token_id(self) -> int | None:
        """The token that transformers' head skips at the end of a decoder's input; None for an encoder."""
        return self.config.get_text_config().to_dict().get("pad_token_id") if self._is_decoder else None

    @cached_property
    def _is_decoder(self) -> bool:
        return is_decoder(self.config)

    @cached_property
    def has_token_types(self) -> bool:
        """Whether the model tells the two texts of a pair apart by `token_type_ids`."""
        return self.format == "pair" and has_token_types(self.config, self.tokenizer)

    def is_rendered(self, prompt: Prompt) -> bool:
        """Whether a plain prompt is a conversation that this model's chat template has written already."""
        text, opening = prompt.prompt, self._generation_prompt
        if text is None or not opening:
            return False
        return opening in text if has_special(self.tokenizer, opening) else text.rstrip().endswith(opening)

    def _single_texts(self, prompt: Prompt, answers: Sequence[tuple[str, bool]]) -> list[list[int]]:
        tokenizer, responses = self.tokenizer, [response for response, _ in answers]
        if self.format == "policy":
            start = prompt_token_ids(tokenizer, prompt).tolist()
            return [start + compared_token_ids(tokenizer, prompt, *answer).tolist() for answer in answers]
        if self.format == "chat":
            return token_ids_of_all(
                tokenizer, self._conversations(prompt, responses), add_special_tokens=False
            )
        if self.format == "response":
            texts = responses
        elif self.format == "text" and prompt.prompt is None:
            texts = [f"{prompt.text}\nassistant: {response}" for response in responses]
        elif self.format == "text" and not (self._is_decoder or has_special(tokenizer, prompt.text)):
            texts = [prompt.text + response for response in responses]
        else:
            return conversation_token_ids(tokenizer, prompt, responses)
        return tokenizer(texts, **_AS_TEXT)["input_ids"]

    def _conversations(self, prompt: Prompt, responses: Sequence[str]) -> list[str]:
        if prompt.prompt is None:
            return [self._rendered(prompt.messages, response) for response in responses]
        # The template ends the turn itself.
        responses = [response.removesuffix(self.tokenizer.eos_token or "") for response in responses]
        if self.is_rendered(prompt):
            return [self._continued(prompt.prompt, response) for response in responses]
        question = Message(role="user", content=prompt.prompt)
        return [self._rendered([question], response) for response in responses]

    def _rendered(self, turns: Sequence[Message], response: str) -> str:
        return templated(self.tokenizer, (*turns, {"role": "assistant", "content": response}))

    @cached_property
    def _generation_prompt(self) -> str:
        """What the chat template writes between a question and its answer, without the whitespace around it."""
        try:
            text = templated(self.tokenizer, [{"role": "user", "content": PROBE}], add_generation_prompt=True)
        except DataError:
            return ""
        return text.rpartition(PROBE)[2].strip()

    def _continued(self, rendered: str, response: str) -> str:
        """A rendered prompt with the response, and the end of turn that the model is read at."""
        history, _, prefill = rendered.rpartition(self._generation_prompt)
        exchange = self._rendered([Message(role="user", content=PROBE)], prefill.lstrip() + response)
        text = history.rstrip() + exchange.partition(PROBE)[2]
        lacks_bos = brings_bos(self.tokenizer, exchange) and not brings_bos(self.tokenizer, text)
        return self.tokenizer.bos_token + text if lacks_bos else text

    def _pairs(self, prompt: Prompt, responses: list[str]) -> Encoded:
        arguments = dict(_AS_TEXT)
        if self.truncation == "prompt":
            alone = self.tokenizer([""] * len(responses), responses, **arguments)["input_ids"]
            if (longest := max(map(len, alone))) >= self.max_length:
                raise RewardError(
                    f"prompt {prompt.prompt_id}: a response of {longest} tokens leaves no tokens for its prompt "
                    f"within the reward model's max_length of {self.max_length}. Lower sample.max_tokens, or set "
                    "the reward's truncation to longest_first, which also truncates responses."
                )
            # The question is at the end of a prompt.
            self.tokenizer.truncation_side = "left"
            arguments |= {"truncation": "only_first", "max_length": self.max_length}
        elif self.truncation == "longest_first":
            self.tokenizer.truncation_side = "right"
            arguments |= {"truncation": "longest_first", "max_length": self.max_length}
        # As a batch, in which an empty response is still the second text of a pair.
        batch = self.tokenizer([_first_text(prompt)] * len(responses), responses, **arguments)
        return Encoded(batch["input_ids"], batch["token_type_ids"] if self.has_token_types else None)


def _first_text(prompt: Prompt) -> str:
    """A prompt as the first text of a pair. Roles are written only where earlier answers need them."""
    if prompt.prompt is not None or any(turn["role"] == "assistant" for turn in prompt.messages):
        return prompt.text
    return "\n\n".join(turn["content"] for turn in prompt.messages)


def _without_trailing(ids: list[int], token: int) -> list[int]:
    end = len(ids)
    while end > 1 and ids[end - 1] == token:
        end -= 1
    return ids[:end]
