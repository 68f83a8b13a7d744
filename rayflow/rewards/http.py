"""A reward that another process serves over HTTP, batched, with retries.

Row in: a prompt with its responses. Row out: one number per response, from requests of the form

    POST <url>   {"items": [{"prompt": "..", "messages": [..], "response": "..", "target": null}, ..]}
    200          {"rewards": [0.25, ..]}      one finite number per item, in the order of the items

`prompt` is the plain text, or the chat turns as "role: content" lines; `messages` are the chat turns, empty for a
plain prompt; `target` is null where the data has none. A server ignores the keys it does not need. Servers of other
projects are asked in their own way (`protocols`).
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from typing import Any, ClassVar

import numpy as np
from pydantic import Field, model_validator

from rayflow.core.rows import Prompt
from rayflow.core.stats import as_float
from rayflow.errors import RewardError
from rayflow.models.resolve import load_tokenizer, resolve_model
from rayflow.rewards.base import PointwiseOptions
from rayflow.rewards.nemo_gym import verified_reward, verify_request
from rayflow.rewards.protocols import PROTOCOLS, Name, Protocol, request, served_texts
from rayflow.runtime.http_client import HttpClient, HttpOptions
from rayflow.runtime.waiting import notify

_PROBE = Prompt(prompt_id="probe", prompt="Hello", messages=(), target="Hello")


class HttpReward:
    """Asks a server; a prompt's responses go in requests of `batch_size`.

    An outage is waited out and then stops the stage; finished shards are kept. An answer that cannot be used
    fails the prompt it was for.
    """

    class Config(HttpOptions, PointwiseOptions):
        """A remote reward server, called over HTTP with batching and retries.

        Attributes:
            batch_size: responses per request; the protocol "nemo_gym" always sends one. For "tei", set 32 unless the
                server was started with more.
            protocol: the server's API. "rayflow" posts {"items": [...]} and expects {"rewards": [...]}. The others
                are the APIs of OpenRLHF, Text Embeddings Inference ("tei"), vLLM and NeMo Gym.
            tokenizer: directory or Hub id of the served model, whose chat template renders chat prompts as text.
                For the protocols "openrlhf", "tei" and "vllm".
            extra: additional fields of every request, such as `model` for a server that hosts several models.
            max_length: the length in tokens at which the server truncates; a longer text fails its row. If unset,
                2,048 for "openrlhf", and no limit for the other protocols. The check is exact only with a
                `tokenizer`.
        """

        HARDWARE: ClassVar[frozenset[str]] = HttpOptions.HARDWARE | {"batch_size"}

        kind: str = "http"
        batch_size: int = Field(default=64, gt=0)
        protocol: Name = "rayflow"
        tokenizer: str | None = None
        extra: dict[str, Any] = {}
        max_length: int | None = Field(default=None, gt=0)

        @model_validator(mode="after")
        def _tokenizer_is_read(self) -> HttpReward.Config:
            if self.tokenizer is not None and self.protocol in ("rayflow", "nemo_gym"):
                raise ValueError(f"protocol {self.protocol} sends prompts unchanged: remove tokenizer")
            if self.max_length is not None and self.protocol in ("rayflow", "nemo_gym"):
                raise ValueError(f"protocol {self.protocol} sends prompts unchanged: remove max_length")
            return self

    waits = True
    models: tuple[str, ...] = ()

    def __init__(self, options: Config) -> None:
        self.options = options
        self.columns: tuple[str, ...] | None = None if options.protocol == "nemo_gym" else ()
        self._client = HttpClient(options, "reward server")
        self._tokenizer: Any = None
        self._warned_of_length = False

    def setup(self) -> None:
        """Look for the token.

        Raises:
            ConfigError: the variable that `token_env` names is not set.
            ModelError: the tokenizer cannot be loaded.
        """
        self._client.setup()
        if self.options.tokenizer is not None:
            self._tokenizer = load_tokenizer(resolve_model(self.options.tokenizer))

    def score(self, prompt: Prompt, responses: Sequence[str]) -> np.ndarray:
        """Rewards of one prompt's candidates: [n] float64.

        Raises:
            RewardError: the server's answer cannot be used.
            StageError: the server does not answer, or refuses every request of this kind.
            ConfigError: see `protocols.request`.
        """
        if self.options.protocol == "nemo_gym":
            rewards = {
                text: self._verify(prompt, text, responses.index(text)) for text in dict.fromkeys(responses)
            }
            return np.array([rewards[text] for text in responses], dtype=np.float64)
        size = self.options.batch_size
        parts = [
            self._ask(prompt, responses[start : start + size]) for start in range(0, len(responses), size)
        ]
        return np.array([reward for part in parts for reward in part], dtype=np.float64)

    def _verify(self, prompt: Prompt, response: str, index: int) -> float:
        answer = self._post(verify_request(prompt, response), verify_request(_PROBE, "Hello"))
        return _finite(verified_reward(answer, self._client.excerpt), index, self._client.excerpt)

    def _ask(self, prompt: Prompt, responses: Sequence[str]) -> list[float]:
        body = self._body(prompt, responses)
        self._check_length(prompt, responses)
        answer = self._post(body, self._body(_PROBE, ["Hello"]))
        return _rewards(answer, len(responses), self._protocol, self._client.excerpt)

    def _post(self, body: dict[str, Any], probe: dict[str, Any]) -> Any:
        return self._client.post({**body, **self.options.extra}, {**probe, **self.options.extra})

    def _check_length(self, prompt: Prompt, responses: Sequence[str]) -> None:
        """Fail a row whose texts the server would truncate at the end, where the response is."""
        protocol = self._protocol
        if protocol is None or (limit := self.options.max_length or protocol.max_length) is None:
            return
        for text in served_texts(protocol, self._tokenizer, prompt, responses):
            if self._tokenizer is None:
                length = len(text.split())  # a lower bound: a word is at least one token
            else:
                length = len(self._tokenizer(text, add_special_tokens=protocol.adds_special)["input_ids"])
            if length > limit:
                raise RewardError(
                    f"a text has at least {length} tokens, but the reward server truncates at {limit}. Start the "
                    "server with a higher limit, and set the reward's max_length to it"
                )
            if self._tokenizer is None and len(text.encode()) > limit and not self._warned_of_length:
                self._warned_of_length = True
                notify(
                    f"Warning: the reward server truncates texts at {limit} tokens, and some may be longer. Set "
                    "the reward's tokenizer to check their length."
                )

    @property
    def _protocol(self) -> Protocol | None:
        return PROTOCOLS.get(self.options.protocol)

    def _body(self, prompt: Prompt, responses: Sequence[str]) -> dict[str, Any]:
        if self._protocol is not None:
            return request(self._protocol, self._tokenizer, prompt, responses)
        common = {"prompt": prompt.text, "messages": list(prompt.messages), "target": prompt.target}
        return {"items": [{**common, "response": response} for response in responses]}


def _rewards(answer: Any, n: int, protocol: Protocol | None, excerpt: Callable[[Any], str]) -> list[float]:
    """The numbers in a server's answer.

    Raises:
        RewardError: they are not n finite numbers, where the protocol has them: by default under "rewards".
    """
    found: Any
    if protocol is not None:
        try:
            found = protocol.numbers(answer)
        except (LookupError, TypeError) as error:
            raise RewardError(
                f"the reward server's reply has an unexpected format: {excerpt(answer)}"
            ) from error
    else:
        found = answer.get("rewards") if isinstance(answer, dict) else None
    if not isinstance(found, list):
        raise RewardError(f"the reward server's reply has no list 'rewards': {excerpt(answer)}")
    if len(found) != n:
        raise RewardError(f"the reward server returned {len(found)} rewards for {n} responses")
    return [_finite(value, index, excerpt) for index, value in enumerate(found)]


def _finite(value: Any, index: int, excerpt: Callable[[Any], str]) -> float:
    number = as_float(value) if isinstance(value, int | float) and not isinstance(value, bool) else math.nan
    if not math.isfinite(number):
        raise RewardError(
            f"the reward server returned {excerpt(value)} for item {index}, which is not a finite number"
        )
    return number
