"""What TRL's reward functions read besides a response's answer: its reasoning trace, token ids and episode."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import numpy as np

from rayflow.environments.episode import EpisodeStart, SampledEpisode, read_episode, read_start
from rayflow.models.chat.multi_turn import as_read


class SampledText(str):
    """An answer that knows how it was sampled. It is a string, so ensembles and chains pass it on unchanged."""

    thoughts: str = ""
    token_ids: np.ndarray | None = None
    episode: SampledEpisode | None = None
    start: EpisodeStart | None = None


def sampled_texts(
    answers: Sequence[str],
    thoughts: Sequence[str] = (),
    token_ids: Sequence[Any] = (),
    episodes: Sequence[str] = (),
    episode_start: str = "",
) -> list[str]:
    """The answers with their reasoning traces, token ids and episodes, where there are any."""
    texts = [SampledText(answer) for answer in answers]
    for text, trace in zip(texts, thoughts, strict=False):
        text.thoughts = trace
    for text, ids in zip(texts, token_ids, strict=False):
        text.token_ids = (
            None if len(ids) and ids[0] < 0 else as_read(np.asarray(ids))
        )  # a refresh's stored responses have placeholders
    start = read_start(episode_start) if episode_start else None
    for text, episode in zip(texts, episodes or (), strict=False):
        text.episode, text.start = read_episode(episode), start
    return [*texts]


def episode_of(answer: str) -> SampledEpisode | None:
    """The episode that has ended in this answer."""
    return answer.episode if isinstance(answer, SampledText) else None


def has_failed(answer: str) -> bool:
    """Whether it stands for an episode that has failed."""
    return (episode := episode_of(answer)) is not None and episode.has_failed


def whole_message(answer: str) -> str:
    """An answer after its reasoning trace."""
    return f"{answer.thoughts}{answer}" if isinstance(answer, SampledText) else answer
