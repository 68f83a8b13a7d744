"""A night in words, alike for the table's page, `rayflow table` and notifications."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime

from rayflow.core import formatting as words
from rayflow.workflows.refresh.history import Entry, ModelResult, TableResult

UNFINISHED = ("failed", "stopped", "killed")


def last_night(entries: Sequence[Entry]) -> Entry | None:
    """The newest night that got to work; a call that found the table busy did not."""
    nights = [each for each in entries if each.action == "refresh"]
    return next((each for each in reversed(nights) if each.status != "busy"), nights[-1] if nights else None)


def is_success(entry: Entry) -> bool:
    """Whether a night ran to its end and readers got its data. A model that is held back is an ordinary result."""
    has_data = entry.table is not None and entry.table.status != "held_back"
    return entry.succeeded or (entry.action == "refresh" and entry.status == "held_back" and has_data)


def moment(seconds: float) -> str:
    """A Unix time, to the minute."""
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%d %H:%M} UTC"


def status_text(entry: Entry) -> str:
    """Such as "held back", or what an operator did."""
    if entry.action == "refresh":
        is_telling = entry.health == "stalled" or (entry.health and entry.status == "held_back")
        is_telling = is_telling or (entry.health, entry.status) == ("problem", "promoted")
        return (f"{entry.status}: {entry.health}" if is_telling else entry.status).replace("_", " ")
    return entry.action.replace("_", " ") + ("" if entry.status == "done" else f" {entry.status}")


def health_text(entry: Entry) -> str:
    """Whether a night that has held something back needs a person; "" for other nights."""
    if entry.health == "stalled":
        return (
            f"Stalled: {words.count(entry.num_held_back, 'model')} in a row did not pass the gate. If their gains were "
            "too small to confirm, add evaluation prompts. Otherwise add harder prompts, or check the reward."
        )
    if entry.health == "problem" and entry.status not in UNFINISHED:
        return "Something is wrong. Read the reasons and the report."
    return "Nothing better tonight, and no sign of a fault." if entry.health == "nothing_better" else ""


def headline(entry: Entry) -> str:
    """How a night ended, in one sentence."""
    ending = {
        "running": f"has been running since {moment(entry.started)}",
        "promoted": "succeeded",
        "unchanged": "found nothing new",
        "held_back": "was held back",
        "busy": "found the table busy",
        "stopped": "was stopped",
        "killed": "was killed",
    }.get(entry.status, "failed")
    return f"The refresh of {entry.date} {ending}."


def table_text(table: TableResult) -> str:
    """What became of the table."""
    size = f"{words.count(table.rows, 'prompt')}, {words.count(table.pairs, 'pair')}"
    became = {"promoted": "was released", "held_back": "was held back", "unchanged": "is unchanged"}[
        table.status
    ]
    return f"Table version {table.version} {became}: {size}, mean reward {words.reward(table.reward)}."


def model_text(model: ModelResult) -> str:
    """What became of the model."""
    became = {
        "promoted": "was promoted",
        "held_back": "was held back",
        "trained": "was trained",
        "worse": "is worse than its baseline",
    }[model.status]
    results = [] if model.win_rate is None else [f"win rate {win_rate_text(model)}"]
    results += [
        f"{each.name} {words.percent(each.baseline)} → {words.percent(each.policy)}"
        for each in model.benchmarks
    ]
    return f"Model {model.version} {became}" + (f": {', '.join(results)}." if results else ".")


def win_rate_text(model: ModelResult) -> str:
    """With its interval."""
    if model.win_rate is None:
        return words.NONE
    return f"{words.percent(model.win_rate)} ({words.percent(model.low)} to {words.percent(model.high)})"


def model_label(version: int | None) -> str:
    """A model in service, by its number."""
    return words.NONE if version is None else f"model {version}"


def reasons_of(entry: Entry) -> list[str]:
    """Why it ended as it did, each reason once."""
    return list(dict.fromkeys((*entry.reasons, *(entry.model.reasons if entry.model else ()))))


def message(entry: Entry) -> str:
    """All that there is to say of a night, a line for each fact."""
    results = list(entry.reward["sentences"]) if entry.reward else []
    results += [table_text(entry.table)] if entry.table else []
    results += [model_text(entry.model)] if entry.model else []
    reasons = reasons_of(entry)
    lines = [*reasons, *results] if entry.status in UNFINISHED else [*results, *reasons]
    lines += filter(None, [health_text(entry)])
    lines += [f"Warning: {each}" for each in entry.warnings]
    if entry.deploy is not None:
        lines.append("The deploy hook " + ("succeeded." if entry.deploy == "deployed" else "failed."))
    serving = [] if entry.table_in_service is None else [f"table version {entry.table_in_service}"]
    serving += [model_label(entry.model_version_in_service)] if entry.model_in_service else []
    lines += [f"In service: {' and '.join(serving)}."] if serving else []
    return "\n".join(lines) or headline(entry)
