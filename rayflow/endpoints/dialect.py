"""What one server refuses of OpenAI's API, learned from its error messages.

| the server | the client |
|---|---|
| rejects `n`, or returns fewer responses | requests the rest one by one, each with its own seed |
| rejects `max_tokens` | sends `max_completion_tokens` |
| rejects `seed` | omits it |
| rejects or ignores logprobs | requests the top 5 instead of 20, then none; a judge falls back to samples |
| rejects another parameter | fails the row, and names the `extra` that removes the key |
| rejects one request as too large, also with 429, or truncates the input (Ollama) | fails that row |
| filters a response, or returns an empty one | counts it as missing |
| aborts a response with an error | samples it again, twice at most; a judge then treats it as truncated |
| returns equal responses to one prompt | warns once |

`extra: {n: 1}` avoids the first rejection of `n`, as by Anthropic. Azure OpenAI gets a key as `api-key`, and an Entra
ID token as a bearer token.
"""

from __future__ import annotations

import re
from collections.abc import Collection
from enum import Enum, auto

from rayflow.errors import RewardError
from rayflow.runtime.http_client import Body, RequestRejectedError

_FEW_LOGPROBS = 5
"""The limit of the completions API, and of some providers' chat API."""


class Workaround(Enum):
    """A change of the request that leaves the distribution of its answers as it is."""

    ONE_ANSWER = auto()
    NO_SEED = auto()
    MAX_COMPLETION_TOKENS = auto()
    FEW_LOGPROBS = auto()
    NO_LOGPROBS = auto()


_COMPLAINTS = {
    Workaround.NO_SEED: r"(?i)seed",
    Workaround.MAX_COMPLETION_TOKENS: r"max_completion_tokens",
    Workaround.FEW_LOGPROBS: r"(?i)log_?probs",
    Workaround.NO_LOGPROBS: r"(?i)log_?probs",
}


def adapted(body: Body, workarounds: Collection[Workaround], fixed: Collection[str]) -> Body:
    """The body with these workarounds. The keys in `fixed` are the user's own, and stay."""
    changes: Body = {}
    if Workaround.ONE_ANSWER in workarounds:
        changes["n"] = None
    if Workaround.NO_SEED in workarounds:
        changes["seed"] = None
    if Workaround.MAX_COMPLETION_TOKENS in workarounds and "max_tokens" in body and "max_tokens" not in fixed:
        changes |= {"max_tokens": None, "max_completion_tokens": body["max_tokens"]}
    if Workaround.FEW_LOGPROBS in workarounds:
        key = "top_logprobs" if "messages" in body else "logprobs"
        if isinstance(body.get(key), int):
            changes[key] = min(body[key], _FEW_LOGPROBS)
    if Workaround.NO_LOGPROBS in workarounds:
        changes |= {"logprobs": None, "top_logprobs": None}
    changed = body | {key: value for key, value in changes.items() if key not in fixed}
    return {key: value for key, value in changed.items() if value is not None}


def workaround_for(rejection: str, body: Body, fixed: Collection[str]) -> Workaround | None:
    """What to try after the server has rejected `body`: for the first parameter that its message names.

    Where it names none, one answer for each request is tried: servers have many words for their limit on `n`.
    """
    named = [
        (found.start(), workaround.value, workaround)
        for workaround, pattern in _COMPLAINTS.items()
        if (found := re.search(pattern, rejection)) and adapted(body, {workaround}, fixed) != body
    ]
    if named:
        return min(named)[2]
    return Workaround.ONE_ANSWER if adapted(body, {Workaround.ONE_ANSWER}, fixed) != body else None


class RefusedParameterError(RewardError):
    """The server refuses a sampling parameter. It is not dropped silently, since it decides what is drawn."""

    def __init__(self, message: str, parameter: str = "") -> None:
        super().__init__(message)
        self.parameter = parameter


def explained(error: RequestRejectedError, body: Body) -> RewardError:
    """A rejection without a workaround, with advice if it names a parameter."""
    said = error.rejection
    keys = (key for key in body if key not in ("model", "messages", "prompt", "tools", "max_tokens"))
    key = next((key for key in keys if re.search(rf"(?<!\\)\b{re.escape(key)}\b", said)), None)
    if key is None:
        return RewardError(str(error))
    return RefusedParameterError(f"{error} To omit {key}, set extra: {{{key}: null}}.", key)
