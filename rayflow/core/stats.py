"""Statistics over prompts: means and ratios with bootstrap intervals, tests, correlations, and log-odds.

Ranks and correlations do without `scipy.stats`, whose import would add about a second to a command.
"""

from __future__ import annotations

import math

import numpy as np


def bootstrap_mean(
    values: np.ndarray, rng: np.random.Generator, *, num_resamples: int = 10_000, confidence: float = 0.95
) -> tuple[float, float, float]:
    """Mean with its percentile bootstrap interval.

    A resample of n values is a multinomial count over the distinct ones, so the cost is resamples x distinct
    values: win shares take few values however many prompts there are, and no [resamples, n] table is made.

    Args:
        values: [n] float64, one independent value per item, n >= 1.
        rng: source of the resamples.
        num_resamples: more resamples, less noise at the ends of the interval.
        confidence: share of resampled means inside the interval, in (0, 1).

    Returns:
        (mean, low, high); all three equal where all values are.

    Source:
        Efron & Tibshirani, An Introduction to the Bootstrap (1993), section 13.3.
    """
    distinct, counts = np.unique(np.asarray(values, np.float64), return_counts=True)
    n = int(counts.sum())
    if len(distinct) == 1:
        return (float(distinct[0]),) * 3
    low, high = _interval(_resampled_sums(distinct, counts, rng, num_resamples) / n, confidence)
    return float(counts @ distinct / n), float(low), float(high)


def num_decided(shares: np.ndarray) -> int:
    """Items on which one side is ahead, of their shares [n] in [0, 1]."""
    return int(np.count_nonzero(np.asarray(shares) != 0.5))


def excludes_half(
    low: float, high: float, num_items: int, num_decided: int | None = None, confidence: float = 0.95
) -> bool:
    """Whether an interval of a win rate says that one side is better.

    A bootstrap of a handful of unanimous items is a point, which proves nothing, and among any number of ties it
    is little more: even a unanimous sign test, which leaves ties out, needs 2 * 0.5**n <= 1 - confidence, that is
    6 decided items at 95%. Where those were not counted (None), all items are taken for decided.
    """
    decided = num_items if num_decided is None else num_decided
    return (low > 0.5 or high < 0.5) and 2 * 0.5**decided <= 1 - confidence


def sign_flip_p(differences: np.ndarray, chance: float = 0.5) -> float:
    """The probability of so large a sum of paired differences [n], if each is positive with probability `chance`."""
    sizes = np.abs(differences[differences != 0])
    won = differences[differences > 0].sum()
    if len(sizes) > 200:  # the normal approximation, with a continuity correction
        spread = math.sqrt(2 * chance * (1 - chance) * (sizes**2).sum())
        return math.erfc((won - sizes.min() / 2 - chance * sizes.sum()) / spread) / 2 if spread else 0.0
    drawn = (np.random.default_rng(0).random((9_999, len(sizes)), np.float32) < chance) @ sizes
    return (1 + int(np.count_nonzero(drawn >= won * (1 - 1e-9)))) / (1 + len(drawn))


def bootstrap_means(
    values: np.ndarray, rng: np.random.Generator, *, num_resamples: int = 2_000, confidence: float = 0.95
) -> np.ndarray:
    """Means of many columns with percentile bootstrap intervals, all from the same resamples of the rows.

    Args:
        values: [n, q] float64, one independent row per item, n >= 1.
        rng: source of the resamples.
        num_resamples: as in `bootstrap_mean`.
        confidence: as in `bootstrap_mean`.

    Returns:
        [3, q] float64: mean, low, high.
    """
    sums = _resampled_sums(values, np.ones(len(values)), rng, num_resamples)
    low, high = _interval(sums / len(values), confidence)
    return np.stack([values.mean(axis=0), low, high])


def bootstrap_ratio(
    sums: np.ndarray,
    weights: np.ndarray,
    rng: np.random.Generator,
    *,
    num_resamples: int = 10_000,
    confidence: float = 0.95,
) -> tuple[float, float, float]:
    """A ratio of two totals over items, such as nats over tokens, with its percentile bootstrap interval.

    Args:
        sums: [n] float64, one independent value per item, n >= 1.
        weights: [n] float64, positive.
        rng, num_resamples, confidence: as in `bootstrap_mean`.

    Returns:
        (ratio, low, high).
    """
    totals = _resampled_sums(np.stack([sums, weights], axis=1), np.ones(len(sums)), rng, num_resamples)
    low, high = _interval(totals[:, 0] / totals[:, 1], confidence)
    return float(sums.sum() / weights.sum()), float(low), float(high)


def _resampled_sums(
    values: np.ndarray, counts: np.ndarray, rng: np.random.Generator, num_resamples: int
) -> np.ndarray:
    """Sums [num_resamples, ...] over resamples of the items; `values` [d, ...] occur `counts` [d] times among them."""
    n, chunk = (
        int(counts.sum()),
        max(1, 4_000_000 // len(values)),
    )  # about 4 million counts are held at a time
    sizes = (min(chunk, num_resamples - done) for done in range(0, num_resamples, chunk))
    return np.concatenate([rng.multinomial(n, counts / n, size=size) @ values for size in sizes])


def _interval(resampled: np.ndarray, confidence: float) -> np.ndarray:
    tail = (1 - confidence) / 2
    return np.quantile(resampled, [tail, 1 - tail], axis=0)


class BlockMeans:
    """Means of consecutive blocks of rows that arrive bit by bit: what a bootstrap needs, in bounded memory.

    Few rows make blocks of one row each; many are averaged into at most `max_blocks` blocks of equal size
    (the last may be shorter), and the block is then the unit that is resampled.

    Args:
        num_rows: how many rows will arrive.
        max_blocks: blocks kept.
    """

    def __init__(self, num_rows: int, max_blocks: int = 1_000) -> None:
        self._size = max(1, -(-num_rows // max_blocks))
        self._sums = np.zeros((0, 0))
        self._num_blocks = -(-num_rows // self._size)
        self._seen = 0

    def add(self, rows: np.ndarray) -> None:
        """Take the next rows [p, q] float64, p >= 1, in their order."""
        if not self._seen:
            self._sums = np.zeros((self._num_blocks, rows.shape[1]))
        block = (self._seen + np.arange(len(rows))) // self._size
        starts = np.flatnonzero(np.diff(block, prepend=-1))
        self._sums[block[starts]] += np.add.reduceat(rows, starts, axis=0)
        self._seen += len(rows)

    @property
    def means(self) -> np.ndarray:
        """[blocks, q] float64, the mean of each block that has rows."""
        counts = np.minimum(self._seen - self._size * np.arange(self._num_blocks), self._size)
        return self._sums[counts > 0] / counts[counts > 0, None]

    def intervals(self, rng: np.random.Generator, confidence: float = 0.95) -> np.ndarray:
        """[3, q] float64: the exact mean over all rows, and the ends of its bootstrap interval."""
        found = bootstrap_means(self.means, rng, confidence=confidence)
        found[0] = self._sums.sum(axis=0) / self._seen
        return found


def logit(probabilities: np.ndarray) -> np.ndarray:
    """Log-odds log(p / (1 - p)) of probabilities in (0, 1): float64, 0 at even odds."""
    p = np.asarray(probabilities, np.float64)
    return np.log(p) - np.log1p(-p)


def sigmoid(log_odds: np.ndarray) -> np.ndarray:
    """The inverse of `logit`, float64, without overflow for any finite argument."""
    x = np.asarray(log_odds, np.float64)
    small = np.exp(-np.abs(x))
    return np.where(x >= 0, 1.0, small) / (1.0 + small)


def t_tails(t: float, freedom: float) -> float:
    """P(|T| > t) of Student's distribution, for t >= 0. The degrees of freedom may be a fraction."""
    from scipy.special import stdtr

    return 2 * float(stdtr(freedom, -t))


def t_quantile(freedom: float, confidence: float = 0.95) -> float:
    """The t with P(|T| <= t) = confidence; 1.96 for many degrees of freedom and 95%."""
    from scipy.special import stdtrit

    return float(stdtrit(freedom, (1 + confidence) / 2))


def holm(p_values: np.ndarray) -> np.ndarray:
    """Holm's adjusted p-values [q] float64: those below a level are false with at most that probability together.

    Source:
        Holm, A simple sequentially rejective multiple test procedure, Scand. J. Statist. 6 (1979).
    """
    p = np.asarray(p_values, np.float64)
    order = np.argsort(p, kind="stable")
    adjusted = np.empty_like(p)
    adjusted[order] = np.minimum(1.0, np.maximum.accumulate(p[order] * np.arange(len(p), 0, -1)))
    return adjusted


def wilson(share: float, num_items: int, z: float = 1.96) -> tuple[float, float]:
    """Interval of a share of few items, without leaving [0, 1].

    Args:
        share: observed, in [0, 1].
        num_items: at least 1.
        z: quantile of the normal distribution; 1.96 for 95%.

    Source:
        Wilson, Probable inference, JASA 22 (1927).
    """
    shrink = 1 + z * z / num_items
    middle = (share + z * z / (2 * num_items)) / shrink
    half = z / shrink * math.sqrt(share * (1 - share) / num_items + z * z / (4 * num_items**2))
    return middle - half, middle + half


def pearson(x: np.ndarray, y: np.ndarray) -> np.ndarray:
    """Pearson's correlation along the last axis.

    Args:
        x, y: [..., n] float64, finite.

    Returns:
        [...] float64 in [-1, 1]; NaN where x or y is constant.
    """
    x = x - x.mean(axis=-1, keepdims=True)
    y = y - y.mean(axis=-1, keepdims=True)
    constant = _constant(x) | _constant(y)
    scale = np.sqrt((x * x).sum(axis=-1) * (y * y).sum(axis=-1))
    with np.errstate(invalid="ignore", divide="ignore"):
        return np.where(constant, np.nan, np.clip((x * y).sum(axis=-1) / scale, -1.0, 1.0))


def spearman(x: np.ndarray, y: np.ndarray) -> np.ndarray:
    """Spearman's rank correlation along the last axis, ties at their mean rank; as `pearson` otherwise."""
    return pearson(ranks(x), ranks(y))


def ranks(values: np.ndarray) -> np.ndarray:
    """Ranks 1..n along the last axis, equal values sharing the mean of theirs; [..., n] float64."""
    values = np.asarray(values, np.float64)
    flat = values.reshape(-1, values.shape[-1])
    found = np.empty_like(flat)
    for row, out in zip(flat, found, strict=True):
        _, inverse, counts = np.unique(row, return_inverse=True, return_counts=True)
        last = np.cumsum(counts)
        out[:] = (last - (counts - 1) / 2)[inverse]
    return found.reshape(values.shape)


def _constant(values: np.ndarray) -> np.ndarray:
    return values.max(axis=-1) == values.min(axis=-1)


def as_float(value: int | float) -> float:
    """The number as float64; one that is too large for it is infinite, where Python's own `float` raises."""
    try:
        return float(value)
    except OverflowError:
        return float("inf") if value > 0 else float("-inf")
