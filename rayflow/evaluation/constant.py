"""The best constant answer, such as the commonest label. It beats a model that rambles, and has learned nothing."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import numpy as np

from rayflow.core.formatting import percent
from rayflow.core.rows import Answered, Prompt
from rayflow.errors import RewardError
from rayflow.rewards.by_task import scorers_of
from rayflow.rewards.verifiers.exact import ExactVerifier
from rayflow.rewards.verifiers.gold import GoldOptions

_NUM_TRIED = 5
"""Of the commonest gold answers. With alternatives or partial credit, the first need not score highest."""
_BY_TEXT = ExactVerifier(ExactVerifier.Config(ignore_case=True))
"""For rows with a gold answer and a reward of the user's own."""


@dataclass(frozen=True)
class Constant:
    """A model beside the best constant answer, on the n prompts with a gold answer.

    Attributes:
        answers: one for each verifier, since a model can tell tasks apart.
        rewards, policy_rewards: [n] in [0, 1].
    """

    answers: tuple[str, ...]
    rewards: np.ndarray
    policy_rewards: np.ndarray

    @property
    def score(self) -> float:
        """The constant answer's mean reward."""
        return float(self.rewards.mean())

    @property
    def gains(self) -> np.ndarray:
        """[n], the model's lead."""
        return self.policy_rewards - self.rewards

    @property
    def sentence(self) -> str:
        """Both scores."""
        answers = " or ".join(f'"{each}"' if len(each) <= 40 else f'"{each[:40]}…"' for each in self.answers)
        own = percent(self.policy_rewards.mean())
        return f"Always answering {answers} scores {percent(self.score)}, and the model {own}."


def gold_verifier(reward: Any, row: Prompt) -> Any:
    """The part of a reward that compares responses to this prompt with a gold answer; None without one."""
    for part in scorers_of(reward, row):
        if isinstance(getattr(part, "options", None), GoldOptions) and hasattr(part, "gold_response"):
            return part
    return None


def gold_text(row: Prompt, verifier: Any = _BY_TEXT) -> str | None:
    """A row's gold answer as a response; None where it has none."""
    with suppress(RewardError):
        return verifier.gold_response(row)
    return None


def best_constant(reward: Any, rows: Sequence[Answered]) -> Constant | None:
    """Of a policy's scored responses; None where no gold answer helps with a second prompt."""
    by_verifier = defaultdict(list)
    for row in rows:
        by_verifier[gold_verifier(reward, row) or _BY_TEXT].append(row)
    found = list(filter(None, (_constant(verifier, own) for verifier, own in by_verifier.items())))
    if not found:
        return None
    return Constant(
        tuple(each.answers[0] for each in found),
        np.concatenate([each.rewards for each in found]),
        np.concatenate([each.policy_rewards for each in found]),
    )


def _constant(verifier: Any, rows: Sequence[Answered]) -> Constant | None:
    gold = {row.prompt_id: text for row in rows if (text := gold_text(row, verifier))}
    rows, counts = [row for row in rows if row.prompt_id in gold], Counter(gold.values())
    if not rows or (
        verifier is _BY_TEXT and not _answers_with_labels(rows, frozenset(map(_BY_TEXT.normalized, counts)))
    ):
        return None
    tried = [text for text, _ in counts.most_common(_NUM_TRIED)]
    if verifier.is_light:
        scores = np.array([verifier.score(row, tried) for row in rows])
        policy = [verifier.score(row, row.responses, row.cut).mean() for row in rows]
    else:
        scores = np.array([[gold[row.prompt_id] == text for text in tried] for row in rows], float)
        policy = [row.rewards.clip(0, 1).mean() for row in rows]
    best = int(scores.sum(axis=0).argmax())
    return Constant((tried[best],), scores[:, best], np.array(policy)) if scores[:, best].sum() > 1 else None


def _answers_with_labels(rows: Sequence[Answered], labels: frozenset[str]) -> bool:
    """Otherwise the reward may find the answer inside a longer response, which a comparison of texts would miss."""
    verdicts = _BY_TEXT.verify(labels, [text for row in rows for text in row.responses])
    return 2 * sum(each.reward for each in verdicts) > len(verdicts)
