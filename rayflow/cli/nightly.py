"""The panel "Nightly": `schedule`, which starts a job at set times, and the commands of `cli.refresh`."""

from __future__ import annotations

import contextlib
import json
import shlex
import sys
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Literal

import typer
from rich.console import Console

from rayflow.cli import refresh
from rayflow.cli.options import NIGHTLY, Address, AsJson, Config, Flag, Overrides, console, json_stdout
from rayflow.errors import ConfigError, RayflowError
from rayflow.redaction import hide
from rayflow.schedule.ledger import Command, Missed

if TYPE_CHECKING:
    from rayflow.cluster.sizing import ClusterOptions
    from rayflow.schedule.ledger import Ledger, Schedule


schedule = typer.Typer(no_args_is_help=True, help="Run jobs on a cron schedule, without Kubernetes.")

Name = Annotated[str, typer.Argument(help="The schedule's name.", show_default=False)]
State = Annotated[
    Path | None,
    typer.Option(
        "--state",
        envvar="RAYFLOW_SCHEDULE_STATE",
        metavar="DIR",
        help="The scheduler's state directory, on a local disk. Default: ~/.local/state/rayflow/schedule (XDG).",
        show_default=False,
    ),
]
At = Annotated[
    int | None,
    typer.Option(
        "--at",
        min=0,
        max=2**36,
        metavar="TIMESTAMP",
        help="The current time, in seconds since 1970. Default: now.",
    ),
]
_ADD = "rayflow schedule add NAME CONFIG --cron '0 2 * * *'"


def register(app: typer.Typer) -> None:
    """Add these commands."""
    app.add_typer(schedule, name="schedule", rich_help_panel=NIGHTLY)
    refresh.register(app)


def _open(state: Path | None) -> Ledger:
    from rayflow.schedule.ledger import Ledger, state_folder

    return Ledger(state or state_folder())


@schedule.command()
def add(
    name: Name,
    config: Config,
    cron: Annotated[
        str,
        typer.Option(
            metavar="CRON", help="A cron expression: minute, hour, day, month, weekday.", show_default=False
        ),
    ],
    timezone: Annotated[
        str, typer.Option(metavar="ZONE", help="The time zone, such as Europe/Berlin.")
    ] = "UTC",
    missed: Annotated[
        Missed,
        typer.Option(
            metavar="POLICY", help="What to do about missed times: run-once (the latest), run-all or skip."
        ),
    ] = "run-once",
    command: Annotated[
        Literal["refresh", "run", "submit"],
        typer.Option(
            metavar="COMMAND",
            help="refresh, which gets the scheduled date; run; or submit, which runs any job on a Ray cluster.",
        ),
    ] = "refresh",
    address: Address = None,
    submit_options: Annotated[
        str,
        typer.Option(
            metavar="TEXT", help="More options for submit, such as '--env HF_TOKEN'.", show_default=False
        ),
    ] = "",
    program: Annotated[
        Path | None,
        typer.Option(
            metavar="FILE", help="An executable to call instead of rayflow, with the same arguments."
        ),
    ] = None,
    keep: Annotated[
        int,
        typer.Option(min=1, metavar="N", help="The number of finished runs whose record and log are kept."),
    ] = 100,
    replace: Annotated[bool, Flag("--replace", help="Replace an existing schedule of this name.")] = False,
    state: State = None,
) -> None:
    """Add a schedule. `rayflow schedule serve` runs it in the current directory, from the next scheduled time on."""
    from rayflow.schedule import commands
    from rayflow.schedule.commands import POLICIES, described, minute

    job, submit = _submitted(command, config, address, submit_options)
    made = commands.new_schedule(
        *(name, config, cron, timezone, job), missed=missed, keep=keep, program=program, submit=submit
    )
    with _open(state) as ledger:
        hint = commands.add(ledger, made, replace)
        shown = described(ledger, ledger.schedule(name), datetime.now(UTC))
        console.print(f"{name}: next {minute(shown['next']) or 'never: paused'}; {POLICIES[made.missed]}.")
        if hint:
            console.print(hint, soft_wrap=True)
        _warn_unserved(ledger)


def _submitted(
    command: Literal["refresh", "run", "submit"], config: Path, address: str | None, more: str
) -> tuple[Command, tuple[str, ...] | None]:
    """The job's own command, and the options of `rayflow submit` if it is to be submitted.

    Raises:
        ConfigError: `rayflow submit` would refuse the options tonight, or they hold a secret.
    """
    from rayflow.cli.jobs import submit
    from rayflow.config.load import kind_of_file

    if command != "submit":
        if address or more:
            raise ConfigError("--address and --submit-options go with --command submit.")
        return command, None
    parser = typer.Typer(add_completion=False)
    parser.command()(submit)
    try:
        options = (*(("--address", address) if address else ()), *shlex.split(more))
        typer.main.get_command(parser).make_context("submit", [str(config), *options])
    except Exception as error:  # the parser's own errors are not public in every version of Typer
        raise ConfigError(f"--submit-options cannot be used: {error}") from None
    if any(hide(each) != each for each in options):
        raise ConfigError(
            "The options contain a secret, and a schedule is stored. Name its variable with --env."
        )
    return "refresh" if kind_of_file(config).command == "refresh" else "run", options


@schedule.command(name="list")
def list_(state: State = None, as_json: AsJson = False) -> None:
    """List the schedules: next and last time, state, last result, and the policy for missed times."""
    from rayflow.schedule.commands import described, lines_of

    with _open(state) as ledger:
        rows = [described(ledger, one, datetime.now(UTC)) for one in ledger.schedules()]
        if as_json:
            print(json.dumps(rows, indent=2))
        elif not rows:
            print(f"No schedules yet: {_ADD}")
        else:
            print("\n\n".join("\n".join(lines_of(row)) for row in rows))
            _warn_unserved(ledger)


@schedule.command()
def history(name: Name, state: State = None, as_json: AsJson = False) -> None:
    """Show a schedule's runs, and its missed times with the reason."""
    from rich.table import Table

    from rayflow.schedule import commands

    with _open(state) as ledger:
        entries = commands.history(ledger, ledger.schedule(name))
    if as_json:
        print(json.dumps(entries, indent=2))
        return
    if not entries:
        print(f"{name} has not run yet, and no time was missed: rayflow schedule list shows its next one.")
        return
    table = Table("time", "date", "result", "log or reason", box=None)
    for entry in entries:
        table.add_row(*commands.columns(entry))
    # Whole, also in a pipe: a path that is cut is no use.
    Console(highlight=False, width=1000).print(table)


@schedule.command()
def remove(name: Name, state: State = None) -> None:
    """Remove a schedule, its history and its logs. The outputs of its jobs are kept."""
    from rayflow.schedule import commands

    with _open(state) as ledger:
        commands.remove(ledger, name)
    print(f"{name}: removed, with its history and logs. The outputs of its jobs are kept.")


@schedule.command()
def pause(name: Name, state: State = None) -> None:
    """Pause a schedule. A running job continues."""
    from rayflow.schedule import commands

    with _open(state) as ledger:
        commands.pause(ledger, name)
    print(f"{name}: paused; a running job continues. To resume it: rayflow schedule resume {name}")


@schedule.command()
def resume(name: Name, state: State = None) -> None:
    """Resume a paused schedule. Times that passed during the pause are skipped."""
    from rayflow.schedule import commands
    from rayflow.schedule.commands import described, minute, note_described

    with _open(state) as ledger:
        now = datetime.now(UTC)
        note = commands.resume(ledger, name, now)
        one = ledger.schedule(name)
        if note:
            console.print(f"{note.count} times were skipped: {note_described(one, note)['text']}.")
        console.print(f"{name}: next {minute(described(ledger, one, now)['next'])}.")


@schedule.command()
def run_now(
    name: Name,
    date: Annotated[
        str | None,
        typer.Option(
            metavar="DATE", help="The date for the job. Default: today in the schedule's time zone."
        ),
    ] = None,
    state: State = None,
    as_json: AsJson = False,
) -> None:
    """Run a schedule's job now, and wait.

    The exit code is the job's, or 75 if it is already running.
    """
    from rayflow.schedule import commands
    from rayflow.schedule.ledger import BUSY

    with json_stdout(as_json) as emit, _open(state) as ledger:
        run = commands.run_now(ledger, name, date, sys.stdout.buffer, lambda line: print(line, flush=True))
        emit(commands.run_described(ledger.schedule(name), run))
    if run.state != "done":
        print(f"{run.result}; `rayflow schedule serve`, or run-now again, resumes it.", file=sys.stderr)
        raise typer.Exit(BUSY if run.exit_code == BUSY else 130)
    raise typer.Exit(run.exit_code or 0)


@schedule.command()
def day(
    cron: Annotated[
        str,
        typer.Argument(metavar="CRON", help="A cron expression, such as '0 2 * * *'.", show_default=False),
    ],
    timezone: Annotated[
        str, typer.Option(metavar="ZONE", help="The time zone, such as Europe/Berlin.")
    ] = "UTC",
    until: At = None,
) -> None:
    """Print the date on which a cron expression was last due. Exported schedules use this."""
    from rayflow.schedule.times import Times

    now = datetime.now(UTC) if until is None else datetime.fromtimestamp(until, UTC)
    print(Times(cron, timezone).latest_day(now))


@schedule.command()
def catch_up(
    config: Config,
    cron: Annotated[
        str, typer.Option(metavar="CRON", help="A cron expression, such as '0 2 * * *'.", show_default=False)
    ],
    timezone: Annotated[
        str, typer.Option(metavar="ZONE", help="The time zone, such as Europe/Berlin.")
    ] = "UTC",
    until: At = None,
    set_: Overrides = None,
) -> None:
    """Run a refresh for every scheduled date since the table's last refresh.

    Schedules exported with `--missed run-all` use this. A date that fails or is held back does not stop later dates.

    Exit codes: 1 if a date failed, otherwise 3 if a date was held back. A busy table (75) or an exhausted budget (4)
    stops the command immediately.
    """
    from rayflow.config.notify import read_notify
    from rayflow.schedule.commands import refresh_days
    from rayflow.schedule.times import Times
    from rayflow.workflows.refresh.folder import RefreshFolder
    from rayflow.workflows.refresh.missed_days import days_to_run

    times, now = (
        Times(cron, timezone),
        datetime.now(UTC) if until is None else datetime.fromtimestamp(until, UTC),
    )
    days = [times.latest_day(now)]
    with contextlib.suppress(RayflowError):  # the refresh meets the same error, and notifies of it
        if (directory := read_notify(config, set_)[1]) is not None:
            days = days_to_run(RefreshFolder(directory), times, now)
    print(f"Days to refresh: {', '.join(days)}", flush=True)
    raise typer.Exit(refresh_days(config, days, set_ or []))


@schedule.command()
def serve(state: State = None) -> None:
    """Run the scheduler in the foreground, until SIGTERM or Ctrl-C.

    Keep one instance running, for example under systemd.
    """
    from rayflow.runtime.threads import every
    from rayflow.schedule.overdue import LOOK_EVERY_S, OverdueWatch
    from rayflow.schedule.server import Clock, Server

    clock = Clock()
    with _open(state) as ledger, ledger.serving():
        clock.listen()
        _say(f"serving {len(ledger.schedules())} schedules of {ledger.path}")
        with every(LOOK_EVERY_S, OverdueWatch(ledger.folder, clock.now, _say).look, "overdue"):
            Server(ledger, clock, _say).serve()


@schedule.command()
def export(
    name: Name,
    format: Annotated[
        str,
        typer.Option(
            metavar="FORMAT",
            help="cronjob, raycronjob, crontab, systemd or airflow.",
            show_default=False,
        ),
    ],
    output: Annotated[
        Path | None, typer.Option(metavar="DIR", help="The output directory. Default: print the files.")
    ] = None,
    set_: Annotated[
        list[str] | None,
        typer.Option(
            "--set", metavar="KEY=VALUE", help="A cluster setting, for cronjob and raycronjob. Repeatable."
        ),
    ] = None,
    on_worker: Annotated[
        bool,
        Flag("--on-worker", help="For airflow: run the job on the Airflow worker instead of submitting it."),
    ] = False,
    state: State = None,
) -> None:
    """Export a schedule to Kubernetes, cron, systemd or Airflow.

    Afterwards, `remove` or `pause` the schedule here, so that it does not run twice.
    """
    from rayflow.cli.cluster import warn_of_pods
    from rayflow.schedule.exports import KUBERNETES

    with _open(state) as ledger:
        found = ledger.schedule(name)
    files = exported_files(found, format, set_ or [], on_worker)
    if format in KUBERNETES:
        warn_of_pods(cluster_of_schedule(found, set_ or []), found.folder)
    for file, text in files.items():
        if output is None:
            print(f"# {file}\n{text}" if len(files) > 1 else text, end="")
            continue
        output.mkdir(parents=True, exist_ok=True)
        (output / file).write_text(text, encoding="utf-8")
        console.print(str(output / file), soft_wrap=True)


def _warn_unserved(ledger: Ledger) -> None:
    if not ledger.is_served():
        console.print("No job will start: `rayflow schedule serve` is not running for this state directory.")


def _say(line: str) -> None:
    with contextlib.suppress(OSError):  # whoever read this may be gone: no reason to stop serving
        print(f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ} {line}", flush=True)


def exported_files(
    schedule: Schedule, format: str, settings: list[str], on_worker: bool = False
) -> dict[str, str]:
    """The files by name of a schedule for those who keep it instead of `rayflow schedule serve`.

    Args:
        schedule: to be exported.
        format: cronjob, raycronjob, crontab, systemd or airflow.
        settings: "a=value" of the cluster, for the first two; see `rayflow cluster render`.
        on_worker: for airflow; see `airflow_dag`.

    Raises:
        ConfigError: an unknown format, the cron expression says what the format cannot, or a setting does not fit.
    """
    from rayflow.schedule.exports import KUBERNETES, airflow_dag, check_format, crontab, systemd_units

    check_format(format)
    if format in KUBERNETES:
        from rayflow.cluster.kubernetes import scheduled_manifest

        return scheduled_manifest(schedule, format, cluster_of_schedule(schedule, settings))
    if format == "airflow":
        return airflow_dag(schedule, on_worker)
    return {"crontab": crontab, "systemd": systemd_units}[format](schedule)


def cluster_of_schedule(schedule: Schedule, settings: list[str]) -> ClusterOptions:
    """The cluster's, with the schedule's times and configuration; paths in the project are the image's, too."""
    from rayflow.cluster.sizing import ClusterOptions
    from rayflow.config.load import load_options
    from rayflow.schedule.times import portable

    inside = schedule.config.is_relative_to(schedule.folder)
    config = schedule.config.relative_to(schedule.folder) if inside else schedule.config
    data: dict[str, object] = {"config": str(config), "refresh_config": str(config)}
    data |= {"schedule": portable(schedule.cron), "time_zone": schedule.timezone}
    data |= {"catch_up": True} if schedule.missed == "run-all" else {}
    return load_options(data, settings, ClusterOptions, "The cluster")
