"""A generation for a table in memory, which gets the responses as further columns."""

from __future__ import annotations

import json
from typing import Any

from rayflow.config.generate import GenerateConfig
from rayflow.errors import ConfigError
from rayflow.sources.in_memory import with_columns
from rayflow.workflows.generation.run import run_generation

OUTPUT = "responses.jsonl"
"""In the generation's directory."""


def generated(config: GenerateConfig, table: Any, retry_failed: bool) -> Any:
    """A copy of the table that `config` reads, with the added columns. Its other cells keep their types."""
    if config.prompts.limit or config.prompts.split:
        raise ConfigError(
            "Remove prompts.limit and prompts.split, and pass only the rows that need a response."
        )
    output = config.root / OUTPUT
    run_generation(config.model_copy(update={"output": str(output)}), retry_failed=retry_failed)
    rows = [json.loads(line) for line in output.read_bytes().splitlines()]
    return with_columns(table, {name: [row.get(name) for row in rows] for name in config.added_columns})
