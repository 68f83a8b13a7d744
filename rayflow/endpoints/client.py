"""The client for OpenAI-compatible servers: vLLM, gateways and commercial APIs.

To use it in a plugin, derive your `Config` from `options.EndpointOptions`, call `Endpoint(options).setup()`, and
await `complete(protocol.Request(...))`. The stage passes the job's directory and meter in a context variable, so
storage, rate limits and the budget apply without further code. Equal requests must have equal seeds after a resume.
"""

from __future__ import annotations

import asyncio
import contextvars
import hashlib
import json
import secrets
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace
from functools import partial

from rayflow.endpoints.dialect import Workaround, adapted, explained, workaround_for
from rayflow.endpoints.journal import Journal
from rayflow.endpoints.meter import Claim, Limits, Meter, Metering
from rayflow.endpoints.options import EndpointOptions
from rayflow.endpoints.protocol import (
    BROKEN,
    Answer,
    MalformedError,
    Request,
    read_answers,
    read_usage,
    request_body,
    token_bounds,
    truncation,
)
from rayflow.endpoints.scope import current_scope
from rayflow.endpoints.usage import Usage
from rayflow.errors import BudgetError, ConfigError, RewardError
from rayflow.runtime.http_client import MAX_WAIT_S, Body, HttpClient, RequestRejectedError
from rayflow.runtime.http_reply import Outcome, Reply
from rayflow.runtime.waiting import notify, pause

MAX_REDRAWS = 2
"""Further requests for an answer that the provider broke off with an error."""
_REDRAW_SEEDS = 1_000_003
_PROBE_TOKENS = 16
_SHORT_ANSWER = 80
"""Characters. Shorter answers may well be equal by chance."""


@dataclass
class _Call:
    """One `Request`, while its answers are gathered.

    Attributes:
        key: what its answers are stored under. It leaves out `n` and the server's workarounds.
        answers: by index.
    """

    request: Request
    key: str
    meter: Metering
    journal: Journal | None
    answers: dict[int, Answer] = field(default_factory=dict)


class Endpoint:
    """Asks one model on one server, from any event loop, with up to `num_concurrent` requests in flight.

    Inside a job (see `scope`) every answer is stored on arrival, and the job's rate limits and budget hold. Outside,
    nothing is stored and the rate limits are this object's own.

    Args:
        options: the server and the model.
        what: the server in a message, such as "judge".
        source: its name in the ledger; the model's if None.
    """

    def __init__(self, options: EndpointOptions, what: str = "endpoint", source: str | None = None) -> None:
        self.options = options
        self.source = source or options.model
        self._what = what
        self._http = HttpClient(options, what, options.request_url)
        self._threads: ThreadPoolExecutor | None = None
        self._limits, self._own_meter = Limits.of(options), Meter()
        self._gate = threading.Lock()
        self._workarounds: set[Workaround] = (
            {Workaround.ONE_ANSWER} if options.extra.get("n", 0) in (None, 1) else set()
        )
        self._has_warned = False

    def __reduce__(self) -> tuple[type[Endpoint], tuple[EndpointOptions, str, str]]:
        """A part that holds an endpoint can be sent to a worker; the token stays behind."""
        return Endpoint, (self.options, self._what, self.source)

    def setup(self) -> None:
        """Look for the token. Nothing is sent.

        Raises:
            ConfigError: the variable that `token_env` names is not set.
        """
        # Imported by the first requests, it would hold them back after their turn, and they would leave together.
        import requests  # noqa: F401

        self._http.setup()
        self._threads = self._threads or ThreadPoolExecutor(self.options.num_concurrent, "endpoint")

    def close(self) -> None:
        """Drop the requests that have not been sent; safe to call twice."""
        if self._threads is not None:
            self._threads.shutdown(wait=False, cancel_futures=True)
            self._threads = None

    async def complete(self, request: Request) -> tuple[Answer, ...]:
        """Exactly `request.n` answers, of which some may be `missing`.

        Raises:
            RewardError: the server rejects this request, or its response cannot be read.
            BudgetError: the job's budget is used up.
            StageError: the server is away for too long, or the URL, the token or the account is wrong.
            ConfigError: a conversation or tools for `api: completions`.
        """
        if self.options.api == "completions" and (request.tools or (request.messages and not request.prompt)):
            raise ConfigError(
                f"The {self._what} {self.options.model} has api: completions, which takes no conversation and no "
                "tools. Set api: chat."
            )
        scope = current_scope()
        meter, journal = (scope.account.meter, scope.journal) if scope else (self._own_meter, None)
        call = _Call(request, self._key(request), meter, journal)
        await self._fill(call, range(request.n))
        for redraw in range(1, MAX_REDRAWS + 1):
            for index in [i for i, answer in call.answers.items() if answer.finish_reason == BROKEN]:
                again = replace(request, n=1, seed=request.seed + index + redraw * _REDRAW_SEEDS)
                single = _Call(again, self._key(again), meter, journal)
                await self._fill(single, range(1))
                call.answers[index] = single.answers[0]
        answers = tuple(call.answers[index] for index in range(request.n))
        self._warn_if_equal(answers)
        return answers

    def _key(self, request: Request) -> str:
        options = self.options
        asked = request_body(options, replace(request, n=1))
        named = [self.source, options.request_url, options.version, request.seed, asked]
        if "json_schema" in (asked.get("response_format") or ()):
            named.append(
                json.dumps(asked["response_format"])
            )  # the order of its keys is that of the response
        return hashlib.sha256(json.dumps(named, sort_keys=True, default=repr).encode()).hexdigest()[:32]

    async def _fill(self, call: _Call, indices: range) -> None:
        """Get these answers: in one request if the server allows it, else side by side."""
        while indices:
            if len(indices) > 1 and Workaround.ONE_ANSWER in self._workarounds:
                await self._fill_singly(call, indices)
                return
            assert self._threads is not None, "setup() comes first"
            context = contextvars.copy_context()  # carries the cancellation of waits into the thread
            found = await asyncio.wrap_future(
                self._threads.submit(context.run, self._first_of, call, indices)
            )
            call.answers.update(zip(indices, found, strict=False))
            indices = indices[len(found) :]

    async def _fill_singly(self, call: _Call, indices: range) -> None:
        tasks = [asyncio.ensure_future(self._fill(call, range(index, index + 1))) for index in indices]
        try:
            await asyncio.gather(*tasks)
        finally:
            for task in tasks:  # after an error the rest would be paid for nothing
                task.cancel()

    def _first_of(self, call: _Call, indices: range) -> Sequence[Answer]:
        """At least the first of these answers, from storage or from one answered request."""
        if call.journal is None:
            return self._ask(call, indices)[: len(indices)]
        with call.journal.turn(call.key, indices[0]) as stored:
            return (stored or self._ask(call, indices))[: len(indices)]

    def _ask(self, call: _Call, indices: range) -> Sequence[Answer]:
        """A workaround is kept only once it has helped: a message may name a parameter that is not at fault."""
        options, workarounds = self.options, set(self._workarounds)
        request = replace(call.request, n=len(indices), seed=call.request.seed + indices[0])
        harmless = Request(prompt="Hello", seed=0, max_tokens=_PROBE_TOKENS)
        while True:
            body, probe = (
                adapted(request_body(options, each), workarounds, options.extra)
                for each in (request, harmless)
            )
            try:
                answers = self._http.post(body, probe, partial(self._metered, call, indices, body))
            except RequestRejectedError as error:
                if (workaround := workaround_for(error.rejection, body, options.extra)) is None:
                    raise explained(error, body) from error
                workarounds.add(workaround)
                continue
            if len(answers) == 1 < body.get("n", 1):
                workarounds.add(Workaround.ONE_ANSWER)
            self._workarounds = self._workarounds | workarounds
            return answers

    def _metered(
        self, call: _Call, indices: range, asked: Body, body: Body, send: Callable[[], Reply]
    ) -> Reply:
        """One attempt, of the request `asked` or of a probe. The content of an answered one is its answers."""
        claim = Claim(
            secrets.token_hex(8),
            self._limits,
            *token_bounds(body, call.request.max_tokens),
            self.options.price,
            self.options.timeout_s + MAX_WAIT_S,
        )
        self._wait_for_turn(call.meter, claim)
        usage: Usage | None = None
        pause_s = 0.0
        try:
            reply = send()
            if reply.outcome is not Outcome.ANSWERED:
                pause_s = (
                    min(reply.retry_after_s, MAX_WAIT_S) if reply.outcome is Outcome.RATE_LIMITED else 0.0
                )
                return reply
            answers, problem = self._read(reply, body)
            usage = read_usage(reply.content, body, answers, self.options.price)
            cut = truncation(reply.content, body)
            kept = answers[: len(indices)] if body is asked and not cut else []
            kept = [replace(answer, usage=usage.share(len(kept))) for answer in kept]
            if call.journal is not None:  # before the release, after which the budget may stop the job
                call.journal.store(self.source, call.key, indices[0], kept, usage)
        finally:
            call.meter.release(claim.id, usage, pause_s)
        if cut and body is asked:
            raise RewardError(f"the {self._what}'s server {cut}")
        if problem and body is asked:
            raise RewardError(
                f"the {self._what}'s server gave {problem}: {self._http.excerpt(reply.content)}"
            )
        return replace(reply, content=kept)

    def _read(self, reply: Reply, body: Body) -> tuple[list[Answer], str]:
        """The answers, or what is wrong with the response; it may have been paid for all the same."""
        try:
            return read_answers(self._http.without_token(reply.content), body), ""
        except MalformedError as error:
            return [], str(error)

    def _wait_for_turn(self, meter: Metering, claim: Claim) -> None:
        """One thread at a time asks the meter, so that it hears from each worker and not from each request.

        Raises:
            BudgetError: the budget is used up.
            StageError: the stage has stopped meanwhile.
        """
        begin, wait_s = time.monotonic(), 0.0
        with self._gate:
            while True:
                pause(wait_s)
                decision = meter.acquire(claim, time.monotonic() - begin)
                if decision.refusal:
                    raise BudgetError(decision.refusal)
                if not (wait_s := decision.wait_s):
                    return

    def _warn_if_equal(self, answers: Sequence[Answer]) -> None:
        if self._has_warned or len(answers) < 3 or answers[0].parameters.get("temperature") == 0:
            return
        if len({answer.text for answer in answers}) == 1 and len(answers[0].text) >= _SHORT_ANSWER:
            self._has_warned = True
            notify(
                f"All {len(answers)} responses of {self.options.model} to one prompt are equal. If that continues, the "
                "server caches responses or ignores the temperature, and more candidates only add cost."
            )
