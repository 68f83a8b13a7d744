"""Distributions as bins, and the chart of overlaid histograms."""

from __future__ import annotations

import math
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise

import numpy as np

from rayflow.core import formatting as words
from rayflow.report.charts import LARGEST, Axis, Chart, Figure, Guide, Point, Series

MAX_BINS = 32
BIN_FACTORS = (1, 1.5, 2, 2.5, 3, 4, 5, 6, 8, 10)
"""The round widths of bins are close together, so that the number of bins varies little between runs."""


@dataclass(frozen=True)
class Histogram:
    """Counts per bin, for distributions too large to hold as values.

    Attributes:
        edges: [b + 1] float64, increasing.
        counts: [b] int64, values in each bin.
        mean: exact mean of the values, which bins alone do not give.
    """

    edges: np.ndarray
    counts: np.ndarray
    mean: float

    def __post_init__(self) -> None:
        if len(self.edges) != len(self.counts) + 1 or not np.all(np.diff(self.edges) > 0):
            raise ValueError(f"{len(self.counts)} counts need {len(self.counts) + 1} increasing bin edges")


Values = np.ndarray | Histogram
"""A distribution: raw values [n] (any numeric dtype, finite), or counts that were binned elsewhere."""


def mean_of(values: Values) -> float:
    """Mean of a distribution, NaN for an empty one; infinite where the values' sum is too large for a float."""
    if isinstance(values, Histogram):
        return float(values.mean)
    with np.errstate(over="ignore", invalid="ignore"):
        return float(np.mean(values)) if np.size(values) else float("nan")


def size_of(values: Values) -> int:
    """How many values a distribution holds."""
    return int(np.sum(values.counts)) if isinstance(values, Histogram) else int(np.size(values))


def any_below_zero(values: Values) -> bool:
    """Whether a distribution has negative values; of counts, whether a bin that lies left of zero holds any."""
    if isinstance(values, Histogram):
        return bool(np.any(values.counts[values.edges[1:] <= 0]))
    return bool(np.any(np.asarray(values) < 0))


@dataclass(frozen=True)
class Layer:
    """One distribution of a chart.

    Attributes:
        style: CSS class that colours it.
        label: what the legend says.
        values: the distribution.
    """

    style: str
    label: str
    values: Values


def overlaid(
    title: str,
    layers: Sequence[Layer],
    x_label: str,
    caption: str,
    *,
    whole: bool = False,
    span: tuple[float, float] | None = None,
    counted: str = "responses",
) -> list[Figure]:
    """Histograms with a line at each mean. A sentence where all values are equal, and nothing without any value.

    Args:
        whole, span: see `bin_edges`.
        counted: what the values belong to.

    Raises:
        ValueError: pre-binned layers do not share their edges.
    """
    word = words.percent if span else words.number
    if (only := only_value(layers, whole)) is not None:
        sizes = ", ".join(f"{layer.label}: {size_of(layer.values):,}" for layer in layers)
        return [Figure(title, f"Every value is {word(only)} ({sizes}).")]
    layers = [layer for layer in layers if size_of(layer.values)]
    if not layers:
        return []
    edges = _edges(layers, whole=whole, span=span).tolist()
    fractions = [_fractions(layer.values, np.array(edges)).tolist() for layer in layers]
    series = [
        Series(
            [Point(edge, height) for edge, height in zip(edges, [*heights, 0.0], strict=True)],
            layer.style,
            name=layer.label,
            value=f"mean {_mean_in_legend(layer, layers, whole, bool(span))}",
            line="steps",
        )
        for layer, heights in zip(layers, fractions, strict=True)
    ]
    bins = []
    for (left, right), *heights in zip(pairwise(edges), *fractions, strict=True):
        parts = (
            f"{words.percent(each)} of {layer.label}" for layer, each in zip(layers, heights, strict=True)
        )
        bins.append((left, right, f"{word(left)} to {word(right)}: {', '.join(parts)}"))
    means = [(layer, mean_of(layer.values)) for layer in layers]
    described = ", ".join(f"{layer.label} with mean {word(mean)}" for layer, mean in means)
    chart = Chart(
        f"Histogram of {x_label}: {described}",
        Axis(x_label, edges[0], edges[-1], is_percent=bool(span), is_integer=whole),
        Axis(f"fraction of {counted}", 0, is_percent=True),
        series,
        guides=[
            Guide("x", mean, color=layer.style) for layer, mean in means if edges[0] <= mean <= edges[-1]
        ],
        bins=bins,
    )
    return [Figure(title, caption, [chart])]


def _mean_in_legend(layer: Layer, layers: list[Layer], whole: bool, is_share: bool) -> str:
    mean = mean_of(layer.values)
    if is_share or whole:
        return words.percent(mean) if is_share else words.fixed(mean, 1)
    return words.reward(mean, *(mean_of(other.values) for other in layers if size_of(other.values)))


def bin_edges(
    values: Sequence[np.ndarray], *, whole: bool = False, span: tuple[float, float] | None = None
) -> np.ndarray:
    """Round, shared bin edges for several arrays.

    Args:
        values: arrays [n_i], finite, at least one value in all.
        whole: the values are whole numbers, so bins are centred on them.
        span: fixed range, such as (0, 1) for shares.

    Returns:
        [b + 1] float64, increasing, b <= MAX_BINS + 1. Values too large to draw lie beyond the outer ones.
    """
    if span is not None:
        return np.linspace(*span, 21)
    ends = min(v.min() for v in values if v.size), max(v.max() for v in values if v.size)
    low, high = np.clip(np.array(ends, np.float64), -LARGEST, LARGEST).tolist()
    if whole:
        step = max(1.0, math.ceil((high - low + 1) / MAX_BINS)) if high > low else 1.0
        return np.arange(low, high + step + 0.5, step) - 0.5
    # Relative: equal values that differ in the last bit are one value.
    if high - low <= 1e-9 * max(abs(low), abs(high)):
        width = max(abs(low), 1.0) / 20
        return low + width * (np.arange(12) - 5.5)
    step = _bin_width(high - low)
    first, last = math.floor(low / step), math.floor(high / step) + 1
    # A quotient is rounded: -5e-324 / 2 is zero, and the bin from there on would miss its value.
    return np.arange(first - (first * step > low), last + (last * step < high) + 1) * step


def _bin_width(span: float) -> float:
    """The smallest factor times a power of ten that cuts `span` into at most `MAX_BINS` bins."""
    raw = max(span / MAX_BINS, sys.float_info.min)  # a very short span divided can be zero
    power = 10.0 ** math.floor(math.log10(raw))
    return next(power * factor for factor in BIN_FACTORS if power * factor >= raw * (1 - 1e-9))


def only_value(layers: Sequence[Layer], whole: bool) -> float | None:
    """The value that all of the layers' values are, which needs no drawing; None where they differ, or are none.

    Args:
        layers: of a histogram. Bins say it only of whole numbers, where one bin is one value.
        whole: the values are whole numbers.
    """
    found: list[float] = []
    for values in (layer.values for layer in layers if size_of(layer.values)):
        if not isinstance(values, Histogram):
            known = _finite(values)
            found += [float(known.min()), float(known.max())] if known.size else []
        elif whole and np.count_nonzero(values.counts) == 1 and np.ptp(values.edges[:2]) == 1:
            found.append(mean_of(values))
        else:
            return None
    return found[0] if found and max(found) == min(found) else None


def _edges(layers: Sequence[Layer], *, whole: bool, span: tuple[float, float] | None) -> np.ndarray:
    binned = [layer.values.edges for layer in layers if isinstance(layer.values, Histogram)]
    if not binned:
        return bin_edges([_finite(layer.values) for layer in layers], whole=whole, span=span)
    if any(not np.array_equal(edges, binned[0]) for edges in binned):
        raise ValueError(f"histograms drawn together need the same bin edges: {[x.label for x in layers]}")
    return np.asarray(binned[0], np.float64)


def _finite(values: Values) -> np.ndarray:
    array = np.asarray(values, np.float64).ravel()
    return array[np.isfinite(array)]


def count_in_bins(values: np.ndarray, edges: np.ndarray) -> np.ndarray:
    """[b] int64 values in each bin [left, right); the outer bins take what lies on or beyond the ends."""
    places = np.searchsorted(edges, values, side="right") - 1
    return np.bincount(places.clip(0, len(edges) - 2), minlength=len(edges) - 1)


def _fractions(values: Values, edges: np.ndarray) -> np.ndarray:
    """[b] share of the values in each bin; values outside pre-binned edges go to the outer bins."""
    if isinstance(values, Histogram):
        counts = np.asarray(values.counts, np.float64)
    else:
        counts = count_in_bins(_finite(values), edges).astype(np.float64)
    return counts / max(counts.sum(), 1.0)
