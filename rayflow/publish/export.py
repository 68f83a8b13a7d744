"""`rayflow export`: a run's preference pairs in the layout that other trainers read, or its model for other tools."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import pyarrow.parquet as pq

from rayflow.config import RunConfig
from rayflow.core.events import Notice, emit, inform, warn
from rayflow.errors import ArtifactError, ConfigError
from rayflow.models.chat.template import AS_GIVEN, ChatOptions
from rayflow.models.resolve import check_model_folder
from rayflow.pipeline.prompt_format import FILE as PROMPT_FORMAT
from rayflow.pipeline.stages.base import read_table
from rayflow.pipeline.trl_export import ORIGINS, as_group, pair_schema, pair_table, trl_rows
from rayflow.plans.stored import open_plan, served_run
from rayflow.results.export.files import LAST, write_export
from rayflow.results.export.origin import trained_original
from rayflow.results.result import objection_to, refuse_unearned, result_note, run_of_model, source_note
from rayflow.results.tables import responses_are_given
from rayflow.rounds.weights import stored_model
from rayflow.sources.layouts.fields import ENDINGS, SCORES
from rayflow.storage.artifact import Artifact, each_shard
from rayflow.storage.files import replacing, writing
from rayflow.storage.paths import Place, new_folder
from rayflow.workflows.refresh.table.delta import Group
from rayflow.workflows.refresh.table.recipe import STAGES


def export(folder: Place, format: str, output: Place | None) -> None:
    """Write the pairs of a run to one file, or its model to a directory.

    Raises:
        ConfigError: an unknown format or file type.
        ArtifactError: the pairs are not finished.
    """
    if format == "model":
        export_model(folder, output)
        return
    if format != "trl":
        raise ConfigError(f"Unknown export format '{format}'. Known: trl, model.")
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


def export_model(folder: Place, output: Place | None) -> None:
    """Write what a finished job has in `JOB/model` to a new directory, also for a model that has no such path."""
    if output is None:
        raise ConfigError("Name a new directory for the model: --output DIRECTORY.")
    if output.exists():
        raise ConfigError(f"{output} exists: name a new directory.")
    model = model_to_export(folder)
    check_model_folder(str(model))
    output.parent.mkdir(parents=True, exist_ok=True)
    with writing(output), new_folder(output, LAST) as pending:
        write_export(model, pending)
    inform(str(output), label="Model:")


def model_to_export(folder: Place) -> Place:
    """The trained model that a run, a job of rounds, a refresh or a model's directory in a run stands for.

    Raises:
        ArtifactError: the model is not trained yet, or is not better and its own directory was not named.
    """
    from rayflow.report.run_report import report

    run = run_of_model(folder)
    if run is None:
        refuse_unearned(folder)
    plan = open_plan(run or served_run(folder))
    model = stored_model(plan.artifacts["train"])
    if run is not None and trained_original(folder) is None:
        model = folder  # it may be that of an earlier training in this run
    if not (model / PROMPT_FORMAT).is_file():
        report(plan)  # the report writes it, and a run may have ended before that
    inform(result_note(folder))
    warn(objection_to(plan.config.root), "Warning:")
    return model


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
