"""A generation's file: every row of the table in its order, with its responses or the reason why it has none.

A row of empty cells keeps its place, and a blank line is no row. A repeated prompt is computed once. The counts by
reason are printed and written to summary.json, and the job fails if no row has a response.

| the error begins with | the response |
|---|---|
| `not a known label` | is not spelled exactly like a trained label |
| `not the trained JSON` | is no JSON of the trained type, has an unknown key, or lacks one that all answers had |
| `empty response`, `truncated at max_tokens` | is what the model wrote |
| `no final answer` | is null: the episode ended at a limit, in a malformed call, or in a tool that hung or crashed |
| any other reason, such as `empty prompt` | is null |

With an `environment`, the response is the episode's final answer. Its `reset` reads a row's columns, so a row that
repeats an earlier prompt with other columns gets no response.
"""

from __future__ import annotations

import json
import math
import sqlite3
from collections import Counter
from collections.abc import Collection, Iterator
from contextlib import closing
from dataclasses import dataclass
from itertools import groupby
from typing import Any

from rayflow.config.generate import GenerateConfig
from rayflow.core.formatting import count
from rayflow.core.rows import Episodes, Failure, Float32s, Prompt, Scores
from rayflow.core.schema import view
from rayflow.environments.episode import read_episode
from rayflow.errors import ConfigError, DataError
from rayflow.evaluation.answer_format import EMPTY, AnswerFormat
from rayflow.evaluation.confidence import confidence_of
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.stages.base import read_rows as read_stored
from rayflow.sources.base import EMPTY_PROMPT, WRONG_TYPE
from rayflow.sources.read import OTHER_CHECKS
from rayflow.sources.row_reader import RowReader
from rayflow.storage.artifact import each_shard
from rayflow.storage.files import replacing, write_json, writing
from rayflow.storage.paths import Place, as_place, scratch
from rayflow.workflows.generation.columns import InputTable
from rayflow.workflows.generation.writers import write_table

_FAILED, _TRUNCATED = "failed", "truncated at max_tokens"
_NO_ANSWER = "no final answer"
Outcome = tuple[str, list[Any]]
"""A row's first fault, or "", and the values of `added_columns`."""


@dataclass(frozen=True, kw_only=True)
class _Sampled(Episodes):
    """View: what the output takes of the candidates."""

    responses: tuple[str, ...]
    finish_reasons: tuple[str, ...]
    logprobs: Float32s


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
        index.execute("CREATE TABLE first_rows (prompt_id TEXT PRIMARY KEY, columns TEXT)")
        entries = ((name, json.dumps(cells)) for name, cells in _added_cells(plan, config))
        index.executemany("INSERT OR IGNORE INTO added VALUES (?, ?)", entries)
        with replacing(output) as pending:
            table = InputTable(config.prompts)
            write_table(config, table, _rows(config, table, index, counts), pending)
    invalid = {fault: number for fault, number in counts.items() if fault not in ("", _FAILED, _TRUNCATED)}
    totals = {"num_rows": counts.total(), "num_failed": counts[_FAILED], "num_truncated": counts[_TRUNCATED]}
    summary = {"name": config.name, "output": str(output), **totals, "num_invalid": sum(invalid.values())}
    write_json(config.root / "summary.json", summary | {"invalid": invalid})
    answered, column = counts.total() - counts[_FAILED] - counts[EMPTY], config.added_columns[-1]
    answered -= sum(number for fault, number in invalid.items() if fault.startswith(_NO_ANSWER))
    if not answered:
        raise DataError(
            f"None of the {count(counts.total(), 'row')} got a response. The column {column} of {output} says why."
        )
    lead = f"{answered:,} of {count(counts.total(), 'row')} got a response."
    if counts[_FAILED]:
        lead += f" The column {column} says why the others did not."
    if counts[_TRUNCATED]:
        lead += f" Truncated at sample.max_tokens={config.sample.max_tokens}: {counts[_TRUNCATED]:,}."
    if invalid:
        lead += (
            f" Marked in {column}: {', '.join(f'{fault} ({number:,})' for fault, number in invalid.items())}."
        )
    return output, lead


def check_columns(config: GenerateConfig, columns: Collection[str]) -> None:
    """Refuse to overwrite a cell of the table."""
    for name in config.added_columns:
        if name in columns:
            raise ConfigError(
                f"{config.prompts.name} already has a column '{name}'. Name the new one: --set column=NAME."
            )


def _added_cells(plan: Plan, config: GenerateConfig) -> Iterator[tuple[str, Outcome]]:
    """By prompt."""
    sources = list(plan.artifacts.values())[1:]
    for artifact in sources:
        artifact.manifest()
        for failure in artifact.shards.failures():
            yield failure.prompt_id, _failed(config, failure.reason, failure.detail)
    # A constraint of the user's own takes the place of the training's format.
    outputs = config.sample.structured_outputs
    fault_of = outputs.violation if outputs else (config.expect or AnswerFormat()).fault_of
    names = config.response_columns
    for shard in each_shard(sources):
        for row in read_stored(sources, shard, view(_Sampled, Scores if config.best else None)):
            kept = [int(row.rewards.argmax())] if config.best else list(range(len(names)))
            faults: dict[str, list[str]] = {}
            missing = {i: _why_no_answer(row, i) for i in kept}
            for name, i in zip(names, kept, strict=True):
                is_whole = row.finish_reasons[i] == "stop"
                if fault := missing[i] or (fault_of(row.responses[i]) if is_whole else _TRUNCATED):
                    faults.setdefault(fault, []).append(name)
            error = "; ".join(f"{fault}: {', '.join(columns)}" for fault, columns in faults.items())
            texts = [None if missing[i] else row.responses[i] for i in kept]
            # A row counts as unanswered only if none of its episodes has an answer.
            counted = (each for each in faults if all(missing.values()) or not each.startswith(_NO_ANSWER))
            yield row.prompt_id, (next(counted, ""), [*texts, *_numbers(config, row, kept), error or None])


def _why_no_answer(row: _Sampled, index: int) -> str:
    """The fault of an episode without a final answer; "" for any other response."""
    if not row.episodes:
        return ""
    ending = read_episode(row.episodes[index]).ending
    return "" if ending == "answer" or row.responses[index] else f"{_NO_ANSWER} ({ending})"


def _numbers(config: GenerateConfig, row: Any, kept: list[int]) -> list[float]:
    confidences = confidence_of(row.logprobs[kept]).tolist() if config.confidence else []
    if any(map(math.isnan, confidences)):
        raise ConfigError(
            "confidence needs log-probabilities, which the stored responses lack. Add --force-stage sample, with "
            "an engine that returns them."
        )
    return [
        *(row.rewards[kept].tolist() if config.best else ()),
        *(float(f"{each:.6g}") for each in confidences),
    ]


def _failed(config: GenerateConfig, reason: str, detail: str) -> Outcome:
    return _FAILED, [*[None] * (len(config.added_columns) - 1), f"{reason}: {detail}"]


def _is_like_first(index: sqlite3.Connection, row: Prompt) -> bool:
    """Whether the first row with this prompt has the same columns. Its answer may be about another customer."""
    columns = json.dumps([row.target, row.columns], sort_keys=True)
    index.execute("INSERT OR IGNORE INTO first_rows VALUES (?, ?)", [row.prompt_id, columns])
    found = index.execute("SELECT columns FROM first_rows WHERE prompt_id = ?", [row.prompt_id])
    return bool(found.fetchone()[0] == columns)


def _rows(
    config: GenerateConfig, table: InputTable, index: sqlite3.Connection, counts: Counter[str]
) -> Iterator[dict[str, Any]]:
    (source,), columns = config.sources, config.added_columns
    has_reset = bool(config.environment and config.environment.factory)
    by_row = groupby(RowReader(source, prompts_only=True, ids_only=not has_reset), key=lambda each: each[0])
    records = ([record for _, record in own][-1] for _, own in by_row)
    for row, is_empty in table.rows():
        if is_empty:
            fault, cells = _failed(config, EMPTY_PROMPT, "all cells are empty")
        elif isinstance(record := next(records), Failure):
            fault, cells = _failed(config, record.reason, record.detail)
        elif has_reset and not _is_like_first(index, record):
            detail = "the environment got the earlier row's. Put what differs into prompts.prompt_template"
            fault, cells = _failed(config, OTHER_CHECKS, detail)
        else:
            found = index.execute("SELECT cells FROM added WHERE prompt_id = ?", [record.prompt_id])
            entry = found.fetchone()
            fault, cells = (
                json.loads(entry[0]) if entry else _failed(config, WRONG_TYPE, "a cell cannot be read")
            )
        if not row.keys().isdisjoint(columns):
            check_columns(config, row)
        counts[fault] += 1
        yield row | dict(zip(columns, cells, strict=True))
