"""`rayflow notify`: send a test message, check a job from outside, list what was sent."""

from __future__ import annotations

from typing import Annotated, Any

import typer

from rayflow.cli.options import NIGHTLY, AsJson, Overrides, PlaceArgument, json_stdout
from rayflow.errors import ConfigError

Target = Annotated[
    Any,
    PlaceArgument(metavar="CONFIG", help="A job's YAML configuration, or its directory.", show_default=False),
]


def register(app: typer.Typer) -> None:
    """Add `notify` with its commands."""
    group = typer.Typer(
        help="Test notifications, find overdue jobs, list what was sent.", no_args_is_help=True
    )
    for command in (test, check, log):
        group.command()(command)
    app.add_typer(group, name="notify", rich_help_panel=NIGHTLY)


def test(config: Target, set_: Overrides = None, as_json: AsJson = False) -> None:
    """Send a test message to every recipient. Exits with 1 if a delivery fails."""
    from dataclasses import asdict

    from rayflow.notifications.event import Event
    from rayflow.notifications.notifier import send
    from rayflow.workflows.watchdog import watched_job

    with json_stdout(as_json) as emit:
        job = watched_job(config, set_)
        if job.notify is None or not job.notify.channels:
            raise ConfigError(
                f"{config} names no recipient. Add one, such as notify: {{slack: {{url_env: SLACK_WEBHOOK_URL}}}}."
            )
        deliveries = send(job.notify, Event(job.subject, "test", "A test message of `rayflow notify test`."))
        for each in deliveries:
            print(f"notify.{each.channel}: {'delivered' if each.error is None else f'failed: {each.error}'}")
        emit([asdict(each) for each in deliveries])
    if any(each.error for each in deliveries):
        raise typer.Exit(1)


def check(
    config: Target,
    set_: Overrides = None,
    max_age_hours: Annotated[
        float | None,
        typer.Option(
            metavar="HOURS",
            min=0,
            help="The maximum age of a table's last successful refresh. Default: notify.max_age_hours, or 26.",
        ),
    ] = None,
    as_json: AsJson = False,
) -> None:
    """Check whether a job was killed or is running too long, or a table's last successful refresh is too old.

    For cron and monitoring. Recipients get one "overdue" event per finding. Exit codes: 0 nothing found; 5 overdue.
    """
    from rayflow.workflows import watchdog

    with json_stdout(as_json) as emit:
        state, findings = watchdog.check(watchdog.watched_job(config, set_), max_age_hours)
        for event in findings:
            print(f"{event.title}. {event.message}")
        if not findings:
            print(f"OK. {state}")
        emit({"ok": not findings, "state": state, "events": [event.to_json() for event in findings]})
    if findings:
        raise typer.Exit(watchdog.OVERDUE)


def log(
    config: Target,
    set_: Overrides = None,
    last: Annotated[int, typer.Option(metavar="N", min=1, help="The number of latest events to show.")] = 30,
    as_json: AsJson = False,
) -> None:
    """List the events that were sent, and their delivery status."""
    from rayflow.notifications.log import NotificationLog
    from rayflow.workflows.watchdog import watched_job

    with json_stdout(as_json) as emit:
        entries = NotificationLog(watched_job(config, set_).directory).entries(last)
        emit(entries)
    if as_json:
        return
    for entry in entries:
        print(f"{entry['time']}  {entry['title']}")
        for each in entry["deliveries"]:
            print(
                f"  {each['channel']}: {'delivered' if each['error'] is None else 'failed: ' + each['error']}"
            )
    if not entries:
        print("Nothing has been sent yet.")
