"""The interface of a sampling engine. Row in: a prompt's token ids. Row out: n candidates.

An engine is built on the driver (cheap: no heavy import, no model), travels to its worker, and loads there in
`setup`. `generate` is a coroutine: the caller keeps many prompts in flight, so the engine never drains. Every
engine calls `check_length` before a request: does the prompt leave room for the response?

An `EndpointEngine` has a tokenizer that nobody here knows. It takes messages and returns text.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Annotated, Any, Protocol

import numpy as np
from pydantic import BeforeValidator, Field, model_validator

from rayflow.core.options import KindOptions, Options, declared, setting
from rayflow.core.registry import resolve
from rayflow.endpoints.estimate import Calls
from rayflow.engines.structured import StructuredOutputs
from rayflow.errors import ConfigError, DataError
from rayflow.models.chat.tool_calls import CallFormat


class SamplingOptions(Options):
    """How responses are drawn. The defaults are the RSO paper's (section 4: temperature 0.7, top_k 40).

    Attributes:
        num_candidates: responses per prompt, drawn as one request.
        temperature: divides the logits; 0 is greedy.
        top_k: keep the k most probable tokens; 0 keeps all.
        top_p: keep the smallest set of tokens with this probability mass.
        max_tokens: length limit of a response, EOS included.
        min_tokens: EOS is suppressed until a response has this many tokens. It cannot be combined with `stop`.
        min_p: drop tokens less probable than this share of the most probable one's probability; 0 drops none.
        repetition_penalty: divides the logits of tokens that the prompt or the response has had, if they are positive,
            and multiplies them otherwise; 1 changes nothing.
        stop: texts that end a response where one appears, as its EOS does. Its tokens stay, for the policy has said
            them and learns from them; the response's text ends before it.
        structured_outputs: constrain every response to some choices, a JSON Schema or a regular expression.
    """

    num_candidates: int = Field(default=64, gt=0)
    temperature: float = Field(default=0.7, ge=0)
    top_k: int = Field(default=40, ge=0)
    top_p: float = Field(default=1.0, gt=0, le=1)
    max_tokens: int = Field(default=128, gt=0)
    min_tokens: int = Field(default=0, ge=0)
    min_p: float = Field(default=0.0, ge=0, le=1)
    repetition_penalty: float = Field(default=1.0, gt=0)
    stop: Annotated[
        tuple[Annotated[str, Field(min_length=1)], ...],
        BeforeValidator(lambda value: (value,) if isinstance(value, str) else value),
    ] = ()
    structured_outputs: StructuredOutputs | None = None

    @model_validator(mode="after")
    def _can_reach_min_tokens(self) -> SamplingOptions:
        if self.min_tokens >= self.max_tokens:
            raise ValueError(
                f"min_tokens ({self.min_tokens}) leaves no room for EOS: set it below max_tokens ({self.max_tokens})"
            )
        if self.min_tokens and self.stop:
            raise ValueError("a stop string can end a response before min_tokens: remove one of the two")
        if self.structured_outputs and (self.min_tokens or self.stop):
            raise ValueError("structured_outputs decides where a response ends: remove min_tokens and stop")
        return self

    @property
    def longest_response(self) -> int:
        """The highest `max_tokens` of a candidate."""
        return self.max_tokens

    def with_stop(self, stop: Sequence[str]) -> SamplingOptions:
        """These options with further stop strings."""
        return self.model_copy(update={"stop": (*self.stop, *stop)}) if stop else self


@dataclass(frozen=True)
class Generation:
    """n candidates of one prompt (see `rows.Candidates` for the fields' meaning and dtypes).

    `logprobs` are of the untempered, untruncated policy: what DPO-style losses call log pi(y|x).
    `token_logprobs` are their terms, one for each token id; see `EngineNeeds`.
    """

    responses: tuple[str, ...]
    token_ids: tuple[np.ndarray, ...]
    logprobs: np.ndarray
    finish_reasons: tuple[str, ...]
    token_logprobs: tuple[np.ndarray, ...] = ()


class Engine(Protocol):
    """What every engine offers. `Config` is its settings; `model` is a local folder or a hub id.

    It may declare more: see `EngineNeeds`.
    """

    Config: type[KindOptions]

    def __init__(self, options: KindOptions) -> None: ...

    def setup(self, model: str) -> None:
        """Load the model and its tokenizer.

        Raises:
            ModelError: the model cannot be used.
            MissingPackageError: the engine's package is not installed.
        """

    @property
    def tokenizer(self) -> Any:
        """The model's tokenizer (after `setup`)."""

    @property
    def max_model_len(self) -> int:
        """Longest sequence, prompt and response together, in tokens (after `setup`)."""

    async def generate(
        self, prompt_token_ids: np.ndarray, sampling: SamplingOptions, seed: int
    ) -> Generation:
        """n candidates for one prompt [P] int32.

        Args:
            seed: row seed; candidate i may use seed + i (see `seeds.SEED_SPACING`).

        Raises:
            EngineDeadError: the engine is dead; the worker must be replaced.
        """

    def close(self) -> None:
        """Free the model; safe to call twice."""


@dataclass(frozen=True, kw_only=True)
class TextRequest:
    """What an endpoint is asked about one prompt.

    Attributes:
        messages: of a chat, in OpenAI's form; none for a plain prompt.
        prompt: a plain prompt; "" for a chat.
        tools: the functions that the model may call, as JSON schemas.
        parameters: the sampling parameters that the user has set. The server's defaults hold for the others.
        seed: candidate i may use seed + i.
    """

    messages: Sequence[Mapping[str, Any]] = ()
    prompt: str = ""
    tools: Sequence[Mapping[str, Any]] = ()
    num_candidates: int
    max_tokens: int
    parameters: Mapping[str, Any]
    seed: int


@dataclass(frozen=True, kw_only=True)
class TextResponse:
    """One response in no model's tokens or markers.

    Attributes:
        text: the answer, with its tool calls.
        thoughts: the reasoning before it, without markers.
        call_format: in which the text has its tool calls.
        truncated: whether it reached `max_tokens`.
        model: who wrote it, as the server calls the model.
        missing: why there is no response, such as "filtered"; "" if there is one.
        parameters: the settings of its request, as they were sent.
    """

    text: str
    thoughts: str = ""
    call_format: CallFormat = "hermes"
    truncated: bool = False
    model: str = ""
    missing: str = ""
    parameters: Mapping[str, Any] | None = None


class EndpointEngine(Protocol):
    """A model that a server runs. Its class has `endpoint = True`, and its `Config` has the setting `model`."""

    Config: type[KindOptions]
    endpoint: bool

    def __init__(self, options: KindOptions) -> None: ...

    def setup(self, source: str) -> None:
        """Get ready without sending a request. `source` is the name under which its costs are recorded."""

    async def complete(self, request: TextRequest) -> Sequence[TextResponse]:
        """As many responses as were asked for.

        Raises:
            DataError: the server refuses this prompt.
            StageError: the server cannot be used, or the budget is spent.
        """

    def planned_calls(self, request: TextRequest, source: str) -> Sequence[Calls]:
        """What `complete` would cost at most, for the dry run. It needs no `setup`."""

    def close(self) -> None:
        """End its connections; safe to call twice."""


@dataclass(frozen=True)
class EngineNeeds:
    """What an engine declares by its attributes and settings; the defaults hold for one that declares nothing.

    Attributes:
        optional_logprobs: `generate` takes one more argument, `logprobs`. If that is False, nobody reads the
            log-probabilities, and an engine for which they cost something may give NaN.
        reports_token_logprobs: a class attribute: with `logprobs`, it returns `Generation.token_logprobs`.
        local_weights: a class attribute: `model` names weights that can be read here. Otherwise it is only a name, and
            no file of it is checked, fingerprinted or counted in a memory estimate.
        next_token_logprobs: an optional coroutine method. For s sequences of token ids and t token ids it returns
            [s, t] float64, each token's log-probability of coming next. Shared prefixes are computed once.
        stay_resident: an optional method, called before `setup`. Only an engine that has it gets the next two calls.
        load_model: an optional coroutine method. It takes another model, as `setup` does, into the running engine and
            wakes it. False means that the engine cannot: it is then closed, and a new one is started.
        sleep: an optional coroutine method. It frees the engine's GPU memory until `load_model`; False if it cannot.
        structured_outputs: a class attribute: it applies `SamplingOptions.structured_outputs`.
        endpoint: a class attribute: it is an `EndpointEngine`.
        model: an endpoint's model.
        api: of an endpoint: "chat" takes messages, "completions" plain text; None takes both.
        num_concurrent: requests that one worker of an endpoint sends at the same time.
        tensor_parallel_size: GPUs of one engine; None without this setting.
        gpu_memory_utilization: the fraction of each GPU's memory that it reserves; None without this setting.
        kv_cache_gib: the configured size of its key-value cache.
        max_model_len: the configured limit of a sequence, in tokens.
        dtype: of its weights.
    """

    optional_logprobs: bool = False
    reports_token_logprobs: bool = False
    local_weights: bool = True
    next_token_logprobs: Callable[[Sequence[np.ndarray], Sequence[int]], Awaitable[np.ndarray]] | None = None
    stay_resident: Callable[[], None] | None = None
    load_model: Callable[[str], Awaitable[bool]] | None = None
    sleep: Callable[[], Awaitable[bool]] | None = None
    structured_outputs: bool = False
    endpoint: bool = False
    model: str = setting("")
    api: str | None = setting(None)
    num_concurrent: int = setting(8)
    tensor_parallel_size: int | None = setting(None)
    gpu_memory_utilization: float | None = setting(None)
    kv_cache_gib: float | None = setting(None)
    max_model_len: int | None = setting(None)
    dtype: str = setting("bfloat16")


def engine_needs(options: KindOptions, engine: Engine | type[Engine] | None = None) -> EngineNeeds:
    """What an engine declares; without `engine`, only what its settings say."""
    needs = declared(EngineNeeds, engine, options)
    needs = replace(needs, endpoint=needs.endpoint is True, dtype=needs.dtype or "bfloat16")
    return needs if needs.stay_resident else replace(needs, load_model=None, sleep=None)


def is_endpoint(options: KindOptions) -> bool:
    """Whether these are the settings of an `EndpointEngine`."""
    try:
        return engine_needs(options, resolve("engine", options.kind)).endpoint
    except ConfigError:  # a reward that is its own engine: see `engine_within`
        return False


def endpoint_model(options: KindOptions) -> str:
    """The name under which the server knows an endpoint's model."""
    return engine_needs(options).model or options.kind


def engine_within(options: KindOptions | None) -> KindOptions | None:
    """The settings of the engine that a reward or a judge runs on: its options' `engine`, if they have one."""
    engine = getattr(options, "engine", None)
    return engine if isinstance(engine, KindOptions) else None


def before_stop(text: str, stop: Sequence[str]) -> str:
    """A response's text without the stop string that ended it, and what its last token has behind that."""
    ends = [place for each in stop if (place := text.find(each)) >= 0]
    return text[: min(ends)] if ends else text


def check_length(num_prompt_tokens: int, sampling: SamplingOptions, max_model_len: int) -> None:
    """Refuse a prompt whose longest response would not fit.

    Sampling it anyway would cut its responses below max_tokens without a word, and a reward would then
    judge the cut, not the policy.

    Raises:
        DataError: empty prompt, or prompt + max_tokens > max_model_len. Concerns this prompt only.
    """
    if num_prompt_tokens == 0:
        raise DataError("The prompt is empty: it has no tokens to continue from.")
    if num_prompt_tokens + sampling.max_tokens > max_model_len:
        raise DataError(
            f"The prompt is too long: {num_prompt_tokens} tokens + max_tokens {sampling.max_tokens} exceed "
            f"the model's {max_model_len}. Shorten the prompt, lower max_tokens, or raise the engine's "
            "max_model_len if the model allows more."
        )
