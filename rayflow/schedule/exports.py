"""A schedule for those who keep it instead of `rayflow schedule serve`: cron, systemd or Airflow.

All of them start the same idempotent command. At clock changes each follows its own rules, which the files
name. The manifests for Kubernetes are made in `rayflow.cluster.kubernetes`.

`--missed run-all` becomes `catchup=True` in Airflow, and elsewhere `rayflow schedule catch-up`, which refreshes every
scheduled day since the last completed refresh. A schedule with `--program` keeps its own command.
"""

from __future__ import annotations

import shlex
import sys
from collections.abc import Sequence
from dataclasses import replace
from datetime import UTC
from difflib import get_close_matches

from rayflow.errors import ConfigError
from rayflow.schedule.ledger import Schedule
from rayflow.schedule.times import field_sets, portable

KUBERNETES = ("cronjob", "raycronjob")
FORMATS = (*KUBERNETES, "crontab", "systemd", "airflow")

_WEEKDAYS = ("Sun", "Mon", "Tue", "Wed", "Thu", "Fri", "Sat")

_TEMPLATE = '''\
"""Schedule {name} of rayflow.

{where}
A refresh is idempotent: it exits 0 when the day is done. A run that was held back (3), used up its budget (4) or
found another refresh running (75) is shown as skipped and not retried.
{missed}
"""

from __future__ import annotations

import pendulum
from airflow.timetables.trigger import CronTriggerTimetable

try:
    from airflow.providers.standard.operators.bash import BashOperator
    from airflow.sdk import DAG
except ImportError:  # Airflow 2
    from airflow import DAG
    from airflow.operators.bash import BashOperator

with DAG(
    dag_id={name!r},
    schedule=CronTriggerTimetable({cron!r}, timezone={timezone!r}),
    start_date=pendulum.datetime({start}, tz={timezone!r}),
    catchup={catchup},
    max_active_runs=1,
    is_paused_upon_creation={paused},
    tags=["rayflow"],
):
    BashOperator(
        task_id={command!r},
        bash_command={line!r},
        cwd={folder!r},
        append_env=True,
        skip_on_exit_code=[3, 4, 75],
        retries=2,
        retry_delay=pendulum.duration(minutes=10),
    )
'''
_SUBMITS = """\
It submits the job to a Ray cluster and waits. The worker needs `rayflow` on its PATH, the project in the task's `cwd`,
RAY_API_SERVER_ADDRESS (unless the command has --address) and the cluster's RAY_AUTH_TOKEN. If the address is plain
HTTP on a network that you trust, name its host in RAYFLOW_TRUSTED_HOSTS."""
_MISSED = {
    "run-once": "Only the latest missed time is run (catchup=False).",
    "run-all": "Every missed time is run, oldest first (catchup=True).",
    "skip": "Airflow runs the latest missed time (catchup=False); it cannot skip it.",
}


def check_format(format: str) -> None:
    """Refuse a format that nobody reads."""
    if format not in FORMATS:
        near = "crontab" if format == "cron" else next(iter(get_close_matches(format, FORMATS, n=1)), None)
        hint = f"Did you mean {near}?" if near else f"Known: {', '.join(FORMATS)}."
        raise ConfigError(f"Unknown format '{format}'. {hint}")


def crontab(schedule: Schedule) -> dict[str, str]:
    """The file, for `crontab FILE` or to be added with `crontab -e`."""
    # In a crontab an unescaped % ends the command.
    line = f"cd {shlex.quote(str(schedule.folder))} && {command_line(schedule)}".replace("%", r"\%")
    made_up = ", and backfilled by the next run" if schedule.missed == "run-all" else ""
    text = f"""\
# Schedule '{schedule.name}' of rayflow.
# CRON_TZ is read by cronie (Fedora, RHEL, Arch, SUSE). Debian's and Ubuntu's cron ignores it and uses the
# machine's zone: set that to {schedule.timezone}, or export for systemd. CRON_TZ applies to all lines below it.
# A time that passes while the machine is off is skipped by cron{made_up}.
# No flock is needed: the command takes its own lock, and exits with 75 while another run holds it.
CRON_TZ={schedule.timezone}
{portable(schedule.cron)} {line}
"""
    return {f"{schedule.name}.crontab": text}


def systemd_units(schedule: Schedule) -> dict[str, str]:
    """The two units, for /etc/systemd/system, or ~/.config/systemd/user with `systemctl --user`."""
    elapses = "\n".join(f"OnCalendar={text} {schedule.timezone}" for text in calendar(schedule))
    shell = command_line(schedule).replace("\\", "\\\\").replace("'", "\\'")
    line = shell.replace("%", "%%").replace("$", "$$")  # systemd's own signs, the way it escapes them
    folder = str(schedule.folder).replace("%", "%%")
    timer = f"""\
[Unit]
Description=Times of rayflow's schedule '{schedule.name}'

[Timer]
{elapses}
Persistent={"false" if schedule.missed == "skip" else "true"}
AccuracySec=1s

[Install]
WantedBy=timers.target
"""
    service = f"""\
[Unit]
Description=rayflow's schedule '{schedule.name}'
# Secrets, such as HF_TOKEN, by `systemctl edit {schedule.name}.service`: EnvironmentFile=/path, mode 0600.

[Service]
Type=oneshot
WorkingDirectory={folder}
ExecStart=/bin/sh -c 'exec {line}'
# 75: another run holds the lock, which is not a failure.
SuccessExitStatus=75
# Send SIGTERM only to the command, which stops its own processes. Finished work is kept.
KillMode=mixed
TimeoutStopSec=5min
"""
    return {f"{schedule.name}.service": service, f"{schedule.name}.timer": timer}


def calendar(schedule: Schedule) -> list[str]:
    """The times as systemd writes them. Days of the month "or" of the week become two lines."""
    (_, _, day, _, weekday), (minutes, hours, days, months, weekdays) = field_sets(schedule.cron)
    clock = f"{_places(hours, 24, 0)}:{_places(minutes, 60, 0)}:00"
    month, dates = _places(months, 12, 1), _places(days, 31, 1)
    names = "" if len(weekdays) == 7 else ",".join(_WEEKDAYS[d] for d in weekdays) + " "
    if day.startswith("*") or weekday.startswith("*"):
        return [f"{names}*-{month}-{dates} {clock}"]
    return [f"*-{month}-{dates} {clock}", f"{names}*-{month}-* {clock}"]


def _places(values: list[int], size: int, low: int) -> str:
    return "*" if values == list(range(low, low + size)) else ",".join(f"{v:02d}" for v in values)


def airflow_dag(schedule: Schedule, on_worker: bool = False) -> dict[str, str]:
    """The file, for Airflow's folder of DAGs.

    Args:
        schedule: to be exported. One with a program of its own keeps its command.
        on_worker: run the job on the Airflow worker, with this machine's Python, and not on a Ray cluster.
    """
    where, program, folder = "It runs on the Airflow worker.", None, schedule.folder
    if on_worker:
        schedule = replace(schedule, submit=None)
    elif schedule.program is None:
        inside = schedule.config.is_relative_to(folder)
        config = schedule.config.relative_to(folder) if inside else schedule.config
        schedule, program = replace(schedule, config=config, submit=schedule.submit or ()), ["rayflow"]
    if schedule.submit is not None:
        where = _SUBMITS
    # The time of the run, not of its start: a late run is still for its own day. `run_after` is Airflow 3's.
    time = "(dag_run.run_after if dag_run.run_after is defined else data_interval_end)"
    day = f"\"$(TZ={schedule.timezone} date -d '{{{{ {time}.isoformat() }}}}' +%Y-%m-%d)\""
    start = schedule.cursor.astimezone(UTC)
    text = _TEMPLATE.format(
        name=schedule.name,
        where=where,
        missed=_MISSED[schedule.missed],
        catchup=schedule.missed == "run-all",
        cron=portable(schedule.cron),
        timezone=schedule.timezone,
        start=f"{start.year}, {start.month}, {start.day}",
        paused=schedule.paused,
        command=schedule.command,
        # A line that ends in .sh would be taken for a template's file name.
        line=command_line(schedule, day, program) + " ",
        folder=str(schedule.folder),
    )
    return {f"{schedule.name.replace('-', '_')}.py": text}


def command_line(schedule: Schedule, day: str | None = None, program: Sequence[str] | None = None) -> str:
    """The command line.

    Args:
        schedule: whose command it is.
        day: a word that becomes the day, which only a refresh takes; None: that of the schedule's latest time.
        program: in the place of this Python's rayflow.

    Raises:
        ConfigError: missed days are to be told from a table that is on a cluster.
    """
    own = [sys.executable, "-m", "rayflow"]
    program = [str(schedule.program)] if schedule.program else program or own
    if day is None and schedule.missed == "run-all":
        if schedule.submit is not None:
            raise ConfigError(
                f"The schedule '{schedule.name}' submits every missed day, and cron and systemd keep no record of "
                "those. Export it for airflow or cronjob, or keep it under `rayflow schedule serve`."
            )
        return catch_up_line(str(schedule.config), schedule.cron, schedule.timezone, program)
    line = shlex.join([*program, *schedule.arguments(None)])
    day = day or scheduled_day(schedule.cron, schedule.timezone, own)
    return f"{line} --date {day}" if schedule.command == "refresh" else line


def catch_up_line(
    config: str, cron: str, time_zone: str, program: Sequence[str] = ("rayflow",), at: str | None = None
) -> str:
    """A line of shell that refreshes every missed day and then the latest; `at` as in `scheduled_day`."""
    until = [] if at is None else ["--at", at]
    return shlex.join(
        [*program, "schedule", "catch-up", config, "--cron", cron, "--timezone", time_zone, *until]
    )


def scheduled_day(
    cron: str, time_zone: str, program: Sequence[str] = ("rayflow",), at: str | None = None
) -> str:
    """A shell's word for the day of a schedule's latest time, as the clocks of its zone show it.

    Not the day of the start: what starts late is for the day that it was planned for. With `at`, the time up to
    which is looked, it is also the same word whenever the shell comes to it.
    """
    until = [] if at is None else ["--at", at]
    return f'"$({shlex.join([*program, "schedule", "day", cron, "--timezone", time_zone, *until])})"'
