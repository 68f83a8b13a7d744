"""Rows of `source: given`, grouped by prompt. A response is one episode with all its votes.

Rows are grouped in TMPDIR. A prompt keeps its first row's columns and its last 1,024 responses.
"""

from __future__ import annotations

import hashlib
import json
import sqlite3
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import closing
from dataclasses import replace
from decimal import Decimal

from rayflow.core.rows import SOURCE_COLUMN, Failure, Prompt
from rayflow.models.chat.episode import Episode, episodes_of, with_episodes

MAX_RESPONSES = 1024
"""Of one prompt. The last ones stay."""
UNRATED, REPEATED, SURPLUS = "response without a reward", "duplicate response", "too many responses"
NOT_CONTINUED = "token ids do not continue each other"
FAILED_CALL = "call without a response"
SKIPPED = (UNRATED, REPEATED, SURPLUS, NOT_CONTINUED, FAILED_CALL)
UNTIL = "until "
"""Before a date, it marks stored votes whose own day is unknown."""
EVERY_DAY = "(every day)"
"""In place of a date, for a mix's dataset that every night reads again. It sorts before all dates."""
_UNDATED = ""
Votes = dict[str, tuple[Decimal, int]]
"""By day, the sum and the number of ratings. Decimal sums keep equal means equal, whatever the order of the rows."""


def with_ratings(episode: Episode, ratings: Sequence[float]) -> Episode:
    """The episode with the mean of these ratings as its reward."""
    if len(ratings) == 1:
        return replace(episode, reward=ratings[0])
    total = sum((Decimal(repr(each)) for each in ratings), Decimal())
    return _with_votes(episode, {_UNDATED: (total, len(ratings))})


def merged(first: Episode, later: Episode) -> Episode:
    """One response with the votes of both. A day replaces the stored votes that may include its own."""
    votes, added = _votes(first), _votes(later)
    for day in list(votes):
        if day.startswith(UNTIL) and min(added) <= day.removeprefix(UNTIL):
            del votes[day]
    for day, (total, count) in added.items():
        before, num_before = votes.get(day, (Decimal(), 0))
        votes[day] = before + total, num_before + count
    return _with_votes(later if first.reward is None and later.reward is not None else first, votes)


def dated(row: Prompt, day: str) -> Prompt:
    """The row with its undated votes as those of a day."""
    episodes = []
    for episode in episodes_of(row.metadata):
        votes = {own or day: tally for own, tally in _votes(episode).items()}
        episodes.append(_with_votes(episode, votes))
    return replace(row, metadata=with_episodes(row.metadata, episodes))


def undated(row: Prompt, tasks: Collection[str]) -> Prompt:
    """The row, with its votes as those of `EVERY_DAY` if it is from one of these tasks."""
    return dated(row, EVERY_DAY) if row.columns.get(SOURCE_COLUMN) in tasks else row


def without_days(row: Prompt, days: Collection[str]) -> Prompt | None:
    """The row without the votes and responses that only these days brought; None if no response is left."""
    if not any(day in row.metadata for day in days):
        return row
    episodes = []
    for episode in episodes_of(row.metadata):
        votes = {day: tally for day, tally in _votes(episode).items() if day not in days}
        rest = _with_votes(episode, votes)
        if votes and (rest.reward is not None or episode.reward is None):
            episodes.append(rest)
    return replace(row, metadata=with_episodes(row.metadata, episodes)) if episodes else None


def _votes(episode: Episode) -> Votes:
    if episode.votes is not None:
        return {day: (Decimal(total), count) for day, (total, count) in episode.votes.items()}
    if episode.reward is None:
        return {_UNDATED: (Decimal(), 0)}
    return {_UNDATED: (Decimal(repr(episode.reward)), 1)}


def _with_votes(episode: Episode, votes: Votes) -> Episode:
    num_votes = sum(count for _, count in votes.values())
    reward = float(sum(total for total, _ in votes.values()) / num_votes) if num_votes else None
    if votes.keys() == {_UNDATED} and num_votes <= 1:
        return replace(episode, reward=reward, votes=None)
    stored = {day: (str(total), count) for day, (total, count) in sorted(votes.items())}
    return replace(episode, reward=reward, votes=stored)


def grouped(rows: Iterable[Prompt | Failure], is_rated: bool = False) -> Iterator[Prompt | Failure]:
    """One row for each prompt, in the order of first appearance, with the columns of its first row.

    Where any response has a reward, or with `is_rated`, those without one are skipped: a configured reward would have
    another scale.
    """
    # SQLite keeps a database without a name in a temporary file, and sorts on disk.
    with closing(sqlite3.connect("")) as database:
        database.execute("CREATE TABLE prompts (id TEXT UNIQUE, row TEXT)")
        database.execute("CREATE TABLE episodes (id TEXT, digest BLOB, episode TEXT, UNIQUE (id, digest))")
        for row in rows:
            if isinstance(row, Failure):
                yield row
                continue
            if database.execute("SELECT 1 FROM prompts WHERE id = ?", (row.prompt_id,)).fetchone() is None:
                bare = json.dumps(vars(row) | {"metadata": with_episodes(row.metadata, ())})
                database.execute("INSERT INTO prompts VALUES (?, ?)", (row.prompt_id, bare))
            for episode in episodes_of(row.metadata):
                is_rated |= episode.reward is not None
                if not _add(database, row.prompt_id, episode) and episode.reward is None:
                    reason = UNRATED if is_rated else REPEATED
                    yield Failure(prompt_id=row.prompt_id, reason=reason, detail=episode.text[:200])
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


def _add(database: sqlite3.Connection, prompt_id: str, episode: Episode) -> bool:
    """Store a response, or add its votes to the stored response. Returns whether it is new."""
    turns = [turn | {"content": turn["content"].strip().replace("\r\n", "\n")} for turn in episode.turns]
    key = prompt_id, hashlib.blake2b(json.dumps(turns, sort_keys=True).encode(), digest_size=16).digest()
    values = *key, json.dumps(episode.to_dict())
    if database.execute("INSERT OR IGNORE INTO episodes VALUES (?, ?, ?)", values).rowcount:
        return True
    (stored,) = database.execute("SELECT episode FROM episodes WHERE id = ? AND digest = ?", key).fetchone()
    text = json.dumps(merged(Episode(**json.loads(stored)), episode).to_dict())
    database.execute("UPDATE episodes SET episode = ? WHERE id = ? AND digest = ?", (text, *key))
    return False
