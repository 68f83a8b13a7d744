"""Charts of a table's nights: reward, win rate and benchmarks over time."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from html import escape

from rayflow.core import formatting as words
from rayflow.refresh.history import Entry
from rayflow.refresh.report.text import UNFINISHED, status_text
from rayflow.report import plane
from rayflow.report.charts import Figure, Frame, percents, plain
from rayflow.report.plane import Mark

MAX_NIGHTS = 60
_MAX_TICKS = 6
_KEPT, _HELD, _FAILED = "after circle", "rejected square", "neutral triangle"


@dataclass(frozen=True)
class Point:
    """One night's number.

    Attributes:
        night: its place among the nights that are drawn.
        is_kept: not held back.
        low, high: its interval, if it has one.
        baseline: the same number of the model that it was compared with.
    """

    night: int
    value: float
    is_kept: bool
    low: float | None = None
    high: float | None = None
    baseline: float | None = None


def night_figures(entries: Sequence[Entry]) -> list[Figure]:
    """The charts for which the newest nights have numbers; none for a single night."""
    nights = [e for e in entries if e.action == "refresh" and e.status not in ("busy", "running")][
        -MAX_NIGHTS:
    ]
    if len(nights) < 2:
        return []
    tables = [(i, e.table, e.table.status != "held_back") for i, e in enumerate(nights) if e.table]
    models = [
        (i, e.model, e.model.status in ("promoted", "trained")) for i, e in enumerate(nights) if e.model
    ]
    figures = _figure(
        "Mean reward of the table",
        nights,
        [
            Point(i, t.reward, kept, t.reward_low, t.reward_high)
            for i, t, kept in tables
            if t.reward is not None
        ],
        "mean reward",
        "The mean over all candidates in each refresh's version, with the 95% interval over prompts.",
    )
    figures += _figure(
        "Prompts in the table",
        nights,
        [Point(i, t.rows, kept) for i, t, kept in tables],
        "prompts",
        "A sudden drop means that prompts were removed from the data, or failed.",
        reference=0.0,
    )
    figures += _figure(
        "Win rate of each new model",
        nights,
        [Point(i, m.win_rate, kept, m.low, m.high) for i, m, kept in models if m.win_rate is not None],
        "win rate",
        "Against the baseline of that refresh, with the confidence interval. The dashed line is a tie.",
        is_share=True,
        reference=0.5,
    )
    figures += _figure(
        "Reward of each new model",
        nights,
        [
            Point(i, m.reward, kept, baseline=m.baseline_reward)
            for i, m, kept in models
            if m.reward is not None
        ],
        "mean reward",
        "On the held-out prompts.",
    )
    for name in dict.fromkeys(each.name for _, model, _ in models for each in model.benchmarks):
        points = [
            Point(i, b.policy, kept, b.baseline + b.low, b.baseline + b.high, b.baseline)
            for i, model, kept in models
            for b in model.benchmarks
            if b.name == name
        ]
        caption = "The bar is the interval of the change from the baseline."
        figures += _figure(f"Benchmark {name}", nights, points, "accuracy", caption, is_share=True)
    return figures


def _figure(
    title: str,
    nights: Sequence[Entry],
    points: Sequence[Point],
    axis: str,
    caption: str,
    *,
    is_share: bool = False,
    reference: float | None = None,
) -> list[Figure]:
    """`reference` is a value that the axis includes; one that is not zero is drawn as a line."""
    points = [each for each in points if math.isfinite(each.value)]
    if not points:
        return []
    word: Callable[[float], str] = words.percent if is_share else words.number
    frame = _frame(len(nights), points, is_share, reference)
    step = math.ceil(len(nights) / _MAX_TICKS)
    parts = [
        frame.axes(
            "refresh",
            x_ticks=range((len(nights) - 1) % step, len(nights), step),
            x_words=lambda places: [escape((nights[int(i)].date or "")[5:]) for i in places],
            y_words=percents if is_share else plain,
            y_label=axis,
        ),
        plane.level(frame, reference, "") if reference else "",
    ]
    legend = []

    def draw(classes: str, label: str, spots: list[tuple[int, float]], says: str) -> None:
        def tip(night: int, value: float) -> str:
            what = status_text(nights[night]) if classes == _FAILED else f"{label}, {axis} {word(value)}"
            return f"{nights[night].date}: {what}"

        if spots:
            parts.append(plane.marks(frame, [Mark(i, y, "", tip(i, y)) for i, y in spots], *classes.split()))
            legend.append((classes, label, says))

    before = [(p.night, p.baseline) for p in points if p.baseline is not None]
    kept = [(p.night, p.value) for p in points if p.is_kept]
    held = [(p.night, p.value) for p in points if not p.is_kept]
    measured = {p.night for p in points}
    failed = [
        (i, frame.y_range[0]) for i, e in enumerate(nights) if e.status in UNFINISHED and i not in measured
    ]
    parts += [plane.line(frame, before, "before"), plane.line(frame, kept, "after")]
    parts += [_interval(frame, each) for each in points]
    draw("before diamond", "baseline", before, "")
    is_ungated = any(e.model and e.model.status in ("trained", "worse") for e in nights) and (
        is_share or before
    )
    draw(_KEPT, "trained" if is_ungated else "promoted", kept, f"last {word(kept[-1][1])}" if kept else "")
    draw(_HELD, "worse" if is_ungated else "held back", held, str(len(held)))
    draw(_FAILED, "did not finish", failed, str(len(failed)))
    return [Figure(title, frame.wrap("".join(parts), f"{title}, by refresh"), tuple(legend), caption)]


def _frame(num_nights: int, points: Sequence[Point], is_share: bool, reference: float | None) -> Frame:
    ends = (reference, *(v for p in points for v in (p.value, p.low, p.high, p.baseline)))
    known = [value for value in ends if value is not None and math.isfinite(value)]
    low, high = min(known), max(known)
    room = 0.1 * (high - low) or 0.1 * abs(high) or 0.05
    low, high = low if reference == 0 else low - room, high + room
    if is_share:
        low, high = max(0.0, low), min(1.0, high)
    return Frame((-0.4, num_nights - 0.6), (low, high), 400.0, 226.0)


def _interval(frame: Frame, point: Point) -> str:
    if point.low is None or point.high is None or not math.isfinite(point.high - point.low):
        return ""
    ends = [(point.night, max(point.low, frame.y_range[0])), (point.night, min(point.high, frame.y_range[1]))]
    return plane.line(frame, ends, "raw after" if point.is_kept else "raw rejected").replace(
        "/>", ' style="opacity:.8;stroke-width:1.3"/>'
    )
