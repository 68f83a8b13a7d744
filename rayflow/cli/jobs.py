"""The commands for jobs on a cluster: submit, jobs, logs, cancel."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import asdict
from datetime import datetime
from typing import TYPE_CHECKING, Annotated, Any

import typer

from rayflow.cli.options import (
    JOBS,
    Address,
    AsJson,
    ClusterEnv,
    Config,
    Date,
    DryRun,
    EntryPoint,
    Env,
    Flag,
    Follow,
    Force,
    JobId,
    Name,
    Overrides,
    PlaceOption,
    Python,
    RetryFailed,
    Shared,
    StopWait,
    Until,
    Wait,
    console,
    json_stdout,
)
from rayflow.core.formatting import percent, reward, verbatim

if TYPE_CHECKING:
    from rayflow.cluster.job_server import Job
    from rayflow.results.run_list import StoredRun
    from rayflow.storage.paths import Place
    from rayflow.submission import Submission, SubmittedJob

Include = Annotated[
    list[str] | None,
    typer.Option(
        metavar="PATH", help="Upload this file, directory or glob pattern with the code. Repeatable."
    ),
]
_EXIT_CODES = {
    3: "held back",
    4: "the budget is used up",
    75: "busy, another process is running the same job",
}


def register(app: typer.Typer) -> None:
    """Add these commands."""
    for command in (submit, jobs, logs, cancel):
        app.command(rich_help_panel=JOBS)(command)


def submit(
    config: Config,
    address: Address = None,
    set_: Overrides = None,
    name: Name = None,
    job: EntryPoint = None,
    include: Include = None,
    pip: Annotated[
        list[str] | None,
        typer.Option(
            metavar="REQUIREMENT",
            help="Install this package, wheel or requirements.txt on the cluster. Repeatable.",
        ),
    ] = None,
    env: Env = None,
    cluster_env: ClusterEnv = None,
    shared: Shared = None,
    force_stage: Force = None,
    retry_failed: RetryFailed = False,
    until: Until = None,
    date: Date = None,
    recompute: Annotated[
        bool, Flag("--recompute", help="Recompute a refresh's date that is already done.")
    ] = False,
    stop_wait: StopWait = 60,
    python: Python = "python",
    wait: Wait = False,
    follow: Follow = False,
    max_resubmits: Annotated[
        int,
        typer.Option(
            min=0,
            metavar="N",
            help="Wait, and resubmit up to N times if a restart of the head node loses the job.",
        ),
    ] = 0,
    dry_run: DryRun = False,
    as_json: AsJson = False,
) -> None:
    """Submit a job to a Ray cluster.

    If the same job is already running there, it is not started again.

    With --wait or --follow, the exit code is the job's: 0 done; 3 held back by a gate; 4 budget exhausted;
    75 busy; 143 cancelled.
    """
    from rayflow.cluster.submit import SubmitOptions
    from rayflow.config.notify import load_errors_announced
    from rayflow.submission import Submission

    options = SubmitOptions(
        job=job,
        include=include or (),
        pip=pip or (),
        env=env or (),
        cluster_env=cluster_env or (),
        shared=shared or (),
        force=force_stage or (),
        retry_failed=retry_failed,
        recompute=recompute,
        until=until,
        date=date,
        stop_wait_s=stop_wait,
        python=python,
    )
    with json_stdout(as_json) as emit:
        with load_errors_announced(
            config, set_, "submit", dry_run
        ):  # no job is there yet to report a failure
            submission = Submission.load(config, set_ or (), name, options)
            if dry_run:
                emit(_show_package(submission, address, quiet=as_json))
                return
            submitted = submission.send(address)
        _say_submitted(submitted)
        waits = wait or follow or max_resubmits > 0
        if waits:
            with _interruptible(submitted.id):
                found = submitted.wait(follow=follow, max_resubmits=max_resubmits)
            _say_ended(found)
        else:
            found = submitted.status()
            typer.echo(f"  follow it  rayflow logs {found.id} -f --address {submitted.address}")
        emit(found.as_dict() | {"is_new": submitted.is_new, "link": submitted.link})
    raise typer.Exit(found.exit_status if waits else 0)


def jobs(
    address: Address = None,
    all_: Annotated[bool, Flag("--all", help="Include jobs that rayflow did not submit.")] = False,
    runs_dir: Annotated[
        Any,
        PlaceOption(
            metavar="DIR",
            help="List the runs in this directory or bucket, with their scores and differing settings.",
        ),
    ] = None,
    as_json: AsJson = False,
) -> None:
    """List the jobs of a cluster, or the runs in a directory, newest first."""
    from rayflow.cluster.job_server import JobServer

    if runs_dir is not None:
        _list_runs(runs_dir, as_json)
        return
    found = [job for job in JobServer(address).jobs() if all_ or job.name]
    if as_json:
        typer.echo(json.dumps([job.as_dict() for job in found], indent=2))
    elif found:
        rows = [(job.id, job.state, _local_time(job.started), _time_taken(job), job.root) for job in found]
        _print_table(("id", "state", "started", "took", "run"), rows)
    else:
        typer.echo(
            "No jobs. A restart of the head node clears this list; "
            "`rayflow jobs --runs-dir DIRECTORY` lists stored runs."
        )


def logs(
    job_id: JobId,
    address: Address = None,
    follow: Annotated[bool, Flag("--follow", "-f", help="Stream the logs until the job ends.")] = False,
    runs_dir: Annotated[
        Any,
        PlaceOption(
            metavar="DIR",
            help="Show the latest log saved in this directory of runs, without contacting a cluster.",
        ),
    ] = None,
) -> None:
    """Show a job's logs."""
    from rayflow.cluster.job_server import JobServer

    if runs_dir is not None:
        if follow:
            raise typer.BadParameter("--follow needs the cluster; remove --runs-dir.")
        _write(_saved_log(runs_dir, job_id))
        return
    server = JobServer(address)
    job = server.job(job_id)
    if not follow:
        _write(server.logs(job.id))
        return
    with _interruptible(job.id):
        job = server.follow(job.id, _write)
    _say_ended(job)
    raise typer.Exit(job.exit_status)


def cancel(job_id: JobId, address: Address = None, as_json: AsJson = False) -> None:
    """Cancel a job. Its finished work is kept, and submitting it again resumes it.

    If you edit your reward or other code before that, on_code_change decides what happens to the stored results.
    """
    from rayflow.cluster.job_server import JobServer

    with json_stdout(as_json) as emit:
        server = JobServer(address)
        job = server.job(job_id)
        if not job.finished:
            typer.echo(f"Cancelling {job.id}.")
            job = server.cancel(job.id)
        typer.echo(f"{job.id} {job.state}")
        emit(job.as_dict())


def _say_submitted(job: SubmittedJob) -> None:
    console.print(f"{'Submitted' if job.is_new else 'Already running:'} [bold]{job.id}[/]", soft_wrap=True)
    typer.echo(f"  run        {job.root}")
    typer.echo(f"  dashboard  {job.link}")
    for path in job.not_sent:
        typer.echo(f"  not sent   {path}")


@contextmanager
def _interruptible(identity: str) -> Iterator[None]:
    try:
        yield
    except KeyboardInterrupt:
        typer.echo(
            f"\nThe job is still running: rayflow logs {identity} -f shows it, rayflow cancel {identity} cancels it."
        )
        raise typer.Exit(130) from None


def _say_ended(job: Job) -> None:
    if job.state != "FAILED":
        typer.echo(f"{job.id} {job.state}")
    elif (
        job.exit_code is None
    ):  # it never ran, so only Ray knows why: a requirement that pip cannot install, say
        typer.echo(f"{job.message.strip()}\n{job.id} {job.state}")
    else:
        meaning = _EXIT_CODES.get(job.exit_code, f"see `rayflow logs {job.id}`")
        typer.echo(f"{job.id} {job.state}, exit code {job.exit_code}: {meaning}")


def _show_package(submission: Submission, address: str | None, quiet: bool) -> dict[str, Any]:
    """Print and return what would be sent; of secrets only the names."""
    from rayflow.cluster.job_server import url_of
    from rayflow.runtime.secrets import SEALED
    from rayflow.submission import warn

    with submission.packed() as (package, request):
        sizes = [path.stat().st_size for path in package.folder.rglob("*") if path.is_file()]
        settings = (package.folder / "config.yaml").read_text(encoding="utf-8")
    warn(package.doubts)
    variables = {name: value for name, value in request.env.items() if name != SEALED}
    rows = [
        ("to", url_of(address)),
        ("id", f"{request.key}-N"),
        ("command", request.entrypoint),
        ("run", request.root),
        ("package", f"{len(sizes)} files, {sum(sizes) / 2**20:.1f} MiB"),
        *(("data", path) for path in package.inputs),
        *(("plug-in", name) for name in package.plugins),
        *(("file", name) for name in package.files),
        *(("pip", line) for line in package.requirements),
        *(("not sent", path) for path in package.elsewhere),
        *(("secret", f"{name}, sealed") for name in request.sealed),
        *(("variable", f"{name}={value}") for name, value in variables.items()),
    ]
    if not quiet:
        typer.echo("".join(f"{key:<9} {value}\n" for key, value in rows) + "\n" + settings)
    return {
        "address": url_of(address),
        "command": request.entrypoint,
        "name": request.name,
        "root": request.root,
        "bytes": sum(sizes),
        "data": package.inputs,
        "plugins": package.plugins,
        "files": package.files,
        "pip": package.requirements,
        "not_sent": package.elsewhere,
        "secrets": request.sealed,
        "variables": variables,
        "warnings": package.doubts,
    }


def _list_runs(runs_dir: Place, as_json: bool) -> None:
    from rayflow.results.run_list import stored_runs

    found = stored_runs(runs_dir)
    if as_json:
        typer.echo(json.dumps([asdict(run) for run in found], indent=2))
    elif found:
        headings = ("name", "command", "state", "verdict", "reward", "win rate", "updated")
        _print_table(headings, map(_run_cells, found))
        _print_differences(found)
    else:
        typer.echo(f"No runs in {runs_dir}.")


def _run_cells(run: StoredRun) -> tuple[str, ...]:
    before, after = run.baseline_reward, run.policy_reward
    rewards = "-" if after is None else f"{reward(before, after)} → {reward(after, before)}"
    return (
        run.name,
        run.command,
        f"{run.state} in {run.stage}" if run.stage else run.state,
        run.verdict or "-",
        f"{rewards} (validation)" if run.scored_on == "validation" else rewards,
        "-" if run.win_rate is None else percent(run.win_rate, 0),
        _local_time(run.updated),
    )


def _print_differences(runs: Sequence[StoredRun]) -> None:
    """A row for each value of a setting, so that the table stays narrow with any number of runs."""
    values: dict[str, dict[str, list[str]]] = {}
    for run in runs:
        for key, value in run.settings.items():
            text = json.dumps(value, ensure_ascii=False)  # escapes line breaks and a terminal's control codes
            text = text[1:-1] if isinstance(value, str) and value else text
            values.setdefault(key, {}).setdefault(text, []).append(run.name)
    rows = [
        ("" if index else key, text, ", ".join(names))
        for key, by_value in values.items()
        for index, (text, names) in enumerate(by_value.items())
    ]
    if rows:
        typer.echo()
        _print_table(("setting that differs", "value", "runs"), rows)


def _saved_log(runs_dir: Place, job_id: str) -> str:
    from rayflow.cluster.job_log import log_dir, saved_logs
    from rayflow.errors import JobError
    from rayflow.storage.paths import as_place

    for name in (job_id, re.sub(r"-[0-9a-f]{12}-\d+$", "", job_id)):
        if found := saved_logs(as_place(log_dir(str(runs_dir), name))):
            typer.echo(f"The newest of {len(found)} saved logs: {found[-1]}", err=True)
            return found[-1].read_bytes().decode(errors="replace")
    raise JobError(
        f"No log of '{job_id}' is saved in {runs_dir}. `rayflow jobs --runs-dir {runs_dir}` lists its runs."
    )


def _print_table(headings: Sequence[str], rows: Iterable[Sequence[str]]) -> None:
    from rich.table import Table

    table = Table(box=None, pad_edge=False)
    for heading in headings:
        table.add_column(heading, overflow="fold")
    for row in rows:
        table.add_row(*map(verbatim, row))
    console.print(table)


def _write(text: str) -> None:
    typer.echo(text, nl=False)


def _local_time(seconds: float | None) -> str:
    """A Unix time on this machine's clock."""
    return datetime.fromtimestamp(seconds).strftime("%Y-%m-%d %H:%M:%S") if seconds else "-"


def _time_taken(job: Job) -> str:
    """How long a job has run."""
    from time import time

    from rayflow.core.formatting import duration

    return duration((job.ended or time()) - job.started) if job.started else "-"
