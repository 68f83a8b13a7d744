"""Draws a `Chart` as SVG that stands inside a page.

The page's style sheet gives it its colours and fonts, so one drawing serves the light and the dark scheme.
matplotlib is not used: it would add 0.4 s to every round, and adapting its SVG to the page takes as much code.
"""

from __future__ import annotations

import math
import sys
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from html import escape

import numpy as np

from rayflow.report.charts import Axis, Chart, Guide, Point, Series
from rayflow.report.labels import place_labels

_LEFT, _RIGHT, _TOP, _BOTTOM = 42, 10, 22, 36
"""The margins around the axes, in the drawing's own units."""
_SCALES: dict[str, Callable[[float], float]] = {
    "linear": float,
    "log": math.log10,
    "sqrt": lambda value: math.sqrt(max(value, 0.0)),
}
_MARKERS = {
    "circle": "m-3.4,0a3.4,3.4 0 1 0 6.8,0a3.4,3.4 0 1 0 -6.8,0",
    "square": "m-3.1,-3.1h6.2v6.2h-6.2z",
    "diamond": "m0,-4.8l4.8,4.8l-4.8,4.8l-4.8,-4.8z",
    "triangle": "m0,-4.2l4.4,7.4h-8.8z",
}


@dataclass(frozen=True)
class _Scale:
    """Maps the values of an axis to positions between `start` and `end`. `low` and `high` are on the axis' scale."""

    axis: Axis
    low: float
    high: float
    start: float
    end: float

    def __call__(self, value: float) -> float:
        fraction = (_SCALES[self.axis.scale](value) - self.low) / (self.high - self.low)
        return self.start + fraction * (self.end - self.start)


def draw(chart: Chart) -> str:
    """The chart as an `<svg>` element."""
    width, height = chart.size
    points = [point for series in chart.series if not series.is_on_axis for point in _finite(series)]
    values = {"x": [point.x for point in points], "y": [point.y for point in points]}
    values["y"] += [
        end for point in points if _has_interval(point) for end in (point.low, point.high) if end is not None
    ]
    for guide in chart.guides:
        values[guide.axis].append(guide.value)
    x = _fitted(chart.x, values["x"], 0.03, _LEFT, width - _RIGHT)
    y = _fitted(chart.y, values["y"], 0.08, height - _BOTTOM, _TOP)

    parts = list(_axes(x, y, chart.size))
    for series in chart.series:
        parts += _series(series, x, y)
    for guide in chart.guides:
        parts += _guide(guide, x, y)
    if chart.ring:
        parts.append(_group("ring", f'<circle cx="{x(chart.ring.x):.1f}" cy="{y(chart.ring.y):.1f}" r="7"/>'))
    parts += _labels(chart, x, y)
    if chart.bins:
        columns = (
            _with_tooltip(f"M{x(left):.1f},{y.start}V{y.end}H{x(right):.1f}V{y.start}", text)
            for left, right, text in chart.bins
        )
        parts.append(_group("bins", *columns))
    attributes = f'viewBox="0 0 {width} {height}" role="img" aria-label="{_escaped(chart.description)}"'
    return f"<svg {attributes}>{''.join(parts)}</svg>"


def _finite(series: Series) -> list[Point]:
    return [point for point in series.points if math.isfinite(point.x) and math.isfinite(point.y)]


def _has_interval(point: Point) -> bool:
    return point.low is not None and point.high is not None and math.isfinite(point.high - point.low)


def _fitted(axis: Axis, values: Sequence[float], margin: float, start: float, end: float) -> _Scale:
    """The limits that the axis leaves open lie beyond the values, by `margin` of their range."""
    scale = _SCALES[axis.scale]
    shown = [
        scale(value) for value in (*values, axis.low, axis.high, *(axis.ticks or ())) if value is not None
    ]
    low, high = min(shown, default=0.0), max(shown, default=0.0)
    is_constant = high - low <= 1e-12 * max(abs(low), abs(high))
    room = max(abs(low) / 2 or 0.5, sys.float_info.min) if is_constant else margin * (high - low)
    low, high = low - room, high + room
    if axis.is_percent:
        low, high = max(low, 0.0), min(high, 1.0)
    low, high = low if axis.low is None else scale(axis.low), high if axis.high is None else scale(axis.high)
    return _Scale(axis, low, high, start, end)


def _axes(x: _Scale, y: _Scale, size: tuple[int, int]) -> Iterator[str]:
    width, height = size
    rows, columns = _ticks(y, height // 50 + 1), _ticks(x, min(width // 60, 8))
    yield _group("gridline", *(_line([(x.start, y(value)), (x.end, y(value))]) for value in rows))
    marks = (_line([(x(value), y.start), (x(value), y.start + 3)]) for value in columns)
    yield _group("base", _line([(x.start, y.start), (x.end, y.start)]), *marks)
    yield from (_text(x(value), y.start + 15, text) for value, text in columns.items())
    yield from (_text(x.start - 6, y(value) + 3.5, text, "end") for value, text in rows.items())
    # Above its axis, the name reads without turning one's head.
    yield _group(
        "axis", _text((x.start + x.end) / 2, height - 4, x.axis.label), _text(0, 10, y.axis.label, "start")
    )


def _ticks(scale: _Scale, max_ticks: int) -> dict[float, str]:
    axis = scale.axis
    if axis.ticks:
        return dict(axis.ticks)
    if axis.scale == "log":
        return _log_ticks(scale.low, scale.high)
    if axis.scale == "sqrt":  # logarithmic ticks are about evenly spaced on it
        return {0.0: "0"} | _log_ticks(2 * math.log10(scale.high / 8), 2 * math.log10(scale.high))
    values = [
        value
        for value in ticks(scale.low, scale.high, max_ticks)
        if not axis.is_integer or value == round(value)
    ]
    labels = (
        [f"{text}%" for text in _tick_labels([100 * each for each in values])]
        if axis.is_percent
        else _tick_labels(values)
    )
    return dict(zip(values, labels, strict=True))


def ticks(low: float, high: float, count: int) -> list[float]:
    """Round values inside [low, high], in at most `count` steps; none where the range is too large for a float."""
    if not math.isfinite(high - low):
        return []
    smallest = max((high - low) / count, sys.float_info.min)  # a very short range divided can be zero
    power = 10.0 ** math.floor(math.log10(smallest))
    step = next(power * factor for factor in (1, 2, 5, 10) if power * factor >= smallest * (1 - 1e-9))
    first, last = math.ceil(low / step - 1e-9), math.floor(high / step + 1e-9)
    return [round(i * step, 12) if step >= 1e-9 else i * step for i in range(first, last + 1)]


def _log_ticks(low: float, high: float) -> dict[float, str]:
    """Between 10**low and 10**high: 1, 2 and 5 of each decade, or 1 alone where there are many decades."""
    decades, mantissas = range(math.floor(low), math.ceil(high) + 1), (1, 2, 5) if high - low <= 3 else (1,)
    values = (mantissa * 10.0**decade for decade in decades for mantissa in mantissas)
    return {value: f"{value:g}" for value in values if low - 1e-9 <= math.log10(value) <= high + 1e-9}


def _tick_labels(values: Sequence[float]) -> list[str]:
    """With as many decimals as their step needs."""
    size = max((abs(value) for value in values), default=0.0)
    if size and (size >= 1e5 or size < 1e-3):
        return [
            "0" if value == 0 else f"{value:.2g}".replace("e-0", "e-").replace("e+0", "e") for value in values
        ]
    gaps = np.diff(values)
    step = float(gaps.min()) if len(gaps) else 1.0
    digits = next((d for d in range(6) if abs(round(step, d) - step) < step * 1e-6), 6)
    return [f"{value:,.{digits}f}".replace("-", "−") for value in values]


def _series(series: Series, x: _Scale, y: _Scale) -> Iterator[str]:
    points, color = _finite(series), series.color
    positions = [(x(point.x), y.start if series.is_on_axis else y(point.y)) for point in points]
    lows = [(x(point.x), min(y(point.low or 0), y.start)) for point in points if _has_interval(point)]
    highs = [(x(point.x), max(y(point.high or 0), y.end)) for point in points if _has_interval(point)]
    if series.interval == "band" and lows:
        yield _group(f"band {color}", _line([*highs, *reversed(lows)]))
    elif series.interval == "bars" and lows:
        yield _group(f"error {color}", *map(_line, zip(lows, highs, strict=True)))
    if series.line == "steps":
        yield _group(f"steps {color}", f'<path d="{"".join(_steps(positions, y.start))}"/>')
    elif series.line and len(points) > 1:
        yield _group(f"line {series.line} {color}", _line(positions))
    if series.shape and points:
        markers = (
            _with_tooltip(f"M{across:.1f},{down:.1f}{_MARKERS[series.shape]}", point.tooltip)
            for point, (across, down) in zip(points, positions, strict=True)
        )
        yield _group(f"dots {color} {series.shape}", *markers)


def _steps(edges: Sequence[tuple[float, float]], base: float) -> Iterator[str]:
    """The outline of a histogram. An empty bin leaves the base line to the axis."""
    previous = base
    for across, top in edges:
        if previous != base:
            yield f"H{across:.1f}V{top:.1f}"
        elif top != base:
            yield f"M{across:.1f},{base}V{top:.1f}"
        previous = top


def _guide(guide: Guide, x: _Scale, y: _Scale) -> Iterator[str]:
    """The label is at the right end of a horizontal guide, and at the foot of a vertical one where it has room."""
    if guide.axis == "y":
        at = y(guide.value)
        ends, label = [(x.start, at), (x.end, at)], _text(x.end, at - 4, guide.label, "end")
    else:
        at = x(guide.value)
        offset, anchor = (5, "start") if at < (x.start + x.end) / 2 else (-5, "end")
        ends, label = [(at, y.start), (at, y.end)], _text(at + offset, y.start - 6, guide.label, anchor)
    yield _group(f"guide {guide.color}".strip(), _line(ends))
    yield _group("label", label)


def _labels(chart: Chart, x: _Scale, y: _Scale) -> Iterator[str]:
    def positions(points: Sequence[Point]) -> np.ndarray:
        return np.array([(x(point.x), y(point.y)) for point in points])

    markers = [point for series in chart.series if series.shape for point in _finite(series)]
    if not any(point.label for point in markers):
        return
    markers.sort(key=lambda point: point != chart.ring)  # its label has the first choice
    curves = [positions(_finite(series)) for series in chart.series if series.line]
    area = np.array([(x.start, y.end), (x.end, y.start)])
    for label in place_labels(positions(markers), [point.label for point in markers], curves, area):
        if label.leader is not None:
            yield _group("leader", _line(label.leader.tolist()))
        yield _group("label", _text(label.centre[0], label.centre[1] + 3.5, label.text))


def _group(classes: str, *elements: str) -> str:
    return f'<g class="{classes}">{"".join(elements)}</g>' if any(elements) else ""


def _line(positions: Sequence[Sequence[float]]) -> str:
    corners = "L".join(f"{across:.1f},{down:.1f}" for across, down in positions)
    return f'<path d="M{corners}"/>'


def _with_tooltip(path: str, tooltip: str) -> str:
    title = f"<title>{_escaped(tooltip)}</title>" if tooltip else ""
    return f'<g>{title}<path d="{path}"/></g>'


def _text(across: float, down: float, text: str, anchor: str = "middle") -> str:
    return (
        f'<text x="{across:.1f}" y="{down:.1f}" text-anchor="{anchor}">{_escaped(text)}</text>'
        if text
        else ""
    )


def _escaped(text: str) -> str:
    """Control characters and lone surrogates are not XML."""
    return escape("".join(character if character.isprintable() else " " for character in text))
