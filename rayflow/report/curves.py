"""The chart of metrics over training steps."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise

import numpy as np

from rayflow.core import formatting as words
from rayflow.report.charts import LARGEST, Axis, Chart, Guide, Point, Series, Shape

MAX_POINTS = 400
"""Points kept of a long training curve, beside its two ends: more than the pixels it is drawn on."""


@dataclass(frozen=True)
class Curve:
    """One curve: `steps` [n] and `values` [n], values that are not finite, or too large to draw, are left out."""

    style: str
    label: str
    steps: np.ndarray
    values: np.ndarray

    def at(self, places: np.ndarray) -> Curve:
        """These of its points."""
        return Curve(self.style, self.label, self.steps[places], self.values[places])


def curves(
    logged: Sequence[Curve], *, reference: float | None = None, shares: bool = False, from_zero: bool = False
) -> Chart | None:
    """A noisy curve is drawn faint, with its running mean on top. None if no curve has a point.

    Args:
        reference: a value worth a dashed line (chance, zero).
        shares: the values are fractions, and the axis runs from 0 to 100%.
        from_zero: the axis starts at zero.
    """
    word = words.percent if shares else words.number
    series, described = [], []
    for curve in logged:
        drawn = finite(curve)
        if not drawn.values.size:
            continue
        described.append(
            f"{curve.label} from {word(float(drawn.values[0]))} to {word(float(drawn.values[-1]))}"
        )
        smooth = smoothed(drawn)  # before thinning, which keeps the spikes
        if is_noisy(drawn, smooth):
            series.append(Series(_points(drawn), curve.style, line="faint"))
            drawn = smooth
        last = f"last {word(float(curve.values[-1]))}"
        shape: Shape | None = "circle" if drawn.values.size == 1 else None
        series.append(Series(_points(drawn), curve.style, shape, name=curve.label, value=last, line="solid"))
    if not series:
        return None
    label = ", ".join(each.name for each in series if each.name)
    return Chart(
        f"Over training steps: {', '.join(described)}",
        Axis("training step", is_integer=True),
        Axis(label, 0, 1, is_percent=True) if shares else Axis(label, 0 if from_zero else None),
        series,
        guides=[] if reference is None else [Guide("y", reference)],
        size=(320, 204),
    )


def _points(curve: Curve) -> list[Point]:
    shown = thinned(curve)
    return [
        Point(step, value) for step, value in zip(shown.steps.tolist(), shown.values.tolist(), strict=True)
    ]


def finite(curve: Curve) -> Curve:
    """The points that can be drawn."""
    return curve.at(np.flatnonzero(np.abs(curve.values) <= LARGEST))  # not so of NaN, either


def thinned(curve: Curve) -> Curve:
    """The lowest and the highest point of each of many equal stretches: a spike of a single step stays."""
    size = curve.values.size
    if size <= MAX_POINTS:
        return curve
    kept = {0, size - 1}
    borders = np.linspace(0, size, MAX_POINTS // 2 + 1).round().astype(int).tolist()
    for start, stop in pairwise(borders):
        part = curve.values[start:stop]
        kept |= {start + int(part.argmin()), start + int(part.argmax())}
    return curve.at(np.array(sorted(kept)))


def smoothed(curve: Curve) -> Curve:
    """Centred running mean over a twelfth of the points, shorter at the ends."""
    size, half = curve.values.size, max(1, curve.values.size // 24)
    sums = np.concatenate([[0.0], np.cumsum(curve.values)])
    start, stop = np.maximum(np.arange(size) - half, 0), np.minimum(np.arange(size) + half + 1, size)
    return Curve(curve.style, curve.label, curve.steps, (sums[stop] - sums[start]) / (stop - start))


def is_noisy(curve: Curve, smooth: Curve) -> bool:
    """Whether a curve needs its running mean `smooth` beside it.

    A schedule is no noise: its running mean would only round off the corners. The range leaves out the outermost
    values, because beside a single spike any noise is small.
    """
    jitter = np.median(np.abs(curve.values - smooth.values))
    low, high = np.percentile(curve.values, [5, 95])
    return bool(curve.values.size > 40 and jitter > 0.01 * (high - low))
