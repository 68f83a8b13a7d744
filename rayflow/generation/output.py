"""A generation's file: every row of the table in its order, with its responses or the reason why it has none."""

from __future__ import annotations

import json
import sqlite3
from collections import Counter
from collections.abc import Collection, Iterator
from contextlib import closing
from itertools import groupby, islice
from typing import Any

from rayflow.config.generate import GenerateConfig
from rayflow.core.formatting import count
from rayflow.core.rows import Failure, Responses, Scores
from rayflow.core.schema import view
from rayflow.errors import ConfigError
from rayflow.generation.writers import write_table
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.stages.base import read_rows as read_stored
from rayflow.sources.files.locate import read_rows
from rayflow.sources.row_reader import RowReader
from rayflow.storage.artifact import each_shard
from rayflow.storage.files import replacing, write_json, writing
from rayflow.storage.paths import Place, as_place, scratch


def write_output(plan: Plan) -> tuple[Place, str]:
    """Write the file and `summary.json`. Returns the file, and the result in a sentence or two."""
    config = plan.config
    assert isinstance(config, GenerateConfig)
    plan.check_stored("prompts")  # the table is read again
    output, counts = as_place(config.output).expanduser(), Counter[str]()
    with writing(output):
        output.parent.mkdir(parents=True, exist_ok=True)
    # On disk, since a repeated prompt may come a million rows after its first copy.
    with scratch() as folder, closing(sqlite3.connect(folder / "responses")) as index:
        index.execute("CREATE TABLE added (prompt_id TEXT PRIMARY KEY, cells TEXT)")
        entries = ((name, json.dumps(cells)) for name, cells in _added_cells(plan, config))
        index.executemany("INSERT OR IGNORE INTO added VALUES (?, ?)", entries)
        with replacing(output) as pending:
            write_table(config, _rows(config, index, counts), pending)
    totals = {f"num_{name}": counts[name] for name in ("rows", "failed", "truncated")}
    write_json(config.root / "summary.json", {"name": config.name, "output": str(output), **totals})
    lead = f"{counts['rows'] - counts['failed']:,} of {count(counts['rows'], 'row')} got a response."
    if counts["failed"]:
        lead += f" The column {config.added_columns[-1]} says why the others did not."
    if counts["truncated"]:
        lead += f" Truncated at sample.max_tokens={config.sample.max_tokens}: {counts['truncated']:,}."
    return output, lead


def check_columns(config: GenerateConfig, columns: Collection[str]) -> None:
    """Refuse to overwrite a cell of the table."""
    for name in config.added_columns:
        if name in columns:
            raise ConfigError(
                f"{config.prompts.name} already has a column '{name}'. Name the new one: --set column=NAME."
            )


def _added_cells(plan: Plan, config: GenerateConfig) -> Iterator[tuple[str, list[Any]]]:
    """The values of `added_columns`, by prompt."""
    sources = list(plan.artifacts.values())
    for artifact in sources[1:]:
        artifact.manifest()
        for failure in artifact.shards.failures():
            yield failure.prompt_id, _failed(config, failure)
    for shard in each_shard(sources):
        for row in read_stored(sources, shard, view(Responses, Scores if config.best else None)):
            cells, is_cut = list(row.responses), row.cut | row.unfinished
            if config.best:
                best = int(row.rewards.argmax())
                cells, is_cut = [cells[best], float(row.rewards[best])], is_cut[[best]]
            cut = [name for name, flag in zip(config.added_columns, is_cut, strict=False) if flag]
            yield row.prompt_id, [*cells, f"truncated at max_tokens: {', '.join(cut)}" if cut else None]


def _failed(config: GenerateConfig, failure: Failure) -> list[Any]:
    return [None] * (len(config.added_columns) - 1) + [f"{failure.reason}: {failure.detail}"]


def _rows(
    config: GenerateConfig, index: sqlite3.Connection, counts: Counter[str]
) -> Iterator[dict[str, Any]]:
    (source,), columns = config.sources, config.added_columns
    by_row = groupby(RowReader(source, prompts_only=True), key=lambda each: each[0])
    for raw, (_, records) in zip(islice(read_rows(source), source.limit), by_row, strict=True):
        *_, (_, record) = records
        check_columns(config, raw.values)
        if isinstance(record, Failure):
            cells = _failed(config, record)
        else:
            cells = json.loads(
                index.execute("SELECT cells FROM added WHERE prompt_id = ?", [record.prompt_id]).fetchone()[0]
            )
        counts["rows"] += 1
        if cells[-1] is not None:
            counts["failed" if cells[0] is None else "truncated"] += 1
        yield raw.values | dict(zip(columns, cells, strict=True))
