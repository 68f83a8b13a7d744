"""The command `status`: the stage, rate and time left of a job on a cluster, or of a run's or a table's directory."""

from __future__ import annotations

import time
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from rayflow.cli.options import LOOK, Address, AsJson, json_stdout
from rayflow.core.formatting import duration
from rayflow.errors import JobError, RayflowError

if TYPE_CHECKING:
    from rayflow.cluster.job_server import Job, JobServer
    from rayflow.results.status import Status
    from rayflow.storage.paths import Place

Target = Annotated[
    str,
    typer.Argument(
        metavar="ID_OR_DIRECTORY",
        help="A submission id, a run's name for its latest job, or the directory or bucket URL of a run or table.",
    ),
]
Report = tuple[dict[str, Any], list[str]]
"""As JSON, and as lines of text."""

_RESUME = "Run the same command again to resume."
_RECENT_ENTRIES = 100


def register(app: typer.Typer) -> None:
    """Add this command."""
    app.command(rich_help_panel=LOOK)(status)


def status(job_id: Target, address: Address = None, as_json: AsJson = False) -> None:
    """Show a job's state, with the throughput and remaining time of each stage."""
    with json_stdout(as_json) as emit:
        data, lines = _report(job_id, address)
        emit(data)
    if not as_json:
        typer.echo("\n".join(lines))


def _report(target: str, address: str | None) -> Report:
    """A plain name is a job's first, and a directory's where no such job is found."""
    from rayflow.cluster.job_server import JobServer

    if "/" in target or target in (".", ".."):
        return _of_directory(target)
    try:
        server = JobServer(address)
        job = server.job(target)
    except RayflowError as error:
        if address is None and Path(target).is_dir():
            return _of_directory(target)
        if isinstance(error, JobError) and (run := Path("runs", target)).is_dir():
            raise JobError(f"{error} For the run on this machine: rayflow status {run}") from error
        raise
    return _of_job(server, job)


def _of_directory(directory: str) -> Report:
    from rayflow.results.status import read_status
    from rayflow.storage.owner import is_table
    from rayflow.storage.paths import as_place

    root = as_place(directory).expanduser()
    found = read_status(root, planned=True)
    process = f"process {found.pid} on {found.host}"
    said = {
        "running": f"running since {_time(found.started)}, {process}",
        "killed": f"killed: {process} was last seen at {_time(found.updated)}. {_RESUME}",
        "stopped": f"stopped at {_time(found.updated)}, unfinished. {_RESUME}",
        "finished": f"finished at {_time(found.updated)}" if found.updated else "finished",
    }
    data, lines = found.as_dict(), [f"{directory}  {said[found.state]}", *_progress(found)]
    return _with_last_night(root, data, lines) if is_table(root) else (data, lines)


def _with_last_night(root: Place, data: dict[str, Any], lines: list[str]) -> Report:
    """Locks and stages do not show a night that was held back, or one that failed before it took the lock."""
    from rayflow.workflows.refresh import history
    from rayflow.workflows.refresh.folder import RefreshFolder
    from rayflow.workflows.refresh.text import headline, last_night, reasons_of

    night = last_night(history.entries(RefreshFolder(root), _RECENT_ENTRIES))
    if night is None:
        return data | {"last_night": None}, lines
    return data | {"last_night": night.to_dict()}, [*lines, headline(night), *reasons_of(night)]


def _of_job(server: JobServer, job: Job) -> Report:
    found = _progress_of(server, job)
    own = ("stage", "rate", "tokens_per_second", "seconds_left", "part", "stages", "notes")
    data = job.as_dict() | {"message": job.message, "link": server.link(job.id)}
    data |= {key: value for key, value in found.as_dict().items() if key in own}
    took = duration((job.ended or time.time()) - job.started) if job.started else "-"
    rows = {
        job.id: job.state + (f", exit code {job.exit_code}" if job.exit_code is not None else ""),
        "started": f"{_time(job.started)}, {took}",
        "run": job.root,
        "dashboard": server.link(job.id),
        "says": job.message.strip(),
    }
    return data, [*(f"{key}  {value}" for key, value in rows.items()), *_progress(found)]


def _progress_of(server: JobServer, job: Job) -> Status:
    """From the run's directory where this machine sees the job at work in it; else from the job's output."""
    from rayflow.pipeline.progress.status_log import read_log
    from rayflow.results.status import Status, read_status

    if job.root and not job.finished:
        try:
            if (found := read_status(job.root, planned=True)).state == "running":
                return found
        except (RayflowError, OSError):  # on the cluster's volume, or in a bucket without credentials here
            pass
    try:
        output = server.logs(job.id)
    except JobError:  # its node is gone
        output = ""
    stages, notes = read_log(output, is_running=not job.finished)
    return Status(
        job.root, "stopped" if job.finished else "running", stages=tuple(stages), notes=tuple(notes)
    )


def _progress(found: Status) -> list[str]:
    width = max((len(each.name) for each in found.stages), default=0)
    lines = [f"  {each.name:<{width}}  {each.state:<10}  {each.describe()}".rstrip() for each in found.stages]
    return [*([f"{found.part}:"] if found.part else []), *lines, *found.notes]


def _time(seconds: float | None) -> str:
    return time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(seconds)) if seconds else "-"
