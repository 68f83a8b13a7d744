"""How a job reports what happens without printing: it emits events, and listeners read them.

The command line and the API install the terminal as a listener. A run adds its status file and its tracker, whose
events are in `pipeline.progress.events`. Without a listener, a job is silent.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Literal, ParamSpec, TypeVar

Arguments = ParamSpec("Arguments")
Result = TypeVar("Result")


class Event:
    """Something that has happened in a job. A listener ignores the kinds that it does not know."""


@dataclass(frozen=True)
class Notice(Event):
    """Plain text for the user. It is never read as markup.

    Attributes:
        kind: only a "paragraph" is wrapped, so that paths and commands in the other kinds can be copied.
        label: the words before the text, such as "Report:". They are emphasized instead of the text.
    """

    text: str
    kind: Literal["info", "paragraph", "heading", "success", "warning", "error"] = "info"
    label: str = ""


@dataclass(frozen=True)
class Table(Event):
    """Rows of plain text.

    Attributes:
        numeric: the headings of the columns that hold numbers.
        unbroken: the headings of the columns whose cells stay on one line.
    """

    headings: Sequence[str]
    rows: Sequence[Sequence[str]]
    numeric: Collection[str] = ()
    unbroken: Collection[str] = ()


Finding = Notice | Table
"""What a check returns. Its caller decides whether to emit it."""

Listener = Callable[[Event], None]

# Not a global: jobs in different threads must not get each other's events.
_listeners: ContextVar[tuple[Listener, ...]] = ContextVar("listeners", default=())


def emit(event: Event) -> None:
    """Give an event to every listener, in the calling thread."""
    for listener in _listeners.get():
        listener(event)


def emit_all(events: Iterable[Event]) -> None:
    """Emit each event as soon as it is produced, so that a check that fails has shown its earlier findings."""
    for event in events:
        emit(event)


def inform(text: str, label: str = "") -> None:
    """Emit a notice, unless it has no text."""
    if text:
        emit(Notice(text, "info", label))


def warn(text: str, label: str = "") -> None:
    """Emit a warning, unless it has no text."""
    if text:
        emit(Notice(text, "warning", label))


@contextmanager
def listening(listener: Listener) -> Iterator[None]:
    """Add a listener until the block ends."""
    with only_listening(*_listeners.get(), listener):
        yield


@contextmanager
def only_listening(*listeners: Listener) -> Iterator[None]:
    """Replace the listeners until the block ends. Without arguments, the block is silent."""
    token = _listeners.set(listeners)
    try:
        yield
    finally:
        _listeners.reset(token)


def with_listeners(function: Callable[Arguments, Result]) -> Callable[Arguments, Result]:
    """The function with the current listeners, for another thread to call. A new thread has no listeners."""
    listeners = _listeners.get()

    def call(*arguments: Arguments.args, **named: Arguments.kwargs) -> Result:
        with only_listening(*listeners):
            return function(*arguments, **named)

    return call
