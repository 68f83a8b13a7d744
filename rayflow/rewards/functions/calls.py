"""The side of a rule that touches the user's code: import it, call it, and turn what it returns into numbers.

It runs in a worker process, so requests and replies are JSON values, and it imports nothing heavy.
"""

from __future__ import annotations

import asyncio
import functools
import inspect
import json
import math
import signal
import time
from collections.abc import Callable, Mapping
from types import SimpleNamespace
from typing import Any, TypedDict

from rayflow import errors
from rayflow.core.registry import load_object
from rayflow.errors import ConfigError, RayflowError, RewardError
from rayflow.redaction import redact_streams
from rayflow.runtime.threads import event_loop_hidden
from rayflow.storage.code_file import import_code_file, is_code_file

ENVIRONMENTS = "environments"
SLICE_SECONDS = 1.0
"""After this time a reply holds the rewards so far, so that the time limit applies to one call and not to a group."""


class Request(TypedDict):
    """The calls for one prompt.

    Attributes:
        values: the arguments other than the response, by parameter name.
        positional: the parameters that are passed by position, in order.
        response: the parameter that receives each of `responses`; None for one call that returns a list.
        responses: the texts.
        first: the index of the first response within its group, for messages.
        prompt_id: for messages.
        has_environments: whether the value `environments` lists the attributes of each episode's environment.
    """

    values: dict[str, Any]
    positional: list[str]
    response: str | None
    responses: list[str]
    first: int
    prompt_id: str
    has_environments: bool


class EnvironmentState(SimpleNamespace):
    """Stands for an environment, which has ended in another process and perhaps on another machine."""

    def __getattr__(self, name: str) -> Any:
        raise AttributeError(
            f"the environment has no stored attribute '{name}'. A reward function sees its public attributes that are "
            "small JSON values and no secrets, and none of its methods. Compute anything else in its get_reward()"
        )


class LoadedFunction:
    """The user's function, with the event loop on which its coroutines run.

    Raises:
        ConfigError: it cannot be imported, or is no function.
    """

    def __init__(self, name: str) -> None:
        self.name = name
        try:
            with event_loop_hidden():
                self._function: Callable[..., Any] = _imported(name)
        except SystemExit as stop:
            raise ConfigError(
                f"reward function '{name}': its module calls exit({stop.code!r}) on import. Put a script's own "
                'work below `if __name__ == "__main__":`.'
            ) from None
        if not callable(self._function):
            raise ConfigError(
                f"reward function '{name}' is a {type(self._function).__name__}, not a function."
            )
        self._loop: asyncio.AbstractEventLoop | None = None

    def parameters(self) -> list[tuple[str, str, bool]]:
        """Each parameter's name, kind, and whether it has a default. Those that a partial has set are "FIXED"."""
        try:
            signature = inspect.signature(self._function)
        except ValueError:  # some functions written in C tell nothing about their parameters
            return [("args", "VAR_POSITIONAL", False)]
        fixed = self._function.keywords if isinstance(self._function, functools.partial) else {}
        own = [
            (name, each.kind.name, each.default is not each.empty)
            for name, each in signature.parameters.items()
            if name not in fixed
        ]
        return own + [(name, "FIXED", True) for name in fixed]

    def rewards(self, request: Request) -> list[float]:
        """The rewards of the first responses: at least one, and as many as `SLICE_SECONDS` allow.

        Raises:
            RewardError: the function raised, exited, or returned no number.
        """
        with event_loop_hidden():
            results = self._results(request)
        if request["response"] is None:
            return self._numbers(results[0], request)
        return [_number(value, self._where(request, index)) for index, value in enumerate(results)]

    def close(self) -> None:
        """Close the event loop."""
        if self._loop is not None:
            self._loop.close()

    def _results(self, request: Request) -> list[Any]:
        end = time.monotonic() + SLICE_SECONDS
        values, slot = request["values"], request["response"]
        # Each call gets its own copy, since the function may change a list or an object.
        mutable = {name: json.dumps(each) for name, each in values.items() if isinstance(each, list | dict)}
        results: list[Any] = []
        for index, response in enumerate(request["responses"] if slot else [""]):
            named = values | {name: json.loads(text) for name, text in mutable.items()}
            if request["has_environments"]:
                named[ENVIRONMENTS] = [EnvironmentState(**each) for each in named[ENVIRONMENTS]]
            if slot:
                named[slot] = response
            try:
                results.append(self._function(*[named.pop(name) for name in request["positional"]], **named))
            except (RayflowError, KeyboardInterrupt):
                raise
            except BaseException as error:
                raise _failure(error, self._where(request, index)) from error
            if time.monotonic() > end:
                break
        if not any(inspect.isawaitable(each) for each in results):
            return results
        if self._loop is None or self._loop.is_closed():
            self._loop = asyncio.new_event_loop()  # kept, since an HTTP client is bound to its first loop
        return self._loop.run_until_complete(self._awaited(results, request))

    async def _awaited(self, results: list[Any], request: Request) -> list[Any]:
        async def one(index: int, result: Any) -> Any:
            try:
                return await result if inspect.isawaitable(result) else result
            except (RayflowError, KeyboardInterrupt):
                raise
            except BaseException as error:
                raise _failure(error, self._where(request, index)) from error

        outcomes = await asyncio.gather(*(one(*each) for each in enumerate(results)), return_exceptions=True)
        for outcome in outcomes:
            if isinstance(outcome, RayflowError):
                raise outcome
        return outcomes

    def _numbers(self, result: Any, request: Request) -> list[float]:
        """The rewards in the list of a function that takes all responses. As in TRL, None is no reward."""
        where, n = self._where(request, 0), len(request["responses"])
        try:
            if isinstance(result, str | bytes | Mapping):
                raise TypeError
            values = list(result)
        except TypeError:
            raise RewardError(f"{where} returned {result!r:.80}, which is not a list of rewards.") from None
        if len(values) != n:
            raise RewardError(f"{where} returned {len(values)} rewards for {n} completions.")
        return [math.nan if value is None else _number(value, where) for value in values]

    def _where(self, request: Request, index: int) -> str:
        response = f"response {request['first'] + index} of " if request["response"] else ""
        return f"reward function '{self.name}' on {response}prompt {request['prompt_id']}"


def _imported(name: str) -> Any:
    path, _, attribute = name.rpartition(":")
    if not is_code_file(path):
        return load_object(name, "reward function")
    if (function := getattr(import_code_file(path), attribute, None)) is None:
        raise ConfigError(f"reward function '{name}': the file has no '{attribute}'.")
    return function


def _failure(error: BaseException, where: str) -> RewardError:
    if isinstance(error, SystemExit):
        return RewardError(f"{where} called exit({'' if error.code is None else repr(error.code)})")
    return RewardError(f"{where} raised {type(error).__name__}: {str(error)[:2000]}")


def _number(value: Any, where: str) -> float:
    if isinstance(value, Mapping):
        if "score" not in value:
            raise RewardError(f"{where} returned a dictionary without 'score'; it has {list(value)!r:.80}.")
        value = value["score"]
    try:
        if isinstance(value, str | bytes):
            raise TypeError
        return float(value)
    except (TypeError, ValueError, RuntimeError):  # torch raises the last for a tensor of several numbers
        raise RewardError(f"{where} returned {value!r:.80}, which is not a number.") from None
    except OverflowError:  # its digits are not shown: Python refuses to write out thousands of them
        raise RewardError(
            f"{where} returned {type(value).__name__} too large for a float: return a number below 1.8e308."
        ) from None


@functools.cache
def _loaded(name: str) -> LoadedFunction:
    redact_streams()  # until the child ends; the module may load keys that the parent does not know
    asyncio.set_event_loop(asyncio.new_event_loop())  # for `get_event_loop()`; a fork has its parent's
    return LoadedFunction(name)


def serve(name: str, request: Request | None) -> dict[str, Any]:
    """The worker's target: a function's rewards for a request, or its parameters for None."""
    try:
        function = _loaded(name)
        return {"value": function.parameters() if request is None else function.rewards(request)}
    except RayflowError as error:
        if isinstance(error.__cause__, MemoryError):
            raise MemoryError from None  # the worker then replaces this process, which is still full
        own = next(kind for kind in type(error).__mro__ if kind.__module__ == errors.__name__)
        return {"error": own.__name__, "message": str(error)}
    finally:
        signal.alarm(0)  # an alarm that the function left would hit another prompt


def value_of(reply: dict[str, Any]) -> Any:
    """The value in a reply of `serve`, or its error raised again."""
    if "error" in reply:
        raise vars(errors)[reply["error"]](reply["message"])
    return reply["value"]
