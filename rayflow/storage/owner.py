"""Whether a process works in a directory, by its lock. Nothing is locked, and nothing is waited for."""

from __future__ import annotations

import time
from dataclasses import dataclass
from typing import Literal

from rayflow.runtime.processes import is_alive, is_gone
from rayflow.storage.lock import owner_in
from rayflow.storage.paths import Place

SILENT_S = 60.0
"""After which a process on another machine counts as killed; it renews its lock every 5 s, in a bucket every 15 s."""


@dataclass(frozen=True)
class Owner:
    """The process that last worked in a directory.

    Attributes:
        state: "released" ended in order, with or without an error.
        started, updated: Unix times of its start and of its last sign of life; None where they are not known.
        host, pid: which process it is.
        doing: of a table, the date or the command.
    """

    state: Literal["running", "released", "killed"]
    started: float | None = None
    updated: float | None = None
    host: str | None = None
    pid: int | None = None
    doing: str = ""


def is_table(directory: Place) -> bool:
    """Whether `rayflow refresh` made the directory."""
    return (directory / "refresh.json").is_file()


def owner_of(directory: Place) -> Owner:
    """Of a job's directory or a table's."""
    lock = directory / ".lock"
    try:
        record = owner_in(lock.read_bytes())
        updated = lock.stat().st_mtime
    except FileNotFoundError:
        return Owner("released")
    times = (record.get("since"), record.get("released", updated))
    who = (*times, record.get("host"), record.get("pid"), record.get("doing", ""))
    if "released" in record:
        return Owner("released", *who)
    is_running = is_alive(record) or (not is_gone(record) and time.time() - updated < SILENT_S)
    return Owner("running" if is_running else "killed", *who)
