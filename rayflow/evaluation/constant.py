"""The best constant answer, such as the commonest label. It beats a model that rambles, and has learned nothing.

It is the best of the five commonest gold answers. If the user's own function rates labels, the driver calls it for
these answers. Under a function by which the gold answers do not beat the constant, the comparison is by accuracy.
"""

from __future__ import annotations

import logging
from collections import Counter, defaultdict
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import numpy as np

from rayflow.core.formatting import percent
from rayflow.core.formatting import reward as reward_text
from rayflow.core.registry import is_plug_in
from rayflow.core.rows import Answered, Prompt
from rayflow.errors import RewardError
from rayflow.rewards.base import close_reward, reward_needs, scores_of
from rayflow.rewards.by_task import scorers_of
from rayflow.rewards.environment import EnvironmentReward, reads_environment
from rayflow.rewards.rule import RuleReward
from rayflow.rewards.verifiers.exact import ExactVerifier
from rayflow.rewards.verifiers.gold import GoldOptions
from rayflow.sources.holdout import unit_of

_NUM_TRIED = 5
"""Of the commonest gold answers. With alternatives or partial credit, the first need not score highest."""
BY_TEXT = ExactVerifier(ExactVerifier.Config(ignore_case=True))
"""For rows with a gold answer and a reward of the user's own."""


@dataclass(frozen=True)
class Constant:
    """A model beside the best constant answer, on the n prompts with a gold answer.

    Attributes:
        answers: one for each verifier, since a model can tell tasks apart.
        rewards, policy_rewards: [n].
        units: see `paired.Units`.
        is_custom: whether the rewards are on a scale of the user's own.
    """

    answers: tuple[str, ...]
    rewards: np.ndarray
    policy_rewards: np.ndarray
    units: tuple[str, ...] | None = None
    is_custom: bool = False

    @property
    def is_fraction(self) -> bool:
        """Whether all rewards are in [0, 1], as a verifier's are."""
        return all(each.min() >= 0 and each.max() <= 1 for each in (self.rewards, self.policy_rewards))

    @property
    def chance(self) -> float:
        """A model that ignores the prompt and departs from a label of 90% is right in a tenth of such cases at most."""
        values = np.union1d(self.rewards, self.policy_rewards)
        if self.is_fraction and not self.is_custom:
            return min(0.5, 1 - self.score)
        # With more than two values, errors have different costs.
        return min(0.5, float(np.mean(self.rewards < values[-1]))) if len(values) == 2 else 0.5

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
        text = percent if self.is_fraction else reward_text
        own = text(self.policy_rewards.mean())
        return f"Always answering {answers} scores {text(self.score)}, and the model {own}."


def is_custom(reward: Any, row: Prompt) -> bool:
    """Whether only the user's own code scores a prompt. It states the goal, where a reward model estimates it."""
    leaves = [part for part in scorers_of(reward, row) if not reward_needs(part).members]
    own_kinds = RuleReward | EnvironmentReward
    return bool(leaves) and all(isinstance(part, own_kinds) or is_plug_in(part) for part in leaves)


def gold_verifier(reward: Any, row: Prompt) -> Any:
    """The part of a reward that compares responses to this prompt with a gold answer; None without one."""
    for part in scorers_of(reward, row):
        if isinstance(getattr(part, "options", None), GoldOptions) and hasattr(part, "gold_response"):
            return part
    return None


def gold_text(row: Prompt, verifier: Any = BY_TEXT) -> str | None:
    """A row's gold answer as a response; None where it has none."""
    with suppress(RewardError):
        return verifier.gold_response(row)
    return None


def best_constant(reward: Any, rows: Sequence[Answered]) -> Constant | None:
    """Of a policy's scored responses; None where no gold answer helps with a second prompt."""
    by_verifier = defaultdict(list)
    for row in rows:
        by_verifier[gold_verifier(reward, row) or BY_TEXT].append(row)
    found = list(filter(None, (_constant(reward, verifier, own) for verifier, own in by_verifier.items())))
    if not found:
        return None
    return Constant(
        tuple(each.answers[0] for each in found),
        np.concatenate([each.rewards for each in found]),
        np.concatenate([each.policy_rewards for each in found]),
        tuple(unit for each in found for unit in each.units or ()),
        any(each.is_custom for each in found),
    )


def _constant(reward: Any, verifier: Any, rows: Sequence[Answered]) -> Constant | None:
    gold = {row.prompt_id: text for row in rows if (text := gold_text(row, verifier))}
    rows, counts = [row for row in rows if row.prompt_id in gold], Counter(gold.values())
    if not rows or (
        verifier is BY_TEXT and not answers_with_labels(rows, frozenset(map(BY_TEXT.normalized, counts)))
    ):
        return None
    tried = [text for text, _ in counts.most_common(_NUM_TRIED)]
    if verifier.is_light:
        scores = np.array([verifier.score(row, tried) for row in rows])
        policy = [verifier.score(row, row.responses, row.cut).mean() for row in rows]
    else:
        scores = np.array([[gold[row.prompt_id] == text for text in tried] for row in rows], float)
        policy = [row.rewards.clip(0, 1).mean() for row in rows]
    if scores.sum(axis=0).max() <= 1:
        return None
    custom = _custom_scores(reward, rows, tried, gold) if verifier is BY_TEXT else None
    if custom is not None:
        scores, policy = custom, [row.rewards.mean() for row in rows]
    best, units = int(scores.sum(axis=0).argmax()), tuple(unit_of(row) or row.prompt_id for row in rows)
    return Constant(
        (tried[best],),
        scores[:, best],
        np.array(policy),
        units,
        custom is not None and not np.isin(custom, (0, 1)).all(),
    )


def _custom_scores(
    reward: Any, rows: Sequence[Answered], labels: list[str], gold: dict[str, str]
) -> np.ndarray | None:
    """[rows, labels] under the user's own code, which may weigh errors differently. No model is loaded for it.

    None also where the gold answers do not beat a constant label, as under a check of the format.
    """
    if reward.models or reward_needs(reward).pairwise or not all(is_custom(reward, row) for row in rows):
        return None
    if reads_environment(reward):  # a label without an episode has no such reward
        return None
    try:
        reward.setup()
        scores = np.array([scores_of(reward, row, [*labels, gold[row.prompt_id]]) for row in rows])
        *constants, of_gold = scores.sum(axis=0)
        return scores[:, :-1] if of_gold > max(constants) else None
    except Exception as error:  # the user's code may need a worker's GPU, packages or network
        logging.getLogger(__name__).warning(
            "The reward cannot run here (%s), so the constant answer is compared by accuracy.",
            type(error).__name__,
        )
        return None
    finally:
        close_reward(reward)


def answers_with_labels(rows: Sequence[Answered], labels: frozenset[str]) -> bool:
    """Otherwise the reward may find the answer inside a longer response, which a comparison of texts would miss."""
    verdicts = BY_TEXT.verify(labels, [text for row in rows for text in row.responses])
    return 2 * sum(each.reward for each in verdicts) > len(verdicts)
