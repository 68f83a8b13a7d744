"""A study's drawings: every method on the plane of reward and divergence, the sweeps, and when a method pays."""

from __future__ import annotations

from collections.abc import Mapping

from rayflow.config.study import StudyConfig
from rayflow.core import formatting as words
from rayflow.report.charts import Axis, Chart, Figure, Guide, Point, Series, Shape
from rayflow.study.results import RowSummary, difference, rewards_of
from rayflow.study.run_study import PairQuality

GROUPS: dict[str, tuple[str, Shape, str]] = {
    "direct": ("before", "triangle", "annotator's pairs, no proxy"),
    "sft": ("chosen", "square", "samples of the SFT policy"),
    "rso": ("after", "circle", "rejection sampling"),
    "other": ("neutral", "diamond", "other methods"),
}
"""Style, shape and legend of each group of rows."""


def plane(config: StudyConfig, rows: Mapping[str, RowSummary], reward: str) -> Figure:
    """Gain in mean reward against KL from the SFT policy: up and to the left is better."""
    points = {name: (row.kl, row.gain[reward]) for name, row in rows.items()}
    best = max(gain for _, gain in points.values())
    close = {name: point for name, point in points.items() if point[1] > 0.7 * best}
    # Seen from the SFT policy, or from a few rows that failed, many of about the same gain leave no room for names.
    is_crowded = len(close) > 4 and len(close) >= 0.85 * len(points)
    points = close if is_crowded else points
    below = _listed(config, {name: row for name, row in rows.items() if name not in points}, reward)
    titles, swept = config.all_rows, _swept(config)
    series = [] if is_crowded else [Series([Point(0, 0, "SFT policy", "SFT policy")], "before", "circle")]
    for group, (color, shape, legend) in GROUPS.items():
        members = [
            Point(kl, gain, _tip(titles[name].title, rows[name], reward), swept.get(name, titles[name].title))
            for name, (kl, gain) in points.items()
            if titles[name].group == group
        ]
        series.append(Series(members, color, shape, name=legend))
    chart = Chart(
        f"Gain in {reward} reward against KL from the SFT policy in nats: {_listed(config, rows, reward)}",
        Axis("KL from the SFT policy (nats per response)"),
        Axis(f"gain in mean {reward} reward"),
        series,
        size=(820, 440),
    )
    return Figure(
        f"Gain in {reward} reward against KL",
        "Each point is one method, averaged over seeds. Up is more reward, right is further from the SFT policy. "
        f"Points have tooltips.{_sweeps_caption(config)}"
        + (" The axes do not begin at zero, where the SFT policy is." if is_crowded else "")
        + (f" Below the plotted range (gain at KL): {below}." if below else ""),
        [chart],
    )


def _swept(config: StudyConfig) -> dict[str, str]:
    """What the points of a sweep are called: the row that is swept has its own name."""
    return {
        name: f"{key} {value:g}"
        for key, options in config.sweeps.items()
        for value, name in options.named(key).items()
        if name not in config.rows
    }


def _sweeps_caption(config: StudyConfig) -> str:
    swept: dict[str, list[str]] = {}
    for key, sweep in config.sweeps.items():
        swept.setdefault(config.rows[sweep.row].title, []).append(key)
    return "".join(
        f" Points labelled {' or '.join(keys)} are a sweep of '{title}'." for title, keys in swept.items()
    )


def _listed(config: StudyConfig, rows: Mapping[str, RowSummary], reward: str) -> str:
    return "; ".join(
        f"{config.all_rows[name].title} {words.fixed(row.gain[reward], 2)} at {words.fixed(row.kl, 1)}"
        for name, row in rows.items()
    )


def sweep(config: StudyConfig, key: str, rows: Mapping[str, RowSummary]) -> Figure:
    """Both win rates against a setting, on a log scale where every value is positive."""
    options = config.sweeps[key]
    names = options.named(key)
    there = {value: rows[name] for value, name in names.items() if name in rows}
    is_log = min(names) > 0
    places = {value: value if is_log else float(place) for place, value in enumerate(names)}
    styles: tuple[tuple[str, Shape], ...] = (("after", "circle"), ("before", "square"))
    series = []
    for reward, (color, shape) in zip(rewards_of(rows), styles, strict=False):
        points = []
        for value, row in there.items():
            won = row.wins[reward]
            tooltip = f"{key} {value:g}: {reward} win rate {words.percent(won.mean)}"
            points.append(Point(places[value], won.mean, tooltip, low=won.low, high=won.high))
        series.append(Series(points, color, shape, name=f"{reward} win rate", line="solid", interval="band"))
    chart = Chart(
        f"{options.title}: {'; '.join(point.tooltip for each in series for point in each.points)}",
        Axis(
            f"{options.setting} (log scale)" if is_log else options.setting,
            scale="log" if is_log else "linear",
            ticks={place: f"{value:g}" for value, place in places.items()},
        ),
        Axis("win rate against the SFT policy", 0, 1, is_percent=True),
        series,
        guides=[Guide("y", 0.5, "even")],
    )
    caption = (
        f"'{config.rows[options.row].title}' against the SFT policy, means over seeds with their intervals."
    )
    return Figure(options.title, caption, [chart])


def gains(
    config: StudyConfig, rows: Mapping[str, RowSummary], pairs: Mapping[str, PairQuality]
) -> Figure | None:
    """What each row of `config.gains` wins over its rival, against how good its pairs are; None before any is known."""
    points = []
    for name, rival in config.gains.items():
        agreement = pairs[name].agreement if name in pairs else None
        found = difference(rows[name], rows[rival], "gold") if name in rows and rival in rows else None
        if agreement is None or found is None:
            continue
        title, mean, low, high = config.rows[name].title, 100 * found.mean, 100 * found.low, 100 * found.high
        tip = (
            f"'{title}' over '{config.rows[rival].title}': {mean:+.1f} points ({low:.1f} to {high:.1f}); "
            f"gold agrees with {words.percent(agreement, 0)} of its pairs"
        )
        points.append(Point(agreement, mean, tip, title, low, high))
    if not points:
        return None
    points.sort(key=lambda point: point.x)
    chart = Chart(
        "; ".join(point.tooltip for point in points),
        Axis(
            "fraction of the row's pairs that the gold reward agrees with",
            min(0.5, points[0].x) - 0.02,
            1,
            is_percent=True,
        ),
        Axis("gold win rate over its baseline row (points)"),
        [Series(points, "after", "circle", line="solid", interval="band")],
        guides=[Guide("y", 0, "no gain")],
        size=(820, 340),
    )
    return Figure(
        "Gain against pair quality",
        "Differences are paired by prompt and seed. The band connects the pointwise 95% intervals. A point's "
        "tooltip names its baseline row. An agreement of 50% is chance level.",
        [chart],
    )


def _tip(title: str, row: RowSummary, reward: str) -> str:
    found = row.wins[reward]
    return (
        f"{title}: {reward} win rate {words.percent(found.mean)} ({words.percent(found.low)} to "
        f"{words.percent(found.high)}), "
        f"gain {words.fixed(row.gain[reward], 3)}, KL {words.fixed(row.kl, 2)}"
    )
