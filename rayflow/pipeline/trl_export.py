"""Preference pairs as TRL and other trainers read them: a prompt, the chosen and the rejected response.

A chat prompt gives the conversational form (lists of messages), a plain one the string form. Beside `prompt`, `chosen`
and `rejected` stand `pair_id`, how each response ended (`finish_reason_chosen`, "stop" or "length") and, if there are
rewards, `score_chosen` and `score_rejected`. Where other models than the policy answer, `origin_chosen` and
`origin_rejected` name the sources. A prompt with tools has `tools`.

The response of an episode is all of its turns, and its prompt ends with the text from the environment's `reset`.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

import pyarrow as pa

from rayflow.core.ids import pair_id
from rayflow.core.rows import (
    FAILED,
    THINKING,
    Accepted,
    Candidates,
    Episodes,
    Origins,
    PreferencePairs,
    Prompt,
    Scores,
)
from rayflow.core.schema import view
from rayflow.environments.episode import read_episode, read_start
from rayflow.errors import ConfigError
from rayflow.models.chat.episode import Episode, episodes_of
from rayflow.models.chat.multi_turn import SeveralTurns
from rayflow.models.chat.template import AS_GIVEN, ChatOptions
from rayflow.models.chat.tool_use import tool_use_of
from rayflow.pipeline.stages.base import read_rows
from rayflow.sources.layouts.fields import ENDINGS, SCORES
from rayflow.sources.layouts.groups import EPISODES
from rayflow.sources.metadata import EXPORTED, NO_METADATA
from rayflow.storage.artifact import Artifact, each_shard

STAGES = ("prompts", "sample", "score", "select", "pair")
"""What the pairs of a run are read from; `score` is not in every run."""
ORIGINS = ("origin_chosen", "origin_rejected")
MESSAGES = pa.list_(pa.struct([("role", pa.string()), ("content", pa.string())]))
_EXPORTED_ENDINGS = {THINKING: "length", FAILED: "stop"}
"""Trainers ask only whether a response is to end with EOS."""


@dataclass(frozen=True, kw_only=True)
class Group(Prompt, Candidates, Accepted, PreferencePairs, Origins, Episodes):
    """View: a group, with the thoughts where they are told from the answers."""

    thoughts: tuple[str, ...] = ()


def trl_pair(group: Mapping[str, Any], chosen: int, rejected: int) -> dict[str, Any]:
    """One pair of a prompt's group.

    Args:
        group: the columns of a row by name: its prompt, responses, and rewards if there are any.
        chosen, rejected: indices of responses.
    """
    is_chat, both = group["prompt"] is None, (chosen, rejected)
    episodes = {each.text: each.turns for each in episodes_of(group.get("metadata")) if not each.is_plain}

    def answer(index: int) -> Any:
        text = group["responses"][index]
        if text in episodes:
            return episodes[text]
        return [{"role": "assistant", "content": text}] if is_chat else text

    pair = {
        "pair_id": pair_id(group["prompt_id"], chosen, rejected),
        "prompt": list(group["messages"]) if is_chat else group["prompt"],
        "chosen": answer(chosen),
        "rejected": answer(rejected),
    }
    pair |= {name: group["finish_reasons"][i] for name, i in zip(ENDINGS, both, strict=True)}
    if "rewards" in group:
        pair |= {name: float(group["rewards"][i]) for name, i in zip(SCORES, both, strict=True)}
    if group.get("origins"):
        pair |= {name: group["origins"][i] for name, i in zip(ORIGINS, both, strict=True)}
    if (use := tool_use_of(group.get("metadata"))) and use.tools:
        pair["tools"] = use.tools
    if group.get("episode_start"):
        whole = conversations(group, both)
        pair.update(
            prompt=whole.context, chosen=whole.answers[0], rejected=whole.answers[1], tools=whole.tools
        )
    return pair


def conversations(group: Mapping[str, Any], indices: Sequence[int]) -> SeveralTurns:
    """Some of a group's sampled episodes, with the prompt and the tools as the policy read them."""
    start = read_start(group["episode_start"])
    answers = [read_episode(group["episodes"][index]).turns for index in indices]
    return SeveralTurns(start.tools, start.messages(list(group["messages"])), answers)


def trl_rows(
    artifacts: dict[str, Artifact], chat: ChatOptions = AS_GIVEN, keeps_ties: bool = False
) -> Iterator[list[dict[str, Any]]]:
    """All pairs of a run, one shard at a time; `chat` is the run's.

    A tie with a random label is no preference, and is skipped unless `keeps_ties` is set.
    """
    keeps_ties = keeps_ties or (artifacts["pair"].identity or {}).get("pair", {}).get("ties") != "random"
    sources = [artifacts[name] for name in STAGES if name in artifacts]
    columns = view(Group, Scores if "score" in artifacts else None)
    for index in each_shard(sources):
        groups = read_rows(sources, index, columns)
        shown = [as_shown(vars(group), chat) for group in groups]
        yield [
            trl_pair(group, int(a), int(b))
            for group in shown
            for (a, b), margin in zip(group["pairs"], group["margins"], strict=True)
            if margin != 0 or keeps_ties
        ]


def as_shown(group: Mapping[str, Any], chat: ChatOptions) -> dict[str, Any]:
    """A row as a trainer needs it: the chat with the system's message, and responses with the thoughts before them."""
    return {
        **group,
        "messages": shown_messages(group, chat) if group["prompt"] is None else group["messages"],
        "responses": _after_thoughts(group, group["responses"]),
        "finish_reasons": [_EXPORTED_ENDINGS.get(each, each) for each in group["finish_reasons"]],
    }


def shown_messages(row: Mapping[str, Any], chat: ChatOptions) -> Sequence[Any]:
    """A chat prompt with the system's message, and with the structure of any earlier tool calls."""
    use = tool_use_of(row.get("metadata"))
    return chat.turns(use.messages if use else row["messages"])


def _after_thoughts(group: Mapping[str, Any], texts: Sequence[str]) -> list[str]:
    thoughts = group.get("thoughts") or ("",) * len(texts)
    return [before + text for before, text in zip(thoughts, texts, strict=True)]


def json_lists(values: Sequence[Sequence[Any]]) -> pa.Array:
    """Lists of messages or tools, whose keys vary. `datasets` reads Arrow's JSON type as dictionaries."""
    texts = [[json.dumps(each, ensure_ascii=False) for each in value] for value in values]
    return pa.array(texts, pa.list_(pa.string())).cast(pa.list_(pa.json_()))


def episode_pair_table(rows: list[dict[str, Any]], schema: pa.Schema) -> pa.Table:
    """Pairs of episodes, with the columns of a `pair_schema` and `tools`."""
    columns = {
        name: json_lists([row[name] for row in rows]) for name in ("prompt", "chosen", "rejected", "tools")
    }
    others = (field for field in schema if field.name not in columns)
    return pa.table(
        columns | {each.name: pa.array([row[each.name] for row in rows], each.type) for each in others}
    )


def pair_schema(chat: bool, scored: bool, origins: bool = False) -> pa.Schema:
    """The columns of a pair as Arrow's, for prompts of one form."""
    texts = [(name, MESSAGES if chat else pa.string()) for name in ("prompt", "chosen", "rejected")]
    endings = [(name, pa.string()) for name in ENDINGS]
    scores = [(name, pa.float64()) for name in SCORES if scored]
    sources = [(name, pa.string()) for name in ORIGINS if origins]
    return pa.schema([("pair_id", pa.string()), *texts, *endings, *scores, *sources])


def pair_table(rows: list[dict[str, Any]], schema: pa.Schema) -> pa.Table:
    """Pairs, or whole groups, as a table.

    Raises:
        ConfigError: a prompt has another form than the schema says, or has tools.
    """
    answers = (
        row[side] for row in rows for side in ("chosen", "rejected") if isinstance(row.get(side), list)
    )
    if any("tools" in row for row in rows) or any(
        "tool_calls" in turn for turns in answers for turn in turns
    ):
        raise ConfigError("Prompts with tools do not fit a table's columns. Export them to a .jsonl file.")
    try:
        return pa.Table.from_pylist(rows, schema=schema)
    except (pa.ArrowInvalid, pa.ArrowTypeError) as error:
        raise ConfigError(
            "Chat and plain prompts do not fit one table. `rayflow export` writes both to a .jsonl file."
        ) from error


def as_group(row: dict[str, Any]) -> Iterator[dict[str, Any]]:
    """A row of the layout `groups`, or none: the accepted responses, and the pairs as indices among them.

    Responses without a text, and pairs of which both say the same, teach nothing and are left out. The prompt's
    metadata goes along, since a reward may score the responses again. The text of an episode has all of its turns.
    """
    texts = row["responses"]
    if episodes := row.get("episodes"):
        texts = _after_thoughts(row, [Episode(read_episode(each).turns).text for each in episodes])
    named = {*row["accepted"], *(index for pair in row["pairs"] for index in pair)}
    kept = sorted(index for index in named if texts[index].strip())
    if not kept:
        return
    place = {index: i for i, index in enumerate(kept)}
    pairs = [
        pair
        for pair in row["pairs"]
        if len({texts[i].strip() for i in pair}) == 2 and place.keys() >= set(pair)
    ]
    group = {
        "prompt": row["messages"] if row["prompt"] is None else row["prompt"],
        "target": row["target"],
        "responses": [texts[index] for index in kept],
        "finish_reasons": [
            _EXPORTED_ENDINGS.get(each := row["finish_reasons"][index], each) for index in kept
        ],
        "pairs": [[place[index] for index in pair] for pair in pairs],
        "scores": [row["rewards"][index] for index in kept],
        "prompt_id": row["prompt_id"],
        **({EXPORTED: row["metadata"]} if row.get("metadata") else {}),
    }
    if episodes:
        whole = replace(
            conversations(row, kept),
            prompt_ids=row.get("prompt_token_ids"),
            sampled_ids=[row["token_ids"][index] for index in kept] if row.get("token_ids") else None,
            truncated=[each == "length" for each in group["finish_reasons"]],
        )
        # Without `EXPORTED`, a reader would take this row's own columns for the environment's.
        group |= {EPISODES: whole.to_json(), EXPORTED: row["metadata"] or NO_METADATA}
    yield group
