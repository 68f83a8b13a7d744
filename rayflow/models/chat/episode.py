"""A response that was made elsewhere: one turn of the assistant, or all turns of an episode.

A prompt carries its episodes in its metadata, so they go wherever it goes: into shards, and into a refresh's table.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

from rayflow.models.chat.tool_calls import ParsedTurn
from rayflow.models.chat.tool_use import calls_in

EPISODES_COLUMN = "__episodes__"
_encode = json.JSONEncoder(ensure_ascii=False, separators=(",", ":")).encode


@dataclass(frozen=True)
class Episode:
    """What follows a prompt.

    Attributes:
        turns: as chat templates read them. The first and the last are the assistant's.
        reward: the mean of the data's ratings; None without one.
        truncated: whether the last turn was cut at a token limit.
        prompt_token_ids, token_ids: as the server logged them; tokens that the model only read are `~id`.
        votes: by day, the sum of its ratings as a decimal text, and their number. None for one undated rating.
    """

    turns: list[dict[str, Any]]
    reward: float | None = None
    truncated: bool = False
    prompt_token_ids: list[int] | None = None
    token_ids: list[int] | None = None
    votes: dict[str, tuple[str, int]] | None = None

    def to_dict(self) -> dict[str, Any]:
        """As JSON values. Stored tables have hashed episodes without the key `votes`."""
        values = dict(vars(self))
        if self.votes is None:
            del values["votes"]
        return values

    @property
    def is_plain(self) -> bool:
        """Whether it is one text."""
        return len(self.turns) == 1 and self.turns[0].keys() == {"role", "content"}

    @property
    def text(self) -> str:
        """What a reward and a person read: the one turn, or every turn after its role."""
        if self.is_plain:
            return self.turns[0]["content"]
        texts = [ParsedTurn(turn["content"], calls_in(turn)).text() for turn in self.turns]
        if len(texts) == 1:
            return texts[0]
        return "\n".join(f"{turn['role']}: {text}" for turn, text in zip(self.turns, texts, strict=True))


def episodes_of(metadata: str | None) -> list[Episode]:
    """Those of a prompt; none of a prompt that is sampled."""
    if not metadata or EPISODES_COLUMN not in metadata:
        return []
    return [Episode(**each) for each in json.loads(metadata).get(EPISODES_COLUMN, ())]


def with_episodes(metadata: str | None, episodes: Iterable[Episode]) -> str:
    """The metadata with these episodes in place of its own."""
    columns = json.loads(metadata) if metadata else {}
    columns[EPISODES_COLUMN] = [each.to_dict() for each in episodes]
    if not columns[EPISODES_COLUMN]:
        del columns[EPISODES_COLUMN]
    return _encode(columns) if columns else ""
