"""Rows that become one prompt for each of the assistant's turns, with that turn as its target. Row out: `Example`."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from dataclasses import asdict, replace
from itertools import takewhile
from typing import Any, Literal

from rayflow.core.rows import Example, Message
from rayflow.models.chat.tool_calls import ParsedTurn
from rayflow.models.chat.tool_use import TOOL_USE_COLUMN, ToolUse
from rayflow.sources.base import EMPTY_PROMPT, NO_ANSWER, UNDESIRED, WRONG_TYPE, RowError
from rayflow.sources.columns.canonical import Canonical
from rayflow.sources.columns.conversations import alternating, conversation, stored_as_text
from rayflow.sources.columns.names import KNOWN, is_empty, standard
from rayflow.sources.layouts.auto import detect
from rayflow.sources.layouts.fields import answer, example, first_of, has
from rayflow.sources.metadata import json_text
from rayflow.sources.published import GYM_REQUEST, gym_request
from rayflow.sources.tool_conversations import CALL_COLUMNS, Turn, cuts, messages_of, recorded_turn, tools_of

AssistantTurns = Literal["each", "last"]
_LISTED_TURNS = re.compile(r"""\s*\[\s*\{\s*["'](role|from|content)["']""")


def read_with_calls(
    row: dict[str, Any], canonical: Callable[[dict[str, Any]], Canonical], logged: bool = False
) -> tuple[Canonical, ParsedTurn | None]:
    """A row with tools under the layouts' names, and the recorded turn if a column of its own holds it.

    Raises:
        RowError: a conversation or a call cannot be read.
    """
    candidates = (name for name in row if standard(name) in CALL_COLUMNS and not is_empty(row[name]))
    turns = ((name, recorded_turn(row[name])) for name in candidates)
    column, recorded = next(((name, turn) for name, turn in turns if turn is not None), (None, None))
    rest = {name: _as_messages(name, value, logged) for name, value in row.items() if name != column}
    if request := gym_request(row):
        rest[GYM_REQUEST] = request | {"input": "-"}  # the columns beside it are read as in any such row
    found = canonical(rest)
    if request:
        asked = request.get("input")
        system = (
            [{"role": "system", "content": request["instructions"]}] if request.get("instructions") else []
        )
        given = [{"role": "user", "content": asked}] if isinstance(asked, str) else asked or []
        found.values.update(messages=[*system, *given], tools=request.get("tools"))
    if column is not None:
        found.columns.given[column], found.columns.read[column] = row[column], "target"
    return found, recorded


def _as_messages(name: str, value: Any, logged: bool) -> Any:
    """A column of messages in the chat API's form, which `canonical` can join with a system prompt."""
    items = stored_as_text(value) if isinstance(value, str) and value[:1] == "[" else value
    is_asked = standard(name) in (*KNOWN["messages"], *KNOWN["prompt"], *KNOWN["asked"])
    is_api = isinstance(items, list) and any(
        isinstance(each, dict) and ("call_id" in each or each.get("type") == "reasoning") for each in items
    )
    return messages_of(items, logged) if is_asked and is_api else value


def next_turns(
    found: Canonical, recorded: ParsedTurn | None, turns: AssistantTurns | None, with_tools: bool
) -> Iterator[Example]:
    """The prompts of a row.

    Args:
        found: the row.
        recorded: the answer to the whole conversation, where a column holds it.
        turns: which of the assistant's turns become targets. None: each, if the conversation ends with one.
        with_tools: whether the row has tools or calls.

    Raises:
        RowError: the row cannot be read, or has no turn to learn.
    """
    values = found.values
    if found.undecided is not None:
        raise found.undecided
    if found.is_undesired and "label" in found.columns.read.values():
        raise RowError(UNDESIRED, "its response is labelled as bad")
    tools = tools_of(values.get("tools"))
    if has(values, "chosen", "rejected"):
        messages, turns = _up_to_choice(values), "last"
        if messages[-1]["role"] == "assistant" and (recorded is not None or has(values, "target")):
            messages.pop()  # the row's own target stands before the chosen answer
            recorded = recorded or ParsedTurn(answer(values["target"], "target"))
    elif recorded is None and len(completion := conversation(values.get("target")) or ()) > 1:
        messages = messages_of([*turns_of(values), *completion])
    else:
        messages = messages_of(turns_of(values))
        if recorded is None and has(values, "target"):
            recorded = ParsedTurn(answer(values["target"], "target"))

    def context(before: list[Turn]) -> tuple[tuple[Message, ...], str]:
        use = ToolUse(tools, before)
        return use.plain_messages(), json_text({TOOL_USE_COLUMN: asdict(use)}) if with_tools else ""

    def prompt(before: list[Turn], turn: ParsedTurn | None) -> Example:
        plain, metadata = context(before)
        return replace(example(plain, None if turn is None else turn.text()), metadata=metadata)

    if has(values, "responses"):
        plain, metadata = context(messages)
        group = {**values, "prompt": list(plain), "messages": None}
        yield replace(detect(group).example(group), metadata=metadata)
        return
    is_answered = messages[-1]["role"] == "assistant"
    # The last turn of such a row had `weight: 0`, and has been taken off.
    is_recording = is_answered or found.is_undesired
    if turns != "each" and not is_recording:
        yield prompt([{k: v for k, v in each.items() if k != "weight"} for each in messages], recorded)
        return
    if recorded is not None and not is_answered:
        number = 1 + sum(len(each.get("tool_calls", ())) for each in messages)
        messages.append(recorded.message(number))
    made = (prompt(before, turn) for before, turn in cuts(messages, each=turns != "last"))
    if (first := next(made, None)) is None:
        reason = UNDESIRED if found.is_undesired else NO_ANSWER
        raise RowError(reason, "the conversation has no assistant turn to train on")
    yield first
    yield from made


def _up_to_choice(values: dict[str, Any]) -> list[Turn]:
    """Of a preference, the turns that both answers follow, and then the chosen answer's first turn."""
    answers = (values[key] for key in ("chosen", "rejected"))
    both = [conversation(each) or [{"role": "assistant", "content": each}] for each in answers]
    chosen, rejected = (
        messages_of([*turns_of(values), *each] if each[0]["role"] == "assistant" else each) for each in both
    )
    shared = len(list(takewhile(lambda pair: pair[0] == pair[1], zip(chosen, rejected, strict=False))))
    if not shared:
        raise RowError(EMPTY_PROMPT, "chosen and rejected do not begin with the same prompt")
    return chosen[: shared + 1]


def turns_of(values: dict[str, Any]) -> list[Any]:
    """The conversation of a row with the layouts' names; a plain prompt is one message of the user."""
    key, given = first_of(values, "messages", "prompt")
    if is_empty(given) or (isinstance(given, str) and not given.strip()):
        raise RowError(EMPTY_PROMPT, "the prompt is empty")
    if isinstance(given, str) and _LISTED_TURNS.match(given) and stored_as_text(given) is None:
        raise RowError(WRONG_TYPE, f"'{key}' looks like a list of messages, but is not valid JSON")
    turns = alternating(given) or ([{"role": "user", "content": given}] if isinstance(given, str) else given)
    if not isinstance(turns, list):
        raise RowError(
            WRONG_TYPE, f"the prompt must be text or a list of messages, got {type(given).__name__}"
        )
    return turns
