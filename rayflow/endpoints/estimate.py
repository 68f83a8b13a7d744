"""Requests and tokens that are expected before any is sent, for the dry run.

The estimate uses the first 64 prompts and 4 bytes a token. It assumes that every response is `max_tokens` long and
passes a chain's `min_reward`. A second line is for servers without `n`, which bill the prompt once for each response.

It covers one round. It excludes `train.choose`, the comparisons of a pairwise ensemble with a judge among its
members, and the samples to which a judge falls back without logprobs (`method: samples` includes these). The budget
and the ledger count all of them.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from dataclasses import dataclass, replace

from rayflow.endpoints.options import EndpointOptions
from rayflow.endpoints.usage import Usage

BYTES_PER_TOKEN = 4
"""Typical of English. A server's tokenizer is not known here."""


def estimate_tokens(text: str) -> int:
    """About how many tokens a text has."""
    return math.ceil(len(text.encode(errors="replace")) / BYTES_PER_TOKEN)


@dataclass(frozen=True)
class Calls:
    """Planned requests to one model.

    Attributes:
        source: its name in the ledger.
        endpoint: its settings; None for a local model.
        requests: if the server honours `n`.
        prompt_tokens: of all requests, without a cache.
        completion_tokens: the upper limit of all answers.
        answers_per_request: its `n`.
    """

    source: str
    endpoint: EndpointOptions | None
    requests: float
    prompt_tokens: float
    completion_tokens: float
    answers_per_request: int = 1

    @property
    def cost(self) -> float | None:
        """None without a price."""
        if self.endpoint is None or self.endpoint.price is None:
            return None
        return self.endpoint.price.of(self.prompt_tokens, self.completion_tokens)

    @property
    def usage(self) -> Usage:
        """As the ledger would have it."""
        cost = self.cost
        unpriced = self.requests if cost is None else 0
        return Usage(
            self.requests,
            self.prompt_tokens,
            self.completion_tokens,
            cost=cost or 0.0,
            unpriced_requests=unpriced,
        )

    def one_at_a_time(self) -> Calls:
        """The same answers from a server without `n`, which is sent the prompt for each of them."""
        n = self.answers_per_request
        return replace(
            self, requests=self.requests * n, prompt_tokens=self.prompt_tokens * n, answers_per_request=1
        )

    def times(self, factor: float) -> Calls:
        """The same calls `factor` times."""
        return replace(
            self,
            requests=self.requests * factor,
            prompt_tokens=self.prompt_tokens * factor,
            completion_tokens=self.completion_tokens * factor,
        )


def summed(calls: Iterable[Calls]) -> list[Calls]:
    """Calls that go to the same model in the same way, added up."""
    found: dict[tuple[str, str, int], Calls] = {}
    for each in calls:
        key = (each.source, repr(each.endpoint), each.answers_per_request)
        before = found.get(key, each.times(0))
        found[key] = replace(
            each,
            requests=before.requests + each.requests,
            prompt_tokens=before.prompt_tokens + each.prompt_tokens,
            completion_tokens=before.completion_tokens + each.completion_tokens,
        )
    return list(found.values())
