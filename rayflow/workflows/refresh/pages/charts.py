"""Charts of a table's nights: reward, win rate and benchmarks over time."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass

from rayflow.core import formatting as words
from rayflow.report.charts import Axis, Chart, Figure, Guide, Point, Series
from rayflow.workflows.refresh.history import Entry
from rayflow.workflows.refresh.text import UNFINISHED, status_text

MAX_NIGHTS = 60


@dataclass(frozen=True)
class Measurement:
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
            Measurement(i, t.reward, kept, t.reward_low, t.reward_high)
            for i, t, kept in tables
            if t.reward is not None
        ],
        "mean reward",
        "The mean over all candidates in each refresh's version, with the 95% interval over prompts.",
    )
    figures += _figure(
        "Prompts in the table",
        nights,
        [Measurement(i, t.rows, kept) for i, t, kept in tables],
        "prompts",
        "A sudden drop means that prompts were removed from the data, or failed.",
        low=0,
    )
    figures += _figure(
        "Win rate of each new model",
        nights,
        [Measurement(i, m.win_rate, kept, m.low, m.high) for i, m, kept in models if m.win_rate is not None],
        "win rate",
        "Against the baseline of that refresh, with the confidence interval. The dashed line is a tie.",
        is_share=True,
        guide=0.5,
    )
    figures += _figure(
        "Reward of each new model",
        nights,
        [
            Measurement(i, m.reward, kept, baseline=m.baseline_reward)
            for i, m, kept in models
            if m.reward is not None
        ],
        "mean reward",
        "On the held-out prompts.",
    )
    for name in dict.fromkeys(each.name for _, model, _ in models for each in model.benchmarks):
        points = [
            Measurement(i, b.policy, kept, b.baseline + b.low, b.baseline + b.high, b.baseline)
            for i, model, kept in models
            for b in model.benchmarks
            if b.name == name
        ]
        caption = "The bar is the interval of the change from the baseline."
        figures += _figure(f"Benchmark {name}", nights, points, "accuracy", caption, is_share=True)
    return figures


def night_axis(label: str, nights: Sequence[Entry], max_ticks: int = 6) -> Axis:
    """The nights by month and day."""
    return Axis.of_categories(label, [(night.date or "")[5:] for night in nights], max_ticks)


def _figure(
    title: str,
    nights: Sequence[Entry],
    measurements: Sequence[Measurement],
    axis: str,
    caption: str,
    *,
    is_share: bool = False,
    low: float | None = None,
    guide: float | None = None,
) -> list[Figure]:
    """The y axis starts at `low`, and has a dashed line at `guide`."""
    measurements = [each for each in measurements if math.isfinite(each.value)]
    if not measurements:
        return []
    word = words.percent if is_share else words.number

    def point(
        name: str, night: int, value: float, low: float | None = None, high: float | None = None
    ) -> Point:
        return Point(night, value, f"{nights[night].date}: {name}, {axis} {word(value)}", low=low, high=high)

    before = [
        point("baseline", each.night, each.baseline) for each in measurements if each.baseline is not None
    ]
    is_ungated = any(e.model and e.model.status in ("trained", "worse") for e in nights) and (
        is_share or before
    )
    kept_name, held_name = ("trained", "worse") if is_ungated else ("promoted", "held back")
    kept = [point(kept_name, m.night, m.value, m.low, m.high) for m in measurements if m.is_kept]
    held = [point(held_name, m.night, m.value, m.low, m.high) for m in measurements if not m.is_kept]
    measured = {each.night for each in measurements}
    failed = [
        Point(place, 0, f"{night.date}: {status_text(night)}")
        for place, night in enumerate(nights)
        if night.status in UNFINISHED and place not in measured
    ]
    last = f"last {word(kept[-1].y)}" if kept else ""
    chart = Chart(
        f"{title}, by refresh",
        night_axis("refresh", nights),
        Axis(axis, low, is_percent=is_share),
        [
            Series(before, "before", "diamond", name="baseline", line="solid"),
            Series(kept, "after", "circle", name=kept_name, value=last, line="solid", interval="bars"),
            Series(held, "rejected", "square", name=held_name, value=str(len(held)), interval="bars"),
            Series(
                failed, "neutral", "triangle", name="did not finish", value=str(len(failed)), is_on_axis=True
            ),
        ],
        guides=[] if guide is None else [Guide("y", guide)],
    )
    return [Figure(title, caption, [chart])]
