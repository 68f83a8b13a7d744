"""The side of an environment that touches the user's code, with the conventions of TRL's `GRPOTrainer`.

It runs in an episode's own process. Arguments and results are JSON values.
"""

from __future__ import annotations

import asyncio
import functools
import inspect
import json
import random
import sys
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from rayflow.core.registry import load_object
from rayflow.errors import ConfigError
from rayflow.redaction import hide, hide_known, names_a_secret

MAX_ATTRIBUTE_CHARS = 10_000
"""A larger attribute, such as a corpus, is not stored with every episode."""
_LONGEST_SECRET = 4096
_NO_TOOLS = ("reset", "get_reward")


class UserTools:
    """The user's functions, and an instance of their environment once it is reset.

    Raises:
        ConfigError: something cannot be imported.
    """

    def __init__(self, tools: Sequence[str], factory: str | None, max_output_chars: int) -> None:
        self._functions = [load_object(name, "environment.tools") for name in tools]
        found = load_object(factory, "environment.factory") if factory else None
        self._factories: Mapping[str, Any] = found if isinstance(found, Mapping) else {"": found}
        self._max_output_chars = max_output_chars
        self._instance: Any = None
        self._tools: dict[str, Callable[..., Any]] = {}

    def describe(self) -> dict[str, Any]:
        """The tools' definitions for each environment's name, which is "" for a single one; and if any has a reward."""
        from transformers.utils import get_json_schema

        schemas, has_reward = dict[str, list[Any]](), False
        for name in self._factories:
            self._instantiate(name)
            has_reward |= hasattr(self._instance, "get_reward")
            schemas[name] = []
            for tool_name, tool in self._tools.items():
                try:
                    schemas[name].append(get_json_schema(tool))
                except Exception as error:  # transformers has exceptions of its own for hints and docstrings
                    raise ConfigError(
                        f"The tool '{tool_name}' needs type hints, and a docstring that describes each parameter "
                        f"under 'Args:'. A method that is no tool begins with an underscore. {error}"
                    ) from None
            if not schemas[name]:
                raise ConfigError("The environment has no tool: give it a public method besides reset.")
        return {"schemas": schemas, "has_reward": has_reward}

    def reset(self, name: str, row: dict[str, Any], seed: int) -> str:
        """Begin an episode; returns the text for the prompt. The global generators give all candidates one start."""
        random.seed(seed)
        if numpy := sys.modules.get("numpy"):
            numpy.random.seed(seed % 2**32)
        if torch := sys.modules.get("torch"):
            torch.set_num_threads(1)  # OpenMP would wait for threads that a fork does not have
            torch.manual_seed(seed)
        self._instantiate(name)
        if self._instance is None:
            return ""
        parameters = inspect.signature(self._instance.reset).parameters
        if not any(each.kind is each.VAR_KEYWORD for each in parameters.values()):
            row = {key: value for key, value in row.items() if key in parameters}
        observation = self._awaited(self._instance.reset(**row))
        if not isinstance(observation, str | None):
            raise TypeError(f"reset returned a {type(observation).__name__}, and must return text or None")
        return _valid(hide_known(observation or ""))

    def call(self, name: str, arguments: dict[str, Any]) -> tuple[str, str | None]:
        """The text that the model reads, and the error's message if the call failed."""
        try:
            if name not in self._tools:
                raise ValueError(f"Tool {name} not found.")
            return self._cut(str(self._awaited(self._tools[name](**arguments))), hide_known), None
        except Exception as error:
            message = self._cut(str(error), hide)
            return str({"error": message}), f"{name}: {type(error).__name__}: {message}"

    def finish(self) -> tuple[dict[str, Any] | None, float | None]:
        """The environment's attributes and its own reward. It is then dropped, which removes its temporary files."""
        instance, self._instance, self._tools = self._instance, None, {}
        if instance is None:
            return None, None
        reward = self._awaited(instance.get_reward()) if hasattr(instance, "get_reward") else None
        names = (name for name in dir(instance) if not name.startswith("_") and not names_a_secret(name))
        texts = {name: _attribute(instance, name) for name in names}
        state = {name: json.loads(text) for name, text in texts.items() if text and hide(text) == text}
        return state, None if reward is None else float(reward)

    def _instantiate(self, name: str) -> None:
        factory, tools = self._factories[name], list(self._functions)
        if factory is not None:
            self._instance = factory()
            if not callable(getattr(self._instance, "reset", None)):
                raise ConfigError(f"The environment {type(self._instance).__name__} needs a method reset.")
            members = inspect.getmembers(type(self._instance), inspect.isfunction)
            public = (each for each, _ in members if not each.startswith("_") and each not in _NO_TOOLS)
            tools += [getattr(self._instance, each) for each in public]
        self._tools = {tool.__name__: tool for tool in tools}
        if len(self._tools) < len(tools):
            raise ConfigError(f"Two tools have the same name: {', '.join(each.__name__ for each in tools)}.")

    @functools.cached_property
    def _loop(self) -> asyncio.AbstractEventLoop:
        """One for the whole episode, since an HTTP client is bound to its first loop."""
        return asyncio.new_event_loop()

    def _awaited(self, result: Any) -> Any:
        return self._loop.run_until_complete(result) if inspect.isawaitable(result) else result

    def _cut(self, text: str, redact: Callable[[str], str]) -> str:
        limit = self._max_output_chars
        shown = _valid(redact(text[: limit + _LONGEST_SECRET])[:limit])
        return shown if len(text) <= limit else f"{shown}\n[{len(text) - limit} more characters]"


def _valid(text: str) -> str:
    """Without halves of surrogate pairs, which no tokenizer takes."""
    return text.encode(errors="replace").decode()


def _attribute(instance: object, name: str) -> str:
    """As JSON; "" if it is too large, or no JSON value."""
    text = ""
    try:
        for part in json.JSONEncoder(default=_plain).iterencode(getattr(instance, name)):
            if len(text := text + part) > MAX_ATTRIBUTE_CHARS:
                return ""
    except Exception:  # a property may raise anything
        return ""
    return text


def _plain(value: Any) -> Any:
    """The value of a NumPy number or array."""
    if getattr(value, "size", MAX_ATTRIBUTE_CHARS) < MAX_ATTRIBUTE_CHARS:
        return value.tolist()
    raise TypeError
