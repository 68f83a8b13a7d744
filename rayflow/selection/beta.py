"""Beta: the temperature of the policy that selection aims at, given as a number or solved from the scores of a run.

Rejection sampling aims at pi_beta(y|x) = pi_sft(y|x) exp(r(x,y)/beta) / Z(x), which depends on r / beta alone. So 0.5,
the RSO paper's number, means what it means there only for rewards on that paper's scale. What carries over to any
reward is how far the target is from the samples, and that n stored candidates tell: a candidate's weight is w_i =
exp((r_i - max_j r_j)/beta), and p_i = w_i / sum_j w_j.

Sources: Liu et al., RSO, arXiv:2309.06657 (Eq 4). Effective sample size: Kong (1992).
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated, Any, Literal

import numpy as np
from pydantic import Field, SerializeAsAny, ValidationError, WrapValidator, model_validator

from rayflow.core.options import InvalidChoiceError, Options
from rayflow.errors import ConfigError, DataError

Batches = Callable[[], Iterable[np.ndarray]]
"""Starts one pass over all stored rewards: arrays [p, n] float64, finite, in the order of the prompts."""


class BetaTarget(Options):
    """A target from which beta is solved, as a mean over the run's prompts. Set one of the two.

    Attributes:
        ess: effective sample size among a prompt's candidates. Start with three times `num_accepted`, such as 24 of
            64 where 8 are accepted.
        kl: KL divergence of the target policy from the sampling policy, in nats.
    """

    ess: float | None = Field(default=None, gt=1)
    kl: float | None = Field(default=None, gt=0)

    @model_validator(mode="after")
    def _says_one_thing(self) -> BetaTarget:
        if (self.ess is None) == (self.kl is None):
            raise ValueError("give a number, auto, or one of {ess: 24} and {kl: 0.5}")
        return self


def _number_or_target(value: Any, number: Callable[[Any], float]) -> Any:
    """Three forms of one setting, so that a mistake in one of them is not explained by another."""
    if value == "auto":
        return value
    if isinstance(value, str) and value.lower().startswith("auto"):
        raise ValueError("give a number, auto, or one of {ess: 24} and {kl: 0.5}")
    if not isinstance(value, dict | BetaTarget):
        return number(value)
    try:
        return BetaTarget.model_validate(value)
    except ValidationError as error:
        raise InvalidChoiceError(error, BetaTarget) from error


if TYPE_CHECKING:
    Beta = float | BetaTarget | Literal["auto"]
    PositiveBeta = Beta
else:
    Beta = Annotated[SerializeAsAny[Annotated[float, Field(ge=0)]], WrapValidator(_number_or_target)]
    PositiveBeta = Annotated[SerializeAsAny[Annotated[float, Field(gt=0)]], WrapValidator(_number_or_target)]

BetaByTask = dict[str, Annotated[float, Field(ge=0)]]
PositiveBetaByTask = dict[str, Annotated[float, Field(gt=0)]]
"""Task names of a `by_task` reward with their own beta; the other tasks take `beta`."""


AUTO_ESS = 0.1
"""The effective sample size of `beta: auto`, as a fraction of a prompt's candidates."""


def with_number(rewards: np.ndarray, beta: Beta) -> tuple[np.ndarray, float]:
    """Rewards [p, n], and a beta that they can be divided by. For "auto", they are in units of each prompt's beta.

    Raises:
        ConfigError: it has yet to be solved.
    """
    if isinstance(beta, BetaTarget):
        raise ConfigError("Solving beta needs the scores of a complete run: give it as a number here.")
    return (in_own_betas(rewards, AUTO_ESS), 1.0) if beta == "auto" else (rewards, beta)


def in_own_betas(rewards: np.ndarray, fraction: float) -> np.ndarray:
    """For an effective `fraction` of the candidates, by bisection. Where more tie for the best, beta is nearly 0."""
    gaps = rewards - rewards.max(axis=1, keepdims=True)
    gaps /= np.maximum(-gaps.min(axis=1, keepdims=True), np.finfo(np.float64).tiny)
    log_beta = np.zeros((len(gaps), 1))
    for step in 32 / 2.0 ** np.arange(32):
        weights = np.exp(gaps * np.exp(-log_beta))
        ess = weights.sum(axis=1) ** 2 / np.einsum("pn,pn->p", weights, weights)
        log_beta[:, 0] += np.where(ess < fraction * gaps.shape[1], step, -step)
    return gaps * np.exp(-log_beta)


@dataclass(frozen=True)
class Estimate:
    """What p prompts say about pi_beta, one value per prompt.

    Attributes:
        reward: [p] float64, E[r] under pi_beta: sum_i p_i r_i (self-normalised).
        gain: [p] float64, that minus the candidates' mean reward; >= 0.
        kl: [p] float64, KL(pi_beta || pi_sft) in nats: sum_i p_i log(n p_i). At most log n, whatever the
            truth: n candidates cannot show a policy that is further away.
        ess: [p] float64, effective sample size (sum w)^2 / sum w^2, in [1, n].
        acceptance: [p] float64, acceptance rate of the first pass of rejection sampling: mean of w.
    """

    reward: np.ndarray
    gain: np.ndarray
    kl: np.ndarray
    ess: np.ndarray
    acceptance: np.ndarray


def importance_weights(gaps: np.ndarray, beta: float) -> np.ndarray:
    """exp((r - max)/beta) within each prompt.

    Args:
        gaps: [p, n] float64, r - max: each reward minus its prompt's highest.
        beta: temperature, >= 0, in units of the reward. 0 is the limit: 1 for the candidates of maximal
            reward, 0 for the others. Infinity is the other one: 1 for all.

    Returns:
        [p, n] float64 in [0, 1], at least one 1 in each row.
    """
    if beta == 0:
        return (gaps == 0).astype(np.float64)
    with np.errstate(over="ignore"):  # a gap beyond the range of floats is -inf, whose exponential is 0
        return np.exp(gaps / beta)


def estimate(rewards: np.ndarray, beta: float) -> Estimate:
    """Estimates for one beta from rewards [p, n] float64, finite; `beta` as in `importance_weights`."""
    best = rewards.max(axis=1)
    gaps = rewards - best[:, None]
    weights = importance_weights(gaps, beta)
    total, n = weights.sum(axis=1), rewards.shape[1]
    expected_gap = np.einsum("pn,pn->p", weights, gaps) / total
    # sum p log(n p) with log p = gap/beta - log(total), which saves a logarithm per candidate.
    kl = np.log(n / total) + (expected_gap / beta if beta else 0.0)
    return Estimate(
        reward=best + expected_gap,
        gain=np.maximum(expected_gap - gaps.mean(axis=1), 0.0),
        kl=np.maximum(kl, 0.0),
        ess=total**2 / np.einsum("pn,pn->p", weights, weights),
        acceptance=total / n,
    )


NUM_PROBES = 32
"""Values of beta that one pass over the scores tries."""
PRECISION = 1e-7
"""Relative width at which the search ends: six digits of beta are then right."""


@dataclass(frozen=True)
class Solved:
    """A beta of six digits, with the means over prompts at it: effective sample size, and nats."""

    beta: float
    ess: float
    kl: float


def solve(target: BetaTarget, batches: Batches) -> Solved:
    """The beta at which the mean over prompts is what was asked for. It is monotone in beta.

    Raises:
        DataError: no beta reaches it with these scores, or there are none.
    """
    name = "ess" if target.ess is not None else "kl"
    wanted = target.ess if target.ess is not None else target.kl
    assert wanted is not None
    scale = _scale(batches)
    greedy, none = (getattr(point, name) for point in _means(batches, [0.0, math.inf]))
    if not min(greedy, none) < wanted < max(greedy, none):
        raise DataError(
            f"select.beta: {{{name}: {wanted:g}}} cannot be reached: with this run's scores it ranges from "
            f"{greedy:.4g} (highest rewards only) to {none:.4g} (no selection). Choose a value in that range."
        )
    low, high = math.log(scale) - 30.0, math.log(scale) + 30.0
    while high - low > PRECISION:
        probes = np.linspace(low, high, NUM_PROBES + 2)
        found = [getattr(point, name) for point in _means(batches, np.exp(probes[1:-1]).tolist())]
        # Effective sample size grows with beta, and the divergence falls.
        below = sum((value < wanted) == (name == "ess") for value in found)
        low, high = float(probes[below]), float(probes[below + 1])
    beta = float(f"{math.exp((low + high) / 2):.6g}")
    (point,) = _means(batches, [beta])
    return Solved(beta, point.ess, point.kl)


def _scale(batches: Batches) -> float:
    """Mean deviation of the rewards within a prompt, near which beta is sought.

    Raises:
        DataError: there is no score, or nothing to prefer.
    """
    total, count = 0.0, 0
    for rewards in batches():
        total, count = total + float(rewards.std(axis=1).sum()), count + len(rewards)
    if not count:
        raise DataError("There are no scores to solve select.beta from: every prompt failed.")
    if not total > 0:
        raise DataError(
            "All candidates of each prompt have the same reward, so no beta can prefer one of them. Check the "
            "reward, or raise sample.temperature."
        )
    return total / count


def _means(batches: Batches, betas: list[float]) -> list[Solved]:
    """Means over prompts at several values of beta: one pass."""
    sums, count = np.zeros((len(betas), 2)), 0
    for rewards in batches():
        found = [estimate(rewards, beta) for beta in betas]
        sums += [(each.ess.sum(), each.kl.sum()) for each in found]
        count += len(rewards)
    return [Solved(beta, *row) for beta, row in zip(betas, (sums / count).tolist(), strict=True)]
