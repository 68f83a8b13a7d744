"""A JSON client for rewards and judges that another process serves, with retries and a token from the environment.

Trouble of the server is waited out and then stops the stage. Only trouble with one request fails a row.

| the server | what happens |
|---|---|
| was never reachable, as with a mistyped URL | the stage stops after 5 retries, about 17 seconds |
| goes down, times out, or returns 408, 409, 425, 502 to 504 or 520 to 530 | retried for `outage_s` |
| returns 429 | retried for `rate_limit_s` |
| returns 500, or 200 with an `error` or without JSON | 5 retries and a probe; if the probe fails, it is an outage |
| returns 403 | a probe; if the probe fails, the stage stops |
| returns 401, 402, `insufficient_quota`, a redirect, or 404 before any success | the stage stops at once |
| returns 400, 413 or 422 | the row fails |

A probe is a different request to the same server. If it succeeds, the server works, and the row fails.
"""

from __future__ import annotations

import json
import math
import os
import random
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Annotated, Any, ClassVar
from urllib.parse import parse_qsl, urlsplit

from pydantic import AfterValidator, Field

from rayflow.core.options import KindOptions
from rayflow.errors import ConfigError, RewardError, StageError
from rayflow.redaction import declare_secret, hide, is_secret_parameter
from rayflow.runtime.cleartext import cleartext_objection
from rayflow.runtime.http_reply import Outcome, Reply, read_reply
from rayflow.runtime.waiting import notify, pause

MAX_WAIT_S = 60.0
QUICK_RETRIES = 5
"""For a server that has never been reached, whose URL may be mistyped, and before a request is blamed for a 500."""
_CONFIRMATIONS = 2
"""How often a request must fail right after another one succeeded before its row fails."""
_CONNECT_S = 10.0
_FIRST_NOTICE_S, _NOTICE_INTERVAL_S = 5.0, 60.0
_RESUME = "Finished shards are kept; run again to resume."

_SHORTEST_SECRET = 12
"""A shorter token, such as vLLM's "EMPTY", may be a word of an answer."""

Body = dict[str, Any]
Metered = Callable[[Body, Callable[[], Reply]], Reply]
"""Runs around each attempt: gets the body and the function that sends it."""


class RequestRejectedError(RewardError):
    """The server refuses one request, or fails on it alone; `rejection` is its own words."""

    def __init__(self, message: str, rejection: str = "") -> None:
        super().__init__(message)
        self.rejection = rejection


def plain_http(url: str) -> str:
    """The url, if it is one to post to.

    Raises:
        ValueError: another scheme, no host, or a password or secret parameter in it.
    """
    parts = urlsplit(url)
    if parts.scheme not in ("http", "https") or not parts.hostname:
        raise ValueError("must begin with http:// or https:// and name a host")
    named = [key for key, _ in parse_qsl(parts.query, keep_blank_values=True) if is_secret_parameter(key)]
    if parts.username or parts.password or named:
        held = f"the secret '{named[0]}'" if named else "a password"
        raise ValueError(
            f"must not contain {held}: it is stored with the run. Name an environment variable in token_env"
        )
    return url


class HttpOptions(KindOptions):
    """Settings of every HTTP client.

    Attributes:
        url: the server's URL. It is stored with the run, so it must not contain a user name or password.
        version: any label for the model behind the URL. It is part of the fingerprint: change it when the served
            model changes, because rayflow cannot detect that.
        timeout_s: seconds without data from the server before a request times out.
        outage_s: seconds for which a request is retried while the server is down or overloaded.
        max_retries: a maximum number of retries, used instead of `outage_s`.
        backoff_s: the first retry delay in seconds; it doubles with each retry. A longer Retry-After from the
            server is honoured, up to a minute.
        rate_limit_s: total seconds for which a rate-limited request (HTTP 429) is retried.
        token_env: the environment variable that holds the API token, on every node. Its value is never stored or
            printed.
        token_header: the header that carries the token, such as "x-api-key". If unset, "Authorization: Bearer ..",
            or "api-key" for an Azure OpenAI key.
    """

    HARDWARE: ClassVar[frozenset[str]] = frozenset(
        {"timeout_s", "outage_s", "max_retries", "backoff_s", "rate_limit_s", "token_env", "token_header"}
    )

    url: Annotated[str, AfterValidator(plain_http)]
    version: str = ""
    timeout_s: float = Field(default=60.0, gt=0)
    outage_s: float = Field(default=900.0, ge=0)
    max_retries: int | None = Field(default=None, ge=0)
    backoff_s: float = Field(default=0.5, ge=0)
    rate_limit_s: float = Field(default=900.0, ge=0)
    token_env: str | None = Field(default=None, pattern=r"^[A-Za-z_][A-Za-z0-9_]*$")
    token_header: str | None = Field(default=None, pattern=r"^[A-Za-z0-9_-]+$")


@dataclass
class _Retries:
    """The failed attempts of one request so far."""

    attempts: int = 0
    failures: int = 0
    """Attempts that were not rate-limited."""
    confirmations: int = 0
    down_s: float = 0.0
    limited_s: float = 0.0


class HttpClient:
    """Posts JSON to one server, from any thread.

    Args:
        options: the server, and how patient to be.
        what: the server in words, such as "reward server".
        url: where to post; None is the one of the options.
    """

    def __init__(self, options: HttpOptions, what: str, url: str | None = None) -> None:
        self._options = options
        self._what = what
        self._url = url or options.url
        self._token = ""
        self._local = threading.local()  # a session is not made for several threads
        self._reached = False
        self._last_answered: Body | None = None
        self._next_notice = -math.inf

    def setup(self) -> None:
        """Look for the token; the server is first asked when there is something to ask.

        Raises:
            ConfigError: the variable that `token_env` names is not set, or cannot be sent in a header, or would travel
                unencrypted.
        """
        name = self._options.token_env
        if name is None:
            return
        declare_secret(name)
        self._token = os.environ.get(name, "").strip()  # a token from a file ends with a newline
        if not self._token:
            raise ConfigError(f"token_env: the environment variable {name} is not set on this machine.")
        if not (self._token.isascii() and self._token.isprintable()):
            raise ConfigError(
                f"token_env: the environment variable {name} contains a line break or a character that is not "
                "printable ASCII. Set it to the token alone."
            )
        if objection := cleartext_objection(self._url):
            raise ConfigError(f"token_env: {objection}")

    def post(self, body: Body, probe: Body, metered: Metered | None = None) -> Any:
        """The server's answer, parsed.

        Args:
            body: the request.
            probe: a harmless request. After a 500 or 403 it tells an outage from trouble with `body`, unless an
                earlier request was answered, which is then sent again.
            metered: for a server whose answers are paid for. No answered request is then sent again.

        Raises:
            RewardError: the server rejects this request, or fails on it while it answers others.
            StageError: the outage has lasted too long, or the URL, the token or the account is wrong.
        """
        retries, begin = _Retries(), 0.0

        def send(sent: Body) -> Reply:
            nonlocal begin
            begin = time.monotonic()  # the wait for a rate limit is no outage
            return self._attempt(sent)

        def attempt(sent: Body) -> Reply:
            return metered(sent, partial(send, sent)) if metered else send(sent)

        while True:
            reply = attempt(body)
            if reply.outcome is Outcome.ANSWERED:
                return reply.content
            if reply.outcome is Outcome.REJECTED:
                raise RequestRejectedError(f"the {self._what} answered {reply.summary}", reply.body)
            if reply.outcome is Outcome.FORBIDDEN or (
                reply.outcome is Outcome.FAILED and retries.failures >= self._quick_retries
            ):
                if retries.confirmations >= (1 if reply.outcome is Outcome.FORBIDDEN else _CONFIRMATIONS):
                    raise RequestRejectedError(
                        f"the {self._what} accepts other requests, but failed this one with {reply.summary}",
                        reply.summary,
                    )
                reply = attempt(probe if metered else self._last_answered or probe)
                if reply.outcome in (Outcome.ANSWERED, Outcome.REJECTED):
                    retries.confirmations += 1
                    continue
            retries.confirmations = 0
            # The outage begins with the first failure, which may itself have taken `timeout_s`.
            if retries.attempts and reply.outcome is not Outcome.RATE_LIMITED:
                retries.down_s += time.monotonic() - begin
            self._raise_if_refused(reply)
            self._wait(reply, retries)

    def excerpt(self, content: Any) -> str:
        """The beginning of an answer for a message, without the token: a server may echo what it was sent."""
        return hide(repr(content)[:10_000], self._token)[:80]

    def without_token(self, content: Any) -> Any:
        """An answer that may be stored, even if the server has echoed the token."""
        if len(self._token) < _SHORTEST_SECRET:
            return content
        text, token = json.dumps(content), json.dumps(self._token)[1:-1]
        return json.loads(text.replace(token, "***")) if token in text else content

    @property
    def _quick_retries(self) -> int:
        limit = self._options.max_retries
        return QUICK_RETRIES if limit is None else min(limit, QUICK_RETRIES)

    def _raise_if_refused(self, reply: Reply) -> None:
        is_wrong_url = reply.outcome is Outcome.NOT_FOUND and self._last_answered is None
        if reply.outcome is Outcome.NO_CREDIT:
            advice = "The account has no credit or quota left."
        elif reply.outcome in (Outcome.REFUSED, Outcome.FORBIDDEN) or is_wrong_url:
            advice = "Check the url and the token that token_env names."
        else:
            return
        raise StageError(
            f"The {self._what} at {self._url} rejects requests: {reply.summary}. {advice} {_RESUME}"
        )

    def _wait(self, reply: Reply, retries: _Retries) -> None:
        """Pause before the next attempt.

        Raises:
            StageError: there is to be none.
        """
        options = self._options
        # Requests that were refused together are not to come back together.
        wait = options.backoff_s * 2 ** min(retries.attempts, 16) * random.uniform(1, 1.25)
        floor = 0.0 if retries.attempts < 2 * QUICK_RETRIES else 1.0  # backoff_s may be 0
        wait = min(MAX_WAIT_S, max(wait, floor, reply.retry_after_s))
        retries.attempts += 1
        if reply.outcome is Outcome.RATE_LIMITED:
            if retries.limited_s >= options.rate_limit_s:
                raise StageError(
                    f"The {self._what} at {self._url} is still rate-limiting requests after "
                    f"{retries.limited_s:.0f} s: {reply.summary}. Lower the concurrency, or raise rate_limit_s. "
                    f"{_RESUME}"
                )
            retries.limited_s += wait
            limit = f"up to {options.rate_limit_s:g} s (rate_limit_s)"
        else:
            retries.failures += 1
            self._raise_if_exhausted(reply, retries)
            retries.down_s += wait
            allowed = self._allowed_retries
            limit = (
                f"up to {options.outage_s:g} s (outage_s)" if allowed is None else f"up to {allowed} times"
            )
        now = time.monotonic()
        if retries.down_s + retries.limited_s >= _FIRST_NOTICE_S and now >= self._next_notice:
            self._next_notice = now + _NOTICE_INTERVAL_S
            notify(f"Waiting for the {self._what} at {self._url}: {reply.summary}. Retrying {limit}.")
        pause(wait)

    @property
    def _allowed_retries(self) -> int | None:
        limit = self._options.max_retries
        return QUICK_RETRIES if limit is None and not self._reached else limit

    def _raise_if_exhausted(self, reply: Reply, retries: _Retries) -> None:
        options, allowed = self._options, self._allowed_retries
        is_counted = allowed is not None and retries.failures > allowed
        # Retries that the user has counted are not cut short.
        if not is_counted and (options.max_retries is not None or retries.down_s < options.outage_s):
            return
        if reply.outcome is Outcome.TIMED_OUT:
            advice = f"If a request takes longer than {options.timeout_s:g} s, raise timeout_s."
        elif not self._reached:
            advice = "Is it running, and is the url correct?"
        elif is_counted:
            advice = "Is it running? To wait longer, set max_retries to null."
        else:
            advice = f"Retried for {retries.down_s:.0f} s; to wait longer, raise outage_s."
        raise StageError(
            f"The {self._what} at {self._url} did not respond after {retries.failures} attempts: {reply.summary}. "
            f"{advice} {_RESUME}"
        )

    def _attempt(self, body: Body) -> Reply:
        import requests

        if not hasattr(self._local, "session"):
            self._local.session = requests.Session()
            # Set also without a token: requests would otherwise send what ~/.netrc holds for the host.
            self._local.session.auth = self._sign
        timeout = (min(_CONNECT_S, self._options.timeout_s), self._options.timeout_s)
        try:
            response = self._local.session.post(self._url, json=body, timeout=timeout, allow_redirects=False)
        except requests.exceptions.InvalidJSONError as error:
            raise RewardError(f"the request for the {self._what} is not valid JSON: {error}") from error
        except requests.RequestException as error:
            summary = hide(f"{type(error).__name__}: {error}", self._token)[:300]
            timed_out = isinstance(error, requests.ReadTimeout)
            self._reached |= timed_out
            return Reply(Outcome.TIMED_OUT if timed_out else Outcome.UNREACHABLE, summary)
        reply = read_reply(response, self._token)
        self._reached |= not reply.is_page
        if reply.outcome is Outcome.ANSWERED:
            self._last_answered = body
        return reply

    def _sign(self, request: Any) -> Any:
        if not self._token:
            return request
        # Azure takes a key in its own header, and an Entra ID token, which is a JWT, in the usual one.
        is_azure_key = "/openai/deployments/" in self._url and not self._token.startswith("eyJ")
        header = self._options.token_header or ("api-key" if is_azure_key else "Authorization")
        request.headers[header] = (
            f"Bearer {self._token}" if header.lower() == "authorization" else self._token
        )
        return request
