"""The steps of a nightly table. Its attempts and trainings are runs, and have been migrated before."""

from __future__ import annotations

import time
from pathlib import PurePosixPath
from typing import Any

from rayflow.migrate.corrections import correct_config, corrected
from rayflow.migrate.directory import Directory
from rayflow.runtime.processes import is_gone

_MARK, _CODE = "refresh.json", "code.json"
_Z = 1.96


def correct_settings(table: Directory) -> None:
    """Format 2 has the settings of a run's format 3. No row is rewritten or computed again."""
    configs = table.glob("attempts/*/config.yaml")
    for name in configs:
        correct_config(table, name)
    if not configs:  # the first release stored only the configuration of an attempt's run
        for name in table.glob("attempts/*/run/config.yaml"):
            table.write_settings(table.settings(name) | {"refresh": {}}, name.replace("/run/", "/"))
    map_recipes(table)
    _complete_plans(table)


def _complete_plans(table: Directory) -> None:
    """An attempt's plan names its days and their files' stamps. Early ones had one day, and later ones only sizes."""
    for path in table.glob("attempts/*/plan.json"):
        if plan := table.json(path):
            sizes = {day: {"size": size} for day, size in plan.get("sizes", {}).items() if size is not None}
            table.write_json(path, {"days": [path.split("/")[1][:10]], "stamps": sizes} | plan)


def map_recipes(table: Directory) -> None:
    """Rows hold the fingerprints of their settings, so corrected settings get the stored fingerprint as their name."""
    from rayflow.storage.artifact import fingerprint

    def without_revision(settings: dict[str, Any]) -> str:
        return fingerprint({key: value for key, value in settings.items() if key != "code_revision"})

    mark, code = table.json(_MARK), table.json(_CODE)
    known, names, in_use, bases = mark.get("fingerprints", {}), {}, set(), {}
    for path in (*table.glob("versions/*.json"), *table.glob("attempts/*/plan.json")):
        record = table.json(path)
        for part, old in record.get("settings", {}).items():
            new = record["settings"][part] = corrected(old, table)
            if new == old:
                in_use.add(fingerprint(old))
                continue
            names[fingerprint(new)] = known.get(fingerprint(old), fingerprint(old))
            if seen := code.pop(f"{part}-{without_revision(old)}", None):
                code.setdefault(f"{part}-{without_revision(new)}", seen)
            if part == "reward":
                bases[fingerprint(old["score"])] = fingerprint(new["score"])
        table.write_json(path, record)
    # A user who has made the same correction has rows under its own fingerprint.
    names = {new: old for new, old in names.items() if new not in in_use}
    table.write_json(_MARK, mark | {"fingerprints": known | names})
    table.write_json(_CODE, code)
    for path in table.glob("rewards/[0-9]*.json"):
        if (check := table.json(path)).get("base") in bases:
            table.write_json(path, check | {"base": bases[check["base"]]})


def write_history(table: Directory) -> None:
    """Format 3 has an entry for each night before 0.3.0, as far as the records of the versions tell."""
    later = list(filter(None, map(table.json, table.glob("history/[0-9]*.json"))))
    entries, in_service = [], None
    for record in filter(None, map(table.json, table.glob("versions/[0-9]*.json"))):
        if later and record["created"] >= later[0]["started"]:
            break
        if record.get("operation") is None:
            is_promoted = table.text(f"promoted/{record['version']:08d}.json") is not None
            in_service = record["version"] if is_promoted else in_service
            entries.append(_night(record) | {"table_in_service": in_service})
    for number, entry in enumerate([*entries, *later] if entries else [], start=1):
        table.write_json(f"history/{number:08d}.json", entry | {"number": number})


def _night(record: dict[str, Any]) -> dict[str, Any]:
    status, whole = "promoted" if record["passed"] else "held_back", record["measures"]["whole"]
    mean, error = whole["reward"]["value"], whole["reward"]["error"]
    has_interval = mean is not None and error is not None
    return {
        "date": record["date"],
        "status": status,
        "phase": "table",
        "started": record["created"],
        "finished": record["created"],
        "exit_code": 0 if record["passed"] else 3,
        "reasons": [verdict["reason"] for verdict in record["verdicts"] if not verdict["passed"]],
        "warnings": [],
        "table": {
            "version": record["version"],
            "status": status,
            "rows": whole["rows"],
            "pairs": whole["pairs"],
            "computed": sum(record["counts"]["todo"].values()),
            "failed": record["counts"]["failed"],
            "reward": mean,
            "reward_low": mean - _Z * error if has_interval else None,
            "reward_high": mean + _Z * error if has_interval else None,
        },
        "model": None,
        "owner": {},
        "format": 1,
    }


def replace_leases(table: Directory) -> None:
    """Format 4 has a run's lock in place of leases. The lock's record tells `rayflow status` of the last command."""
    names = table.glob("lease/[0-9]*.json")
    if names and table.text(".lock") is None and (last := table.json(names[-1])):
        ended = (table.root / names[-1]).stat().st_mtime
        table.write_json(".lock", {"doing": last["doing"], "since": last["acquired"], "released": ended})
    for name in _lease_files(table):
        table.delete(name)


def is_leased(table: Directory) -> bool:
    """Whether a process of format 3 or earlier is at work. Only the newest generation of each lease counts."""
    newest = {PurePosixPath(name).parent: name for name in _lease_files(table)}
    leases = filter(None, map(table.json, newest.values()))
    return any(
        not each["released"] and time.time() <= each["expires"] and not is_gone(each["owner"])
        for each in leases
    )


def _lease_files(table: Directory) -> list[str]:
    return [*table.glob("lease/[0-9]*.json"), *table.glob("lease/*/[0-9]*.json")]
