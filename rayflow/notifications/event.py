"""An event: what happened to which job. Its JSON is the webhook's body, the command's input and `--json`."""

from __future__ import annotations

import hashlib
import secrets
import socket
import time
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any

from rayflow.redaction import hide
from rayflow.storage.paths import Place

MAX_MESSAGE = 8000
"""Characters. An error may quote a row of any length."""


@dataclass(frozen=True)
class Subject:
    """The job that an event is about.

    Attributes:
        command: of `rayflow`, such as "run" or "refresh".
        name: the job's; None if its configuration could not be read.
        directory: the job's, which need not exist; None likewise.
        date: the day of a refresh, ISO.
    """

    command: str
    name: str | None
    directory: Place | None
    date: str | None = None


@dataclass(frozen=True)
class Event:
    """One event.

    Attributes:
        subject: the job.
        name: one of `options.EventName`, or "test". Never sent are "checked", of a dry run, and "skipped", of a
            day that was done before.
        message: the result or the error, as plain text.
        cause: a word that tells kinds of one event apart, such as "budget" or "sigterm" for "stopped".
        exit_code: of the command; None while it runs, and where it is not known.
        seconds: for how long the job had run.
        report: the job's page.
        details: the job's numbers, as JSON values.
        occurrence: equal for two reports of the same fact, of which a recipient gets only the first.
        time: Unix time.
    """

    subject: Subject
    name: str
    message: str
    cause: str | None = None
    exit_code: int | None = None
    seconds: float | None = None
    report: Place | None = None
    details: Mapping[str, Any] = field(default_factory=dict)
    occurrence: str = field(default_factory=lambda: secrets.token_hex(8))
    time: float = field(default_factory=time.time)

    @property
    def id(self) -> str:
        """Lets a receiver drop a repeated request."""
        parts = (self.subject.command, self.subject.name, self.occurrence)
        return hashlib.sha256(ascii(parts).encode()).hexdigest()[:16]

    @property
    def title(self) -> str:
        """Such as "refresh nightly 2026-11-20: held back"."""
        job = " ".join(filter(None, (self.subject.command, self.subject.name, self.subject.date)))
        return f"{job}: {self.name.replace('_', ' ')}" + (f" ({self.cause})" if self.cause else "")

    def to_json(self) -> dict[str, Any]:
        """Without secrets, and with only text that UTF-8 can encode."""
        subject = self.subject
        payload = {
            "id": self.id,
            "event": self.name,
            "cause": self.cause,
            "command": subject.command,
            "name": subject.name,
            "date": subject.date,
            "title": self.title,
            "message": self.message,
            "exit_code": self.exit_code,
            "time": iso_time(self.time),
            "seconds": None if self.seconds is None else round(self.seconds, 1),
            "host": socket.gethostname(),
            "directory": None if subject.directory is None else str(subject.directory),
            "report": None if self.report is None else str(self.report),
            "details": dict(self.details),
        }
        return {key: _sanitized(value) for key, value in payload.items()}


def iso_time(seconds: float) -> str:
    """A Unix time in UTC, to the second."""
    return f"{datetime.fromtimestamp(seconds, UTC):%Y-%m-%dT%H:%M:%SZ}"


def _sanitized(value: Any) -> Any:
    if isinstance(value, Mapping):
        return {key: _sanitized(each) for key, each in value.items()}
    if isinstance(value, list | tuple):
        return [_sanitized(each) for each in value]
    if not isinstance(value, str):
        return value
    text = hide(value).encode(errors="replace").decode().replace("\0", "?")
    return text if len(text) <= MAX_MESSAGE else text[: MAX_MESSAGE - 1] + "…"
