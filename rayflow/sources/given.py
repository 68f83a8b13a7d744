"""Rows of `source: given`: a raw row to its prompt and episodes, and the grouping of rows by prompt."""

from __future__ import annotations

import hashlib
import json
import math
import sqlite3
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import asdict, replace
from typing import Any

from rayflow.core.rows import Failure, Prompt
from rayflow.models.chat.episode import Episode, episodes_of, with_episodes
from rayflow.sources.base import EMPTY_RESPONSE, NO_ANSWER, WRONG_TYPE, RowError
from rayflow.sources.columns.conversations import stored_as_text
from rayflow.sources.columns.names import ANSWER_TEXT, is_empty, standard
from rayflow.sources.columns.winners import is_good
from rayflow.sources.tool_conversations import Turn, messages_of

REWARD_COLUMNS = (
    *("reward", "rewards", "score", "scores", "rating", "ratings", "success", "resolved"),
    *("thumbs_up", "is_good", "desirable"),
)
_RESPONSE_COLUMNS = (
    *("response", "completion", "output", "generation", "reply"),
    *("responses", "completions", "outputs", "generations", "candidates"),
)
MAX_RESPONSES = 1024
"""Of one prompt. The last ones stay."""
UNRATED, REPEATED, SURPLUS = "response without a reward", "duplicate response", "too many responses"
NOT_CONTINUED = "token ids do not continue each other"
SKIPPED = (UNRATED, REPEATED, SURPLUS, NOT_CONTINUED)


def reward_column(row: Mapping[str, Any], named: str | bool | None) -> str | None:
    """The column of a row that holds its rewards. See `PromptSource.reward_column`."""
    if named is False:
        return None
    if isinstance(named, str):
        return _column(row, (standard(named),)) or _column(row, (standard(named.partition(".")[0]),))
    return _column(row, REWARD_COLUMNS) or ("label" if isinstance(row.get("label"), bool) else None)


def rewards_of(row: Mapping[str, Any], column: str | None, named: str | bool | None) -> list[float | None]:
    """One for each response; none where the row has none.

    Raises:
        RowError: one is no finite number.
    """
    value = None if column is None or row.get("mask_sample") else _decoded(row[column])
    if column is not None and isinstance(named, str) and standard(named) != standard(column):
        for key in named.split(".")[1:]:
            value = value.get(key) if isinstance(value, dict) else None
    values = value if isinstance(value, list) else [] if is_empty(value) else [value]
    return [_number(each, str(column)) for each in values]


def _number(value: Any, column: str) -> float | None:
    if is_empty(value):
        return None
    try:
        found = float(value)
    except (TypeError, ValueError):
        found = {True: 1.0, False: 0.0, None: math.nan}[is_good(value)]
    if not math.isfinite(found):
        raise RowError(WRONG_TYPE, f"the reward in '{column}' must be a finite number, not {value!r:.60}")
    return found


def response_column(row: Mapping[str, Any]) -> str | None:
    """The column that holds the row's responses apart from its prompt."""
    return _column(
        {name: value for name, value in row.items() if value not in (None, "", [])}, _RESPONSE_COLUMNS
    )


def _column(row: Mapping[str, Any], known: Sequence[str]) -> str | None:
    names = {standard(str(name)): name for name in row}
    return next((names[each] for each in known if each in names), None)


def _decoded(value: Any) -> Any:
    """Cells of CSV hold lists and objects as text."""
    found = stored_as_text(value) if isinstance(value, str) else None
    return value if found is None else found


def responses_in(value: Any, column: str) -> list[Episode]:
    """What a column holds: a text, turns, a response of the Responses API, or a list of any of these.

    Raises:
        RowError: anything else, or token ids that do not continue each other.
    """
    is_plural = standard(column).endswith("s")
    decoded = _decoded(value)
    # A response may well be JSON itself.
    value = decoded if is_plural or _is_turns(decoded) or _is_api(decoded) else value
    several = isinstance(value, list) and (is_plural or not _is_turns(value))
    return [_episode(each, column) for each in (value if several else [value])]


def _is_turns(value: Any) -> bool:
    return isinstance(value, list) and all(
        isinstance(each, dict) and each.keys() & {"role", "from"} for each in value
    )


def _is_api(value: Any) -> bool:
    return isinstance(value, dict) and isinstance(value.get("output"), list)


def _episode(value: Any, column: str) -> Episode:
    if _is_api(value):
        return _from_api(value)
    if isinstance(value, dict) and "role" not in value:
        inner = _column(value, ("messages", *ANSWER_TEXT))
        if inner is not None:
            rewards = rewards_of(value, reward_column(value, None), None)
            return replace(_episode(value[inner], column), reward=rewards[0] if rewards else None)
    if isinstance(value, dict | list):
        return Episode(messages_of(value if isinstance(value, list) else [value], logged=True))
    return Episode([{"role": "assistant", "content": "" if value is None else str(value)}])


def _from_api(response: dict[str, Any]) -> Episode:
    """NeMo Gym's `response`. Each model call's last item has that call's token ids, if the server returned them."""
    items = response["output"]
    if not all(isinstance(each, dict) for each in items):
        raise RowError(WRONG_TYPE, "'response.output' must be one list of the Responses API's items")
    truncated = (response.get("incomplete_details") or {}).get("reason") == "max_output_tokens"
    episode = Episode(
        messages_of(list(map(_with_reasoning, items)), logged=True) if items else [], truncated=truncated
    )
    calls = [each for each in items if each.get("generation_token_ids")]
    if not calls:
        return episode
    prompt = calls[0].get("prompt_token_ids") or []
    seen, ids = list(prompt), []
    for number, call in enumerate(calls, start=1):
        read = call.get("prompt_token_ids") or []
        if not read or read[: len(seen)] != seen:
            raise RowError(
                NOT_CONTINUED,
                f"the prompt of call {number} does not begin with the last prompt and generation",
            )
        ids += [*(~each for each in read[len(seen) :]), *call["generation_token_ids"]]
        seen = [*read, *call["generation_token_ids"]]
    return replace(episode, prompt_token_ids=prompt, token_ids=ids)


def _with_reasoning(item: dict[str, Any]) -> dict[str, Any]:
    if item.get("type") != "reasoning":
        return item
    trace = "\n".join(
        part.get("text") or "" for part in item.get("content") or item.get("summary") or ()
    ).strip()
    return {"role": "assistant", "content": f"<think>\n{trace}\n</think>\n" if trace else ""}


def parted(context: list[Turn], episodes: Sequence[Episode]) -> tuple[list[Turn], list[Episode]]:
    """The prompt, and the episodes from the assistant's first turn to its last.

    Args:
        context: the row's conversation. Without `episodes`, it holds the one episode.
        episodes: from a column of their own. A conversation may go on in them, as in NeMo Gym's files.

    Raises:
        RowError: no turn of the assistant answers a user.
    """
    if not episodes:
        context, episodes = [], [Episode(context)]
    prompts, found = [], []
    for episode in episodes:
        is_whole = episode.turns[: len(context)] == context  # the column repeats the prompt
        turns = episode.turns if is_whole else [*context, *episode.turns]
        asked = next((i for i, turn in enumerate(turns) if turn["role"] == "user"), len(turns))
        own = [
            i for i, turn in enumerate(turns) if turn["role"] == "assistant" and i >= max(asked, len(context))
        ]
        if not own:
            raise RowError(NO_ANSWER, "has no response: no turn of the assistant follows a user's message")
        prompts.append([{k: v for k, v in turn.items() if k != "weight"} for turn in turns[: own[0]]])
        found.append(replace(episode, turns=turns[own[0] : own[-1] + 1]))
    if any(each != prompts[0] for each in prompts):
        raise RowError(WRONG_TYPE, "its responses begin with different prompts")
    return prompts[0], found


def rated(episodes: Sequence[Episode], rewards: Sequence[float | None]) -> list[Episode]:
    """The episodes that say anything, with the row's rewards.

    Raises:
        RowError: their numbers differ, or none is left.
    """
    if rewards and len(rewards) != len(episodes):
        raise RowError(WRONG_TYPE, f"has {len(episodes)} responses and {len(rewards)} rewards")
    pairs = zip(episodes, rewards or [each.reward for each in episodes], strict=True)
    found = [replace(episode, reward=reward) for episode, reward in pairs if episode.text.strip()]
    if not found:
        raise RowError(EMPTY_RESPONSE, "its response is empty")
    return found


def grouped(rows: Iterable[Prompt | Failure]) -> Iterator[Prompt | Failure]:
    """One row for each prompt, in the order of first appearance, with the columns of its first row.

    Where any response has a reward, those without one are skipped: a configured reward would have another scale.
    """
    # SQLite keeps a database without a name in a temporary file, and sorts on disk.
    with closing(sqlite3.connect("")) as database:
        database.execute("CREATE TABLE prompts (id TEXT UNIQUE, row TEXT)")
        database.execute("CREATE TABLE episodes (id TEXT, digest BLOB, episode TEXT, UNIQUE (id, digest))")
        is_rated = False
        for row in rows:
            if isinstance(row, Failure):
                yield row
                continue
            bare = json.dumps(vars(row) | {"metadata": with_episodes(row.metadata, ())})
            database.execute("INSERT OR IGNORE INTO prompts VALUES (?, ?)", (row.prompt_id, bare))
            for episode in episodes_of(row.metadata):
                is_rated |= episode.reward is not None
                text = json.dumps(asdict(episode))
                values = row.prompt_id, hashlib.blake2b(text.encode(), digest_size=16).digest(), text
                if not database.execute("INSERT OR IGNORE INTO episodes VALUES (?, ?, ?)", values).rowcount:
                    yield Failure(prompt_id=row.prompt_id, reason=REPEATED, detail=episode.text[:200])
        for name, stored in database.execute("SELECT id, row FROM prompts ORDER BY rowid"):
            kept: list[Episode] = []
            for (text,) in database.execute(
                "SELECT episode FROM episodes WHERE id = ? ORDER BY rowid DESC", (name,)
            ):
                episode = Episode(**json.loads(text))
                if is_rated and episode.reward is None:
                    yield Failure(prompt_id=name, reason=UNRATED, detail=episode.text[:200])
                elif len(kept) == MAX_RESPONSES:
                    yield Failure(
                        prompt_id=name, reason=SURPLUS, detail=f"the last {MAX_RESPONSES:,} are kept"
                    )
                else:
                    kept.append(episode)
            if kept:
                columns = json.loads(stored)
                metadata = with_episodes(columns["metadata"], reversed(kept))
                yield Prompt(**columns | {"messages": tuple(columns["messages"]), "metadata": metadata})
