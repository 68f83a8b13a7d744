"""The nights of a table in the terminal."""

from __future__ import annotations

from rich.console import Console

from rayflow.core import formatting as words
from rayflow.workflows.refresh import history
from rayflow.workflows.refresh.folder import RefreshFolder
from rayflow.workflows.refresh.history import Entry
from rayflow.workflows.refresh.text import is_success, moment, reasons_of, status_text

_MAX_REASON = 400


def print_nights(folder: RefreshFolder, console: Console) -> None:
    """Every night and operator action, oldest first, each with its reasons on lines of their own."""
    entries = history.entries(folder)
    if not entries:
        return
    benchmarks = list(dict.fromkeys(b.name for each in entries if each.model for b in each.model.benchmarks))
    has_models = any(each.model for each in entries)
    headings = [
        "date",
        "status",
        "version",
        "reward",
        *(["model", "win rate", *benchmarks] if has_models else []),
    ]
    rows = [_cells(each, benchmarks)[: len(headings)] for each in entries]
    widths = [max(map(len, column)) for column in zip(headings, *rows, strict=True)]

    def say(text: str, style: str | None = None) -> None:
        # Not wrapped or truncated, so that a pipe gets whole lines.
        console.print(text.rstrip(), style=style, markup=False, emoji=False, highlight=False, soft_wrap=True)

    def line(cells: list[str]) -> str:
        return "  ".join(cell.ljust(width) for cell, width in zip(cells, widths, strict=True))

    say("")
    say(line(headings), "bold")
    for entry, cells in zip(entries, rows, strict=True):
        say(
            line(cells),
            {"failed": "red", "killed": "red", "stopped": "red", "held_back": "yellow"}.get(entry.status),
        )
        for reason in (*reasons_of(entry), *(f"Warning: {each}" for each in entry.warnings)):
            text = "".join(c if c.isprintable() else " " for c in " ".join(reason.split()))
            say(f"    {text[:_MAX_REASON]}{'…' if len(text) > _MAX_REASON else ''}", "dim")
    last = next(filter(is_success, reversed(entries)), None)
    when = "none yet" if last is None else f"{last.date}, ended {moment(last.finished or last.started)}"
    say(f"Last successful refresh: {when}.")


def _cells(entry: Entry, benchmarks: list[str]) -> list[str]:
    table, model = entry.table, entry.model
    accuracies = {each.name: each.policy for each in model.benchmarks} if model else {}
    return [
        entry.date if entry.action == "refresh" and entry.date else moment(entry.started)[:10],
        status_text(entry),
        str(table.version) if table else words.NONE,
        words.reward(table.reward if table else None),
        model.status.replace("_", " ") if model else words.NONE,
        words.percent(model.win_rate if model else None),
        *(words.percent(accuracies.get(name)) for name in benchmarks),
    ]
