"""A table's state as Prometheus metrics, in a file beside it and on a Pushgateway: both outlive the night's cluster."""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from functools import partial
from typing import get_args

from rayflow.notifications.delivery import deliver
from rayflow.notifications.notifier import warn_of_failures
from rayflow.notifications.options import NotifyOptions
from rayflow.notifications.transports import request
from rayflow.workflows.refresh.folder import RefreshFolder
from rayflow.workflows.refresh.history import Entry, Health
from rayflow.workflows.refresh.model.serving import read_pointer
from rayflow.workflows.refresh.pages.service_chart import service_states
from rayflow.workflows.refresh.text import is_success, last_night

FILE = "metrics.prom"
STATUSES = ("running", "promoted", "unchanged", "held_back", "failed", "stopped", "killed", "busy")

_HELP = {
    "last_success_timestamp_seconds": "End time of the last successful refresh; 0 before the first.",
    "last_night_status": "1 for the status of the last refresh, 0 for the others.",
    "last_night_start_timestamp_seconds": "Start time of the last refresh.",
    "last_night_duration_seconds": "Duration of the last refresh.",
    "health": "1 for the health of the last finished refresh, 0 for the others.",
    "models_held_back": "Models that were held back since the model in service.",
    "model_win_rate": "Win rate of the served model against model 0, as of the last refresh.",
    "model_drift": "Drift of the served model from model 0, as of the last refresh.",
    "last_night_tokens": "Tokens that the last refresh computed.",
    "table_version": "The latest released table version.",
    "table_promoted_timestamp_seconds": "Release time of the latest released version.",
    "table_prompts": "Prompts in the latest released version.",
    "table_pairs": "Preference pairs in the latest released version.",
    "table_reward": "Mean reward of the candidates in the latest released version.",
    "gate_failed_checks": "Checks that the newest version failed.",
    "model_version": "The model in service; 0 is the configuration's model.",
    "model_promoted_timestamp_seconds": "Promotion time of the model in service.",
    "last_model_win_rate": "Win rate of the last trained model against its baseline.",
    "last_model_win_rate_low": "Lower confidence bound of the last trained model's win rate.",
    "last_model_benchmark_accuracy": "Benchmark accuracy of the last trained model.",
}

Sample = tuple[str, dict[str, str], float | None]


def metrics_text(folder: RefreshFolder, entries: Sequence[Entry]) -> str:
    """In Prometheus' text format. All are gauges with the label `table`."""
    from prometheus_client import CollectorRegistry, Gauge, generate_latest

    registry, gauges = CollectorRegistry(), {}
    for name, labels, value in _samples(folder, entries):
        if value is None or not math.isfinite(value):
            continue
        if name not in gauges:
            gauges[name] = Gauge(
                f"rayflow_refresh_{name}", _HELP[name], ["table", *labels], registry=registry
            )
        gauges[name].labels(table=folder.name, **labels).set(value)
    return generate_latest(registry).decode()


def push(options: NotifyOptions | None, table: str, text: str) -> None:
    """Replace the table's group on the Pushgateway, if there is one. A failure is a warning."""
    if options is not None and options.pushgateway is not None:
        path = f"/metrics/job/rayflow/table/{table}"
        put = partial(request, options.pushgateway, "PUT", path, text.encode(), "text/plain; version=0.0.4")
        deliveries = deliver({"pushgateway": put}, min(options.timeout_seconds, 5.0), options.max_retries)
        warn_of_failures(deliveries, "the metrics")


def _samples(folder: RefreshFolder, entries: Sequence[Entry]) -> Iterator[Sample]:
    yield (
        "last_success_timestamp_seconds",
        {},
        max((e.finished or 0 for e in entries if is_success(e)), default=0),
    )
    if night := last_night(entries):
        for status in STATUSES:
            yield "last_night_status", {"status": status}, float(night.status == status)
        yield "last_night_start_timestamp_seconds", {}, night.started
        yield "last_night_duration_seconds", {}, night.finished and night.finished - night.started
    if ended := next((each for each in reversed(entries) if each.health), None):
        for health in get_args(Health):
            yield "health", {"health": health}, float(ended.health == health)
    for state in service_states(entries)[-1:]:
        yield "models_held_back", {}, state.night.num_held_back
        yield "model_win_rate", {}, state.standing.win_rate if state.standing else None
        yield "model_drift", {}, state.drift
        yield "last_night_tokens", {}, state.tokens
    if (version := folder.latest) is not None:
        whole = folder.record(version).measures["whole"]
        yield "table_version", {}, version
        yield "table_promoted_timestamp_seconds", {}, folder.promoted()[version]["promoted"]
        yield "table_prompts", {}, whole["rows"]
        yield "table_pairs", {}, whole["pairs"]
        yield "table_reward", {}, whole["reward"]["value"]
    if (newest := max(folder.states(), default=None)) is not None:
        yield "gate_failed_checks", {}, len(folder.record(newest).reasons)
    if pointer := read_pointer(folder):
        yield "model_version", {}, pointer.version
        yield "model_promoted_timestamp_seconds", {}, pointer.since
    if model := next((each.model for each in reversed(entries) if each.model), None):
        yield "last_model_win_rate", {}, model.win_rate
        yield "last_model_win_rate_low", {}, model.low
        for each in model.benchmarks:
            yield "last_model_benchmark_accuracy", {"benchmark": each.name}, each.policy
