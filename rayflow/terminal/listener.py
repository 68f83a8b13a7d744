"""Prints each event of a job. The command line and the API use it; nothing below them does."""

from __future__ import annotations

from contextlib import AbstractContextManager
from functools import cached_property
from typing import TYPE_CHECKING

from rich import table
from rich.console import Console
from rich.text import Text

from rayflow.core.events import Event, Notice, Table, only_listening
from rayflow.pipeline.progress.events import Progress, ProgressEnded, StageFinished

if TYPE_CHECKING:
    from rayflow.terminal.listing import StageListing
    from rayflow.terminal.progress import ProgressDisplay

_STYLES = {"heading": "bold", "success": "green", "warning": "yellow", "error": "red"}


def printing_to(console: Console, by_part: bool = False) -> AbstractContextManager[None]:
    """Print the events of the block, in place of any other listener. For `by_part`, see `Terminal`."""
    return only_listening(Terminal(console, by_part))


class Terminal:
    """A listener that prints.

    Args:
        console: where it prints.
        by_part: for the demo, list the few parts of a run instead of its stages.
    """

    def __init__(self, console: Console, by_part: bool = False) -> None:
        self._console, self._by_part = console, by_part
        self._display: ProgressDisplay | None = None

    def __call__(self, event: Event) -> None:
        """Print an event."""
        match event:
            case Notice():
                self._console.print(_text(event), soft_wrap=event.kind != "paragraph")
            case Table():
                self._console.print(_table(event))
            case StageFinished():
                self._listing.finished(event)
            case Progress():
                self._display = self._display or self._new_display()
                self._display.update(event)
            case ProgressEnded() if self._display is not None:
                self._display.close()
                self._display = None

    @cached_property
    def _listing(self) -> StageListing:
        # Imported late, as is the display: every command has a terminal, and most never load a plan.
        from rayflow.terminal.listing import PartListing, StageListing

        return PartListing(self._console) if self._by_part else StageListing(self._console)

    def _new_display(self) -> ProgressDisplay:
        from rayflow.terminal.progress import ProgressDisplay

        return ProgressDisplay(self._console, self._listing.label)


def _text(notice: Notice) -> Text:
    style = _STYLES.get(notice.kind, "")
    if notice.label:
        return Text.assemble((notice.label, style or "bold"), " ", notice.text)
    return Text(notice.text, style)


def _table(event: Table) -> table.Table:
    result = table.Table(box=None, pad_edge=False)
    for heading in event.headings:
        is_unbroken = heading in event.unbroken
        result.add_column(
            heading,
            justify="right" if heading in event.numeric else "left",
            no_wrap=is_unbroken,
            overflow="ellipsis" if is_unbroken else "fold",
        )
    for row in event.rows:
        result.add_row(*map(Text, row))
    return result
