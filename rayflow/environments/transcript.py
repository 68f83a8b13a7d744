"""A sampled episode as people read it, in the viewer, in reports and in `rayflow lineage`."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Literal

from rayflow.environments.episode import Ending, SampledEpisode, read_episode

ENDINGS: dict[Ending, str] = {
    "answer": "answered",
    "max_turns": "reached max_turns",
    "max_tokens": "reached max_tokens",
    "malformed call": "malformed call",
    "timeout": "tool timed out",
    "crash": "tool crashed",
}


@dataclass(frozen=True)
class Line:
    """One part of a turn. An `error` is a failed call's result, or a failure that the model never read."""

    kind: Literal["reasoning", "assistant", "call", "result", "error"]
    text: str


def transcript(episode: SampledEpisode) -> list[Line]:
    """All that was written, in order."""
    lines, errors = [], list(episode.errors)
    for turn in episode.turns:
        text, calls = turn["content"], turn.get("tool_calls", ())
        if turn["role"] == "tool":
            is_error = bool(errors) and text == _result_of(errors[0], turn["name"])
            lines.append(Line("error" if is_error else "result", text))
            errors = errors[is_error:]
            continue
        if thoughts := turn.get("reasoning_content"):
            lines.append(Line("reasoning", thoughts))
        if text or not calls:
            lines.append(Line("assistant", text))
        lines += [Line("call", _call_text(call["function"])) for call in calls]
    return lines + [Line("error", error) for error in errors]


def whole_texts(responses: Sequence[str], episodes: Sequence[str]) -> Sequence[str]:
    """Texts that are equal only for equal responses: the same answer after other calls is another response."""
    return [json.dumps(read_episode(each).turns) for each in episodes] or responses


def _result_of(error: str, tool: str) -> str:
    """What `UserTools.call` gives the model for this error."""
    return str({"error": error.removeprefix(f"{tool}: ").partition(": ")[2]})


def _call_text(call: Mapping[str, Any]) -> str:
    """Strings are not escaped, so that a query or a program keeps its lines."""
    arguments = (
        f'{name}="{value}"' if isinstance(value, str) else f"{name}={json.dumps(value, ensure_ascii=False)}"
        for name, value in call["arguments"].items()
    )
    return f"{call['name']}({', '.join(arguments)})"
