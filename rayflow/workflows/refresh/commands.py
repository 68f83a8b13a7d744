"""What `rayflow refresh` and `rayflow table` do, without the command line."""

from __future__ import annotations

from dataclasses import asdict
from datetime import UTC, datetime
from typing import Any

from rayflow.config.refresh import RefreshConfig
from rayflow.core import formatting as words
from rayflow.core.events import Notice, Table, emit, inform, warn
from rayflow.errors import ConfigError
from rayflow.storage.paths import Place
from rayflow.workflows.refresh import history
from rayflow.workflows.refresh.folder import RefreshFolder, State, VersionRecord
from rayflow.workflows.refresh.model.deploy import read_deployment
from rayflow.workflows.refresh.model.gate import read_models
from rayflow.workflows.refresh.model.serving import Pointer, read_pointer
from rayflow.workflows.refresh.night import HELD_BACK as HELD_BACK
from rayflow.workflows.refresh.night import run_night
from rayflow.workflows.refresh.pages.page import outcome
from rayflow.workflows.refresh.retention import is_model_removed
from rayflow.workflows.refresh.table.delta import PreferenceTable
from rayflow.workflows.refresh.table.export import export, has_pairs


def refresh(
    config: RefreshConfig,
    day: str | None,
    dry_run: bool = False,
    retry_failed: bool = False,
    recompute: bool = False,
) -> int:
    """`night.run_night`, for who only wants the exit code."""
    entry = run_night(config, day, dry_run=dry_run, retry_failed=retry_failed, recompute=recompute)
    return entry.exit_code or 0


def show_table(path: Place, version: int | None) -> None:
    """Emit the versions and models of a table, or one version."""
    folder = RefreshFolder.open(path)
    if version is not None:
        _show(folder, folder.record(version))
        return
    _list(folder)
    if (pointer := read_pointer(folder)) is not None:
        _list_models(folder, pointer)


def describe_table(path: Place, version: int | None = None) -> dict[str, Any]:
    """What `rayflow table` prints, as JSON values."""
    folder = RefreshFolder.open(path)
    states, pointer = folder.states(), read_pointer(folder)
    if version is not None:
        record = folder.record(version)
        return asdict(record) | {"state": states[version], "reasons": record.reasons}
    return {
        "name": folder.name,
        "directory": str(folder.root),
        "table": str(folder.table),
        "version": folder.latest,
        "versions": [_version_summary(record, states) for record in folder.records()],
        "serving": pointer and describe_pointer(folder, pointer),
        "models": [] if pointer is None else _models(folder, pointer),
        "history": [entry.to_dict() for entry in history.entries(folder)],
    }


def describe_pointer(folder: RefreshFolder, pointer: Pointer) -> dict[str, Any]:
    """The model in service as JSON values; `deployed` is None without a hook."""
    hook = read_deployment(folder)
    public = {name: value for name, value in pointer.to_dict().items() if name != "served"}
    return public | {"deployed": not hook.is_due(pointer) if hook.command else None}


def _version_summary(record: VersionRecord, states: dict[int, State]) -> dict[str, Any]:
    figures = asdict(history.TableResult.of(record, "promoted"))
    del figures["status"]
    return figures | {
        "date": record.date,
        "state": states.get(record.version, "held_back"),
        "readable": record.removed is None,
        "operation": record.operation,
        "restores": record.restores,
        "reasons": record.reasons,
    }


def _models(folder: RefreshFolder, pointer: Pointer) -> list[dict[str, Any]]:
    lineage = [each.version for each in pointer.lineage()]

    def state(version: int) -> str:
        if version in lineage:
            return "in_service" if version == pointer.version else "promoted"
        return "held_back" if pointer.find(version) is None else "rolled_back"

    found = []
    for record in read_models(folder):
        figures, version = asdict(record.result), record.result.version
        del figures["status"]
        kept = not is_model_removed(folder, version)
        found.append(figures | {"date": record.date, "state": state(version), "kept": kept})
    return found


def export_version(path: Place, version: int | None, output: Place, format: str) -> dict[str, Any]:
    """Write a version, or the promoted one, to a new folder; returns what was written, as JSON values."""
    folder = RefreshFolder.open(path)
    record = folder.record(chosen_version(folder, version))
    total = export(PreferenceTable(folder.table), record, output, format)
    if (state := folder.state_of(record.version)) not in ("current", "promoted"):
        warn(
            f"Warning: version {record.version} was {state.replace('_', ' ')}. Omit --version to export "
            "the released version."
        )
    what = "prompt" if format != "trl" else "pair" if has_pairs(record) else "completion"
    inform(f"Version {record.version}: {words.count(total, what)} -> {output}")
    return {"version": record.version, "format": format, "rows": total, "directory": str(output)}


def chosen_version(folder: RefreshFolder, version: int | None) -> int:
    """The version that is named, or the promoted one."""
    chosen = folder.latest if version is None else version
    if chosen is None:
        raise ConfigError(f"{folder.root} has no released version yet; name one with --version N.")
    return chosen


def _state(record: VersionRecord, state: State) -> str:
    told = [{"current": "readers get this", "promoted": "released"}.get(state, state.replace("_", " "))]
    told += [] if record.restores is None else [f"rollback to {record.restores}"]
    told += [f"after a {record.operation}"] if record.operation in ("discard", "deletion") else []
    return ", ".join([*told, *(["data removed"] if record.removed is not None else [])])


def _list(folder: RefreshFolder) -> None:
    records, states = folder.records(), folder.states()
    inform(f"{folder.name}: {folder.table}")
    if not records:
        inform("No version yet.")
        return
    rows = []
    for record in records:
        whole = record.measures["whole"]
        rows.append(
            (
                str(record.version),
                record.date,
                f"{whole['rows']:,}",
                f"{whole['pairs']:,}",
                f"{sum(record.counts['todo'].values()):,}",
                f"{record.counts['failed']:,}",
                words.reward(whole["reward"]["value"]),
                _state(record, states[record.version]),
            )
        )
    numeric = ("version", "prompts", "pairs", "computed", "failed", "reward")
    headings = ("version", "date", *numeric[1:], "state")
    emit(Table(headings, rows, numeric, unbroken=headings[:-1]))


def _list_models(folder: RefreshFolder, pointer: Pointer) -> None:
    emit(Notice(""))
    if models := _models(folder, pointer):
        rows = []
        for each in models:
            rate = "{} ({} to {})".format(*(words.percent(each[key]) for key in ("win_rate", "low", "high")))
            state = each["state"].replace("_", " ") + ("" if each["kept"] else ", removed")
            rows.append((str(each["version"]), each["date"], rate, state))
        emit(Table(("model", "date", "win rate", "state"), rows))
    inform(f"In service: model {pointer.version}, {pointer.exported}")
    if read_deployment(folder).is_due(pointer):
        warn("the next refresh, or --deploy, runs it.", label="Its deploy hook has not succeeded yet:")


def _show(folder: RefreshFolder, record: VersionRecord) -> None:
    maker = record.attempt if record.operation is None else f"a {record.operation}"
    facts: dict[str, Any] = {
        "made": f"{datetime.fromtimestamp(record.created, tz=UTC):%Y-%m-%d %H:%M} UTC by {maker}",
        "state": _state(record, folder.state_of(record.version)),
        **record.recipe,
        **{f"checked {v['check']} ({v['scope']})": _verdict(v) for v in record.verdicts},
    }
    emit(Notice(f"Version {record.version}, {record.date}", "heading"))
    for name, value in facts.items():
        inform(f"  {name}: {value}")
    for what, how_many in outcome(record.counts):
        inform(f"  {what}: {how_many:,}")


def _verdict(verdict: dict[str, Any]) -> str:
    result = "passed" if verdict["passed"] else f"failed. {verdict['reason']}"
    note = f", because {verdict['note']}" if verdict.get("note") else ""
    return f"{words.number(verdict['value'])}, limit {words.number(verdict['limit'])}: {result}{note}"
