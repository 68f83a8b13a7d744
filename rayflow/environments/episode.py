"""What is stored of a sampled episode besides its tokens and its final answer."""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, Literal

Ending = Literal["answer", "max_turns", "max_tokens", "malformed call", "timeout", "crash"]
FAILED_ENDINGS: tuple[Ending, ...] = ("malformed call", "timeout", "crash")
"""No reward is asked about such an episode. It gets at most 0, and no more than its prompt's worst answer."""


@dataclass(frozen=True)
class EpisodeStart:
    """What the policy reads besides the prompt; the same for all its candidates.

    Attributes:
        tools: function definitions in OpenAI's form.
        observation: what `reset` returned, which follows the text of the prompt's last message.
    """

    tools: list[dict[str, Any]]
    observation: str = ""

    def messages(self, prompt: list[dict[str, Any]]) -> list[dict[str, Any]]:
        """A prompt's messages as the policy read them."""
        return [*prompt[:-1], {**prompt[-1], "content": prompt[-1]["content"] + self.observation}]


@dataclass
class SampledEpisode:
    """The turns that follow a prompt.

    Attributes:
        turns: the assistant's and the tools', as chat templates read them. A reasoning trace is `reasoning_content`.
        ending: why it ended.
        num_calls: the calls that it tried, a malformed one included.
        errors: the message of each call that failed.
        state: the environment's public attributes at the end, as far as they are small JSON values.
        reward: what its `get_reward()` returned; None without that method.
    """

    turns: list[dict[str, Any]] = field(default_factory=list)
    ending: Ending = "answer"
    num_calls: int = 0
    errors: list[str] = field(default_factory=list)
    state: dict[str, Any] | None = None
    reward: float | None = None

    @property
    def num_turns(self) -> int:
        """The assistant's."""
        return sum(turn["role"] == "assistant" for turn in self.turns)

    @property
    def has_failed(self) -> bool:
        """See `FAILED_ENDINGS`."""
        return self.ending in FAILED_ENDINGS


def episode_columns(start: EpisodeStart, episodes: Sequence[SampledEpisode]) -> dict[str, Any]:
    """The columns of `rows.Episodes`."""
    return {"episodes": tuple(map(_json, episodes)), "episode_start": _json(start)}


def _json(record: EpisodeStart | SampledEpisode) -> str:
    """A model or a tool may write half of a surrogate pair, which Arrow refuses."""
    return json.dumps(vars(record), ensure_ascii=False).encode(errors="replace").decode()


def read_episode(text: str) -> SampledEpisode:
    """One entry of the column `episodes`."""
    return SampledEpisode(**json.loads(text))


def read_start(text: str) -> EpisodeStart:
    """The column `episode_start`."""
    return EpisodeStart(**json.loads(text))
