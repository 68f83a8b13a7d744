"""A task's gold answers as responses. They show what right answers look like, such as SQL that repeats names."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from rayflow.core.rows import Responses
from rayflow.evaluation.constant import gold_text

_MIN_REPRODUCED = 0.1
"""Of the prompts."""


def reference_rows(pairs: Sequence[tuple[Responses, Responses]], verifiers: Sequence[Any]) -> list[Responses]:
    """The rows that have a gold answer, with that answer as their only response.

    Args:
        pairs: the policy's and the baseline's responses to each prompt of one task.
        verifiers: the parts of the rewards that check these prompts against a gold answer, tests or a schema.
    """
    verifier = next((part for part in verifiers if hasattr(part, "gold_response")), None)
    column = None if verifier else _reproduced_column([policy for policy, _ in pairs])
    rows = []
    for _, baseline in pairs:
        if column is not None:
            text = baseline.columns.get(column)
        else:
            text = (gold_text(baseline, verifier) if verifier else None) or gold_text(baseline)
        if isinstance(text, str) and text.strip():
            plain: dict[str, Any] = {"episodes": ()} if hasattr(baseline, "episodes") else {}
            rows.append(
                replace(baseline, responses=(text,), finish_reasons=(_ending(text, baseline),), **plain)
            )
    return rows


def _reproduced_column(rows: Sequence[Responses]) -> str | None:
    """A custom reward may keep its gold answers under any name. A good policy often writes that column's text.

    A column that is a part of every prompt is an input, and a column with one value holds no answers.
    """
    reproduced: Counter[str] = Counter()
    outside_prompt: dict[str, set[str]] = defaultdict(set)
    for row in rows:
        responses, prompt = set(map(_plain, row.responses)), row.text
        for name, cell in row.columns.items():
            if isinstance(cell, str) and cell.strip():
                reproduced[name] += _plain(cell) in responses
                if cell.strip() not in prompt:
                    outside_prompt[name].add(cell)
    frequent = (name for name, number in reproduced.most_common() if number >= _MIN_REPRODUCED * len(rows))
    return next((name for name in frequent if len(outside_prompt[name]) > 1), None)


def _plain(text: str) -> str:
    return " ".join(text.casefold().split())


def _ending(gold: str, baseline: Responses) -> str:
    """A gold answer that is longer than a truncated response would not fit into `max_tokens` either."""
    if getattr(baseline, "episodes", ()):  # its turns or its tools' results may have used up the room
        return "stop"
    is_too_long = baseline.cut.all() and all(len(text) < len(gold) for text in baseline.responses)
    return "length" if is_too_long else "stop"
