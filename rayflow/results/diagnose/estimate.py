"""Choosing beta without training: what stored scores say about rejection sampling at every temperature.

Rows in: the rewards of all prompts, twice or more, as a stream; texts and lengths of a sample of prompts.
Out: one `Diagnosis`, whose numbers are means over prompts with bootstrap intervals (the prompt is the unit).

Candidates drawn from pi_sft show the tilted policy pi_beta(y|x) = pi_sft(y|x) exp(r(x,y)/beta) / Z(x), with
nothing trained or sampled: a candidate's weight is w_i = exp((r_i - max_j r_j)/beta), and p_i = w_i / sum_j
w_j. Best-of-N and top-k stand on the same plane of reward and KL, from the same candidates in ascending order
of reward: expected rewards are weighted sums of the order statistics. What depends on the order of visits
(passes, distinct responses) comes from running the real selection rule, which the caller passes in.

Sources: Liu et al., RSO, arXiv:2309.06657 (Eq 4: the target; Theorem 1: the acceptance rate; Algorithm 1).
Effective sample size: Kong (1992). That n must grow like exp(KL): Chatterjee and Diaconis, arXiv:1511.01437.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass, fields
from functools import cache

import numpy as np

from rayflow.core import seeds, stats
from rayflow.errors import ConfigError, DataError
from rayflow.results.diagnose.candidates import enough_candidates
from rayflow.selection.beta import Batches, Estimate, estimate

Rule = Callable[[np.ndarray, float], tuple[Sequence[np.ndarray], np.ndarray]]
"""Rejection sampling of the sample's prompts: (rewards [m, n], beta) -> (accepted indices of each, passes [m])."""

GRID = ("1", "1.5", "2", "3", "5", "7")
"""Mantissas of the default grid: six round values per decade, about equally far apart on a log scale."""
NUM_PROBES = 32
"""Values of beta that one pass of the search tries: 720 candidates are down to one after two passes."""


@dataclass(frozen=True)
class Interval:
    """A mean over prompts and its bootstrap interval."""

    mean: float
    low: float
    high: float


@dataclass(frozen=True, kw_only=True)
class Outcome:
    """What the real rule accepted from the sample's prompts, per prompt.

    Attributes:
        rounds: passes over the remaining candidates.
        distinct: different texts among the accepted.
        reward: mean reward of the accepted; at small beta below that of pi_beta, as nothing is drawn twice.
        tokens: mean length of the accepted.
    """

    rounds: Interval
    distinct: Interval
    reward: Interval
    tokens: Interval


@dataclass(frozen=True, kw_only=True)
class BetaPoint:
    """One beta. The first five are those of `Estimate`, over all prompts.

    Attributes:
        trusted: whether the mean effective sample size reaches `Diagnosis.trusted_ess`.
        outcome: of the real rule.
        enough_candidates: how many per prompt would do, over the sample; None where there are too few.
    """

    beta: float
    reward: Interval
    gain: Interval
    kl: Interval
    ess: Interval
    acceptance: Interval
    trusted: bool
    outcome: Outcome
    enough_candidates: int | None


@dataclass(frozen=True, kw_only=True)
class CountPoint:
    """Best-of-N or top-k: its N or k, mean reward, gain over the mean of all, upper bound of the KL (nats)."""

    count: int
    reward: Interval
    gain: Interval
    kl_bound: float


@dataclass(frozen=True, kw_only=True)
class LengthCorrelation:
    """Correlation of reward with length in tokens, over the sample.

    Attributes:
        pearson_within, spearman_within: mean over prompts; NaN where no prompt has both in two values.
        pearson, spearman: over all responses together.
        num_prompts: prompts behind the first two.
    """

    pearson_within: Interval
    spearman_within: Interval
    pearson: float
    spearman: float
    num_prompts: int


@dataclass(frozen=True, kw_only=True)
class Diagnosis:
    """Everything `rayflow diagnose` found.

    Attributes:
        sft: the limit of large beta: all candidates count the same.
        points: finite values of beta, descending; 0 is the limit that takes the highest rewards.
        own_beta, own_kind, own_accepted: of the run's own selection; None, "" and None where it has no beta.
        recommended: the smallest beta of two digits whose KL estimate is within `kl_budget`; one of `points`.
        best_of: best-of-N for N = 1, 2, 4, ... and n.
        top_k: a random one of the k best of n, for k = n, ..., 4, 2, 1 and `num_accepted`.
        trusted_ess: see `trusted_ess`.
        num_sampled: prompts in the sample.
        distinct_candidates: different texts among a prompt's n, mean over the sample.
    """

    num_prompts: int
    num_candidates: int
    num_accepted: int
    num_sampled: int
    kl_budget: float
    trusted_ess: float
    own_beta: float | None
    own_kind: str
    own_accepted: int | None
    recommended: float
    sft: BetaPoint
    points: tuple[BetaPoint, ...]
    best_of: tuple[CountPoint, ...]
    top_k: tuple[CountPoint, ...]
    length: LengthCorrelation
    distinct_candidates: float
    confidence: float

    @property
    def choice(self) -> BetaPoint:
        """The recommended point."""
        return next(point for point in self.points if point.beta == self.recommended)

    @property
    def max_kl(self) -> float:
        """log n nats, which no estimate exceeds."""
        return math.log(self.num_candidates)


_FIELDS = tuple(field.name for field in fields(Estimate))


@dataclass(frozen=True, kw_only=True)
class Sample:
    """Prompts drawn at random, in memory, for what needs texts, lengths or the real rule.

    Attributes:
        rewards: [m, n] float64.
        lengths: [m, n] int, tokens of each response, without thoughts.
        texts: [m, n] int, equal within a prompt where two responses have the same text.
    """

    rewards: np.ndarray
    lengths: np.ndarray
    texts: np.ndarray


@dataclass(frozen=True, kw_only=True)
class Settings:
    """What to estimate.

    Attributes:
        num_accepted: responses to accept per prompt, k.
        betas: values to show, each >= 0; empty for a grid that fits the rewards.
        own_beta: the run's own beta, shown too; None if its selection has none.
        own_kind, own_accepted: the run's own rule and its k, with which a command changes the beta only.
        kl_budget: nats the target may be away from pi_sft; None for `default_kl_budget`.
        seed: the run's; bootstrap resamples derive from it.
        confidence: of the intervals.
    """

    num_accepted: int
    betas: tuple[float, ...] = ()
    own_beta: float | None = None
    own_kind: str = ""
    own_accepted: int | None = None
    kl_budget: float | None = None
    seed: int = 0
    confidence: float = 0.95


def diagnose_rewards(
    batches: Batches, num_prompts: int, sample: Sample, rule: Rule, settings: Settings
) -> Diagnosis:
    """Estimate everything from stored scores.

    Args:
        batches: passes over the rewards of all prompts.
        num_prompts: rows of one pass.
        sample: some of those prompts with texts and lengths.
        rule: the selection rule, see `Rule`.
        settings: what to estimate.

    Raises:
        ConfigError: a setting leaves nothing to choose.
        DataError: the rewards do.
    """
    n, k = sample.rewards.shape[1], settings.num_accepted
    budget, scale = _budget(settings, n), float(sample.rewards.std(axis=1).mean())
    if not np.ptp(sample.rewards, axis=1).any():  # exactly: the deviation of equal numbers may be rounding
        raise DataError(
            f"All {n} candidates of each prompt have the same reward, so no beta can prefer one of them. Check "
            "the reward and the sampling temperature."
        )
    recommended = smallest_beta(budget, scale, lambda betas: _mean_kl(batches, num_prompts, betas))
    own = () if settings.own_beta is None else (settings.own_beta,)
    wanted = {*(settings.betas or (*beta_grid(scale), 0.0)), recommended, *own}
    betas = [math.inf, *sorted(wanted, reverse=True)]
    estimates, curves = _all_prompts(batches, num_prompts, betas, _curves(n, k), settings)
    enough = trusted_ess(n)
    points = [
        BetaPoint(
            beta=beta,
            **values,
            trusted=values["ess"].mean >= enough,
            outcome=outcome,
            enough_candidates=enough_candidates(
                sample.rewards, beta, k, seeds.rng(settings.seed, "diagnose", "candidates")
            ),
        )
        for beta, values, outcome in zip(
            betas, estimates, _outcomes(betas, sample, rule, settings), strict=True
        )
    ]
    return Diagnosis(
        num_prompts=num_prompts,
        num_candidates=n,
        num_accepted=k,
        num_sampled=len(sample.rewards),
        kl_budget=budget,
        trusted_ess=enough,
        own_beta=settings.own_beta,
        own_kind=settings.own_kind,
        own_accepted=settings.own_accepted,
        recommended=recommended,
        sft=points[0],
        points=tuple(points[1:]),
        best_of=curves["best_of"],
        top_k=curves["top_k"],
        length=_length(sample, settings),
        distinct_candidates=float(np.mean([len(np.unique(row)) for row in sample.texts])),
        confidence=settings.confidence,
    )


def _budget(settings: Settings, n: int) -> float:
    """The KL budget in nats, with the settings that concern it checked."""
    if settings.num_accepted >= n:
        raise ConfigError(
            f"Accepting {settings.num_accepted} of {n} candidates takes all of them whatever beta is. "
            f"Use --num-accepted below {n}."
        )
    if any(not 0 <= beta < math.inf for beta in settings.betas):
        raise ConfigError(f"--beta must be a number >= 0 (given: {', '.join(map(str, settings.betas))}).")
    budget = settings.kl_budget
    if budget is None:
        return default_kl_budget(n, settings.num_accepted)
    if not 0.001 <= budget < math.inf:  # below, the estimate is all noise
        raise ConfigError(f"--kl-budget must be at least 0.001 nats (given: {budget}).")
    return budget


def _mean_kl(batches: Batches, num_prompts: int, betas: Sequence[float]) -> np.ndarray:
    """[b] mean KL over all prompts, nats: one pass."""
    total = np.zeros(len(betas))
    for rewards in batches():
        total += [estimate(rewards, beta).kl.sum() for beta in betas]
    return total / num_prompts


def _curves(n: int, k: int) -> dict[str, list[tuple[int, float, np.ndarray]]]:
    """For best-of-N and top-k: (count, KL bound, weights of the order statistics [n]), weakest first."""
    powers = {2**i for i in range(n.bit_length())}
    return {
        "best_of": [(c, best_of_kl(c), best_of_weights(n, c)) for c in sorted({*powers, n})],
        "top_k": [(c, top_k_kl(n, c), top_k_weights(n, c)) for c in sorted({*powers, k})[::-1]],
    }


def _all_prompts(
    batches: Batches,
    num_prompts: int,
    betas: Sequence[float],
    curves: dict[str, list[tuple[int, float, np.ndarray]]],
    settings: Settings,
) -> tuple[list[dict[str, Interval]], dict[str, tuple[CountPoint, ...]]]:
    """One pass over all prompts: the estimates of every beta by name, and the points of every curve."""
    order = np.stack([weights for curve in curves.values() for _, _, weights in curve])
    blocks = stats.BlockMeans(num_prompts)
    for rewards in batches():
        estimates = [estimate(rewards, beta) for beta in betas]
        expected = np.sort(rewards, axis=1) @ order.T
        gains = expected - rewards.mean(axis=1, keepdims=True)
        blocks.add(np.column_stack([getattr(e, f) for e in estimates for f in _FIELDS] + [expected, gains]))
    means = blocks.intervals(seeds.rng(settings.seed, "diagnose", "prompts"), settings.confidence)
    found = iter(Interval(*column) for column in means.T.tolist())
    by_beta = [{name: next(found) for name in _FIELDS} for _ in betas]
    rewards_of = {name: [next(found) for _ in curve] for name, curve in curves.items()}
    gains_of = {name: [next(found) for _ in curve] for name, curve in curves.items()}
    points = {
        name: tuple(
            CountPoint(count=count, reward=reward, gain=gain, kl_bound=bound)
            for (count, bound, _), reward, gain in zip(curve, rewards_of[name], gains_of[name], strict=True)
        )
        for name, curve in curves.items()
    }
    return by_beta, points


def _outcomes(betas: Sequence[float], sample: Sample, rule: Rule, settings: Settings) -> list[Outcome]:
    """What the real rule accepts at each beta, over the sample's prompts."""
    columns = []
    for beta in betas:
        accepted, rounds = rule(sample.rewards, beta)
        chosen = list(enumerate(accepted))
        columns += [
            np.asarray(rounds, np.float64),
            np.array([len(np.unique(sample.texts[i, indices])) for i, indices in chosen], np.float64),
            np.array([sample.rewards[i, indices].mean() for i, indices in chosen]),
            np.array([sample.lengths[i, indices].mean() for i, indices in chosen]),
        ]
    found = iter(_intervals(np.column_stack(columns), settings))
    return [
        Outcome(rounds=next(found), distinct=next(found), reward=next(found), tokens=next(found))
        for _ in betas
    ]


def _intervals(rows: np.ndarray, settings: Settings) -> list[Interval]:
    """Means of the columns of [m, q] over the sample's prompts."""
    generator = seeds.rng(settings.seed, "diagnose", "sample")
    found = stats.bootstrap_means(rows, generator, confidence=settings.confidence)
    return [Interval(*column) for column in found.T.tolist()]


def _length(sample: Sample, settings: Settings) -> LengthCorrelation:
    """Correlation of reward with length; prompts in which one of them is constant have none."""
    rewards, lengths = sample.rewards, sample.lengths.astype(np.float64)
    within = np.column_stack([stats.pearson(rewards, lengths), stats.spearman(rewards, lengths)])
    within = within[np.isfinite(within).all(axis=1)]
    nothing = Interval(math.nan, math.nan, math.nan)
    linear, ranked = _intervals(within, settings) if len(within) else (nothing, nothing)
    return LengthCorrelation(
        pearson_within=linear,
        spearman_within=ranked,
        pearson=float(stats.pearson(rewards.ravel(), lengths.ravel())),
        spearman=float(stats.spearman(rewards.ravel(), lengths.ravel())),
        num_prompts=len(within),
    )


def trusted_ess(num_candidates: int) -> float:
    """The mean effective sample size below which the estimates are not to be trusted: 10, or 3n/4 if less.

    Both estimates are biased low, the more the fewer candidates carry the weight. For Gaussian rewards and
    n from 8 to 128, a mean of this size leaves the KL short by at most a quarter, the gain by at most a fifth.
    """
    return min(10.0, 0.75 * num_candidates)


def default_kl_budget(num_candidates: int, num_accepted: int) -> float:
    """Half of log(n/k) nats: as far from no selection (0) as from taking just the top k of n (log(n/k)).

    log(n/k) is the divergence of a uniform choice among k of the n candidates from one among all of them,
    so a beta beyond it has nothing left to decide. For the paper's 8 of 64 the budget is 1.04 nats.
    """
    return 0.5 * math.log(num_candidates / num_accepted)


def beta_grid(scale: float) -> list[float]:
    """Round values of beta from scale/20 to 8 scale, ascending: from nearly greedy to nearly no selection.

    Args:
        scale: typical standard deviation of the rewards within a prompt. For Gaussian rewards
            KL = (scale/beta)^2 / 2.
    """
    low, high = scale / 20, 8 * scale
    exponents = range(math.floor(math.log10(low)), math.floor(math.log10(high)) + 1)
    values = [float(f"{mantissa}e{exponent}") for exponent in exponents for mantissa in GRID]
    return [value for value in values if low <= value <= high]


def smallest_beta(kl_budget: float, scale: float, mean_kl: Callable[[Sequence[float]], np.ndarray]) -> float:
    """The smallest beta of two significant digits whose mean KL estimate is within a budget; 0 if all are.

    The KL falls as beta grows, so a search finds it; each step of the search tries several values, because
    one call of `mean_kl` is a pass over all stored scores whatever the number of values.

    Args:
        kl_budget: nats, > 0.
        scale: as in `beta_grid`; betas from scale/1000 to 100,000 scale are tried.
        mean_kl: mean KL over prompts [b] float64, nats, for b values of beta.
    """
    exponents = range(math.floor(math.log10(scale)) - 3, math.floor(math.log10(scale)) + 6)
    candidates = [0.0, *(float(f"{digits}e{power - 1}") for power in exponents for digits in range(10, 100))]
    below, within = -1, len(candidates) - 1
    while within - below > 1:
        probes = np.unique(np.linspace(below + 1, within - 1, NUM_PROBES).round().astype(int))
        fits = mean_kl([candidates[i] for i in probes]) <= kl_budget
        first = int(np.argmax(fits)) if fits.any() else len(probes)
        below, within = (
            int(probes[first - 1]) if first else below,
            int(probes[first]) if first < len(probes) else within,
        )
    return candidates[within]


def best_of_weights(n: int, best_of: int) -> np.ndarray:
    """Weights of the order statistics in the expected maximum of N candidates drawn without replacement.

    Of the C(n, N) subsets, C(j-1, N-1) have the j-th smallest value as their maximum. The mean over all
    subsets is an unbiased estimate of best-of-N's expected reward, for every N <= n.

    Args:
        n: candidates.
        best_of: N, 1 <= N <= n.

    Returns:
        [n] float64, for rewards in ascending order; sums to 1.
    """
    # C(j-1, N-1) / C(n, N) from j = n downwards: it starts at N/n, and each step is a factor below 1.
    j = np.arange(n - 1, 0, -1)
    factors = np.maximum(j - best_of + 1, 0) / j
    return (best_of / n * np.concatenate([[1.0], np.cumprod(factors)]))[::-1]


def top_k_weights(n: int, k: int) -> np.ndarray:
    """[n] float64: 1/k for the k highest of n rewards in ascending order, 0 for the others."""
    return np.where(np.arange(n) >= n - k, 1 / k, 0.0)


def best_of_kl(best_of: int) -> float:
    """log N - (N-1)/N nats: an upper bound on KL(best-of-N || pi_sft), reached where no two rewards tie.

    Source: Beirami et al., "Theoretical guarantees on the best-of-n alignment policy", arXiv:2401.01879.
    """
    return math.log(best_of) - (best_of - 1) / best_of


def top_k_kl(n: int, k: int) -> float:
    """Upper bound in nats on the KL from pi_sft of one response drawn uniformly from the top k of n.

    Let V be the share of pi_sft with a higher reward than the response, uniform under pi_sft where no two
    rewards tie. Under top-k its density is g(v) = (n/k) P(Binomial(n-1, v) <= k-1), so
    KL = int_0^1 g log g dv; with ties the rewards are a function of a tie-free quantity, which can only
    lower the KL. At k = 1 this is the bound of `best_of_kl`; at k = n it is 0.
    """
    nodes, weights = _quadrature()
    # g falls around v = k/n, so the panels double in width from 1/n on.
    edges = np.minimum(np.concatenate([[0.0], 2.0 ** np.arange(math.ceil(math.log2(n)) + 1) / n]), 1.0)
    total = 0.0
    for low, high in zip(edges[:-1].tolist(), edges[1:].tolist(), strict=True):
        v = low + (high - low) * (nodes + 1) / 2
        density = n / k * _binomial_cdf(n - 1, v, k - 1)
        logs = np.log(density, out=np.zeros_like(density), where=density > 0)
        total += float(weights @ (density * logs)) * (high - low) / 2
    return max(0.0, total)


@cache
def _quadrature() -> tuple[np.ndarray, np.ndarray]:
    """Gauss-Legendre nodes and weights on [-1, 1]; an eigenvalue problem, so solved once."""
    return np.polynomial.legendre.leggauss(192)


def _binomial_cdf(trials: int, v: np.ndarray, most: int) -> np.ndarray:
    """P(Binomial(trials, v) <= most) for v [m] in (0, 1)."""
    if most >= trials:
        return np.ones_like(v)
    i = np.arange(most + 1)
    log_choose = np.array(
        [math.lgamma(trials + 1) - math.lgamma(j + 1) - math.lgamma(trials - j + 1) for j in i]
    )
    logs = log_choose + np.outer(np.log(v), i) + np.outer(np.log1p(-v), trials - i)
    return np.minimum(np.exp(logs).sum(axis=1), 1.0)
