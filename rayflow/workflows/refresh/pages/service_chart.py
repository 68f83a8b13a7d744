"""One chart of the service over the nights: the served model against model 0, its drift, and each night's cost."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from rayflow.core.formatting import percent
from rayflow.report.charts import Axis, Chart, Figure, Guide, Point, Series
from rayflow.workflows.refresh.history import Entry, Standing
from rayflow.workflows.refresh.pages.charts import night_axis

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
    """Three charts over the same nights; None before a night has recorded its cost."""
    states = service_states(entries)
    if not any(state.tokens for state in states):
        return None
    rates, drifts, costs = [], [], []
    for place, state in enumerate(states):
        name = f"{state.night.date}, model {state.night.model_version_in_service}"
        if standing := state.standing:
            tooltip = f"{name}: {percent(standing.win_rate)}"
            rates.append(Point(place, standing.win_rate, tooltip, low=standing.low, high=standing.high))
        if state.drift is not None:
            drifts.append(Point(place, state.drift, f"{name}: {state.drift:.3g}"))
        if state.tokens:
            costs.append(Point(place, state.tokens / 1000, f"{name}: {state.tokens / 1000:.3g}"))
    limit = next((each.night.model.max_drift for each in reversed(states) if each.night.model), None)
    num_promoted = sum(map(_has_promoted, states))

    def chart(y: Axis, points: list[Point], guides: list[Guide], height: int) -> Chart:
        promoted = [point for point in points if _has_promoted(states[int(point.x)])]
        stayed = [point for point in points if not _has_promoted(states[int(point.x)])]
        series = [
            Series(points, line="solid", interval="band"),
            Series(promoted, "after", "circle", name="a model was promoted", value=str(num_promoted)),
            Series(
                stayed, "neutral", "square", name="the model stayed", value=str(len(states) - num_promoted)
            ),
        ]
        x = night_axis("", [state.night for state in states], max_ticks=10)
        return Chart(f"{_TITLE}: {y.label}", x, y, series, guides=guides, size=(900, height))

    charts = [
        chart(Axis("win rate", high=1, is_percent=True), rates, [Guide("y", 0.5, "model 0")], 190),
        chart(
            Axis("drift, nats per token", 0), drifts, [Guide("y", limit, "max_drift")] if limit else [], 140
        ),
        chart(Axis("cost, thousands of tokens", 0), costs, [], 140),
    ]
    caption = (
        "The win rate is on the gate's held-out prompts, with its interval. It is somewhat optimistic, because those "
        "prompts chose the model. The cost counts generation, the reference pass and training."
    )
    return Figure(_TITLE, caption, charts)


def _has_promoted(state: ServiceState) -> bool:
    return state.night.model is not None and state.night.model.status == "promoted"
