"""What an HTTP response means for the caller: an answer, passing trouble, or an error of the request or the account."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from enum import Enum, auto
from typing import TYPE_CHECKING, Any

from rayflow.redaction import hide

if TYPE_CHECKING:
    import requests

RATE_LIMITED = 429
BUSY = frozenset({408, 409, 425, 502, 503, 504, *range(520, 531)})
"""A server that is starting or overloaded (529 is Anthropic's), or a proxy that cannot reach it."""
REFUSED = frozenset({301, 302, 303, 307, 308, 401, 405, 407, 410, 501, 505})
_NO_CREDIT = re.compile(r"insufficient_quota|credit balance is too low|billing_hard_limit", re.IGNORECASE)
"""OpenAI sends this with 429, Anthropic with 400."""
_BAD_KEY = re.compile(r"API_KEY_INVALID|API key not valid|API key expired|Incorrect API key", re.IGNORECASE)
"""Gemini and xAI send this with 400."""
_RESULT_KEYS = ("choices", "rewards", "reward", "data")
_EXCERPT = 200


class Outcome(Enum):
    """The class of one attempt."""

    ANSWERED = auto()
    REJECTED = auto()
    """This request is invalid, for example too long."""
    FAILED = auto()
    """A 500 or the like: either this request breaks the server, or every request would."""
    FORBIDDEN = auto()
    """A 403: either a content filter flagged this request, or the token lacks a permission."""
    BUSY = auto()
    TIMED_OUT = auto()
    RATE_LIMITED = auto()
    UNREACHABLE = auto()
    NOT_FOUND = auto()
    """A wrong URL, or an ingress whose backend is being redeployed."""
    REFUSED = auto()
    NO_CREDIT = auto()


@dataclass(frozen=True)
class Reply:
    """One attempt.

    Attributes:
        outcome: its class.
        summary: the status and the beginning of the body, or the connection's error; without secrets.
        content: the parsed JSON of an answer, unchanged.
        retry_after_s: the wait that the server asks for.
        body: of an error, at greater length: a gateway's wrapping may fill the summary.
        is_page: a 200 that is not JSON: a proxy's maintenance page, or the website behind a mistyped URL.
    """

    outcome: Outcome
    summary: str = ""
    content: Any = None
    retry_after_s: float = 0.0
    is_page: bool = False
    body: str = ""


def read_reply(response: requests.Response, token: str) -> Reply:
    """Classify a response; `token` is removed from the summary, since servers echo it."""
    status, is_page = response.status_code, False
    if status == 200:
        try:
            content = json.loads(response.content)
        except (ValueError, RecursionError):
            status, is_page = 500, True
        else:
            if (status := _embedded_status(content)) == 200:
                return Reply(Outcome.ANSWERED, content=content)
    body = " ".join(hide(response.text[: 100 * _EXCERPT], token).split())
    note = " (not JSON)" if is_page else ""
    summary = f"{response.status_code} {response.reason}{note}: {body[:_EXCERPT]}".rstrip(": ")
    return Reply(
        _outcome(status, body),
        summary,
        retry_after_s=_retry_after(response.headers),
        is_page=is_page,
        body=body,
    )


def _embedded_status(content: Any) -> int:
    """The status of an error in a 200 response. Gateways send the headers before the provider has answered."""
    if not isinstance(content, dict) or any(content.get(key) not in (None, []) for key in _RESULT_KEYS):
        return 200
    error = content.get("error")
    if not error or not isinstance(error, dict | str):
        return 200
    code = str(error.get("code")) if isinstance(error, dict) else ""
    return int(code) if re.fullmatch(r"[45]\d\d", code) else 500


def _outcome(status: int, body: str) -> Outcome:
    if status == 402 or (status in (400, RATE_LIMITED) and _NO_CREDIT.search(body)):
        return Outcome.NO_CREDIT
    if status in REFUSED or (status == 400 and _BAD_KEY.search(body)):
        return Outcome.REFUSED
    if status == RATE_LIMITED and "too large" in body.lower():  # alone above the account's tokens per minute
        return Outcome.REJECTED
    if status in BUSY:
        return Outcome.BUSY
    if status >= 500 or status == 424:  # 424 is TEI's failed inference
        return Outcome.FAILED
    single = {403: Outcome.FORBIDDEN, 404: Outcome.NOT_FOUND, RATE_LIMITED: Outcome.RATE_LIMITED}
    return single.get(status, Outcome.REJECTED)


def _retry_after(headers: Mapping[str, str]) -> float:
    value = headers.get("Retry-After", "")
    try:
        return max(0.0, float(value))
    except ValueError:
        try:
            return max(0.0, (parsedate_to_datetime(value) - datetime.now(UTC)).total_seconds())
        except (ValueError, TypeError):
            return 0.0
