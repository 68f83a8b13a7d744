"""Who gets a job's events, and how the terminal prints them."""

from __future__ import annotations

import io
from concurrent.futures import ThreadPoolExecutor

from rich.console import Console

from rayflow.core.events import (
    Event,
    Notice,
    Table,
    emit,
    inform,
    listening,
    only_listening,
    warn,
    with_listeners,
)
from rayflow.terminal.listener import printing_to


def test_listeners_add_up_until_their_blocks_end() -> None:
    outer: list[Event] = []
    inner: list[Event] = []
    with listening(outer.append):
        with listening(inner.append):
            inform("both")
            with only_listening():
                inform("nobody")
        warn("outer")
        warn("")
    inform("nobody")
    assert inner == [Notice("both")] and outer == [Notice("both"), Notice("outer", "warning")]


def test_another_thread_has_the_listeners_only_if_it_is_given_them() -> None:
    events: list[Event] = []
    with listening(events.append), ThreadPoolExecutor(1) as pool:
        pool.submit(with_listeners(inform), "of this job").result()
        pool.submit(inform, "of another job").result()
    assert events == [Notice("of this job")]


def test_text_is_never_markup_and_only_a_paragraph_is_wrapped() -> None:
    output = io.StringIO()
    with printing_to(Console(file=output, width=20)):
        inform("runs/[bold]/:smile:/a b c d e f", label="Report:")
        emit(Table(("name",), [("[/red]",)]))
        emit(Notice("a paragraph of more than one line", "paragraph"))
    lines = [line.strip() for line in output.getvalue().splitlines()]
    assert lines == [
        "Report: runs/[bold]/:smile:/a b c d e f",
        "name",
        "[/red]",
        "a paragraph of more",
        "than one line",
    ]
