"""Numbers of a version of the table, by which it is judged: one pass, a bounded number of rows in memory.

Row in: `TableRow` columns. Out: a `Tally`, which gives `Measures`, and histograms for a comparison of two versions.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from itertools import islice
from typing import Any

import numpy as np
import pyarrow as pa

from rayflow.core.outcomes import TOLERANCE, sum_by_prompt
from rayflow.core.schema import flat
from rayflow.environments.transcript import whole_texts
from rayflow.report.histograms import Histogram, bin_edges

COLUMNS = (
    "prompt_id",
    "responses",
    "episodes",
    "rewards",
    "num_tokens",
    "acceptance_rate",
    "margins",
    "attempt",
)
FINE = 64
"""Bins per drawn bin, in which distributions are compared."""
_POINTS, _SUMMED_POINTS = 1024, 16_384
"""The distinct values that a distribution keeps: of a batch or a file, and of a sum. They bound its error."""
_SUMS = (
    "reward",
    "tokens",
    "acceptance",
    "distinct",
    "paired",
    "paired_if_verified",
    "rewards",
    "num_tokens",
)
DISTRIBUTIONS = ("rewards", "num_tokens")


@dataclass(frozen=True)
class Mean:
    """A mean over prompts.

    Attributes:
        value: the mean; NaN without rows.
        error: its standard error, taking prompts as independent; infinite below two rows.
    """

    value: float
    error: float


@dataclass(frozen=True)
class Measures:
    """Numbers of a set of rows.

    Attributes:
        rows, responses, pairs: how many.
        reward: mean reward of the candidates, prompt by prompt.
        reward_deviation: standard deviation of the rewards of all candidates.
        reward_range, token_range: (lowest, highest).
        tokens: mean response length.
        acceptance: mean acceptance rate.
        distinct: mean share of different texts among a prompt's candidates.
        paired: share of the prompts with a pair that is no tie; under a verifier, of those whose rewards differ.
    """

    rows: int
    responses: int
    pairs: int
    reward: Mean
    reward_deviation: float
    reward_range: tuple[float, float]
    tokens: Mean
    token_range: tuple[float, float]
    acceptance: Mean
    distinct: Mean
    paired: Mean

    def to_dict(self) -> dict[str, Any]:
        """As JSON: NaN and infinity as null."""
        return _finite(asdict(self))


@dataclass(frozen=True)
class Sums:
    """Of some numbers: how many, their mean, and the sum of their squared distances from it."""

    count: int = 0
    value: float = 0.0
    squares: float = 0.0

    @classmethod
    def of(cls, values: np.ndarray) -> Sums:
        values = values.astype(np.float64)
        return (
            cls(values.size, float(values.mean()), float(values.var() * values.size))
            if values.size
            else cls()
        )

    def __add__(self, other: Sums) -> Sums:
        """Chan's update, which takes no difference of large sums."""
        count, delta = self.count + other.count, other.value - self.value
        share = other.count / max(count, 1)
        squares = self.squares + other.squares + delta * delta * self.count * share
        return Sums(count, self.value + delta * share, squares)

    @property
    def deviation(self) -> float:
        """Of the values, as a population."""
        return math.sqrt(self.squares / self.count) if self.count else math.nan

    @property
    def mean(self) -> Mean:
        n = self.count
        return Mean(
            self.value if n else math.nan, math.sqrt(self.squares / (n - 1) / n) if n > 1 else math.inf
        )


@dataclass(frozen=True, eq=False)
class Points:
    """A distribution: increasing values [n] float64, each with the count [n] int64 of those up to it since the last."""

    values: np.ndarray
    counts: np.ndarray

    @classmethod
    def total(cls, parts: Sequence[Points], limit: int) -> Points:
        """Exact up to `limit` distinct values. Of more, so many quantiles stay, and the lowest value."""
        values, places = np.unique(
            np.concatenate([[], *(each.values for each in parts)]), return_inverse=True
        )
        sums = np.bincount(places, np.concatenate([[], *(each.counts for each in parts)])).cumsum()
        if len(values) > limit:
            kept = np.unique(np.searchsorted(sums, np.linspace(0, sums[-1], limit + 1)))
            values, sums = values[kept], sums[kept]
        return cls(values, np.diff(sums, prepend=0).astype(np.int64))

    @property
    def ends(self) -> tuple[float, float]:
        return (float(self.values[0]), float(self.values[-1])) if len(self.values) else (math.inf, -math.inf)


@dataclass(frozen=True, eq=False)
class Tally:
    """What `Measures` and histograms need of a set of rows. The tallies of several sets add up."""

    rows: int
    pairs: int
    sums: Mapping[str, Sums]
    points: Mapping[str, Points]

    @classmethod
    def of(cls, batch: pa.RecordBatch) -> Tally:
        """The rows have `COLUMNS`."""
        table = pa.Table.from_batches([batch])
        rewards, sizes = flat(table.column("rewards"))
        # There are more of them than rewards where a further draw could not be scored.
        tokens, responses_each = flat(table.column("num_tokens"))
        margins, counts = flat(table.column("margins"))
        texts = table.column("responses").to_pylist()
        if "episodes" in table.column_names:
            episodes = table["episodes"].to_pylist()
            texts = [whole_texts(text, own or ()) for own, text in zip(episodes, texts, strict=True)]
        has_preference, differ = sum_by_prompt(margins != 0, counts) > 0, _differ(rewards, sizes)
        # A tie is no preference. But where the best of differing responses tie, the prompt lacks nothing.
        is_counted = has_preference | (counts == 0) | ~differ
        values = {
            "reward": _group_means(rewards, sizes),
            "tokens": _group_means(tokens, responses_each),
            "acceptance": table.column("acceptance_rate").to_numpy(),
            "distinct": np.array([len(set(group)) / len(group) for group in texts if group]),
            "paired": has_preference[is_counted],
            "paired_if_verified": has_preference[is_counted & (has_preference | differ)],
            "rewards": rewards,
            "num_tokens": tokens,
        }
        points = {name: Points(values[name], np.ones(len(values[name]), np.int64)) for name in DISTRIBUTIONS}
        sums = {name: Sums.of(values[name]) for name in _SUMS}
        return cls(len(sizes), int(counts.sum()), sums, points).coarse()

    @classmethod
    def total(cls, tallies: Iterable[Tally]) -> Tally:
        """Of all their rows. Only a few tallies are held at a time."""
        rest = iter(tallies)
        total = cls._joined([])
        while some := list(islice(rest, 256)):
            total = cls._joined([total, *some])
        return total

    @classmethod
    def _joined(cls, parts: Sequence[Tally]) -> Tally:
        return cls(
            sum(each.rows for each in parts),
            sum(each.pairs for each in parts),
            {name: sum((each.sums[name] for each in parts), Sums()) for name in _SUMS},
            {
                name: Points.total([each.points[name] for each in parts], _SUMMED_POINTS)
                for name in DISTRIBUTIONS
            },
        )

    @classmethod
    def from_dict(cls, data: Mapping[str, Any]) -> Tally:
        """The inverse of `asdict`."""
        sums = {name: Sums(**each) for name, each in data["sums"].items()}
        points = {
            name: Points(np.array(each["values"]), np.array(each["counts"]))
            for name, each in data["points"].items()
        }
        return cls(data["rows"], data["pairs"], sums, points)

    def coarse(self) -> Tally:
        """The same in a bounded size."""
        return replace(
            self, points={name: Points.total([each], _POINTS) for name, each in self.points.items()}
        )

    def measures(self, verifier: bool = False) -> Measures:
        """Under a `verifier` a prompt may be all right or all wrong, and then lacks no pair."""
        sums = self.sums
        return Measures(
            rows=self.rows,
            responses=sums["rewards"].count,
            pairs=self.pairs,
            reward_deviation=sums["rewards"].deviation,
            reward_range=self.points["rewards"].ends,
            token_range=self.points["num_tokens"].ends,
            paired=sums["paired_if_verified" if verifier else "paired"].mean,
            **{name: sums[name].mean for name in ("reward", "tokens", "acceptance", "distinct")},
        )

    def histogram(self, column: str, edges: np.ndarray) -> Histogram:
        """Of one of `DISTRIBUTIONS`, whose values the edges span."""
        points = self.points[column]
        counts, _ = np.histogram(points.values.clip(edges[0], edges[-1]), edges, weights=points.counts)
        return Histogram(edges, counts.astype(np.int64), self.sums[column].mean.value)


def measure(batches: Iterable[pa.RecordBatch], verifier: bool = False) -> Measures:
    """The numbers of these rows; see `Tally.measures`."""
    return Tally.total(map(Tally.of, batches)).measures(verifier)


def _differ(values: np.ndarray, sizes: np.ndarray) -> np.ndarray:
    """[prompts] bool, whether a prompt's values are not all the same."""
    firsts = values[np.repeat(np.cumsum(sizes) - sizes, sizes)]
    return sum_by_prompt(np.abs(values - firsts) > TOLERANCE, sizes) > 0


def _group_means(values: np.ndarray, sizes: np.ndarray) -> np.ndarray:
    """[prompts with candidates] mean of each prompt's values."""
    sizes = sizes[sizes > 0]
    if not sizes.size:
        return np.empty(0)
    starts = np.cumsum(sizes) - sizes
    return np.add.reduceat(values.astype(np.float64), starts) / sizes


@dataclass(frozen=True)
class Drawn:
    """One distribution of two sets of rows, on the same fine bins; `before` is None without a baseline."""

    before: Histogram | None
    after: Histogram

    @property
    def distance(self) -> float:
        """Kolmogorov-Smirnov distance, to the resolution of the bins."""
        if self.before is None or not self.before.counts.sum() or not self.after.counts.sum():
            return math.nan
        shares = [np.cumsum(h.counts) / h.counts.sum() for h in (self.before, self.after)]
        return float(np.abs(shares[0] - shares[1]).max())

    def coarse(self) -> Drawn:
        """As a chart shows it."""
        before = None if self.before is None else _coarse(self.before)
        return Drawn(before, _coarse(self.after))


def compare(column: str, after: Tally, before: Tally | None) -> Drawn | None:
    """One of `DISTRIBUTIONS`, of some rows and of their baseline; None where neither has rows."""
    ends = [each.points[column].ends for each in (after, before) if each is not None and each.rows]
    if not ends:
        return None
    edges = bin_edges([np.array(pair, np.float64) for pair in ends], whole=column == "num_tokens")
    fine = np.concatenate(
        [np.linspace(a, b, FINE, endpoint=False) for a, b in zip(edges[:-1], edges[1:], strict=True)]
    )
    fine = np.append(fine, edges[-1])
    return Drawn(None if before is None else before.histogram(column, fine), after.histogram(column, fine))


def _coarse(found: Histogram) -> Histogram:
    return Histogram(found.edges[::FINE], found.counts.reshape(-1, FINE).sum(axis=1), found.mean)


def _finite(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _finite(each) for key, each in value.items()}
    if isinstance(value, list | tuple):
        return [_finite(each) for each in value]
    return None if isinstance(value, float) and not math.isfinite(value) else value
