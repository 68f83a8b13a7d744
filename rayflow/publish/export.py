"""`rayflow export`: a run's preference pairs in the layout that other trainers read, one shard in memory at a time."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import pyarrow.parquet as pq

from rayflow.config import RunConfig
from rayflow.core.events import Notice, emit, inform
from rayflow.errors import ArtifactError, ConfigError
from rayflow.models.chat.template import AS_GIVEN, ChatOptions
from rayflow.pipeline.stages.base import read_table
from rayflow.pipeline.trl_export import ORIGINS, as_group, pair_schema, pair_table, trl_rows
from rayflow.plans.stored import open_plan
from rayflow.results.result import source_note
from rayflow.results.tables import responses_are_given
from rayflow.sources.layouts.fields import ENDINGS, SCORES
from rayflow.storage.artifact import Artifact, each_shard
from rayflow.storage.files import replacing
from rayflow.storage.paths import Place
from rayflow.workflows.refresh.table.delta import Group
from rayflow.workflows.refresh.table.recipe import STAGES


def export(folder: Place, format: str, output: Place | None) -> None:
    """Write the pairs of a run to one file.

    Raises:
        ConfigError: an unknown format or file type.
        ArtifactError: the pairs are not finished.
    """
    if format != "trl":
        raise ConfigError(f"Unknown export format '{format}'. Known: trl.")
    plan = open_plan(folder)
    inform(source_note(folder))
    if "pair" not in plan.artifacts:
        raise responses_are_given(plan, "pairs", folder)
    assert isinstance(plan.config, RunConfig)
    output = output or folder / "preferences.jsonl"
    total, cut = write_trl(plan.artifacts, output, plan.config.chat)
    inform(f"{total:,} pairs -> {output}")
    if cut:
        text = (
            f"{cut:,} of them contain a response that was truncated at max_tokens (finish_reason 'length'). A "
            "trainer that appends EOS to every response would teach the model to stop there."
        )
        emit(Notice(text, "paragraph"))


def write_trl(
    artifacts: dict[str, Artifact], output: Place, chat: ChatOptions = AS_GIVEN, keeps_ties: bool = False
) -> tuple[int, int]:
    """Write all pairs to a .jsonl or .parquet file, whole or not at all; `chat` is the run's.

    Returns:
        How many, and how many of them hold a response that was cut.

    Raises:
        ConfigError: another file type, or a Parquet file for prompts of both forms.
        ArtifactError: there is no pair.
    """
    artifacts["pair"].manifest()  # not finished: says so before a file is made
    output.parent.mkdir(parents=True, exist_ok=True)
    write = {".jsonl": _write_jsonl, ".parquet": _write_parquet}.get(output.suffix)
    if write is None:
        raise ConfigError(f"Cannot write '{output}': name a .jsonl or a .parquet file.")
    with replacing(output) as pending:
        total, cut = write(trl_rows(artifacts, chat, keeps_ties), pending)
        if not total:
            folder = artifacts["pair"].folder
            raise ArtifactError(
                f"There is no pair to write: for every prompt of {folder}, the accepted responses were tied or "
                "too few. `rayflow report` shows the rewards; `rayflow select` selects and pairs again."
            )
    return total, cut


def write_pair_groups(artifacts: dict[str, Artifact], output: Place) -> int:
    """Write a line of JSON for each prompt, with its responses and all their pairs; returns how many pairs."""
    sources, total = [artifacts[name] for name in STAGES], 0
    with replacing(output) as pending, open(pending, "w", encoding="utf-8") as file:
        for index in each_shard(sources):
            for row in read_table(sources, index, Group).to_pylist():
                for group in as_group(row):
                    file.write(json.dumps(group, ensure_ascii=False) + "\n")
                    total += len(group["pairs"])
    return total


def _num_cut(rows: list[dict[str, Any]]) -> int:
    return sum("length" in (row[ENDINGS[0]], row[ENDINGS[1]]) for row in rows)


def _write_jsonl(shards: Iterable[list[dict[str, Any]]], output: Path) -> tuple[int, int]:
    total, cut = 0, 0
    with open(output, "w", encoding="utf-8") as file:
        for rows in shards:
            file.writelines(json.dumps(row, ensure_ascii=False) + "\n" for row in rows)
            total, cut = total + len(rows), cut + _num_cut(rows)
    return total, cut


def _write_parquet(shards: Iterable[list[dict[str, Any]]], output: Path) -> tuple[int, int]:
    total, cut = 0, 0
    with contextlib.ExitStack() as stack:
        writer = None
        for rows in filter(None, shards):
            if writer is None:
                first = rows[0]
                schema = pair_schema(
                    not isinstance(first["prompt"], str), SCORES[0] in first, ORIGINS[0] in first
                )
                writer = stack.enter_context(pq.ParquetWriter(output, schema))
            writer.write_table(pair_table(rows, schema))
            total, cut = total + len(rows), cut + _num_cut(rows)
    return total, cut
