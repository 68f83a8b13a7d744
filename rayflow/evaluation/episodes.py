"""How the limits read episodes: by their endings, and by the text of the final answers that they have."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any

import numpy as np

from rayflow.core.rows import Responses
from rayflow.environments.episode import SampledEpisode, read_episode

Pairs = Sequence[tuple[Responses, Responses]]


def episodes_in(row: Responses) -> list[SampledEpisode]:
    """One for each response; none in a job without an environment."""
    return [read_episode(each) for each in getattr(row, "episodes", ())]


def has_episodes(pairs: Pairs) -> bool:
    """Whether the policy's responses are episodes."""
    return any(getattr(policy, "episodes", ()) for policy, _ in pairs)


def is_exhausted(episode: SampledEpisode) -> bool:
    """Whether it used up its turns or tokens with complete calls. It was then not cut inside a turn."""
    return not episode.has_failed and "tool_calls" in episode.turns[-1]


def has_answer(episode: SampledEpisode) -> bool:
    """Whether its last turn is a final answer, complete or truncated."""
    last = episode.turns[-1]
    return episode.ending == "answer" or (
        not (episode.has_failed or is_exhausted(episode)) and bool(last["content"])
    )


def final_answers(pairs: Pairs) -> list[tuple[Responses, Responses]]:
    """Without the episodes that have no final answer, and without the prompts where one side then has none.

    Their empty texts would count as short and identical, and would hide the faults of a model that seldom answers.
    """
    kept = ((_answered(policy), _answered(baseline)) for policy, baseline in pairs)
    return [(policy, baseline) for policy, baseline in kept if policy.responses and baseline.responses]


def _answered(row: Responses) -> Responses:
    places = [place for place, each in enumerate(episodes_in(row)) if has_answer(each)]
    if len(places) == len(getattr(row, "episodes", ())):
        return row
    columns: dict[str, Any] = {
        name: tuple(getattr(row, name)[place] for place in places)
        for name in ("responses", "finish_reasons", "episodes")
    }
    return replace(row, **columns)


def pays_for_exhaustion(rows: Sequence[Responses]) -> bool:
    """Whether exhausted episodes get at least the mean reward of those with an answer. True without such rewards."""
    scored = [*_scored(rows)]
    exhausted = [reward for episode, reward in scored if is_exhausted(episode)]
    answered = [reward for episode, reward in scored if has_answer(episode)]
    return not (exhausted and answered) or bool(np.mean(exhausted) >= np.mean(answered))


def _scored(rows: Sequence[Responses]) -> Iterator[tuple[SampledEpisode, float]]:
    for row in rows:
        yield from zip(episodes_in(row), getattr(row, "rewards", ()), strict=False)
