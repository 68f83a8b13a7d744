"""What follows every night and operator action: the table's page, its metrics, and a notification."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace

from rayflow.config.interpret import settings_yaml
from rayflow.config.notify import read_notify
from rayflow.config.refresh import RefreshConfig
from rayflow.errors import RayflowError
from rayflow.notifications.announce import announced
from rayflow.notifications.event import Event, Subject
from rayflow.notifications.notifier import send, warn
from rayflow.notifications.options import NotifyOptions
from rayflow.report.page import PAGE, replace_file, strict
from rayflow.workflows.refresh import history, metrics
from rayflow.workflows.refresh.folder import RefreshFolder
from rayflow.workflows.refresh.history import Entry
from rayflow.workflows.refresh.pages.page import write_table_page
from rayflow.workflows.refresh.text import message

_STORED = "notify.yaml"
_EVENTS = {"unchanged": "succeeded", "killed": "failed"}


@dataclass
class Night:
    """The night that this process runs.

    Attributes:
        entry: to be set when it has ended; None if it failed before it had one.
    """

    entry: Entry | None = None


@contextmanager
def announced_night(config: RefreshConfig, day: str, dry_run: bool = False) -> Iterator[Night]:
    """Around a whole night, however it ends."""
    night, folder = Night(), RefreshFolder(config.root)

    def describe(event: Event) -> Event:
        entry = night.entry
        if entry is None:
            return event
        if entry.number:
            publish(folder, config.notify, remember=True)
        own = night_event(folder, config.name, entry)
        if entry.repeated and event.name == "succeeded":
            return replace(own, name="skipped")  # no recipient can ask for it
        if event.name == "succeeded":
            return replace(own, seconds=event.seconds)
        # The exception knows best what kind of end it was.
        text = own.message if entry.reasons else event.message
        return replace(event, message=text, report=own.report, details=own.details)

    with announced(Subject("refresh", config.name, folder.root, day), config.notify, dry_run) as job:
        job.describe = describe
        yield night


def announce(config: RefreshConfig | None, folder: RefreshFolder, entry: Entry) -> None:
    """After an operator action, the start of a night, or the discovery of a killed one. Never raises."""
    options = None if config is None else config.notify
    if config is None:
        with suppress(RayflowError, OSError):
            options = stored_notify(folder)
    if entry.number:
        publish(folder, options, remember=config is not None)
    if entry.status == "killed":
        send(options, night_event(folder, folder.root.name, entry))


def stored_notify(folder: RefreshFolder, overrides: Sequence[str] | None = None) -> NotifyOptions | None:
    """The last night's `notify`, for commands that are given only the table's directory."""
    path = folder.root / _STORED
    return read_notify(path, overrides)[0] if path.exists() else None


def publish(folder: RefreshFolder, options: NotifyOptions | None, remember: bool = False) -> None:
    """Write the table's page and metrics anew. A failure is a warning: the night's result stands.

    With `remember`, the options are stored for `stored_notify`.
    """
    try:
        if remember and (options is not None or (folder.root / _STORED).exists()):
            settings = {"notify": options and options.model_dump(mode="json")}
            replace_file(folder.root / _STORED, settings_yaml(settings))
        entries = history.entries(folder)
        text = metrics.metrics_text(folder, entries)
        replace_file(folder.root / metrics.FILE, text)
        metrics.push(options, folder.root.name, text)
        write_table_page(folder, entries)
    except Exception as error:
        warn(f"The report and the metrics of {folder.root} were not updated: {error}")


def night_event(folder: RefreshFolder, name: str, entry: Entry) -> Event:
    """The event of a night that has ended."""
    what = "held_back" if entry.event == "held_back" else _EVENTS.get(entry.status, entry.status)
    cause = "killed" if entry.status == "killed" else None
    if what in ("promoted", "held_back") and entry.model is not None:
        # A night that holds its table back may have deployed the model of an earlier night.
        cause = "model" if entry.model.status.replace("worse", "held_back") == what else None
    return Event(
        Subject("refresh", name, folder.root, entry.date),
        what,
        message(entry),
        cause,
        entry.exit_code,
        entry.finished and entry.finished - entry.started,
        folder.root / PAGE if entry.number else None,
        strict(entry.to_dict()),
        occurrence=f"{entry.number}@{entry.started}",
    )
