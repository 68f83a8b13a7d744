"""What a log notes about a turn of the assistant: its reasoning trace, and how it ended."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from rayflow.sources.columns.conversations import text_of

TRACE, TRUNCATED = "reasoning_content", "truncated"
"""The keys under which a logged turn keeps these notes."""
TRACE_KEYS = (TRACE, "thinking", "reasoning")
FINISH_KEYS = ("finish_reason", "finish_reasons", "stop_reason", "done_reason", "is_truncated", TRUNCATED)
_CUT_OFF = frozenset(
    (
        *("length", "max_tokens", "max_output_tokens", "model_length", "model_context_window_exceeded"),
        *("content_filter", "abort", "truncated", "true", "yes"),
    )
)


def trace_of(turn: Mapping[str, Any]) -> str:
    """The reasoning trace in a key of its own; "" without one."""
    # Next to a bare text, `reasoning` may be a judge's.
    keys = TRACE_KEYS if "role" in turn else TRACE_KEYS[:-1]
    for key in keys:
        trace = text_of(turn.get(key))
        if isinstance(trace, str) and trace.strip():
            return trace.strip()
    return ""


def is_truncated(turn: Mapping[str, Any]) -> bool:
    """Whether any key says that the turn did not end by itself."""
    return any(means_truncated(key, turn[key]) for key in FINISH_KEYS if key in turn)


def means_truncated(name: str, value: Any) -> bool:
    """Whether a finish reason or a flag says so."""
    word = str(value).strip().lower()
    if word in ("1", "1.0"):
        return "reason" not in name.lower()  # vLLM's stop_reason may be a token id
    return word in _CUT_OFF
