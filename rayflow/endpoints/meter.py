"""Rate limits and the budget of one job. Every HTTP request asks the job's one `Meter` before it is sent.

The meter never blocks: it grants a request or says how long to wait. So it can be an object in the driver's process, or
a Ray actor for all workers.

Each request reserves its upper bound: a token for each byte of its prompt, and `max_tokens` for each response. So a
job stops a little below its budget. If a server bills more than that bound, later requests reserve more. The
reservations of a lost Ray worker count as spent after `timeout_s` and a minute, until the next resume.

Requests are spread evenly over the minute. A request counts its `max_tokens` against `tokens_per_minute` until its
response arrives. A 429 with Retry-After pauses all workers, for up to a minute.
"""

from __future__ import annotations

import math
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Protocol

from rayflow.endpoints.options import Budget, EndpointOptions, Price
from rayflow.endpoints.usage import Usage, money

MINUTE_S = 60.6
"""Limits are spread over a little more than a minute, since requests take different times to reach the server."""
CATCH_UP_S = 0.25
"""A request that was kept waiting keeps its slot this long, so that late wake-ups do not lower the rate."""
POLL_S = 0.1
"""The wait for requests in flight, whose answers free what they have reserved."""


@dataclass(frozen=True)
class Limits:
    """The rate limits of one model on one server (see `EndpointOptions.quota`)."""

    quota: str
    requests_per_minute: float = math.inf
    tokens_per_minute: float = math.inf

    @classmethod
    def of(cls, options: EndpointOptions) -> Limits:
        """Infinite where none is set."""
        return cls(
            options.quota, options.requests_per_minute or math.inf, options.tokens_per_minute or math.inf
        )


@dataclass(frozen=True)
class Claim:
    """One HTTP request that is about to be sent.

    Attributes:
        id: unique in the job.
        prompt_tokens, completion_tokens: upper bounds.
        lifetime_s: after this its worker counts as lost, and the request as spent.
    """

    id: str
    limits: Limits
    prompt_tokens: int
    completion_tokens: int
    price: Price | None = None
    lifetime_s: float = math.inf


@dataclass(frozen=True)
class Decision:
    """Granted, unless it has a time to wait before asking again, or the reason why the job must stop."""

    wait_s: float = 0.0
    refusal: str = ""


class Metering(Protocol):
    """A `Meter`, here or in another process."""

    def acquire(self, claim: Claim, queued_s: float) -> Decision:
        """See `Meter.acquire`."""

    def release(self, claim_id: str, used: Usage | None, pause_s: float = 0.0) -> None:
        """See `Meter.release`."""


@dataclass
class _Charge:
    """A request in the last minute: the most that it can take while in flight, then what it took."""

    sent: float
    tokens: float


@dataclass
class _Quota:
    """Requests and tokens are paced evenly, since providers also enforce their limits over seconds.

    Tokens are paced by what a request is expected to take. The sliding window holds when that was wrong.
    """

    requests_per_minute: float = math.inf
    tokens_per_minute: float = math.inf
    next_request: float = -math.inf
    next_tokens: float = -math.inf
    window: deque[_Charge] = field(default_factory=deque)
    window_tokens: float = 0.0
    prompt_ratio: float = 0.0
    """The most prompt tokens that a request took for each one of its bound; 0 before the first answer."""
    completion_ratio: float = 1.0
    """The same of completion tokens. Above 1 where reasoning does not count against `max_tokens`."""
    claimed: float = 0.0
    taken: float = 0.0

    def most_tokens(self, claim: Claim) -> float:
        return (
            claim.prompt_tokens * (self.prompt_ratio or 1) + claim.completion_tokens * self.completion_ratio
        )

    def expected_tokens(self, claim: Claim) -> float:
        return (claim.prompt_tokens + claim.completion_tokens) * (
            self.taken / self.claimed if self.claimed else 1
        )

    def token_seconds(self, tokens: float) -> float:
        return tokens * MINUTE_S / self.tokens_per_minute

    def wait_s(self, claim: Claim, now: float) -> float:
        while self.window and self.window[0].sent <= now - MINUTE_S:
            self.window_tokens -= self.window.popleft().tokens
        wait = max(self.next_request, self.next_tokens) - now
        if self.window and self.window_tokens + self.most_tokens(claim) > self.tokens_per_minute:
            wait = max(wait, self.window[0].sent + MINUTE_S - now)
        return wait


@dataclass(frozen=True)
class _InFlight:
    claim: Claim
    bound: Usage
    charge: _Charge
    expected_tokens: float


class Meter:
    """Grants requests within the rate limits and the budget; safe for several threads.

    Args:
        budget: None for no limit.
        spent: by earlier commands.
        limits: of all the job's endpoints. Where two blocks name one quota, the lower limit holds for both.
        clock: seconds that never go back.
    """

    def __init__(
        self,
        budget: Budget | None = None,
        spent: Usage = Usage(),  # noqa: B008
        limits: Iterable[Limits] = (),
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._budget, self._spent, self._clock = budget, spent, clock
        self._quotas: dict[str, _Quota] = {}
        self._in_flight: dict[str, _InFlight] = {}
        self._refusal = ""
        self._lock = threading.Lock()
        for each in limits:
            self._quota(each)

    def acquire(self, claim: Claim, queued_s: float) -> Decision:
        """Reserve the most that a request can take. A granted request must be released.

        The budget refuses only when nothing is in flight, so that stopping the job loses no paid answer.

        Args:
            claim: the request.
            queued_s: how long it has waited for its turn.
        """
        with self._lock:
            now, quota = self._clock(), self._quota(claim.limits)
            bound = _bound(claim, quota)
            if self._budget is not None and not self._refusal:
                self._write_off_lost(now)
                reserved = sum((each.bound for each in self._in_flight.values()), bound)
                if unit := exceeded(self._budget, self._spent + reserved):
                    if self._in_flight:
                        return Decision(wait_s=POLL_S)
                    self._refusal = _refusal(unit, self._budget, self._spent, bound)
            if self._refusal:
                return Decision(refusal=self._refusal)
            if (wait := quota.wait_s(claim, now)) > 0:
                return Decision(wait_s=min(wait, POLL_S) if self._in_flight else wait)
            slot, expected = now - min(queued_s, CATCH_UP_S), quota.expected_tokens(claim)
            quota.next_request = max(quota.next_request, slot) + MINUTE_S / quota.requests_per_minute
            quota.next_tokens = max(quota.next_tokens, slot) + quota.token_seconds(expected)
            charge = _Charge(now, quota.most_tokens(claim))
            quota.window.append(charge)
            quota.window_tokens += charge.tokens
            self._in_flight[claim.id] = _InFlight(claim, bound, charge, expected)
            return Decision()

    def release(self, claim_id: str, used: Usage | None, pause_s: float = 0.0) -> None:
        """Replace a reservation by what was used.

        Args:
            claim_id: of a granted request.
            used: None if it was not answered.
            pause_s: the server's Retry-After, which then holds for all workers.
        """
        with self._lock:
            granted = self._in_flight.pop(claim_id, None)
            if granted is None:
                return
            claim, now, tokens = granted.claim, self._clock(), used.tokens if used else 0.0
            quota = self._quota(claim.limits)
            if quota.window and granted.charge.sent >= quota.window[0].sent:
                quota.window_tokens += tokens - granted.charge.tokens
                granted.charge.tokens = tokens
            quota.next_tokens += quota.token_seconds(tokens - granted.expected_tokens)
            if pause_s:
                quota.next_request = max(quota.next_request, now + pause_s)
            if used is not None:
                self._spent += used
                quota.claimed += claim.prompt_tokens + claim.completion_tokens
                quota.taken += tokens
                quota.prompt_ratio = max(quota.prompt_ratio, used.prompt_tokens / claim.prompt_tokens)
                quota.completion_ratio = max(
                    quota.completion_ratio, used.completion_tokens / max(1, claim.completion_tokens)
                )

    def _quota(self, limits: Limits) -> _Quota:
        quota = self._quotas.setdefault(limits.quota, _Quota())
        quota.requests_per_minute = min(quota.requests_per_minute, limits.requests_per_minute)
        quota.tokens_per_minute = min(quota.tokens_per_minute, limits.tokens_per_minute)
        return quota

    def _write_off_lost(self, now: float) -> None:
        for claim_id, each in list(self._in_flight.items()):
            if now > each.charge.sent + each.claim.lifetime_s:
                self._spent += self._in_flight.pop(claim_id).bound


def _bound(claim: Claim, quota: _Quota) -> Usage:
    prompt = claim.prompt_tokens * max(1.0, quota.prompt_ratio)
    completion = claim.completion_tokens * quota.completion_ratio
    return Usage(1, prompt, completion, cost=claim.price.of(prompt, completion) if claim.price else 0.0)


def in_units(usage: Usage) -> dict[str, float]:
    """By the keys of `Budget`."""
    return {"cost": usage.cost, "requests": usage.requests, "tokens": usage.tokens}


def amount(unit: str, value: float) -> str:
    """A value of one of the keys of `Budget`, for a sentence."""
    return money(value) if unit == "cost" else f"{math.ceil(value):,}"


def exceeded(budget: Budget, usage: Usage) -> str:
    """The first key of the budget that `usage` is above; "" if it fits."""
    used = in_units(usage)
    return next((unit for unit, limit in budget if limit is not None and used[unit] > limit), "")


def _refusal(unit: str, budget: Budget, spent: Usage, bound: Usage) -> str:
    limit, used, more = (
        amount(unit, each[unit]) for each in (dict(budget), in_units(spent), in_units(bound))
    )
    following = "" if unit == "requests" else f", and the next request may take up to {more}"
    return (
        f"The budget is used up: budget.{unit} is {limit}, of which {used} is spent{following}. Every paid response is "
        f"stored. To resume, run the same command with a higher limit: --set budget.{unit}=..."
    )
