"""The rows of `source: targets` and `source: direct`, whose responses are trained as the dataset has them.

One row of the dataset is one row of the table. Its responses and labels travel in the metadata, as episodes do.
"""

from __future__ import annotations

import math
from dataclasses import replace
from typing import Any

import numpy as np

from rayflow.core.rows import Encoded, Example, Prompt
from rayflow.sources.metadata import NO_METADATA, json_text

_COLUMN = "__example__"


def as_prompt(example: Example) -> Prompt:
    """The example under its own id, with its responses in the metadata."""
    stored = {
        "id": example.prompt_id,
        "responses": list(example.responses),
        "finish_reasons": list(example.finish_reasons),
        "pairs": [pair.tolist() for pair in example.pairs],
        "rewards": [each if math.isfinite(each) else None for each in example.rewards.tolist()],
        "several_turns": example.several_turns,
    }
    return Prompt(
        prompt_id=example.prompt_id,
        prompt=example.prompt,
        messages=example.messages,
        target=example.target,
        metadata=json_text(example.columns | {_COLUMN: stored}),
    )


def stored_example(row: Prompt) -> dict[str, Any] | None:
    """What `as_prompt` has added; None for any other row."""
    return row.columns.get(_COLUMN) if _COLUMN in (row.metadata or "") else None


def with_stored_responses(row: Example) -> Example:
    """The inverse of `as_prompt`."""
    if (stored := stored_example(row)) is None:
        return row
    columns = {name: value for name, value in row.columns.items() if name != _COLUMN}
    return replace(
        row,
        prompt_id=stored["id"],
        metadata=json_text(columns) if columns else NO_METADATA,
        responses=tuple(stored["responses"]),
        finish_reasons=tuple(stored["finish_reasons"]),
        pairs=tuple(np.array(pair, np.int32) for pair in stored["pairs"]),
        rewards=np.array(stored["rewards"], np.float64),
        several_turns=stored["several_turns"],
    )


def group_columns(example: Example, encoded: Encoded) -> dict[str, Any]:
    """The columns that sampling, scoring, selection and pairing give any other row."""
    size, rewards = len(encoded.responses), encoded.rewards
    if not np.isfinite(rewards).all():  # only readers of the table see these; training reads the metadata
        rejected = {int(pair[1]) for pair in example.pairs}
        rewards = np.array([float(place not in rejected) for place in range(size)])
    return {
        **vars(encoded),
        **vars(as_prompt(example)),
        "rewards": rewards,
        "finish_reasons": encoded.finish_reasons or ("stop",) * size,
        "logprobs": np.full(size, np.nan, np.float32),
        "seed": 0,
        "num_rounds": 1,
        "acceptance_rate": 1.0,
        "label_source": "dataset",
        # A margin of 0 marks a tie with a random label, which an export drops.
        "margins": np.array([(rewards[a] - rewards[b]) or 1.0 for a, b in encoded.pairs], np.float64),
    }
