"""Conversations with tools, from the forms that APIs and datasets store them in, and their cuts into prompts.

Read are the messages of OpenAI's chat and Responses APIs, Anthropic's content blocks, ShareGPT's `function_call` and
`observation` turns, and Hermes's tags in the text.

A row has `tools` or `functions`. Calls may also be NeMo Gym's `expected_action`, or be in a column `answers`,
`tool_calls`, `completion` or `target`, as in xLAM, whose parameters become a JSON schema.

Consecutive assistant turns are joined. Call ids are replaced, and reasoning in its own fields or blocks is dropped.
Under `source: sampled` a preference gives one prompt, whose target is the first turn in which `chosen` differs. A row
fails if its recorded turn looks like a call in another notation, such as `[tide(port="Brest")]` or bare JSON.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping
from typing import Any

from rayflow.models.chat.tool_calls import (
    ARGUMENT_KEYS,
    MalformedCallError,
    ParsedTurn,
    ToolCall,
    call_id,
    call_of,
)
from rayflow.models.chat.tool_use import calls_in
from rayflow.sources.base import TOOLS_OR_IMAGES, WRONG_TYPE, RowError
from rayflow.sources.columns.conversations import conversation, stored_as_text, text_of
from rayflow.sources.columns.names import IMAGES, KNOWN, WRAPPED, is_empty, standard
from rayflow.sources.columns.paths import decoded
from rayflow.sources.columns.winners import is_good
from rayflow.sources.layouts.fields import ROLES, refuse_tools_and_images, text
from rayflow.sources.logs.turn_notes import TRACE, TRUNCATED, is_truncated, trace_of

Turn = dict[str, Any]

MALFORMED_CALL = "malformed tool call"
CALL_COLUMNS = ("tool_calls", "function_call", "expected_action", *KNOWN["target"])
"""Columns that may hold the recorded calls beside a prompt, as xLAM's `answers` does."""
_CALL_KEYS = ("tool_calls", "function_call")
_CALL_ITEMS = ("function_call", "tool_call", "tool_use")
_LEARNED = ("weight", "train", "trainable", "loss")
_CALL_IN_JSON = re.compile(r"""["'](tool_calls|function_call)["']""")
_TURN_COLUMNS = frozenset(
    name
    for role in ("prompt", "messages", "asked", "history", "target", "chosen", "rejected")
    for name in KNOWN[role]
)
_JSON_TYPES = {
    **dict.fromkeys(("str", "string"), "string"),
    **dict.fromkeys(("int", "integer"), "integer"),
    **dict.fromkeys(("float", "number"), "number"),
    **dict.fromkeys(("bool", "boolean"), "boolean"),
    **dict.fromkeys(("list", "tuple", "set", "array"), "array"),
    **dict.fromkeys(("dict", "object"), "object"),
}
_TAGGED_CALL = re.compile(r"<tool_call>(.*?)</tool_call>", re.S)
_RESULT = re.compile(r"<tool_response>\s*(.*?)\s*</tool_response>", re.S)


def uses_tools(row: Mapping[str, Any]) -> bool:
    """Whether a raw row lists tools, or one of its turns calls a tool. Every row is asked, so this parses little."""
    for name, value in row.items():
        known = standard(str(name))
        if known in KNOWN["tools"] and value is not False and not is_empty(value):
            return True
        sign = WRAPPED.get(name)
        if sign and isinstance(value, dict) and (sign in value or sign in row) and uses_tools(value):
            return True
        if known not in _TURN_COLUMNS:  # a trace in another column is metadata
            continue
        if isinstance(value, str) and value[:1] == "[" and _CALL_IN_JSON.search(value):
            value = stored_as_text(value)
        if isinstance(value, list) and any(isinstance(turn, dict) and _is_call(turn) for turn in value):
            return True
    return False


def _is_call(turn: Turn) -> bool:
    if "tool_calls" in turn or "function_call" in turn:
        return not all(is_empty(turn.get(key)) for key in _CALL_KEYS)
    if isinstance(blocks := turn.get("content"), list):
        return any(isinstance(block, dict) and block.get("type") == "tool_use" for block in blocks)
    return turn.get("from", turn.get("role")) in _CALL_ITEMS


def without_nulls(value: Any) -> Any:
    """Parquet gives every object the keys of all the others, as null; they are no part of a schema or a call."""
    if isinstance(value, dict):
        return {key: without_nulls(each) for key, each in value.items() if each is not None}
    return [without_nulls(each) for each in value] if isinstance(value, list) else value


def tools_of(value: Any) -> list[dict[str, Any]]:
    """Function definitions in OpenAI's chat form.

    Raises:
        RowError: the value is no list of named functions.
    """
    listed = [] if is_empty(value) else decoded(value)
    tools = []
    for tool in listed if isinstance(listed, list) else [listed]:
        tool = decoded(tool)
        function = (tool.get("function") or tool) if isinstance(tool, dict) else None
        if not isinstance(function, dict) or not isinstance(function.get("name"), str):
            raise RowError(WRONG_TYPE, "'tools' must be a list of functions, each an object with its 'name'")
        definition = {
            "parameters" if key == "input_schema" else key: each
            for key, each in function.items()
            if key != "type" and each is not None
        }
        if "parameters" in definition:
            definition["parameters"] = _object_schema(decoded(definition["parameters"]))
        tools.append({"type": "function", "function": definition})
    return tools


def _object_schema(parameters: Any) -> Any:
    """The parameters as a JSON schema. xLAM lists them bare, where templates that read `properties` would find none."""
    if not isinstance(parameters, dict) or not parameters:
        return parameters
    if not all(isinstance(each, dict) and isinstance(each.get("type"), str) for each in parameters.values()):
        return parameters
    properties, required = {}, []
    for name, schema in parameters.items():
        declared = schema["type"].lower()  # such as "List[int], optional"
        kind = _JSON_TYPES.get(re.split(r"\W", declared)[0])
        properties[name] = schema | {"type": kind or schema["type"]}
        if schema.get("default") is None and "optional" not in declared:
            required.append(name)
    return {"type": "object", "properties": properties, "required": required}


def recorded_turn(value: Any) -> ParsedTurn | None:
    """The assistant's turn in a column of calls or of one message; None if the column holds something else."""
    items = decoded(value)
    items = items if isinstance(items, list) else [items]
    if not items or not all(isinstance(each, dict) for each in items):
        return None
    if all("role" in each or each.get("type") == "message" for each in items):
        turn, *others = messages_of([{"role": "assistant", **each} for each in items])
        return None if others else ParsedTurn(turn["content"], calls_in(turn))
    is_calls = all("function" in each or ("name" in each and each.keys() & ARGUMENT_KEYS) for each in items)
    return ParsedTurn("", tuple(map(_call, items))) if is_calls else None


def messages_of(value: Any, logged: bool = False) -> list[Turn]:
    """The turns as chat templates read them. Consecutive turns of the assistant are one, and calls get new ids.

    A turn that is marked as nothing to learn keeps `weight: 0`. In `logged` turns, text with a broken call stays
    text: it is what a model wrote in an episode that failed. They also keep their `TRACE` and `TRUNCATED`.

    Raises:
        RowError: a turn cannot be read, or has images.
    """
    given = decoded(value)
    turns = conversation([_from_responses_api(each) for each in given] if isinstance(given, list) else given)
    if turns is None:
        raise RowError(
            WRONG_TYPE, "a conversation with tools must be a list of messages, each with its 'role'"
        )
    messages: list[Turn] = []
    unanswered: list[tuple[Any, Turn]] = []  # the data's id of each call that awaits its result, and the call
    num_calls = 0
    for turn in (each for whole in turns for each in _from_blocks(whole)):
        role = turn["role"]
        if role not in ROLES:
            raise RowError(WRONG_TYPE, f"unknown role '{role}'; known: {', '.join(ROLES)}")
        refuse_tools_and_images(turn, "a turn", IMAGES)
        if role == "tool":
            messages += [_result(each, turn, unanswered) for each in _result_texts(turn.get("content"))]
            continue
        message = {"role": role, "content": text(turn.get("content") or "", "content")}
        if role != "assistant":
            messages.append(message)
            continue
        try:
            message["content"], calls = _content_and_calls(message["content"], turn)
        except RowError:
            if not logged or any(not is_empty(turn.get(key)) for key in _CALL_KEYS):
                raise
            calls = []
        if any(turn.get(key) is not None and is_good(turn[key]) is False for key in _LEARNED):
            message["weight"] = 0
        if logged and (trace := trace_of(turn)):
            message[TRACE] = text(trace, "reasoning")
        if logged and is_truncated(turn):
            message[TRUNCATED] = True
        if messages and messages[-1]["role"] == "assistant":
            before = messages.pop()
            texts = filter(None, (before["content"], message["content"]))
            if TRACE in before and message.get(TRACE, before[TRACE]) != before[TRACE]:
                message[TRACE] = f"{before[TRACE]}\n{message[TRACE]}"
            before.pop(TRUNCATED, None)  # it was continued
            message = {**before, **message, "content": "\n".join(texts)}
        else:
            unanswered.clear()
        for given_id, call in calls:
            num_calls += 1
            made = {"id": call_id(num_calls), "type": "function", "function": call._asdict()}
            message.setdefault("tool_calls", []).append(made)
            unanswered.append((given_id, made))
        messages.append(message)
    return messages


def cuts(messages: list[Turn], each: bool) -> Iterator[tuple[list[Turn], ParsedTurn]]:
    """The turns before an assistant's turn, with that turn: for each of them, or for the last message alone.

    A greeting before the user has spoken is no answer, and neither is a turn with `weight: 0` or without content.
    """
    context = [{key: value for key, value in turn.items() if key != "weight"} for turn in messages]
    asked = next((i for i, turn in enumerate(messages) if turn["role"] == "user"), len(messages))
    for index in range(asked + 1 if each else max(asked + 1, len(messages) - 1), len(messages)):
        turn = messages[index]
        recorded = ParsedTurn(turn["content"], calls_in(turn))
        if turn["role"] == "assistant" and "weight" not in turn and recorded.text().strip():
            yield context[:index], recorded


def _call(value: Any) -> ToolCall:
    try:
        return call_of(decoded(value))
    except MalformedCallError as error:
        raise RowError(MALFORMED_CALL, str(error)) from None


def _content_and_calls(content: str, turn: Turn) -> tuple[str, list[tuple[Any, ToolCall]]]:
    """An assistant's text, and its calls with the ids that the data gives them."""
    given = decoded(next((turn[key] for key in _CALL_KEYS if not is_empty(turn.get(key))), []))
    if given:
        listed = [decoded(each) for each in (given if isinstance(given, list) else [given])]
        calls = [_call(each) for each in listed]
        return content, [(each.get("id"), call) for each, call in zip(listed, calls, strict=True)]
    # Less strict than the verifier: datasets also have Python's notation between the tags, and arguments as text.
    bodies, outside = _TAGGED_CALL.findall(content), _TAGGED_CALL.sub("", content)
    if "<tool_call>" in outside or "</tool_call>" in outside:
        raise RowError(MALFORMED_CALL, "an assistant message has an unmatched <tool_call> tag")
    return outside.strip() if bodies else content, [(None, _call(body.strip())) for body in bodies]


def _result_texts(content: Any) -> list[str]:
    """One text for each result in a tool's turn; the template writes the tags again."""
    if not isinstance(content, str):
        return ["" if content is None else json.dumps(content, ensure_ascii=False, default=str)]
    is_tagged = content.lstrip().startswith("<tool_response>") and not _RESULT.sub("", content).strip()
    return _RESULT.findall(content) if is_tagged else [content]


def _result(content: str, turn: Turn, unanswered: list[tuple[Any, Turn]]) -> Turn:
    """A tool's message, linked to its call by id, else by order."""
    message = {"role": "tool", "content": text(content, "content")}
    if not unanswered:
        return message
    wanted = turn.get("tool_call_id")
    place = next((i for i, (given, _) in enumerate(unanswered) if wanted and given == wanted), 0)
    _, call = unanswered.pop(place)
    return message | {"tool_call_id": call["id"], "name": call["function"]["name"]}


def _from_responses_api(item: Any) -> Any:
    """An item of OpenAI's Responses API as a chat message; any other turn as it is."""
    kind = item.get("type") if isinstance(item, dict) else None
    if kind == "function_call" and "role" not in item:
        return {"role": "assistant", "content": "", "tool_calls": [{**item, "id": item.get("call_id")}]}
    if kind == "function_call_output":
        return {"role": "tool", "content": item.get("output"), "tool_call_id": item.get("call_id")}
    if kind == "reasoning":
        return {"role": "assistant", "content": "", TRACE: _reasoning_text(item)}
    return item


def _reasoning_text(item: dict[str, Any]) -> Any:
    """The trace of a reasoning item or a thinking block."""
    parts = next(
        (item[key] for key in ("thinking", "reasoning", "text", "content", "summary") if item.get(key)), ""
    )
    if not isinstance(parts, list):
        return parts
    return "\n".join(str(part.get("text") or "") for part in parts if isinstance(part, dict))


def _from_blocks(turn: Turn) -> Iterator[Turn]:
    """A turn of Anthropic's content blocks as chat messages; any other turn as it is."""
    blocks = turn.get("content")
    if not isinstance(blocks, list) or turn["role"] == "tool":
        yield turn
        return
    assistant = {"role": "assistant", "content": "", TRUNCATED: is_truncated(turn)}
    if not blocks:
        yield turn
    for block in blocks:
        kind = block.get("type", "text") if isinstance(block, dict) else "text"
        if kind == "tool_use":
            yield assistant | {"tool_calls": [block]}
        elif kind == "tool_result":
            result = text_of(block.get("content"))
            yield {"role": "tool", "content": result, "tool_call_id": block.get("tool_use_id")}
        elif kind in ("text", "output_text"):
            yield {**turn, "content": text_of([block])}
        elif kind in ("thinking", "reasoning"):
            yield assistant | {TRACE: _reasoning_text(block)}
        elif kind != "redacted_thinking":
            raise RowError(TOOLS_OR_IMAGES, f"a turn has a block of type '{kind}', which is not supported")
