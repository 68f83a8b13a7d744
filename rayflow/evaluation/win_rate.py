"""Win rate of the policy against a baseline under a reward, with its interval.

Rows in: the scored samples of both models on the same held-out prompts. Row out: `Verdict`. A pairwise reward
compares the responses themselves instead. Row out: `ComparedVerdict`. The prompt is the unit of the interval:
samples of one prompt are not independent.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from rayflow.core import seeds, stats
from rayflow.core.rows import Answered, Answers, ComparedVerdict, Responses, Verdict
from rayflow.core.stats import logit
from rayflow.errors import DataError, RewardError
from rayflow.evaluation.paired import Units, widened
from rayflow.rewards.base import PairwiseReward, preferences

TIE = 1e-6
"""A probability this close to one half is a tie."""


@dataclass(frozen=True, kw_only=True)
class WinRate:
    """The policy against the baseline over all held-out prompts.

    Attributes:
        win_rate: mean over prompts of the share of comparisons won, ties half, in [0, 1].
        low, high: its interval (see `paired.widened`).
        tie_rate: mean share of tied comparisons.
        num_prompts: prompts behind the numbers.
        policy_reward, baseline_reward: means over prompts, in units of the reward.
        policy_tokens, baseline_tokens: mean response lengths in tokens, without thoughts.
        confidence: of the interval.
        num_resamples: bootstrap resamples.
        num_decided: prompts on which one side is ahead; None in a stored result that lacks the count.
    """

    win_rate: float
    low: float
    high: float
    tie_rate: float
    num_prompts: int
    policy_reward: float
    baseline_reward: float
    policy_tokens: float
    baseline_tokens: float
    confidence: float
    num_resamples: int
    num_decided: int | None = None

    @property
    def excludes_half(self) -> bool:
        """Whether the interval leaves out 50%, with enough prompts for that to mean something."""
        return stats.excludes_half(self.low, self.high, self.num_prompts, self.num_decided, self.confidence)


def compare(policy_rewards: np.ndarray, baseline_rewards: np.ndarray) -> tuple[float, float]:
    """Shares of all m * b comparisons of one prompt that the policy wins and ties.

    Args:
        policy_rewards: [m] float64, finite, m >= 1.
        baseline_rewards: [b] float64, finite, b >= 1.

    Returns:
        (win share with ties counted half, tie share), both in [0, 1].

    Raises:
        RewardError: a side is empty or holds a reward that is not finite.
    """
    policy, baseline = np.asarray(policy_rewards, np.float64), np.asarray(baseline_rewards, np.float64)
    for side, rewards in (("policy", policy), ("baseline", baseline)):
        if not rewards.size or not np.isfinite(rewards).all():
            raise RewardError(
                f"The {side}'s rewards cannot be compared: {rewards.tolist()}. "
                "Each side needs at least one response, and every reward must be finite."
            )
    wins = np.count_nonzero(policy[:, None] > baseline[None, :])
    ties = np.count_nonzero(policy[:, None] == baseline[None, :])
    comparisons = policy.size * baseline.size
    return (wins + ties / 2) / comparisons, ties / comparisons


def comparable(
    rewards: tuple[np.ndarray, np.ndarray],
    unfinished: tuple[np.ndarray, np.ndarray],
    is_verified: bool = False,
) -> tuple[np.ndarray, np.ndarray] | None:
    """Both sides' rewards with one below every answer's for the responses that never came to one.

    So these lose against each answer of the other side, and tie with each other.

    Args:
        rewards: the policy's [m] and the baseline's [b], float64; of unfinished responses any, or NaN.
        unfinished: which they are, [m] and [b] bool.
        is_verified: under a verifier they get 0 instead, and tie with wrong answers.

    Returns:
        The rewards to compare; None where there is no answer on either side.
    """
    if not any(side.any() for side in unfinished):
        return rewards
    if is_verified:
        return np.where(unfinished[0], 0.0, rewards[0]), np.where(unfinished[1], 0.0, rewards[1])
    answers = np.concatenate([side[~without] for side, without in zip(rewards, unfinished, strict=True)])
    if not len(answers):
        return None
    least = np.nextafter(answers.min(), -np.inf)
    return np.where(unfinished[0], least, rewards[0]), np.where(unfinished[1], least, rewards[1])


def verdict(policy: Answered, baseline: Answered) -> Verdict:
    """The verdict on one prompt from both models' scored samples.

    Raises:
        DataError: the two rows are not of the same prompt.
        RewardError: see `compare`; the prompt is named.
    """
    if policy.prompt_id != baseline.prompt_id:
        raise DataError(
            f"Prompt {policy.prompt_id} of the policy was compared with prompt {baseline.prompt_id} of the "
            "baseline. Both models must be evaluated on the same held-out prompts."
        )
    try:
        win, tie = compare(policy.rewards, baseline.rewards)
    except RewardError as error:
        raise RewardError(f"Prompt {policy.prompt_id}: {error}") from error
    return Verdict(
        prompt_id=policy.prompt_id,
        win_rate=win,
        tie_rate=tie,
        policy_reward=float(np.mean(policy.rewards)),
        baseline_reward=float(np.mean(baseline.rewards)),
        policy_tokens=float(np.mean(policy.num_tokens)),
        baseline_tokens=float(np.mean(baseline.num_tokens)),
    )


def verdicts(policy: Sequence[Answered], baseline: Sequence[Answered]) -> list[Verdict]:
    """Verdicts on the prompts that both models answered, in the policy's order.

    A prompt that failed on one side has no verdict, which is what counting failures elsewhere relies on.

    Raises:
        DataError: no prompt is common to both.
    """
    by_id = {row.prompt_id: row for row in baseline}
    found = [verdict(row, by_id[row.prompt_id]) for row in policy if row.prompt_id in by_id]
    if not found:
        raise DataError(
            f"The {len(policy)} prompts of the policy and the {len(baseline)} of the baseline have none in "
            "common. Evaluate both models on the same held-out prompts."
        )
    return found


def win_rate(
    rows: Sequence[Verdict],
    *,
    seed: int = 0,
    num_resamples: int = 10_000,
    confidence: float = 0.95,
    units: Units = None,
) -> WinRate:
    """Mean win rate over prompts with its interval.

    Args:
        rows: one verdict per held-out prompt.
        seed: the run's seed; the resamples are a function of it alone.
        num_resamples: bootstrap resamples.
        confidence: of the interval, in (0, 1).
        units: see `paired.Units`.

    Raises:
        DataError: there are no verdicts.

    Source:
        The proxy-reward win rate of RSO (arXiv:2309.06657, section 4), against model samples or targets.
    """
    if not rows:
        raise DataError("A win rate needs at least one verdict: no held-out prompt was judged.")
    shares = np.array([row.win_rate for row in rows])
    point, low, high = stats.bootstrap_mean(
        shares,
        seeds.rng(seed, "win_rate"),
        num_resamples=num_resamples,
        confidence=confidence,
    )
    low, high = widened((low - 0.5, high - 0.5), shares - 0.5, confidence, units, bound=0.5)

    def mean(column: str) -> float:
        return float(np.mean([getattr(row, column) for row in rows]))

    return WinRate(
        win_rate=point,
        low=low + 0.5,
        high=high + 0.5,
        tie_rate=mean("tie_rate"),
        num_prompts=len(rows),
        policy_reward=mean("policy_reward"),
        baseline_reward=mean("baseline_reward"),
        policy_tokens=mean("policy_tokens"),
        baseline_tokens=mean("baseline_tokens"),
        confidence=confidence,
        num_resamples=num_resamples,
        num_decided=stats.num_decided(shares),
    )


def compare_all(
    reward: PairwiseReward,
    baseline: Responses,
    responses: Sequence[str],
    cut: np.ndarray,
    unfinished: np.ndarray,
) -> np.ndarray:
    """Every response of the policy against every one of the baseline, in one call.

    Args:
        reward: who judges.
        baseline: the prompt with the b responses of the baseline.
        responses: the policy's, m texts.
        cut: [m] bool, which of these a sampler cut at max_tokens.
        unfinished: [m] bool, which of these never came to an answer.

    Returns:
        [m, b] float64 in (0, 1), the probability that the policy's is better.

    Raises:
        RewardError: see `rewards.base.preferences`.
    """
    m, b = len(responses), len(baseline.responses)
    pairs = np.stack([np.repeat(np.arange(m), b), np.tile(np.arange(m, m + b), m)], axis=1)
    texts, cuts = (*responses, *baseline.responses), np.concatenate([cut, baseline.cut])
    silent = np.concatenate([unfinished, baseline.unfinished])
    return preferences(reward, baseline, texts, pairs, cuts, silent).reshape(m, b)


def wins(preferred: np.ndarray) -> np.ndarray:
    """1 where a probability is above one half, 0 where it is below, 1/2 for a tie; of the same shape."""
    return np.where(np.abs(preferred - 0.5) < TIE, 0.5, (preferred > 0.5).astype(np.float64))


def compared_verdict(policy: Answers, baseline: Answers, preferred: np.ndarray) -> ComparedVerdict:
    """The share of comparisons won, ties half, and rewards on a common scale.

    If preferences were Bradley-Terry, the log-odds of pair (i, j) would be r_i - r_j. The rewards here are
    the least-squares fit of that form, with the zero at the baseline's mean: a policy's response has its mean
    log-odds against the baseline, a baseline's response the mean of all log-odds less its own.

    Args:
        policy, baseline: m and b responses to the same prompt.
        preferred: [m, b] float64 in (0, 1), the probability that the policy's response is better.
    """
    odds = logit(preferred)
    against = odds.mean(axis=0)
    return ComparedVerdict(
        prompt_id=policy.prompt_id,
        win_rate=float(wins(preferred).mean()),
        tie_rate=float(np.mean(np.abs(preferred - 0.5) < TIE)),
        policy_reward=float(odds.mean()),
        baseline_reward=0.0,
        policy_tokens=float(np.mean(policy.num_tokens)),
        baseline_tokens=float(np.mean(baseline.num_tokens)),
        policy_rewards=odds.mean(axis=1),
        baseline_rewards=against.mean() - against,
        preferred=preferred.ravel(),
    )
