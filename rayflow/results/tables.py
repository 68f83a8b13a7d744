"""What a run has sampled and paired, as flat Arrow tables: a row is a pair, or a candidate. One shard at a time."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any, Literal

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from rayflow.config import RunConfig
from rayflow.core.rows import num_sampled
from rayflow.environments.episode import read_episode, read_start
from rayflow.errors import ConfigError
from rayflow.models.chat.template import ChatOptions
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.trl_export import (
    episode_pair_table,
    json_lists,
    pair_schema,
    pair_table,
    shown_messages,
    trl_rows,
)
from rayflow.storage.artifact import Artifact
from rayflow.storage.paths import Place

_SOURCES = {
    "candidate": ("sample", "responses"),
    "response": ("sample", "responses"),
    "thoughts": ("sample", "thoughts"),
    "finish_reason": ("sample", "finish_reasons"),
    "num_tokens": ("sample", "token_ids"),
    "logprob": ("sample", "logprobs"),
    "origin": ("sample", "origins"),
    "origin_model": ("sample", "origin_models"),
    "reward": ("score", "rewards"),
    "accepted": ("select", "accepted"),
}
"""Columns of a candidate: the stage and the column that each is read from."""
_OF_EPISODES = {
    "prompt": "episode_start",
    "tools": "episode_start",
    "response": "episodes",
    "answer": "responses",
    "ending": "episodes",
    "num_tokens": "token_ids",
}
"""Those that episodes add or replace, with the column of the sample stage that each is read from."""


def read_tables(
    plan: Plan, name: Literal["pairs", "candidates"], columns: Sequence[str] | None
) -> Iterator[pa.Table]:
    """The tables of a run's shards, all of one schema.

    Raises:
        ArtifactError: what they are read from is not finished.
        ConfigError: the run makes none, has no such column, or mixes chat and plain prompts.
    """
    stage = {"pairs": "pair", "candidates": "sample"}.get(name)
    if stage is None:
        raise ConfigError(f"Unknown table '{name}'. Known: pairs, candidates.")
    if stage not in plan.stages:
        raise responses_are_given(plan, name, plan.config.root)
    for each in plan.stages.values():
        if stage in (each.name, each.amends):
            plan.artifacts[each.name].manifest()
    has_origins = _has_origins(plan.artifacts["sample"])
    if name == "pairs":
        schema = pair_schema(_are_chats(plan.artifacts["prompts"]), "score" in plan.stages, has_origins)
        names = ["prompt_id", *schema.names, *(["tools"] if _has_episodes(plan) else [])]
        return _pairs(plan, schema, _checked(columns, names))
    left_out = {stage for stage in ("score", "select") if not _is_there(plan, stage)}
    assert isinstance(plan.config, RunConfig)
    missing = [] if plan.config.chat.thoughts else ["thoughts"]
    missing += [] if has_origins else ["origin", "origin_model"]
    names = [name for name, (stage, _) in _SOURCES.items() if stage not in left_out and name not in missing]
    names += ["answer", "ending", "tools"] if _has_episodes(plan) else []
    return _candidates(plan, _checked(columns, ["prompt_id", "prompt", *names]))


def responses_are_given(plan: Plan, what: str, folder: Place) -> ConfigError:
    """What to say where a run is asked for pairs or candidates and its data brought the responses."""
    assert isinstance(plan.config, RunConfig)
    return ConfigError(
        f"{folder} makes no {what}: its responses come from the dataset (source: {plan.config.source}), in "
        f"{plan.config.prompts.train.name}."
    )


def _is_there(plan: Plan, stage: str) -> bool:
    return stage in plan.stages and plan.artifacts[stage].committed


def _has_episodes(plan: Plan) -> bool:
    config = plan.config
    return isinstance(config, RunConfig) and config.source == "sampled" and config.environment is not None


def _checked(columns: Sequence[str] | None, known: list[str]) -> list[str]:
    if columns is None:
        return known
    for name in columns:
        if name not in known:
            raise ConfigError(f"There is no column '{name}'. Columns: {', '.join(known)}.")
    return list(columns)


def _are_chats(prompts: Artifact) -> bool:
    """Whether a run's prompts are chats, as its first one says."""
    for index in range(prompts.num_shards):
        column = prompts.shards.read(index, {"prompt"}).column("prompt")
        if len(column):
            return not column[0].is_valid
    return False


def _has_origins(samples: Artifact) -> bool:
    """Whether other models than the policy have answered, as the first shard says that is stored."""
    first = min(samples.shards.committed(), default=None)
    return (
        first is not None and "origins" in samples.shards.read(first, {"prompt_id", "origins"}).column_names
    )


def _pairs(plan: Plan, schema: pa.Schema, columns: list[str]) -> Iterator[pa.Table]:
    assert isinstance(plan.config, RunConfig)
    for rows in trl_rows(plan.artifacts, plan.config.chat, keeps_ties=True):
        table = (episode_pair_table if _has_episodes(plan) else pair_table)(rows, schema)
        ids = [row["pair_id"].partition("/")[0] for row in rows]
        yield table.append_column("prompt_id", pa.array(ids, pa.string())).select(columns)


def _candidates(plan: Plan, columns: list[str]) -> Iterator[pa.Table]:
    assert isinstance(plan.config, RunConfig)
    prompts = plan.artifacts["prompts"]
    of_episodes = [name for name in columns if name in _OF_EPISODES and _has_episodes(plan)]
    form = "messages" if "prompt" in columns and _are_chats(prompts) else "prompt"
    wanted = {"prompt_id", "responses"} | {_SOURCES[name][1] for name in columns if name in _SOURCES}
    wanted |= {_OF_EPISODES[name] for name in of_episodes}
    stages = {"sample", *(_SOURCES[name][0] for name in columns if name in _SOURCES)}
    for index in range(plan.artifacts["sample"].num_shards):
        shard = _Shard({name: plan.artifacts[name].shards.read(index, wanted) for name in stages})
        found = {name: shard.column(name) for name in columns if name in _SOURCES}
        found |= {name: shard.episode_column(name) for name in of_episodes if name != "prompt"}
        if "prompt_id" in columns:
            found["prompt_id"] = shard.ids.take(shard.rows)
        if "prompt" in of_episodes:
            stored = prompts.shards.read(index, {"prompt_id", "messages", "metadata"})
            found["prompt"] = shard.episode_prompt(stored, plan.config.chat)
        elif "prompt" in columns:
            found["prompt"] = shard.prompt(
                prompts.shards.read(index, {"prompt_id", "prompt", "messages"}), form
            )
        yield pa.table({name: found[name] for name in columns})


class _Shard:
    """The candidates of one shard, each with the number of its prompt's row.

    Args:
        stages: the tables of the stages that are read, "sample" among them.
    """

    def __init__(self, stages: dict[str, pa.Table]) -> None:
        self._stages = stages
        self.ids = _array(stages["sample"], "prompt_id")
        responses = _array(stages["sample"], "responses")
        self._starts = responses.offsets.to_numpy()
        self.rows = np.repeat(np.arange(len(self.ids)), np.diff(self._starts))
        self._places = np.arange(len(self.rows)) - self._starts[self.rows]

    def column(self, name: str) -> pa.Array:
        """One value for each candidate."""
        stage, source = _SOURCES[name]
        if name == "candidate":
            return pa.array(self._places, pa.int32())
        if source not in self._stages[stage].column_names:  # a stored shard may have no origins
            return pa.nulls(len(self.rows), pa.string())
        values = _array(self._stages[stage], source)
        if source.startswith("origin") and len(values.values) != len(self.rows):
            return pa.nulls(len(self.rows), pa.string())
        if name == "num_tokens":
            return pc.list_value_length(values.values)
        if stage == "sample":
            return values.values
        # A prompt that this stage has failed on has no row here.
        here = self._rows_in(self._stages[stage])
        if name == "accepted":
            return self._accepted(values, here)
        rows = here[self.rows]
        starts = values.offsets.to_numpy()
        return values.values.take(pa.array(starts[rows] + self._places, mask=rows < 0))

    def prompt(self, prompts: pa.Table, form: str) -> pa.Array:
        """The prompt of each candidate, as a text or as messages.

        Raises:
            ConfigError: one of them has the other form.
        """
        texts, rows = _array(prompts, "prompt"), self._rows_in(prompts)
        if texts.null_count != (len(texts) if form == "messages" else 0):
            raise ConfigError(
                "Chat and plain prompts do not fit one column: name the columns that you need without 'prompt'."
            )
        return _array(prompts, form).take(pa.array(rows[self.rows]))

    def episode_column(self, name: str) -> pa.Array:
        """One value for each candidate, of a column of `_OF_EPISODES` other than the prompt."""
        stored = _array(self._stages["sample"], _OF_EPISODES[name])
        if name == "tools":
            return json_lists([read_start(each).tools for each in stored.to_pylist()]).take(self.rows)
        if name == "answer":
            return stored.values
        if name == "num_tokens":
            return pa.array([num_sampled(each.values.to_numpy()) for each in stored.values], pa.int32())
        episodes = [read_episode(each) for each in stored.values.to_pylist()]
        if name == "ending":
            return pa.array([each.ending for each in episodes], pa.string())
        return json_lists([each.turns for each in episodes])

    def episode_prompt(self, prompts: pa.Table, chat: ChatOptions) -> pa.Array:
        """The prompt of each candidate, as the policy read it."""
        starts = map(read_start, _array(self._stages["sample"], "episode_start").to_pylist())
        rows: list[dict[str, Any]] = prompts.take(self._rows_in(prompts)).to_pylist()
        shown = [
            start.messages([*shown_messages(row, chat)]) for start, row in zip(starts, rows, strict=True)
        ]
        return json_lists(shown).take(self.rows)

    def _rows_in(self, table: pa.Table) -> np.ndarray:
        """The number of each prompt's row in another table, -1 where it has none."""
        found = pc.index_in(self.ids, value_set=_array(table, "prompt_id"))
        return found.fill_null(-1).to_numpy(zero_copy_only=False).astype(np.int64)

    def _accepted(self, accepted: pa.Array, here: np.ndarray) -> pa.Array:
        """Which candidates are among the indices that selection has stored for their prompt."""
        taken = np.zeros(len(self.rows), bool)
        indices, starts = accepted.values.to_numpy(), accepted.offsets.to_numpy()
        for row in np.flatnonzero(here >= 0):
            chosen = indices[starts[here[row]] : starts[here[row] + 1]]
            taken[self._starts[row] + chosen] = True
        return pa.array(taken, mask=here[self.rows] < 0)


def _array(table: pa.Table, name: str) -> pa.Array:
    """A column in one piece, from the beginning of its buffers, so that lists can be read by their offsets."""
    return (
        pa.concat_arrays(table.column(name).chunks)
        if table.num_rows
        else pa.array([], table.schema.field(name).type)
    )
