"""The prompts that a refresh must compute, as a file that its run reads back exactly as they were.

Row in: what `line` wrote. Row out: `Example`, with responses only where the dataset gave them.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from dataclasses import replace
from itertools import compress
from typing import Any

import numpy as np

from rayflow.core.ids import prompt_id
from rayflow.core.options import KindOptions
from rayflow.core.rows import Example, Prompt
from rayflow.sources.metadata import NO_METADATA
from rayflow.storage.paths import Place
from rayflow.workflows.refresh.table.examples import with_stored_responses


def line(prompt: Prompt) -> str:
    """A prompt as one line of JSON."""
    row = {"prompt": prompt.prompt, "messages": list(prompt.messages), "target": prompt.target}
    row |= {"metadata": prompt.metadata} if prompt.metadata else {}
    return json.dumps(row, ensure_ascii=False) + "\n"


def read_back(path: Place, is_wanted: Iterable[bool] | None = None) -> Iterator[Prompt]:
    """The prompts of a file of such lines. `is_wanted` has a value for each line."""
    layout = Todo(Todo.Config())
    with path.open(encoding="utf-8") as lines:
        for row in map(json.loads, lines if is_wanted is None else compress(lines, is_wanted)):
            yield replace(layout.example(row), metadata=row.get("metadata", ""))


class Todo:
    """`prompt` or `messages`, `target` and `metadata`: nothing is guessed, since the prompts were read once already."""

    class Config(KindOptions):
        """Nothing to set."""

        kind: str = "rayflow.workflows.refresh.todo:Todo"

    wants = "prompt, messages and target, as a refresh writes them"
    reads_as_written = True

    def __init__(self, options: Config) -> None:
        self.options = options

    @staticmethod
    def fits(row: dict[str, Any]) -> bool:
        """Only where it is named."""
        return False

    def example(self, row: dict[str, Any]) -> Example:
        """The prompt (see `sources.base.Layout`)."""
        messages = tuple(row["messages"])
        row_alone = Example(
            prompt_id=prompt_id(row["prompt"], messages),
            prompt=row["prompt"],
            messages=messages,
            target=row["target"],
            metadata=row.get("metadata", NO_METADATA),
            responses=(),
            pairs=(),
            rewards=np.empty(0),
        )
        return with_stored_responses(row_alone)


def todo_source(path: Place) -> dict[str, Any]:
    """The settings of a dataset of such lines."""
    return {"path": str(path), "layout": {"kind": "rayflow.workflows.refresh.todo:Todo"}, "chat": False}
