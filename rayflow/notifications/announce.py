"""Turns the end of a job, however it ends, into exactly one event."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, replace

from rayflow.core.events import inform
from rayflow.core.formatting import duration
from rayflow.errors import BudgetError, BusyError, RayflowError
from rayflow.notifications.event import Event, Subject
from rayflow.notifications.notifier import problems, send, warn
from rayflow.notifications.options import NotifyOptions
from rayflow.runtime.signals import TERMINATED, exit_code, stoppable

_inside_a_job: ContextVar[bool] = ContextVar("inside_a_job", default=False)
_collectors: ContextVar[tuple[list[Event], ...]] = ContextVar("collectors", default=())


@dataclass
class Announcement:
    """The job's say in its event.

    Attributes:
        describe: completes or replaces the event, which is "succeeded" or the exception's. Called after the job.
    """

    describe: Callable[[Event], Event] | None = None


@contextmanager
def announced(
    subject: Subject, options: NotifyOptions | None, dry_run: bool = False
) -> Iterator[Announcement]:
    """Around a whole job. A job inside another one, such as a night's training, is silent; so is a dry run."""
    announcement = Announcement()
    if _inside_a_job.get():
        yield announcement
        return
    if options is not None:
        _introduce(options, dry_run)
    started, wanted = time.monotonic(), None if dry_run else options
    event = Event(subject, "succeeded", "Finished.", exit_code=0)
    if dry_run:
        event = Event(subject, "checked", "The dry run found no error.", exit_code=0)
    token = _inside_a_job.set(True)
    try:
        with ExitStack() as stack:
            if wanted is not None:
                stack.enter_context(
                    stoppable()
                )  # also during the checks, where SIGTERM would end it silently
                stack.enter_context(_runtime_limit(subject, wanted))
            yield announcement
    except BaseException as error:
        event = event_of(subject, error)
        raise
    finally:
        _inside_a_job.reset(token)
        event = replace(event, seconds=time.monotonic() - started, time=time.time())
        try:
            if announcement.describe is not None and not dry_run:
                event = announcement.describe(event)
        except Exception as error:
            warn(f"The job's outcome could not be summarized: {error}")
        publish(wanted, event)


def publish(options: NotifyOptions | None, event: Event) -> None:
    """Hand a job's last event to the collectors, and send it."""
    for events in _collectors.get():
        events.append(event)
    send(options, event)


@contextmanager
def collected_events() -> Iterator[list[Event]]:
    """The last events of the jobs that end during the block."""
    events: list[Event] = []
    token = _collectors.set((*_collectors.get(), events))
    try:
        yield events
    finally:
        _collectors.reset(token)


def event_of(subject: Subject, error: BaseException) -> Event:
    """The event of a job that ended with an exception."""
    if isinstance(error, KeyboardInterrupt):
        code = exit_code(error)
        cause, what = ("sigterm", "SIGTERM") if code == TERMINATED else ("interrupt", "Ctrl-C")
        message = f"Stopped by {what}. Finished work is kept; run the same command to resume."
        return Event(subject, "stopped", message, cause, code)
    if isinstance(error, BudgetError):
        return Event(subject, "stopped", str(error), "budget", error.exit_code)
    if isinstance(error, RayflowError):
        name = "busy" if isinstance(error, BusyError) else "failed"
        return Event(subject, name, str(error), exit_code=error.exit_code)
    code = error.code if isinstance(error, SystemExit) and isinstance(error.code, int) else 1
    return Event(subject, "failed", f"{type(error).__name__}: {error}", exit_code=code)


def _introduce(options: NotifyOptions, dry_run: bool) -> None:
    if dry_run:
        for key, channel in options.channels.items():
            inform(f"notify.{key} gets: {', '.join(channel.events)}.")
    for problem in problems(options):
        warn(problem)


@contextmanager
def _runtime_limit(subject: Subject, options: NotifyOptions) -> Iterator[None]:
    if options.max_runtime_minutes is None:
        yield
        return
    seconds = 60 * options.max_runtime_minutes

    def overdue() -> None:
        message = f"Still running after {duration(seconds)} (notify.max_runtime_minutes). It was not stopped."
        warn(message)
        send(options, Event(subject, "overdue", message, "runtime", seconds=seconds))

    timer = threading.Timer(seconds, overdue)
    timer.daemon = True
    timer.start()
    try:
        yield
    finally:
        timer.cancel()
        timer.join()  # "overdue" must not arrive after the job's last event
