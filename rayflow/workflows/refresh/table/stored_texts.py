"""The texts of a version's prompts, for a night that must search them without making a record of each row."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import accumulate
from typing import NamedTuple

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
    lines = pc.binary_join_element_wise(turns.field("role"), turns.field("content"), ": ").to_pylist()
    ends = list(accumulate(size or 0 for size in pc.list_value_length(rows["messages"]).to_pylist()))
    whole, last_turns = [], []
    for prompt, start, end in zip(rows["prompt"].to_pylist(), [0, *ends], ends, strict=False):
        whole.append("\n".join(lines[start:end]) if prompt is None else prompt)
        last_turns.append(lines[end - 1] if prompt is None and end > start else whole[-1])
    return Texts(rows["prompt_id"].to_pylist(), whole, last_turns)
