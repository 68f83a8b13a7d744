"""The verifier of the next tool call: it compares a response's calls with the recorded ones. Nothing is executed.

Text around the calls is allowed. `1` equals `1.0`, and neither equals `"1"` or `true`. An argument that is null, or
has its schema's default, counts as omitted. A required argument of the recorded call must be given, even if it is
ignored. `column` names the expected calls, if they are not the target. A file of responses must hold each response as
text in `format`.

The reasons for a reward of 0:

- If calls were recorded: wrong arguments, wrong tool, unknown tool (not listed), wrong number of calls, no call.
- If text was recorded: empty (also only reasoning or punctuation), copies the prompt, call where text was due.
- In either case: malformed call (broken JSON, an unclosed tag, a repeated key).
"""

from __future__ import annotations

import json
import re
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from rayflow.core.rows import Prompt
from rayflow.errors import RewardError
from rayflow.models.chat.tool_calls import (
    CallFormat,
    MalformedCallError,
    ToolCall,
    Tools,
    call_of,
    parse_turn,
    properties_of,
)
from rayflow.models.chat.tool_use import TOOL_USE_COLUMN, tool_use_of
from rayflow.rewards.verifiers.base import EMPTY, RIGHT, Verdict, Verifier, is_blank, is_echo
from rayflow.rewards.verifiers.gold import TARGET, GoldOptions, column_name, declared_columns, gold_values
from rayflow.rewards.verifiers.markers import without_reasoning

MALFORMED = Verdict(0.0, "malformed call")
UNEXPECTED = Verdict(0.0, "call where text was due")
MISSING = Verdict(0.0, "no call")
UNKNOWN_TOOL = Verdict(0.0, "unknown tool")
WRONG_TOOL = Verdict(0.0, "wrong tool")
WRONG_NUMBER = Verdict(0.0, "wrong number of calls")
WRONG_ARGUMENTS = Verdict(0.0, "wrong arguments")
_CALL_MARKS = re.compile(
    r"<\|?(?:function_?calls?|tool_?calls|tool_call_start|python_tag|invoke)\b|<function=|\[TOOL_CALLS\]|tool▁call"
    r"|\A\s*\[[\w. ]+\(.*\)\]\s*\Z",
    re.I | re.S,
)


@dataclass(frozen=True)
class RecordedTurn:
    """What a response is compared with: the calls, none where text was due; the row's tools; and its target."""

    calls: tuple[ToolCall, ...]
    tools: Tools
    target: str | None


class ToolCallVerifier(Verifier[RecordedTurn]):
    """1 for a response with the recorded calls, in any order; where the recorded turn is text, for any text."""

    class Config(GoldOptions):
        """Compares a response's tool calls with the recorded ones, and gives 1 or 0. Nothing is executed.

        Attributes:
            format: the policy's tool call format, named as in vLLM's `--tool-call-parser`.
            ignore_arguments: arguments that are not compared, such as free text: "query" in every tool, or
                "search.query" in one tool.
            ignore_case: compare string arguments case-insensitively.
        """

        kind: str = "tool_call"
        format: CallFormat = "hermes"
        ignore_arguments: tuple[str, ...] = ()
        ignore_case: bool = False

    def __init__(self, options: Config) -> None:
        super().__init__(options)
        self.columns = (TOOL_USE_COLUMN, *declared_columns(options.column, ()))

    def gold(self, prompt: Prompt) -> RecordedTurn:
        """The recorded turn: the row's target, or the calls in `column`."""
        use = tool_use_of(prompt.metadata)
        if use is None:
            raise RewardError(
                "the row has no tools. List the functions that the model may call in a column 'tools'"
            )
        if prompt.target is None and self.options.column is None:
            raise RewardError(
                "the row has no recorded turn to compare with. End the conversation with the assistant's turn, put the "
                "calls into a column 'tool_calls', or set assistant_turns: each next to path"
            )
        name, value = next(iter(gold_values(prompt, self.options.column, (TARGET,)).items()))
        try:
            calls = parse_turn(value, "hermes").calls if name == TARGET else _calls_in_column(value)
        except ValueError as error:
            raise RewardError(f"the calls in '{name}' cannot be read: {error}") from None
        if not calls and isinstance(value, str) and _looks_like_a_call(without_reasoning(value), use.names):
            raise RewardError(
                f"the recorded turn in '{name}' looks like a call in another notation: {value.strip()[:80]!r}. Convert "
                "it to the assistant's 'tool_calls', or to JSON between <tool_call> tags"
            )
        if unknown := next((call.name for call in calls if use.tools and call.name not in use.names), None):
            raise RewardError(f"the recorded turn calls '{unknown}', which is not among the row's tools")
        return RecordedTurn(calls, use.tools, prompt.target if name == TARGET else None)

    def gold_column(self, prompt: Prompt) -> str:
        """See `RewardNeeds`."""
        return self.options.column or column_name(prompt, TARGET)

    def is_copy(self, prompt: Prompt, response: str) -> bool:
        return is_echo(prompt, response)

    def verify(self, gold: RecordedTurn, responses: Sequence[str]) -> list[Verdict]:
        """One verdict for each response."""
        # The target is stored in one format for all models, and is scored too when it is the baseline.
        return [RIGHT if text == gold.target else self._verdict(gold, text) for text in responses]

    def _verdict(self, gold: RecordedTurn, response: str) -> Verdict:
        try:
            turn = parse_turn(without_reasoning(response), self.options.format, gold.tools)
        except MalformedCallError:
            return MALFORMED
        listed = {tool["function"]["name"] for tool in gold.tools or ()}
        if not gold.calls:
            # Calls in a file of responses are stored with Hermes's tags, whatever the format.
            if turn.calls or "<tool_call>" in turn.content or _looks_like_a_call(turn.content, listed):
                return UNEXPECTED
            return EMPTY if is_blank(turn.content) else RIGHT
        if not turn.calls:
            return MISSING
        names, due = (sorted(call.name for call in calls) for calls in (turn.calls, gold.calls))
        if listed and not set(names) <= listed:
            return UNKNOWN_TOOL
        if names != due:
            return WRONG_NUMBER if len(names) != len(due) else WRONG_TOOL
        try:
            made, recorded = (
                sorted(self._key(c, gold.tools) for c in each) for each in (turn.calls, gold.calls)
            )
        except RecursionError:
            return MALFORMED
        lacks_required = _required_given(gold.calls, gold.tools) - _required_given(turn.calls, gold.tools)
        return RIGHT if made == recorded and not lacks_required else WRONG_ARGUMENTS

    def _key(self, call: ToolCall, tools: Tools) -> str:
        """A text that is equal for equal calls. A null, and a parameter's default, count as left out."""
        schemas, ignored = properties_of(tools, call.name), self.options.ignore_arguments
        arguments = {
            name: self._text(value)
            for name, value in call.arguments.items()
            if name not in ignored and f"{call.name}.{name}" not in ignored and value is not None
        }
        given = {
            k: text for k, text in arguments.items() if text != self._text(schemas.get(k, {}).get("default"))
        }
        return json.dumps([call.name, given], sort_keys=True)

    def _text(self, value: Any) -> str:
        return json.dumps(self._normalized(value), sort_keys=True)

    def _normalized(self, value: Any) -> Any:
        if isinstance(value, Mapping):
            return {key: self._normalized(each) for key, each in value.items() if each is not None}
        if isinstance(value, list):
            return [self._normalized(each) for each in value]
        if isinstance(value, float) and value.is_integer():
            return int(value)
        return value.casefold() if isinstance(value, str) and self.options.ignore_case else value


def _looks_like_a_call(text: str, names: Collection[str]) -> bool:
    """Whether a text has the marks of a call in any notation. A mention of a tool in a sentence is none."""
    name = f"(?:{'|'.join(map(re.escape, names)) or '(?!)'})"
    return bool(
        _CALL_MARKS.search(text)
        or re.search(
            rf"(?<![\w-]){name}(?:\((?!s\))|\s*\{{\s*[\"']|[\"']\s*:\s*[{{\[])"
            rf"|(?i:name|function|tool|action|call|to)[\"']?\s*[:=>]\s*[\"']?(?:functions\.)?{name}(?![\w-]| \w)",
            text,
        )
    )


def _required_given(calls: Sequence[ToolCall], tools: Tools) -> Counter[tuple[str, str]]:
    """How often each required argument is given. A server needs it even if its value is ignored or is the default."""
    functions = (tool["function"] for tool in tools or ())
    required = {each["name"]: (each.get("parameters") or {}).get("required") for each in functions}
    return Counter(
        (call.name, name)
        for call in calls
        for name, value in call.arguments.items()
        if value is not None and isinstance(names := required.get(call.name), list) and name in names
    )


def _calls_in_column(value: Any) -> tuple[ToolCall, ...]:
    """A call or a list of calls, also as JSON text; or text with Hermes's tags."""
    if isinstance(value, str) and not value.lstrip().startswith(("[", "{")):
        return parse_turn(value, "hermes").calls
    calls = json.loads(value) if isinstance(value, str) else value
    return tuple(map(call_of, calls if isinstance(calls, list) else [calls]))
