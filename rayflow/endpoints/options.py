"""Settings of an OpenAI-compatible endpoint, its price, and a job's budget."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, ClassVar, Literal
from urllib.parse import urlsplit

from pydantic import BaseModel, Field, model_validator

from rayflow.core.options import Options
from rayflow.errors import ConfigError
from rayflow.runtime.http_client import HttpOptions


class Price(Options):
    """An endpoint's prices per million tokens, in the currency of `budget.cost`.

    Attributes:
        input: the price of a million prompt tokens.
        output: the price of a million completion tokens, including reasoning tokens.
        cached_input: the price of a million prompt tokens that the server reports as cached. If unset, `input`.
    """

    input: float = Field(ge=0)
    output: float = Field(ge=0)
    cached_input: float | None = Field(default=None, ge=0)

    def of(self, prompt_tokens: float, completion_tokens: float, cached_tokens: float = 0) -> float:
        """The cost of these tokens; `cached_tokens` are a part of `prompt_tokens`."""
        cached = self.input if self.cached_input is None else self.cached_input
        prompt = (prompt_tokens - cached_tokens) * self.input + cached_tokens * cached
        return (prompt + completion_tokens * self.output) / 1e6


class Budget(Options):
    """Limits on a job's spending on endpoints, over all workers, stages and resumes. They can change on resume.

    Attributes:
        cost: the maximum cost, computed from each endpoint's `price`.
        requests: the maximum number of answered requests.
        tokens: the maximum number of prompt and completion tokens.
    """

    cost: float | None = Field(default=None, ge=0)
    requests: int | None = Field(default=None, ge=0)
    tokens: int | None = Field(default=None, ge=0)

    @model_validator(mode="before")
    @classmethod
    def _has_a_unit(cls, data: Any) -> Any:
        if isinstance(data, int | float | str):
            raise ValueError(
                "needs a unit: write {cost: ..}, {requests: ..} or {tokens: ..}, or for rounds {hours: ..}"
            )
        return data


class EndpointOptions(HttpOptions):
    """Settings of an OpenAI-compatible endpoint.

    Attributes:
        url: the API's base URL, such as https://api.openai.com/v1 or http://127.0.0.1:8000/v1. A query string is kept.
        timeout_s: the longest wait for one response, in seconds. Nothing arrives while a model reasons.
        model: the model's name on the server.
        api: "chat", or "completions" for a base model that continues a text.
        num_concurrent: the maximum number of requests in flight per worker.
        extra: additional keys for the body of every request. A null value removes a key that the server rejects.
        requests_per_minute: the request rate limit, shared by all workers and stages that use this url and model.
        tokens_per_minute: the token rate limit, shared by all workers and stages that use this url and model.
        price: the prices per million tokens, used by the dry run, the report and `budget.cost`.
    """

    HARDWARE: ClassVar[frozenset[str]] = HttpOptions.HARDWARE | {
        "num_concurrent",
        "requests_per_minute",
        "tokens_per_minute",
        "price",
    }

    timeout_s: float = Field(default=600.0, gt=0)
    model: str
    api: Literal["chat", "completions"] = "chat"
    num_concurrent: int = Field(default=8, gt=0)
    extra: dict[str, Any] = {}
    requests_per_minute: int | None = Field(default=None, gt=0)
    tokens_per_minute: int | None = Field(default=None, gt=0)
    price: Price | None = None

    @model_validator(mode="after")
    def _extra_keeps_the_protocol(self) -> EndpointOptions:
        if self.extra.get("stream"):
            raise ValueError("extra.stream is not supported: remove it")
        if not isinstance(self.extra.get("n"), int | None):
            raise ValueError("extra.n must be an integer, or null for a server that rejects it")
        return self

    @property
    def request_url(self) -> str:
        """Where requests are posted."""
        path = "chat/completions" if self.api == "chat" else "completions"
        parts = urlsplit(self.url)
        root = parts.path.rstrip("/").removesuffix(f"/{path}")  # Azure's portal shows the whole URL
        return parts._replace(path=f"{root}/{path}").geturl()

    @property
    def quota(self) -> str:
        """Names what a provider limits: one model on one server, through either API."""
        root = self.request_url.partition("?")[0].removesuffix("/completions").removesuffix("/chat")
        return f"{self.model} at {root}"


def endpoints_in(settings: object, path: str = "") -> Iterator[tuple[str, EndpointOptions]]:
    """Every endpoint in a configuration or a block of one, with its dotted key."""
    if isinstance(settings, EndpointOptions):
        yield path, settings
        return
    if isinstance(settings, BaseModel | Mapping):
        items: Any = dict(settings).items()
    else:
        items = enumerate(settings) if isinstance(settings, list | tuple) else ()
    for key, value in items:
        yield from endpoints_in(value, f"{path}.{key}" if path else str(key))


def check_prices(settings: object, budget: Budget | None) -> None:
    """Refuse a budget of money that could not count every endpoint.

    Raises:
        ConfigError: names the endpoint without a price.
    """
    for key, options in endpoints_in(settings) if budget is not None and budget.cost is not None else ():
        if options.price is None:
            raise ConfigError(
                f"budget.cost needs the price of every endpoint, and {key} has none. Set {key}.price: "
                "{input: .., output: ..} per million tokens; use 0 for a self-hosted server."
            )
