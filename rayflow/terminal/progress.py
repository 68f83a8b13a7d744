"""The progress of running stages: bars on a terminal, and elsewhere a line now and then, which `status_log` reads."""

from __future__ import annotations

import math
import os
from collections.abc import Callable, Mapping

from rich import progress
from rich.console import Console

from rayflow.pipeline.progress.events import Progress, StageStatus
from rayflow.pipeline.stages.role import Role

LINE_SECONDS = 30.0
FIRST_LINE_SECONDS = 15.0
"""After the start of a step, and again after a stage has begun to work."""


class ProgressDisplay:
    """Shows the `Progress` events of one step, until it is closed.

    Args:
        console: where it prints.
        label: gives the text for a stage's name and role. Stages with the same label share one bar.
    """

    def __init__(self, console: Console, label: Callable[[str, Role], str]) -> None:
        self._console, self._label = console, label
        self._bars = progress.Progress(
            progress.TextColumn("  {task.description:<20}", markup=False),
            progress.BarColumn(bar_width=28),
            progress.MofNCompleteColumn(),
            progress.TextColumn("{task.fields[details]}"),
            console=console,
            disable=not console.is_terminal,
            transient=True,
            # Otherwise rich would print the warnings that the Ray runner sends to its log.
            redirect_stderr=os.isatty(2),
        )
        self._tasks: dict[str, progress.TaskID] = {}
        self._starting: set[str] = set()
        self._next_line, self._first_line = min(FIRST_LINE_SECONDS, LINE_SECONDS), math.inf
        self._bars.start()

    def update(self, event: Progress) -> None:
        """Redraw the bars, or print a line if one is due."""
        shown = self._by_label(event)
        for label, status in shown.items():
            details = _details(status, event)
            if label not in self._tasks:
                self._tasks[label] = self._bars.add_task(label, total=status.total, details=details)
            self._bars.update(self._tasks[label], total=status.total, completed=status.done, details=details)
        if not self._console.is_terminal and self._is_line_due(event):
            self._print_line(shown, event)

    def close(self) -> None:
        """Remove the bars."""
        self._bars.stop()

    def _by_label(self, event: Progress) -> dict[str, StageStatus]:
        """The stage that each label stands for: its first unfinished one, or else its last."""
        shown: dict[str, StageStatus] = {}
        for status in event.stages:
            label = self._label(status.name, event.roles[status.name])
            if label not in shown or shown[label].state == "finished":
                shown[label] = status
        return shown

    def _is_line_due(self, event: Progress) -> bool:
        now = event.seconds
        if any(each.state == "running" and each.name in self._starting for each in event.stages):
            self._first_line = min(self._first_line, now + FIRST_LINE_SECONDS)
        self._starting = {each.name for each in event.stages if each.state == "starting"}
        if now < min(self._next_line, self._first_line):
            return False
        self._next_line = now + LINE_SECONDS
        if now >= self._first_line:  # an earlier line has no rate yet
            self._first_line = math.inf
        return True

    def _print_line(self, shown: Mapping[str, StageStatus], event: Progress) -> None:
        parts = []
        for label, status in shown.items():
            if status.state in ("starting", "running") and status.name not in event.waiting:
                unit, details = " steps" if status.unit == "steps" else "", _details(status, event)
                parts.append(
                    f"{label} {status.done}/{status.total}{unit}" + (f" ({details})" if details else "")
                )
        if parts:
            self._console.print("  " + "; ".join(parts), markup=False, highlight=False, soft_wrap=True)


def _details(status: StageStatus, event: Progress) -> str:
    loss = "" if event.loss is None else f"loss {event.loss:.4f}"
    return ", ".join(filter(None, (loss, status.pace())))
