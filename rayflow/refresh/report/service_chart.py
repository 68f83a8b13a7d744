"""One chart of the service over the nights: the served model against model 0, its drift, and each night's cost."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from html import escape

from rayflow.core.formatting import percent
from rayflow.refresh.history import Entry, Standing
from rayflow.report import plane
from rayflow.report.charts import Figure, Frame, percents, plain

_WIDTH, _HEIGHTS = 900.0, (190.0, 140.0, 140.0)
_MAX_TICKS = 10
_TITLE = "The served model against model 0"


@dataclass(frozen=True)
class ServiceState:
    """The model in service after one night, and that night's cost. None stands for what was not measured."""

    night: Entry
    standing: Standing | None
    drift: float | None
    tokens: int | None


def service_states(entries: Sequence[Entry]) -> list[ServiceState]:
    """A model keeps its latest figures through nights that measure nothing, and gets them back after a rollback."""
    standings: dict[int | None, Standing | None] = {0: Standing(win_rate=0.5, low=0.5, high=0.5)}
    drifts: dict[int | None, float | None] = {0: 0.0}
    states = []
    for entry in entries:
        served, model = entry.model_version_in_service, entry.model
        if entry.action != "refresh" or served is None or entry.status == "busy":
            continue
        if model is not None:
            standings[model.version], drifts[model.version] = model.standing, model.drift
            if model.baseline_standing and model.baseline == entry.model_in_service:
                standings[served] = model.baseline_standing
        tokens = model.training.tokens if model and model.training else None
        states.append(ServiceState(entry, standings.get(served), drifts.get(served), tokens))
    return states


def service_figure(entries: Sequence[Entry]) -> Figure | None:
    """Three panels over the same nights; None before a night has recorded its cost."""
    states = service_states(entries)
    tokens = [(i, each.tokens / 1000) for i, each in enumerate(states) if each.tokens]
    if not tokens:
        return None
    standings = {i: each.standing for i, each in enumerate(states) if each.standing}
    lows, highs = [each.low for each in standings.values()], [each.high for each in standings.values()]
    drifts = [(i, each.drift) for i, each in enumerate(states) if each.drift is not None]
    limit = next((each.night.model.max_drift for each in reversed(states) if each.night.model), None)
    ranges = (
        (max(0.0, min([0.5, *lows]) - 0.05), 1.0),
        (0.0, 1.25 * max([limit or 0.01, *(y for _, y in drifts)])),
        (0.0, 1.2 * max(y for _, y in tokens)),
    )
    top, middle, bottom = (
        Frame((-0.4, len(states) - 0.6), y, _WIDTH, height)
        for y, height in zip(ranges, _HEIGHTS, strict=True)
    )
    panels = (
        plane.band(top, list(standings), lows, highs, "after")
        + _panel(
            top, states, [(i, each.win_rate) for i, each in standings.items()], "win rate", is_fraction=True
        )
        + plane.level(top, 0.5, "model 0"),
        _panel(middle, states, drifts, "drift, nats per token")
        + (plane.level(middle, limit, "max_drift") if limit else ""),
        _panel(bottom, states, tokens, "cost, thousands of tokens"),
    )
    body = "".join(
        f'<g transform="translate(0 {sum(_HEIGHTS[:i]):g})">{each}</g>' for i, each in enumerate(panels)
    )
    num_promoted = sum(map(_has_promoted, states))
    legend = (
        ("after circle", "a model was promoted", str(num_promoted)),
        ("neutral square", "the model stayed", str(len(states) - num_promoted)),
    )
    caption = (
        "The win rate is on the gate's held-out prompts, with its interval. It is somewhat optimistic, because those "
        "prompts chose the model. The cost counts generation, the reference pass and training."
    )
    return Figure(_TITLE, Frame((0, 1), (0, 1), _WIDTH, sum(_HEIGHTS)).wrap(body, _TITLE), legend, caption)


def _has_promoted(state: ServiceState) -> bool:
    return state.night.model is not None and state.night.model.status == "promoted"


def _panel(
    frame: Frame,
    states: Sequence[ServiceState],
    points: Sequence[tuple[int, float]],
    label: str,
    is_fraction: bool = False,
) -> str:
    def mark(place: int, value: float) -> plane.Mark:
        night, text = states[place].night, percent(value) if is_fraction else f"{value:.3g}"
        return plane.Mark(place, value, "", f"{night.date}, model {night.model_version_in_service}: {text}")

    step = math.ceil(len(states) / _MAX_TICKS)
    axes = frame.axes(
        "",
        x_ticks=range((len(states) - 1) % step, len(states), step),
        num_rows=3,
        x_words=lambda places: [escape((states[int(i)].night.date or "")[5:]) for i in places],
        y_words=percents if is_fraction else plain,
        y_label=label,
    )
    promoted, stayed = (
        [mark(i, y) for i, y in points if _has_promoted(states[i]) == wanted] for wanted in (True, False)
    )
    marks = plane.marks(frame, stayed, "neutral", "square") + plane.marks(frame, promoted, "after", "circle")
    return axes + plane.line(frame, points, "after") + marks
