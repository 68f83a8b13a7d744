"""How far a job is, read from its directory on a disk or in a bucket: its state, its rates and the time left."""

from __future__ import annotations

import re
import time
from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass, replace
from typing import Any, Literal

from rayflow.errors import ArtifactError, RayflowError
from rayflow.migrate.door import migrate
from rayflow.pipeline.progress.events import StageStatus
from rayflow.pipeline.progress.status_file import read_lost_nodes, read_progress
from rayflow.results.result import result_note
from rayflow.rounds.history import FILE as ROUNDS
from rayflow.rounds.history import read_history, round_folders
from rayflow.storage import overlay
from rayflow.storage.artifact import NUM_OTHER_SPLIT, Artifact, read_stored
from rayflow.storage.files import read_json
from rayflow.storage.owner import Owner, is_table, owner_of
from rayflow.storage.paths import Place, as_place

State = Literal["running", "finished", "stopped", "killed"]

_SUMMARY = "summary.json"
_IN_TABLE = ("attempts/*/*", "trained/*")
_IN_STUDY = ("*", "rows/*/*", "gold/*/*")
"""Where these keep the runs that they are made of."""


@dataclass(frozen=True)
class Status:
    """A job's state.

    Attributes:
        directory: the job's.
        state: "stopped" ended in order before its end: by an error, a signal or `--until`. "killed" ended without
            releasing its lock.
        part: the run that the stages belong to, as a path below the directory: the latest round, or the latest run of a
            table or a study. "" for the directory itself.
        stages: in order.
        started, updated: Unix times of the last command's start, and of its last sign of life.
        host, pid: its process.
        notes: what has happened to it, such as lost nodes.
    """

    directory: str
    state: State
    part: str = ""
    stages: tuple[StageStatus, ...] = ()
    started: float | None = None
    updated: float | None = None
    host: str | None = None
    pid: int | None = None
    notes: tuple[str, ...] = ()

    @property
    def current(self) -> StageStatus | None:
        """The first stage that is begun and not finished."""
        return next((each for each in self.stages if each.state not in ("finished", "pending")), None)

    @property
    def stage(self) -> str | None:
        """Its name."""
        return self.current.name if self.current else None

    @property
    def seconds_left(self) -> float | None:
        """Until the stages that are running now are finished; those that have not begun are not in it."""
        return max((each.seconds_left for each in self.stages if each.seconds_left is not None), default=None)

    def as_dict(self) -> dict[str, Any]:
        """As `rayflow status --json` prints it."""
        now = self.current or StageStatus("", "pending")
        return asdict(self) | {
            "stage": self.stage,
            "rate": now.rate,
            "tokens_per_second": now.tokens_per_second,
            "seconds_left": self.seconds_left,
        }


def read_status(directory: Place | str, planned: bool = False) -> Status:
    """The status of a run, rounds, an evaluation, a reward model's training, a study or a table.

    Args:
        directory: the job's.
        planned: list the stages that are not begun, too. That loads the stored configuration and its plug-ins.

    Raises:
        ArtifactError: it is no job's directory.
    """
    root = as_place(directory)
    migrate(root)
    if is_table(root):
        owner = owner_of(root)
        return _of_parts(root, owner, _IN_TABLE, owner.state == "released" and _is_night_done(root, owner))
    if overlay.is_file(root / ROUNDS):
        return _of_rounds(root, planned)
    if (root / "run.json").is_file():
        if (root / "study.json").is_file() or any(root.glob("*/run.json")):
            is_reported = _is_reported(root / "study.json", root.glob("rows/*/*/.lock"))
            return _of_parts(root, owner_of(root), _IN_STUDY, is_reported)
        return _of_run(root, owner_of(root), planned)
    from rayflow.results.stored_config import no_job

    raise no_job(root)


def _of_run(root: Place, owner: Owner, planned: bool) -> Status:
    stages = begun_stages(root, owner)
    is_whole = bool(stages) and all(each.state == "finished" for each in stages)
    is_reported = is_whole and _is_reported(root / _SUMMARY, root.glob("*/manifest.json"))
    names = _planned(root) if planned or (is_whole and not is_reported) else None
    if names is not None:
        begun = {each.name: each for each in stages}
        stages = [begun.get(name, StageStatus(name, "pending")) for name in names]
    is_finished = is_reported if names is None else all(each.state == "finished" for each in stages)
    return _status(root, owner, is_finished, stages, lost_node_notes(root, owner))


def _of_rounds(root: Place, planned: bool) -> Status:
    """With the stages of the round that the last command was at."""
    history, owner = read_history(root), owner_of(root)
    assert history is not None
    runs = [run for run in round_folders(root) if (run / "run.json").is_file()]
    last = _of_run(_latest(runs), owner_of(_latest(runs)), planned) if runs else Status("", "stopped")
    if runs and owner.started is None:  # only its rounds have been locked
        owner = owner_of(_latest(runs))
    notes = (*last.notes, result_note(root), history.stop.text if history.stop else "")
    status = _status(root, owner, history.stop is not None, last.stages, tuple(filter(None, notes)))
    return replace(status, part=last.directory.rpartition("/")[2])


def _of_parts(root: Place, owner: Owner, patterns: Sequence[str], is_finished: bool) -> Status:
    """Of a job that works in runs of its own, with the stages of the one that its last command was at."""
    runs = [path.parent for pattern in patterns for path in root.glob(f"{pattern}/.lock")]
    last = _latest(runs) if runs else None
    inner = None if last is None else owner_of(last)
    if last is None or inner is None or (inner.updated or 0) < (owner.started or 0) - 1:
        return _status(root, owner, is_finished, (), ())
    if is_table(root) and owner.state == "released" and inner.state != "released":
        owner = inner  # a night trains after it has released the table's lock
    stages = begun_stages(last, inner)
    is_finished = is_finished and all(each.state == "finished" for each in stages)
    status = _status(root, owner, is_finished, stages, lost_node_notes(last, owner))
    return replace(status, part=str(last).removeprefix(str(root)).lstrip("/"))


def _status(
    root: Place, owner: Owner, is_finished: bool, stages: Sequence[StageStatus], notes: Sequence[str]
) -> Status:
    state: State = owner.state if owner.state != "released" else "finished" if is_finished else "stopped"
    return Status(
        str(root), state, "", tuple(stages), owner.started, owner.updated, owner.host, owner.pid, tuple(notes)
    )


def _latest(runs: Sequence[Place]) -> Place:
    """The run that a command was in last."""

    def touched(run: Place) -> tuple[float, int, str]:
        lock = run / ".lock"
        return lock.stat().st_mtime if lock.is_file() else 0.0, len(run.name), run.name

    return max(runs, key=touched)


def begun_stages(root: Place, owner: Owner) -> list[StageStatus]:
    """The stages that were begun; of several directories of one stage, the one that was begun last."""
    is_running = owner.state == "running"
    live, written = read_progress(root) if is_running else ({}, 0.0)
    if written < (owner.started or 0):  # what a killed command has left
        live = {}
    begun: list[Place] = list(root.glob("[0-9][0-9]-*/stage.json"))
    folders = {
        path.parent.name[3:]: path.parent for path in sorted(begun, key=lambda path: path.stat().st_mtime_ns)
    }
    found = []
    for name, folder in sorted(folders.items(), key=lambda item: item[1].name):
        stored = _stored(Artifact(folder))
        if name in live and (stored.state != "finished" or live[name].state != "finished"):
            stored = live[name]
        elif is_running and not live and stored.state == "unfinished":
            stored = replace(stored, state="running")
        found.append(stored)
    return found


def _stored(artifact: Artifact) -> StageStatus:
    if artifact.committed:
        manifest = artifact.manifest()
        shards = manifest.num_shards or None
        failed = manifest.num_failed - manifest.extra.get(NUM_OTHER_SPLIT, 0)
        return StageStatus(
            artifact.name,
            "finished",
            manifest.num_rows,
            manifest.num_rows + failed,
            failed=failed,
            shards_done=shards,
            num_shards=shards,
            seconds=manifest.seconds,
        )
    total = read_stored(artifact.folder / "stage.json")["num_shards"]
    if total == 0:  # one piece of work, as training is
        return StageStatus(artifact.name, "unfinished")
    done = len(artifact.shards.committed())
    return StageStatus(artifact.name, "unfinished", done, total, "shards", shards_done=done, num_shards=total)


def _planned(root: Place) -> list[str] | None:
    """The stages of the stored configuration; None where it cannot be loaded here, as without its plug-ins."""
    from rayflow.plans.stored import open_any

    try:
        plan = open_any(root)
        skipped = plan.skipped
        return [name for name in plan.stages if name not in skipped]
    except RayflowError:
        return None


def _is_reported(path: Place, results: Iterable[Place]) -> bool:
    """Whether the job's summary misses nothing, and was written after these files."""
    try:
        is_whole = not read_json(path).get("missing")
    except ArtifactError:
        return False
    return is_whole and path.stat().st_mtime >= max((each.stat().st_mtime for each in results), default=0.0)


def _is_night_done(root: Place, owner: Owner) -> bool:
    """Whether the last command on a table came to its end, promoted or held back."""
    if not re.fullmatch(r"\d{4}-\d\d-\d\d", owner.doing):  # a promotion or a rollback
        return True
    ends = (f"days/{owner.doing}.json", f"attempts/{owner.doing}-*/done.json")
    return any(any(root.glob(pattern)) for pattern in ends)


def lost_node_notes(root: Place, owner: Owner) -> list[str]:
    """The nodes that the last command has lost; all of them where its start is no longer known."""
    return [
        f"{time.strftime('%Y-%m-%d %H:%M:%S', time.localtime(each['time']))}  {each['text']}"
        for each in read_lost_nodes(root / "logs")
        if each["time"] >= (owner.started or 0)
    ]
