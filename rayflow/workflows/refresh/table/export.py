"""A version of the table as files for other tools, one batch of rows in memory at a time.

`trl`: a data set folder in the Hugging Face layout, data/train-*.parquet and a README.md with its YAML, one row per
pair with `prompt`, `chosen`, `rejected`, their scores and how they ended. `groups`: the same folder with one row per
prompt, its target, responses, pairs and scores together. rayflow's own layouts of these names read both back.
A table without pairs gives `trl` one row for each accepted response, with `prompt` and `completion`.

Tools make `trl` a file of JSON lines, in which an episode has all of its turns. `groups` keeps an episode's turns and
sampled tokens in a column of their own.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from itertools import chain
from typing import Any

import pyarrow as pa

from rayflow.errors import ConfigError, DataError
from rayflow.models.chat.template import ChatOptions
from rayflow.models.chat.tool_use import tool_use_of
from rayflow.pipeline.trl_export import MESSAGES, as_group, as_shown, trl_pair
from rayflow.report.data_set import CARD, write_data_set
from rayflow.sources.layouts.fields import ENDINGS, SCORES
from rayflow.sources.layouts.groups import EPISODES
from rayflow.sources.metadata import EXPORTED
from rayflow.storage.paths import Place, new_folder
from rayflow.workflows.refresh.folder import VersionRecord
from rayflow.workflows.refresh.table.delta import EPISODE_COLUMNS, PreferenceTable

FORMATS = ("trl", "groups")
_READ = (
    "prompt_id",
    "prompt",
    "messages",
    "target",
    "metadata",
    "responses",
    "thoughts",
    "finish_reasons",
    "rewards",
    "accepted",
    "pairs",
    "margins",
    "date",
    "policy",
    *EPISODE_COLUMNS,
)


def export(
    table: PreferenceTable,
    record: VersionRecord,
    folder: Place,
    format: str,
    rows: Iterable[dict[str, Any]] | None = None,
    ids: Collection[str] | None = None,
) -> int:
    """Write a version, or these `rows` of it, to a folder that does not exist yet; returns how many rows.

    `ids` are those of the `rows`, unless they are the entire version's.

    Raises:
        ConfigError: an unknown format, a folder that is not empty, or prompts of both forms, which do not fit one
            table.
        DataError: the version has nothing to export.
    """
    if format not in FORMATS:
        raise ConfigError(f"Unknown export format '{format}'. Known: {', '.join(FORMATS)}.")
    if folder.exists() and any(folder.iterdir()):
        raise ConfigError(f"{folder} is not empty; give a new directory.")
    sampling = record.settings.get("sampling", {}).get("sample", {})
    chat = ChatOptions.model_validate(sampling.get("chat", {}))
    if rows is None:
        rows = map(_without_ties, table_rows(table, record.version))
    rows = (as_shown(row, chat) for row in rows)
    convert = as_group if format == "groups" else _pairs if has_pairs(record) else _completions
    made = (each for row in rows for each in convert(row))
    first = next(made, None)
    if first is None:
        what = "pairs" if convert is _pairs else "responses"
        raise DataError(f"Version {record.version} has no {what} to export.")

    def values(column: str) -> Iterator[str | None]:
        batches = table.batches(record.version, [column], ids=ids)
        return (each for batch in batches for each in batch[column].to_pylist())

    schema = _schema(first, format)
    has_episodes = any(values("episode_start"))
    if format == "groups" and (has_episodes or any(values("metadata"))):
        schema = schema.append(pa.field(EXPORTED, pa.string()))
    if format == "groups" and has_episodes:
        schema = schema.append(pa.field(EPISODES, pa.string()))
    has_tools = format == "trl" and (has_episodes or any(map(tool_use_of, values("metadata"))))
    with new_folder(folder, last=(CARD,)) as pending:
        return write_data_set(chain([first], made), schema, pending, _words(record), has_tools)


def has_pairs(record: VersionRecord) -> bool:
    """Whether a version was made for a loss over pairs. If its pairs are missing, its responses are no substitute."""
    selection = record.settings.get("selection", {})
    if "source" in selection:
        return record.measures["whole"]["pairs"] > 0
    return selection.get("pair", {}).get("pair", {}).get("kind") != "none"


def table_rows(
    table: PreferenceTable, version: int, ids: Collection[str] | None = None
) -> Iterator[dict[str, Any]]:
    """What an export reads of a version's rows, or of those with these ids."""
    return (row for batch in table.batches(version, _READ, ids=ids) for row in batch.to_pylist())


def _without_ties(row: dict[str, Any]) -> dict[str, Any]:
    """A tie's label is random."""
    kept = [place for place, margin in enumerate(row["margins"]) if margin != 0]
    return row | {name: [row[name][place] for place in kept] for name in ("pairs", "margins")}


def _pairs(row: dict[str, Any]) -> Iterator[dict[str, Any]]:
    origin = {name: row[name] for name in ("prompt_id", "policy", "date")}
    for (chosen, rejected), margin in zip(row["pairs"], row["margins"], strict=True):
        yield {**trl_pair(row, chosen, rejected), "margin": margin, **origin}


def _completions(row: dict[str, Any]) -> Iterator[dict[str, Any]]:
    origin = {name: row[name] for name in ("prompt_id", "policy", "date")}
    for index in row["accepted"]:
        pair = trl_pair(row, index, index)
        tools = {"tools": pair["tools"]} if "tools" in pair else {}
        yield {
            "prompt": pair["prompt"],
            "completion": pair["chosen"],
            "score": row["rewards"][index],
            **origin,
            **tools,
        }


def _schema(first: dict[str, Any], format: str) -> pa.Schema:
    text = pa.string() if isinstance(first["prompt"], str) else MESSAGES
    if format == "groups":
        lists = {
            "responses": pa.string(),
            "finish_reasons": pa.string(),
            "pairs": pa.list_(pa.int32()),
            "scores": pa.float64(),
        }
        fields = [("prompt", text), ("target", pa.string())]
        fields += [(name, pa.list_(kind)) for name, kind in lists.items()]
        return pa.schema([*fields, ("prompt_id", pa.string())])
    if "completion" in first:
        origin = [(name, pa.string()) for name in ("prompt_id", "policy", "date")]
        return pa.schema([("prompt", text), ("completion", text), ("score", pa.float64()), *origin])
    texts = [(name, text) for name in ("prompt", "chosen", "rejected")]
    endings = [(name, pa.string()) for name in ENDINGS]
    scores = [(name, pa.float64()) for name in (*SCORES, "margin")]
    origin = [(name, pa.string()) for name in ("pair_id", "prompt_id", "policy", "date")]
    return pa.schema([*texts, *endings, *scores, *origin])


def _words(record: VersionRecord) -> str:
    if "source" in record.settings.get("selection", {}):
        return (
            f"The source dataset's responses: version {record.version} of rayflow's table, of {record.date}."
        )
    return (
        f"{'Preferences' if has_pairs(record) else 'Completions'} made by rayflow: "
        f"version {record.version} of its table, refreshed on {record.date}. "
        f"Responses are samples of `{record.recipe['policy']}`; the reward's fingerprint is "
        f"`{record.recipe['reward']}`."
    )
