"""A request to an OpenAI-compatible server, and its answers as they are read from the response."""

from __future__ import annotations

import json
import math
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from typing import Any

from rayflow.endpoints.estimate import estimate_tokens
from rayflow.endpoints.options import EndpointOptions, Price
from rayflow.endpoints.usage import Usage
from rayflow.runtime.http_client import Body

SEEDS = 1 << 31
"""Servers take seeds of 31 bits."""
_INPUT_COUNTS = ("prompt_tokens", "cache_read_input_tokens", "cache_creation_input_tokens")
_SMALLEST_CONTEXT = 128
"""A lower count of tokens is a placeholder, or leaves out cached ones."""
FILTERED, BROKEN = "content_filter", "error"
"""Values of `finish_reason`."""
_FINISH_REASONS = {
    **dict.fromkeys(("max_tokens", "max_output_tokens", "model_length"), "length"),
    **dict.fromkeys(("end_turn", "eos", "eos_token", "stop_sequence"), "stop"),
    **dict.fromkeys(("refusal", "safety", "recitation", "prohibited_content"), FILTERED),
    **dict.fromkeys(("abort", "insufficient_system_resource"), BROKEN),
    "tool_use": "tool_calls",
}
"""Providers' own words, and OpenAI's for them."""
_INPUT_KEYS = ("messages", "prompt", "tools")
_TEMPLATE_TOKENS, _TURN_TOKENS = 64, 8
"""Allowance for what a chat template adds, such as a default system message."""


@dataclass(frozen=True, kw_only=True)
class Request:
    """What to ask for. The client may split it into several HTTP requests.

    Attributes:
        messages: the conversation, for `api: chat`.
        prompt: the text to continue, for `api: completions`; without `messages`, a chat's only user turn.
        tools: in OpenAI's form.
        n: answers.
        seed: answer i is drawn with seed + i, if the server honours seeds.
        max_tokens: the limit of each answer.
        parameters: such as temperature, sent as given; None is left out.
        top_logprobs: how many of the likeliest tokens to return at each position; 0 for none.
    """

    messages: Sequence[Mapping[str, Any]] = ()
    prompt: str = ""
    tools: Sequence[Mapping[str, Any]] = ()
    n: int = 1
    seed: int
    max_tokens: int
    parameters: Mapping[str, Any] = field(default_factory=dict)
    top_logprobs: int = 0


@dataclass(frozen=True)
class TokenLogprobs:
    """One generated token, with the likeliest tokens at its position as (text, logprob)."""

    token: str
    logprob: float
    top: tuple[tuple[str, float], ...] = ()


@dataclass(frozen=True)
class Answer:
    """One sampled answer.

    Attributes:
        finish_reason: "stop", "length", "tool_calls", "content_filter", "error", or what else the server says.
        model: the name that the server returned.
        reasoning: where the server returns it apart from `text`.
        tool_calls: in OpenAI's form.
        logprobs: None if they were not asked for, or the server refuses or ignores them.
        token_ids: if the server returns them (vLLM's `return_token_ids`).
        parameters: the request as it was sent, without its input.
        usage: this answer's share of its HTTP request.
    """

    text: str
    finish_reason: str = "stop"
    model: str = ""
    reasoning: str = ""
    tool_calls: tuple[dict[str, Any], ...] = ()
    logprobs: tuple[TokenLogprobs, ...] | None = None
    token_ids: tuple[int, ...] | None = None
    parameters: dict[str, Any] = field(default_factory=dict)
    usage: Usage = Usage()

    @property
    def missing(self) -> str:
        """Why this is no answer: "filtered", "error" or "empty"; "" if it is one."""
        if self.finish_reason in (FILTERED, BROKEN):
            return "filtered" if self.finish_reason == FILTERED else "error"
        return "" if self.text.strip() or self.tool_calls else "empty"

    def to_json(self) -> dict[str, Any]:
        """For storage."""
        return asdict(self)

    @classmethod
    def from_json(cls, data: Mapping[str, Any]) -> Answer:
        """The inverse of `to_json`."""
        logprobs, ids = data["logprobs"], data["token_ids"]
        if logprobs is not None:
            logprobs = tuple(
                TokenLogprobs(each["token"], each["logprob"], tuple(map(tuple, each["top"])))
                for each in logprobs
            )
        typed = {
            "tool_calls": tuple(data["tool_calls"]),
            "logprobs": logprobs,
            "token_ids": None if ids is None else tuple(ids),
            "usage": Usage(**data["usage"]),
        }
        return cls(**{**data, **typed})


def request_body(options: EndpointOptions, request: Request) -> Body:
    """The JSON body of a request. `n` is left out where it is 1, since some models refuse even that."""
    body: Body = {"model": options.model}
    if options.api == "chat":
        body["messages"] = [*map(dict, request.messages)] or [{"role": "user", "content": request.prompt}]
        body["tools"] = [*map(dict, request.tools)] or None
        if request.top_logprobs:
            body |= {"logprobs": True, "top_logprobs": request.top_logprobs}
    else:
        body |= {"prompt": request.prompt, "logprobs": request.top_logprobs or None}
    body |= {"n": request.n if request.n > 1 else None, "seed": request.seed % SEEDS}
    body |= {**request.parameters, "max_tokens": request.max_tokens}
    if "max_completion_tokens" in options.extra:
        del body["max_tokens"]
    return {key: value for key, value in (body | options.extra).items() if value is not None}


def token_bounds(body: Body, default_max_tokens: int) -> tuple[int, int]:
    """The most prompt and completion tokens that a request can take: no token is shorter than a byte."""
    turns = len(body.get("messages", ()))
    prompt = len(_input_text(body).encode(errors="replace")) + _TEMPLATE_TOKENS + _TURN_TOKENS * turns
    limit = body.get("max_completion_tokens") or body.get("max_tokens")
    return prompt, (limit if isinstance(limit, int) else default_max_tokens) * body.get("n", 1)


def _input_text(body: Body) -> str:
    parts = [body.get("prompt", ""), body.get("tools", "")]
    parts += [value for turn in body.get("messages", ()) for key, value in turn.items() if key != "role"]
    return "".join(part if isinstance(part, str) else json.dumps(part, ensure_ascii=False) for part in parts)


class MalformedError(ValueError):
    """A response has no choices that can be read. The message completes "the server gave ..."."""


def read_answers(content: Any, body: Body) -> list[Answer]:
    """The answers of a response, at least one, without their usage.

    Raises:
        MalformedError: what is wrong with it.
    """
    parameters = {key: value for key, value in body.items() if key not in _INPUT_KEYS}
    try:
        model = _text(str(content.get("model") or ""))
        answers = [_answer(choice, "messages" in body) for choice in content["choices"]]
    except (KeyError, TypeError, AttributeError) as error:
        raise MalformedError("no 'choices' with texts") from error
    if not answers:
        raise MalformedError("no answer")
    return [replace(answer, model=model, parameters=parameters) for answer in answers]


def _answer(choice: Mapping[str, Any], chat: bool) -> Answer:
    end = _text(str(choice.get("finish_reason") or "stop")).lower()
    end = BROKEN if choice.get("error") else _FINISH_REASONS.get(end, end)
    if choice.get("message" if chat else "text") is None and end in ("length", FILTERED, BROKEN):
        return Answer("", end)
    message = choice["message"] if chat else {"content": choice["text"]}
    content = message.get("content")
    reasoning = message.get("reasoning_content") or message.get("reasoning")
    if isinstance(content, list):
        reasoning = reasoning or _joined(content, "thinking")
        content = _joined(content, "text")
    if message.get("refusal") and not content:
        end = FILTERED
    ids = choice.get("token_ids")
    return Answer(
        text=_text(content),
        finish_reason=end,
        reasoning=_text(reasoning) if isinstance(reasoning, str) else "",
        tool_calls=tuple(each for each in message.get("tool_calls") or () if isinstance(each, dict)),
        logprobs=_logprobs(choice.get("logprobs")),
        token_ids=tuple(ids) if isinstance(ids, list) and all(type(each) is int for each in ids) else None,
    )


def _joined(parts: Sequence[Mapping[str, Any]], kind: str) -> str:
    """The parts of one type. Mistral's reasoning is itself a list of text parts."""
    values = [part.get(kind) or "" for part in parts if part.get("type") == kind]
    return "".join(_joined(value, "text") if isinstance(value, list) else value for value in values)


def _text(value: Any) -> str:
    """JSON can hold half a surrogate pair, which Parquet and tokenizers refuse."""
    if not isinstance(value, str | None):
        raise MalformedError("no answer")
    return (value or "").encode(errors="replace").decode()


def _logprobs(given: Any) -> tuple[TokenLogprobs, ...] | None:
    """The chat API's form or the completions API's; None for anything else."""
    try:
        if given.get("content"):
            positions = [
                (each["token"], each["logprob"], [(t["token"], t["logprob"]) for t in each["top_logprobs"]])
                for each in (
                    {**each, "top_logprobs": each.get("top_logprobs") or ()} for each in given["content"]
                )
            ]
        else:
            tops = given.get("top_logprobs") or [None] * len(given["tokens"])
            columns = zip(given["tokens"], given["token_logprobs"], tops, strict=True)
            positions = [(token, logprob, list((top or {}).items())) for token, logprob, top in columns]
        found = tuple(
            TokenLogprobs(_text(token), _log(own), tuple((_text(text), _log(value)) for text, value in top))
            for token, own, top in positions
        )
    except (KeyError, TypeError, AttributeError, ValueError):
        return None
    return found or None


def _log(value: Any) -> float:
    """JSON has no infinity, so some servers send null for a probability of 0."""
    return -math.inf if value is None else float(value)


def read_usage(content: Any, body: Body, answers: Sequence[Answer], price: Price | None) -> Usage:
    """What a response says that it took; estimated from the texts where it says nothing."""
    given = content.get("usage") if isinstance(content, dict) else None
    prompt = _count(given, "prompt_tokens") or _count(given, "input_tokens")
    completion = _count(given, "completion_tokens") or _count(given, "output_tokens")
    is_estimated = not prompt
    if is_estimated:
        prompt = estimate_tokens(_input_text(body))
        written = (each.text + each.reasoning + "".join(map(json.dumps, each.tool_calls)) for each in answers)
        completion = completion or sum(map(estimate_tokens, written))
    else:  # Gemini and xAI bill reasoning, and count it only in the total
        completion = max(completion, _count(given, "total_tokens") - prompt)
    cached = _count(given, "prompt_tokens_details", "cached_tokens") or _count(
        given, "prompt_cache_hit_tokens"
    )
    cached = min(cached, prompt)
    return Usage(
        requests=1,
        prompt_tokens=prompt,
        completion_tokens=completion,
        cached_tokens=cached,
        reasoning_tokens=_count(given, "completion_tokens_details", "reasoning_tokens"),
        cost=price.of(prompt, completion, cached) if price else 0.0,
        unpriced_requests=int(price is None),
        estimated_requests=int(is_estimated),
    )


def truncation(content: Any, body: Body) -> str:
    """How a response shows that the server has dropped a part of the input; "" if it does not."""
    usage = content.get("usage") if isinstance(content, dict) else None
    read = sum(_count(usage, key) for key in _INPUT_COUNTS)
    # Templates may drop the reasoning of earlier turns.
    given = (turn.get("content") for turn in body.get("messages", ()) if turn.get("role") != "assistant")
    num_words = sum(len(text.split()) for text in (body.get("prompt"), *given) if isinstance(text, str))
    # Ollama keeps exactly as many tokens as its context has, which is a power of two unless it was set otherwise.
    is_full = (
        read >= _SMALLEST_CONTEXT
        and read.bit_count() == 1
        and content.get("system_fingerprint") == "fp_ollama"
    )
    if not is_full and not _SMALLEST_CONTEXT <= read < num_words:
        return ""
    return (
        f"truncated an input of {num_words:,} words to {read:,} tokens. Raise the server's context length; Ollama "
        "reads it from OLLAMA_CONTEXT_LENGTH"
    )


def _count(value: Any, *keys: str) -> int:
    for key in keys:
        value = value.get(key) if isinstance(value, dict) else None
    return int(value) if isinstance(value, int | float) and 0 <= value < 1e15 else 0
