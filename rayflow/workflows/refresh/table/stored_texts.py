"""The texts of a version's prompts, for a night that must search them without making a record of each row."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from rayflow.workflows.refresh.table.delta import PreferenceTable

COLUMNS = ("prompt_id", "prompt", "messages")


class Texts(NamedTuple):
    """Some rows: each `Prompt.text`, and the same for the last turn alone."""

    ids: list[str]
    whole: list[str]
    last_turns: list[str]


def stored_texts(table: PreferenceTable, version: int) -> Iterator[Texts]:
    """All rows of a version, a bounded number at a time."""
    return map(texts_of, table.batches(version, COLUMNS))


def texts_of(rows: pa.RecordBatch) -> Texts:
    """The rows have `COLUMNS`."""
    turns = rows["messages"].flatten()
    lines = strings(pc.binary_join_element_wise(turns.field("role"), turns.field("content"), ": "))
    ends = np.cumsum(pc.list_value_length(rows["messages"]).fill_null(0).to_numpy()).tolist()
    whole, last_turns = [], []
    for prompt, start, end in zip(strings(rows["prompt"]), [0, *ends], ends, strict=False):
        whole.append("\n".join(lines[start:end]) if prompt is None else prompt)
        last_turns.append(lines[end - 1] if prompt is None and end > start else whole[-1])
    return Texts(strings(rows["prompt_id"]), whole, last_turns)


def strings(column: pa.Array) -> list[str]:
    """As `to_pylist`, which makes an Arrow object of every value first."""
    return column.to_numpy(zero_copy_only=False).tolist()
