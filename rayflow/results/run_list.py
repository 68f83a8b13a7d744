"""The jobs that are stored in a runs_dir. A cluster's own list of jobs ends with its head."""

from __future__ import annotations

from dataclasses import dataclass

from rayflow.errors import ArtifactError, ConfigError
from rayflow.results.status import read_status
from rayflow.results.stored_config import job_of
from rayflow.storage.owner import is_table
from rayflow.storage.paths import Place, names_in


@dataclass(frozen=True)
class StoredRun:
    """One job's directory.

    Attributes:
        command: the command of rayflow that works in it.
        state, stage, started, updated: see `status.Status`; the state is "unreadable" if its files are damaged.
    """

    name: str
    root: str
    command: str
    state: str
    stage: str | None = None
    started: float | None = None
    updated: float | None = None


def stored_runs(runs_dir: Place) -> list[StoredRun]:
    """The most recently active first. Other directories and files are left out.

    Raises:
        ArtifactError: there is no such directory.
    """
    if not runs_dir.is_dir():
        raise ArtifactError(f"{runs_dir} is not a directory. Give the runs_dir of your configuration.")
    roots = (runs_dir / name for name in sorted(names_in(runs_dir)) if not name.startswith("."))
    found = [_stored_run(root) for root in roots if root.is_dir() and _is_job(root)]
    return sorted(found, key=lambda run: run.updated or 0, reverse=True)


def _is_job(root: Place) -> bool:
    return is_table(root) or (root / "run.json").is_file() or any(root.glob("round-*/run.json"))


def _stored_run(root: Place) -> StoredRun:
    try:
        command = "refresh" if is_table(root) else job_of(root).command
        status = read_status(root)
    except (ArtifactError, ConfigError, OSError):  # one damaged run must not hide the others
        return StoredRun(root.name, str(root), "-", "unreadable")
    return StoredRun(
        root.name, str(root), command, status.state, status.stage, status.started, status.updated
    )
