"""`rayflow notify check`: finds from outside what a job cannot report, because it is dead, hangs or never started."""

from __future__ import annotations

import time
from collections.abc import Sequence
from dataclasses import dataclass, replace

from rayflow.config.load import kind_of_file
from rayflow.config.notify import read_notify
from rayflow.core.formatting import duration
from rayflow.errors import ArtifactError, ConfigError
from rayflow.notifications.event import Event, Subject, iso_time
from rayflow.notifications.log import NotificationLog
from rayflow.notifications.notifier import send
from rayflow.notifications.options import NotifyOptions
from rayflow.results.status import read_status
from rayflow.results.stored_config import begun_configs, no_job
from rayflow.storage.paths import Place
from rayflow.workflows.refresh import history
from rayflow.workflows.refresh.announce import night_event, publish, stored_notify
from rayflow.workflows.refresh.folder import RefreshFolder
from rayflow.workflows.refresh.text import headline, is_success, last_night, moment

OVERDUE = 5
"""The exit code."""
DEFAULT_MAX_AGE_HOURS = 26.0
"""A day, and two hours for a night that takes longer than the one before."""
_OWN_REPORT_S = 60.0
"""A job that is alive reports its runtime limit itself, and gets this long for it."""


@dataclass(frozen=True)
class WatchedJob:
    """A job, as far as monitoring needs to know it."""

    command: str
    directory: Place
    notify: NotifyOptions | None

    @property
    def subject(self) -> Subject:
        """For its events."""
        return Subject(self.command, self.directory.name, self.directory)


def watched_job(path: Place, overrides: Sequence[str] | None) -> WatchedJob:
    """The job of a YAML file or of a directory.

    Raises:
        ArtifactError: the directory is no job's.
        ConfigError: the file, its `notify`, `name` or `runs_dir` cannot be used.
    """
    file: Place | None = path
    directory = None
    if path.is_dir() and RefreshFolder.is_one(path):
        folder = RefreshFolder.open(path)
        return WatchedJob("refresh", folder.root, stored_notify(folder, overrides))
    if path.is_dir():
        file, directory = next(iter(begun_configs(path)), None), path.absolute()
    if file is None:
        raise no_job(path)
    options, named = read_notify(file, overrides)
    if (directory := directory or named) is None:
        raise ConfigError(
            f"{path} has no usable name or runs_dir. `rayflow config {path}` shows what is wrong."
        )
    command = "refresh" if (directory / "refresh.json").exists() else kind_of_file(file).command
    return WatchedJob(command, directory, options)


def check(job: WatchedJob, max_age_hours: float | None = None) -> tuple[str, list[Event]]:
    """Look at a job, and send what its recipients do not know yet.

    Returns:
        Its state in words, and an "overdue" event for each finding.
    """
    options = job.notify or NotifyOptions()
    hours = options.max_age_hours if max_age_hours is None else max_age_hours
    if job.command == "refresh":
        state, findings = _check_table(job, options, DEFAULT_MAX_AGE_HOURS if hours is None else hours)
    else:
        state, findings = _check_run(job, options, hours)
    for event in findings:
        if not _was_reported_by_the_job(job, event):
            send(job.notify, event)
    return state, findings


def _check_table(job: WatchedJob, options: NotifyOptions, hours: float) -> tuple[str, list[Event]]:
    folder = RefreshFolder(job.directory)
    entries = history.entries(folder)
    night = last_night(entries)
    if night is None:
        state = f"No refresh has run in {job.directory}."
        return state, [Event(job.subject, "overdue", state, "no_night", occurrence="no night")]
    success = max((each.finished or 0 for each in entries if is_success(each)), default=None)
    state = f"{headline(night)} Last successful refresh: {moment(success) if success else 'none yet'}."
    if night.status == "killed":
        publish(folder, job.notify)  # the page still says that it is running
        return state, [replace(night_event(folder, job.directory.name, night), name="overdue")]
    if night.status == "running" and options.max_runtime_minutes is not None:
        return state, _too_long(replace(job.subject, date=night.date), night.started, options)
    since = success or entries[0].started
    if (age := time.time() - since) <= 3600 * hours:
        return state, []
    cause = "no_night" if night.started <= since and success else "no_success"
    text = f"No successful refresh for {duration(age)}; the limit is {hours:g} h. {state}"
    return state, [Event(job.subject, "overdue", text, cause, occurrence=f"no success since {since}")]


def _check_run(job: WatchedJob, options: NotifyOptions, hours: float | None) -> tuple[str, list[Event]]:
    try:
        status = read_status(job.directory)
    except ArtifactError:
        if job.directory.exists():
            raise
        state = f"The job has not started: {job.directory} does not exist."
        return state, [Event(job.subject, "overdue", state, "no_run", occurrence="no run")]
    seen = status.updated or status.started or 0.0
    state = f"The job {'was' if status.state == 'killed' else 'is'} {status.state}" + (
        f" in the stage {status.stage}" if status.stage else ""
    )
    state += f"; it was last seen at {moment(seen)}."
    if status.state == "killed":
        text = f"{state} Finished work is kept; run the same command to resume."
        return state, [Event(job.subject, "overdue", text, "killed", occurrence=f"killed {status.started}")]
    if status.state == "running":
        return state, _too_long(job.subject, status.started or seen, options)
    if hours is not None and time.time() - seen > 3600 * hours:
        text = f"It has not run for more than {hours:g} h. {state}"
        return state, [Event(job.subject, "overdue", text, "no_run", occurrence=f"no run since {seen}")]
    return state, []


def _too_long(subject: Subject, started: float, options: NotifyOptions) -> list[Event]:
    seconds = time.time() - started
    if options.max_runtime_minutes is None or seconds <= 60 * options.max_runtime_minutes + _OWN_REPORT_S:
        return []
    text = f"Still running after {duration(seconds)} (notify.max_runtime_minutes). It was not stopped."
    return [Event(subject, "overdue", text, "runtime", seconds=seconds, occurrence=f"runtime {started}")]


def _was_reported_by_the_job(job: WatchedJob, event: Event) -> bool:
    if event.cause != "runtime":
        return False
    started = iso_time(event.time - (event.seconds or 0))
    return any(
        entry["cause"] == "runtime"
        and entry["id"] != event.id
        and entry["time"] >= started
        and all(each["error"] is None for each in entry["deliveries"])
        for entry in NotificationLog(job.directory).entries(20)
    )
