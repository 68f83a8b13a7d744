"""The one place where text becomes token ids, so that sampling, scoring and training agree on them.

A sampled response's ids come from the engine and are appended to the prompt's, never re-tokenised. A given
response is tokenised apart from its prompt, at the character where the prompt's text ends: the prompt's ids
are the same whatever follows, as they are when a policy samples. Tokenised together, the tokens at the
boundary could merge, and the policy would be trained on a prompt that it never sees.

In turns and in answers, what looks like a special token is text. A plain prompt may bring tokens of its own, as one
does that a chat template has written; those of its answers then are tokens too. So are those by which a model tells
its thoughts apart.

A dataset response is trained only if the template renders it unchanged; a target that is only compared with need not
be. A template that writes today's date, as Llama 3's does, always gets 26 July 2024.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Annotated, Any

import numpy as np
from pydantic import BeforeValidator, Field

from rayflow.core.options import Options
from rayflow.core.rows import Prompt
from rayflow.errors import DataError, ModelError
from rayflow.models.chat.reasoning import KNOWN, Markers, answer_as_text, begins_with_thoughts, opened_by
from rayflow.models.chat.rendering import DroppedMessageError, Turn, render
from rayflow.models.chat.special_tokens import (
    as_text,
    continuation_ids,
    has_control_token,
    spaced,
    token_ids,
    token_ids_of_all,
    unmarked,
)
from rayflow.models.chat.text_loss import check_messages, check_tokens
from rayflow.models.chat.tokenizer import has_encoder
from rayflow.models.chat.tool_calls import CallFormat
from rayflow.models.chat.tool_use import call_format_of, tool_use_of
from rayflow.models.chat.turn_end import closing_token, turn_end

_PROBE = "probe"
_QUESTION = {"role": "user", "content": "question"}


class NoPlaceError(ModelError):
    """A chat template does not write a given answer as the model would: nothing can be learned from it."""


POLICY_ENCODING = ("rayflow_encoding", "policy")
"""Entry in the configuration of a reward model that reads what a policy reads and emits: `prompt_token_ids`,
then `response_token_ids`, and is judged at the last of them."""
PAIR_ENCODING = ("rayflow_encoding", "pair")
"""The same entry of an encoder, which reads prompt and response as a pair of texts."""
RANKER_ENCODING = ("rayflow_encoding", "ranker")
"""The same entry of a pairwise ranker, which reads the input of `ranker_prompt`."""


def _listed(value: Any) -> Any:
    return () if value is None else (value,) if isinstance(value, dict) else value


class ChatOptions(Options):
    """How chat prompts are rendered for the policy, and how reasoning traces are parsed from its responses.

    Attributes:
        system: the system prompt for every chat that has none. Rewards and judges do not see it; exported pairs
            include it.
        template_kwargs: arguments of the model's chat template, such as {enable_thinking: false}.
        thoughts: the delimiters of a reasoning trace: {opened: "<think>", closed: "</think>"}, or a list of such
            pairs. Rewards and judges see only the answer after the trace; the policy trains on the full response.
            null disables this parsing.
    """

    system: str | None = Field(default=None, min_length=1)
    template_kwargs: dict[str, Any] = {}
    thoughts: Annotated[tuple[Markers, ...], BeforeValidator(_listed)] = KNOWN

    def turns(self, messages: Sequence[Turn]) -> tuple[Turn, ...]:
        """What a policy is told: a chat prompt's messages, behind the system's."""
        if self.system is None or (messages and messages[0]["role"] in ("system", "developer")):
            return tuple(messages)
        return ({"role": "system", "content": self.system}, *messages)

    def part(self) -> dict[str, Any]:
        """What it adds to the identity of a stage that writes prompts: nothing where nothing is set."""
        found = self.identity()
        return {"chat": found} if found else {}


AS_GIVEN = ChatOptions(thoughts=())
"""Prompts and responses as the data has them."""


def prompt_token_ids(tokenizer: Any, prompt: Prompt, chat: ChatOptions = AS_GIVEN) -> np.ndarray:
    """Token ids of a prompt, ready for generation: [P] int32.

    Chat messages go through the tokenizer's chat template with the generation prompt; the template writes
    its own special tokens, so none are added (no double BOS). Plain text is tokenised as it is; the
    tokenizer adds its BOS unless the text brings one, and never an EOS, which would end the answer before it
    began. Only an encoder gets that EOS.

    Raises:
        ModelError: a chat prompt, and the tokenizer has no chat template.
        DataError: the chat template refuses these turns; the template or the tokenizer loses text; or a plain prompt,
            and there is a message from the system.
    """
    if prompt.prompt is not None:
        if chat.system is not None:
            raise DataError(
                "chat.system applies only to chat prompts, and this prompt is plain text. Give it as 'messages'."
            )
        ids = written = token_ids(tokenizer, prompt.prompt)
        if not brings_bos(tokenizer, prompt.prompt):
            ids = token_ids(tokenizer, prompt.prompt, add_special_tokens=True)
            # An EOS that the person wrote stays; one that the tokenizer put behind the text goes.
            closed = ids[-1:] == [tokenizer.eos_token_id] and ids[-len(written) - 1 : -1] == written
            if closed and len(ids) > 1 and not has_encoder(tokenizer):
                ids = ids[:-1]
        check_tokens(tokenizer, prompt.prompt, written, [prompt.prompt])
    else:
        use = tool_use_of(prompt.metadata)
        messages, tools = (use.messages, use.tools) if use else (prompt.messages, [])
        text = templated(tokenizer, messages, chat, tools, add_generation_prompt=True)
        if use:
            use.check_rendered(unmarked(text), tokenizer.name_or_path)
        ids, turns = token_ids(tokenizer, text), chat.turns(messages)
        check_messages(tokenizer, turns, unmarked(text))
        check_tokens(tokenizer, text, ids, [turn["content"] for turn in turns])
    return np.asarray(ids, dtype=np.int32)


def response_token_ids(
    tokenizer: Any, prompt: Prompt, response: str, ended: bool = True, chat: ChatOptions = AS_GIVEN
) -> np.ndarray:
    """Token ids of a given response, as a policy would emit them behind the prompt's: [R] int32, EOS last.

    Chat: what the chat template writes for the answer behind its generation prompt, up to and including the
    token that ends the turn; what the template writes behind that (a line break, say) is dropped. Plain: the
    text as the prompt's continuation, then EOS, or the template's end of a turn if the prompt has one. An ending token
    that the text itself ends with is not doubled. A response that has not `ended` was cut by the sampler: the policy
    emitted no ending token, so it is left out.

    Raises:
        NoPlaceError: of the template.
        ModelError: no chat template for a chat prompt, no EOS, or a tokenizer or template that cannot
            continue a text exactly.
        DataError: the response holds the ending token before its end, where no policy could go on; or the
            chat template refuses these turns.
    """
    eos_id, closing = tokenizer.eos_token_id, turn_end(tokenizer).token
    if prompt.prompt is not None and closing not in prompt.prompt:
        closing = ""
    text, end = response, ""
    endings = [each for each in (tokenizer.eos_token, closing) if each]
    # Templates write a line break behind the token.
    while ending := next((each for each in endings if text.rstrip().endswith(each)), ""):
        text = text.rstrip().removesuffix(ending)
    if prompt.prompt is not None and has_encoder(tokenizer):
        ids = _target_ids(tokenizer, prompt.prompt, text)
        return np.asarray(ids if ended else ids[:-1], dtype=np.int32)
    if prompt.prompt is None:
        text, end = _chat_answer(tokenizer, prompt, text, chat)
    else:
        text, end = _behind_text(tokenizer, prompt.prompt, text, chat), closing
    ids = continuation_ids(tokenizer, text + end)
    if not end:
        if eos_id is None:
            raise ModelError(
                f"The tokenizer of {tokenizer.name_or_path} has no EOS token to end a response with."
            )
        ids = [*ids, eos_id]
    if {ids[-1], eos_id}.intersection(ids[:-1]):
        raise DataError("The response contains an end-of-response token before its end.")
    return np.asarray(ids if ended else ids[:-1], dtype=np.int32)


def _target_ids(tokenizer: Any, prompt: str, response: str) -> list[int]:
    """An encoder-decoder's labels, EOS last. A prompt with sentinels, such as T5's <extra_id_0>, gets them back."""
    text = response if has_control_token(tokenizer, prompt) else spaced(tokenizer, response)
    ids = list(tokenizer(text_target=text, verbose=False)["input_ids"])
    return ids if ids[-1:] == [tokenizer.eos_token_id] else [*ids, tokenizer.eos_token_id]


def in_policy_format(
    tokenizer: Any, prompt: Prompt, response: str, call_format: CallFormat, chat: ChatOptions = AS_GIVEN
) -> str:
    """Another model's response, with its tool calls as this tokenizer's template writes them.

    A response without a valid call stays as it is, and so does every response to a prompt without tools.

    Raises:
        ModelError, DataError: as `answer_text`.
    """
    use = tool_use_of(prompt.metadata)
    if use is None or call_format == call_format_of(tokenizer):
        return response
    if (message := use.reply(response, call_format)) is None:
        return response
    return unmarked(answer_text(tokenizer, use.messages, message, chat, use.tools)[0])


def _chat_answer(tokenizer: Any, prompt: Prompt, response: str, chat: ChatOptions) -> tuple[str, str]:
    """`answer_text` of a response. Its tool calls go through the template, whose markers may be special tokens."""
    message: Turn = {"role": "assistant", "content": response}
    if (use := tool_use_of(prompt.metadata)) is None:
        return answer_text(tokenizer, prompt.messages, message, chat)
    call_format = "hermes" if response == prompt.target else call_format_of(tokenizer)
    with_calls = use.reply(response, call_format) if call_format else None
    return answer_text(tokenizer, use.messages, with_calls or message, chat, use.tools)


def compared_token_ids(
    tokenizer: Any, prompt: Prompt, response: str, ended: bool = True, chat: ChatOptions = AS_GIVEN
) -> np.ndarray:
    """The same for a response that nothing is learned from, so that only its text and length count: [R] int32.

    Where the template has no place for it, it stands there alone, behind thoughts that are closed at once if the prompt
    has opened them.

    Raises:
        ModelError, DataError: as `response_token_ids`.
    """
    try:
        return response_token_ids(tokenizer, prompt, response, ended, chat)
    except NoPlaceError:
        asked = templated(tokenizer, prompt.messages, chat, add_generation_prompt=True)
    opened, _ = opened_by(asked, chat.thoughts)
    text = as_text(tokenizer, response.removesuffix(tokenizer.eos_token or ""))
    ids = continuation_ids(tokenizer, text if opened is None else f"{opened.closed}\n\n{text}")
    return np.asarray([*ids, tokenizer.eos_token_id] if ended else ids, dtype=np.int32)


def answer_text(
    tokenizer: Any,
    turns: Sequence[Turn],
    answer: Turn,
    chat: ChatOptions = AS_GIVEN,
    tools: Sequence[Mapping[str, Any]] = (),
) -> tuple[str, str]:
    """What a chat template writes for an answer: its text, and the special token that ends the turn ("": none).

    A template may trim the answer, or write something before it, such as an empty passage of thought. What it
    writes behind every answer is learnt from a known one. An answer that begins with thoughts stands as it is, since a
    template would write them in another way; only what it says beside them, such as calls of tools, is left to it.

    Raises:
        ModelError: no chat template.
        NoPlaceError: of the template.
        DataError: the chat template refuses these turns, or closes this one in another way than others.
    """
    before = templated(tokenizer, turns, chat, tools, add_generation_prompt=True)
    probe = {"role": "assistant", "content": _PROBE}

    def with_answer(answer: Turn) -> str:
        try:
            return templated(tokenizer, (*turns, answer), chat, tools)
        except DroppedMessageError as error:
            raise NoPlaceError(str(error)) from error

    probed = with_answer(probe)
    if not probed.startswith(before) and (shorter := _same_opening(tokenizer, before, chat, tools)):
        # The template rewrites the prompt once it is answered, as Mistral's does with the system message.
        turns, chat = (_QUESTION,), chat.model_copy(update={"system": None})
        before, probed = shorter, with_answer(probe)

    def behind(whole: str) -> str:
        if not whole.startswith(before):
            raise NoPlaceError(
                f"The chat template of {tokenizer.name_or_path} starts an assistant turn differently from its "
                "generation prompt, so a dataset response cannot follow that prompt. Use responses that begin "
                "with a reasoning trace, or a model whose template does not open one."
            )
        return whole[len(before) :]

    if begins_with_thoughts(answer["content"], chat.thoughts) and not answer.get("tool_calls"):
        _, found, tail = probed.rpartition(_PROBE)
        said = answer_as_text(tokenizer, answer["content"], chat.thoughts)
        written = _continued(opened_by(before, chat.thoughts)[1], said) + tail
    else:
        head, found, tail = behind(probed).partition(_PROBE)
        written = behind(with_answer(answer))
        if head == " " and written.startswith("  ") and not written.startswith("   "):
            written = written[1:]  # a sampled response has the template's space already
        said = answer_as_text(tokenizer, answer["content"], chat.thoughts).strip()
        calls = answer.get("tool_calls")  # beside which a template may leave out the text
        if said not in written and not calls:
            raise NoPlaceError(
                f"The chat template of {tokenizer.name_or_path} does not render this response unchanged: it "
                "treats a part as a reasoning trace, or modifies the text."
            )
    if not found or not written.endswith(tail):
        raise DataError("The chat template ends this response differently from other responses.")
    text, token = written[: len(written) - len(tail)], closing_token(tokenizer, tail)
    return (text + tail[: tail.index(token)], token) if token else (text, "")


def _same_opening(tokenizer: Any, prompt: str, chat: ChatOptions, tools: Sequence[Mapping[str, Any]]) -> str:
    """A prompt of one question, if the answer is opened there as it is in `prompt`; else ""."""
    try:
        without_system = chat.model_copy(update={"system": None})
        shorter = templated(tokenizer, (_QUESTION,), without_system, tools, add_generation_prompt=True)
    except DataError:
        return ""
    _, found, opening = shorter.rpartition(_QUESTION["content"])
    return shorter if found and prompt.endswith(opening) else ""


def why_no_place(tokenizer: Any, chat: ChatOptions = AS_GIVEN) -> NoPlaceError | None:
    """What a chat template does with answers that have no thoughts, if it has no place for them."""
    question, answer = ({"role": role, "content": _PROBE} for role in ("user", "assistant"))
    try:
        answer_text(tokenizer, (question,), answer, chat)
    except NoPlaceError as error:
        return error
    except DataError:
        pass  # it asks for other turns
    return None


def _continued(said: str, response: str) -> str:
    """What is left of a response whose beginning, but for blank space, a prompt has said already."""
    marker = said.rstrip()
    return response.lstrip()[len(marker) :].removeprefix(said[len(marker) :]) if said else response


@dataclass(frozen=True)
class Fit:
    """Whether a group's longest sequence fits a model's context; true where it does.

    Attributes:
        num_prompt_tokens: the prompt's.
        longest_response: tokens of the longest response, EOS included.
        max_model_len: the context, prompt and response together.
    """

    num_prompt_tokens: int
    longest_response: int
    max_model_len: int

    def __bool__(self) -> bool:
        return self.num_prompt_tokens + self.longest_response <= self.max_model_len

    @property
    def detail(self) -> str:
        """The lengths in words, for a `Failure`."""
        verdict = "fit into" if self else "exceed"
        return (
            f"{self.num_prompt_tokens} prompt tokens + {self.longest_response} of the longest response {verdict} "
            f"the context length of {self.max_model_len}"
        )


def fit(prompt_ids: np.ndarray, responses_ids: Sequence[np.ndarray], max_model_len: int) -> Fit:
    """Whether a prompt with each of its responses fits. Nothing is cut: a cut response would lose its EOS.

    Args:
        prompt_ids: [P] int32.
        responses_ids: n arrays [R_i] int32.
        max_model_len: in tokens.
    """
    return Fit(len(prompt_ids), max((len(ids) for ids in responses_ids), default=0), max_model_len)


def brings_bos(tokenizer: Any, text: str) -> bool:
    """Whether a text begins with the tokenizer's BOS, so that the tokenizer must not write another."""
    return bool(tokenizer.bos_token) and text.startswith(tokenizer.bos_token)


def conversation_text(tokenizer: Any, prompt: Prompt, response: str) -> str:
    """The whole exchange as a reward model reads it: chat template where there is one, else prompt + response.

    Args:
        tokenizer: of the reward model; a plain prompt needs none.
        prompt: what was asked.
        response: what was said.

    Raises:
        DataError: the chat template refuses these turns.
    """
    if prompt.prompt is not None:
        return prompt.prompt + response
    return unmarked(_conversation(tokenizer, prompt, response))


def conversation_token_ids(tokenizer: Any, prompt: Prompt, responses: Sequence[str]) -> list[list[int]]:
    """Token ids of `conversation_text` for each response, with a BOS and an EOS where the tokenizer writes them.

    Raises:
        DataError: the chat template refuses these turns.
    """
    texts = [_conversation(tokenizer, prompt, response) for response in responses]
    # A chat template writes its own special tokens.
    templated = prompt.prompt is None and tokenizer.chat_template is not None
    complete = templated or brings_bos(tokenizer, texts[0])
    return token_ids_of_all(tokenizer, texts, add_special_tokens=not complete)


def _conversation(tokenizer: Any, prompt: Prompt, response: str) -> str:
    if prompt.prompt is not None:
        return prompt.prompt + _behind_text(tokenizer, prompt.prompt, response, AS_GIVEN)
    if tokenizer.chat_template is None:
        return as_text(tokenizer, f"{prompt.text}\nassistant: {response}")
    return templated(tokenizer, (*prompt.messages, {"role": "assistant", "content": response}))


def _behind_text(tokenizer: Any, prompt: str, response: str, chat: ChatOptions) -> str:
    """An answer behind a plain prompt: text up to its EOS, unless the prompt has special tokens of its own."""
    if has_control_token(tokenizer, prompt):
        return response
    text = response.removesuffix(tokenizer.eos_token or "")
    return answer_as_text(tokenizer, text, chat.thoughts) + response[len(text) :]


def templated(
    tokenizer: Any,
    turns: Sequence[Turn],
    chat: ChatOptions = AS_GIVEN,
    tools: Sequence[Mapping[str, Any]] = (),
    add_generation_prompt: bool = False,
) -> str:
    """The turns as the chat template writes them; what looks like a special token in them is marked.

    Args:
        tokenizer: of the model that reads them.
        turns: what was said.
        chat: what stands before them, and the template's settings.
        tools: functions that the assistant may call, as JSON schemas.
        add_generation_prompt: end where the assistant's next answer begins.

    Raises:
        ModelError: there is no chat template.
        DataError: it refuses these turns, or leaves one out.
    """
    if tokenizer.chat_template is None:
        raise ModelError(
            f"The tokenizer of {tokenizer.name_or_path} has no chat template, and the prompts are chat "
            "messages. Use plain 'prompt' strings, or a model with a chat template."
        )
    settings = chat.template_kwargs | ({"tools": _as_text(tokenizer, list(tools))} if tools else {})
    said = [_turn_as_text(tokenizer, turn, chat.thoughts) for turn in chat.turns(turns)]
    return render(tokenizer, said, settings, add_generation_prompt)


def _turn_as_text(tokenizer: Any, turn: Turn, thoughts: Sequence[Markers]) -> dict[str, Any]:
    """`as_text` of every text in a turn, at any depth: calls of tools have arguments."""
    said = {key: _as_text(tokenizer, value) for key, value in turn.items()}
    if turn["role"] == "assistant" and isinstance(content := turn.get("content"), str):
        said["content"] = answer_as_text(tokenizer, content, thoughts)
    return said


def _as_text(tokenizer: Any, value: Any) -> Any:
    if isinstance(value, str):
        return as_text(tokenizer, value)
    if isinstance(value, dict):
        return {key: _as_text(tokenizer, each) for key, each in value.items()}
    return [_as_text(tokenizer, each) for each in value] if isinstance(value, list) else value
