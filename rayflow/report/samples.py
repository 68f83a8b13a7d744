"""The section with responses side by side: what both policies said to some of the held-out prompts."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

import numpy as np

from rayflow.core.rows import Answered, Answers
from rayflow.core.seeds import derive
from rayflow.environments.episode import read_episode
from rayflow.environments.transcript import ENDINGS, Line, transcript

NUM_SAMPLES = 12
"""Prompts that a report shows."""
_RESULT_CHARS = 600


@dataclass(frozen=True)
class ShownEpisode:
    """An episode for a page, with long tool results shortened. `ending` is "" if it came to an answer."""

    lines: tuple[Line, ...]
    ending: str

    def brief(self, answer: str) -> str:
        """Its calls, and then its final answer or its ending, for one line of a terminal."""
        calls = [each.text for each in self.lines if each.kind == "call"]
        return " → ".join([*calls, f"{answer} ({self.ending})".strip() if self.ending else answer])


def shown_episode(episodes: Sequence[str], index: int = 0) -> ShownEpisode | None:
    """One entry of the column `episodes`; None where that is empty."""
    if not episodes:
        return None
    episode = read_episode(episodes[index])
    lines = tuple(
        replace(each, text=f"{each.text[:_RESULT_CHARS]} […]")
        if each.kind in ("result", "error") and len(each.text) > _RESULT_CHARS
        else each
        for each in transcript(episode)
    )
    return ShownEpisode(lines, "" if episode.ending == "answer" else ENDINGS[episode.ending])


@dataclass(frozen=True, kw_only=True)
class Sample:
    """One held-out prompt with a response of each model; rewards as the evaluation computed them, None without any."""

    prompt_id: str
    prompt: str
    baseline_response: str
    baseline_reward: float | None
    policy_response: str
    policy_reward: float | None
    baseline_episode: ShownEpisode | None = None
    policy_episode: ShownEpisode | None = None


@dataclass(frozen=True, kw_only=True)
class SamplesSection:
    """Responses side by side, drawn at random so that they cannot be cherry-picked.

    Attributes:
        samples: the drawn rows (`draw` picks which).
        num_prompts: prompts they were drawn from.
        seed: of the draw.
    """

    samples: tuple[Sample, ...]
    num_prompts: int
    seed: int


def draw(num_prompts: int, *, count: int = 12, seed: int = 0) -> np.ndarray:
    """Positions of the prompts to show side by side: seeded, uniform, without looking at the responses.

    Returns:
        [min(count, num_prompts)] int64, increasing.
    """
    rng = np.random.default_rng(seed)
    return np.sort(rng.choice(num_prompts, size=min(count, num_prompts), replace=False))


def samples_section(rows: Sequence[tuple[Answers, Answers]], count: int, seed: int) -> SamplesSection:
    """The first response of each side to at most `count` prompts, drawn without looking at them.

    Args:
        rows: (policy, baseline) by prompt; with their rewards, where there are any.
        count: prompts to show.
        seed: the job's.
    """
    drawn_with = derive(seed, "report") % 2**32
    samples = tuple(
        Sample(
            prompt_id=policy.prompt_id,
            prompt=policy.messages[0]["content"] if len(policy.messages) == 1 else policy.text,
            baseline_response=baseline.responses[0],
            baseline_reward=_first_reward(baseline),
            policy_response=policy.responses[0],
            policy_reward=_first_reward(policy),
            baseline_episode=shown_episode(baseline.episodes),
            policy_episode=shown_episode(policy.episodes),
        )
        for policy, baseline in (rows[i] for i in draw(len(rows), count=count, seed=drawn_with))
    )
    return SamplesSection(samples=samples, num_prompts=len(rows), seed=drawn_with)


def _first_reward(row: Answers) -> float | None:
    return float(row.rewards[0]) if isinstance(row, Answered) else None
