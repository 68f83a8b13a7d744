"""The layout that a file's columns tell: chosen by what its first rows hold together, then kept.

Row in: a dict with the layouts' names (see `canonical`). Row out: `Example`. For well-known forms of data that no
layout reads, the error says what to do with them.
"""

from __future__ import annotations

from collections.abc import Iterable
from difflib import get_close_matches
from typing import Any

from rayflow.core.options import KindOptions
from rayflow.core.registry import FAMILIES, resolve
from rayflow.core.rows import Example
from rayflow.sources.base import UNKNOWN_LAYOUT, Layout, RowError
from rayflow.sources.columns.names import is_empty
from rayflow.sources.columns.paths import columns_line
from rayflow.sources.layouts.fields import has, holdings


class Auto:
    """One layout for all rows, found by itself."""

    class Config(KindOptions):
        """Detects the layout from a row's columns. To give a layout settings, name it explicitly."""

        kind: str = "auto"

    wants = "the keys of any layout"

    def __init__(self, options: Config) -> None:
        self.options = options
        self.layout: Layout | None = None

    @staticmethod
    def fits(row: dict[str, Any]) -> bool:
        """Never a layout of its own."""
        return False

    def use(self, kind: str | None) -> None:
        """Read rows with this layout. With None, the next row decides."""
        self.layout = None if kind is None else _built(kind)

    def example(self, row: dict[str, Any]) -> Example:
        """The example of the layout found (see `sources.base.Layout`)."""
        if self.layout is None:
            self.layout = detect(row)
        if not self.layout.fits(row) and (has(row, "chosen", "rejected") or has(row, "responses", "pairs")):
            return detect(row).example(row)  # of comparisons, some have two answers and others more
        return self.layout.example(row)


def layout_of(rows: Iterable[dict[str, Any]]) -> str | None:
    """The layout of the columns that any of these rows fills: the first row may lack what the others have."""
    together: dict[str, Any] = {}
    for row in rows:
        together |= {
            name: value for name, value in row.items() if is_empty(together.get(name)) and value is not None
        }
    return _fitting(together)


def detect(row: dict[str, Any]) -> Layout:
    """The first layout of the registry's table, most particular first, that a row fits.

    Raises:
        RowError: none; the message says what to do with a well-known form, else which keys each layout wants.
    """
    if (kind := _fitting(row)) is not None:
        return _built(kind)
    if todo := _what_to_do(row):
        raise RowError(UNKNOWN_LAYOUT, f"has {', '.join(map(str, row))}, which fits no layout: {todo}")
    usual = ["prompt", "messages", "chosen", "rejected", "responses", "summaries"]
    if any(get_close_matches(str(name), usual, cutoff=0.85) for name in row):
        known = {kind: resolve("layout", kind) for kind in FAMILIES["layout"]}
        wants = "; ".join(f"{kind}: {layout.wants}" for kind, layout in known.items() if kind != "auto")
        raise RowError(
            UNKNOWN_LAYOUT,
            f"{holdings(row, usual)}, which fits no layout. Expected columns by layout: {wants}",
        )
    longest = max(row, key=lambda name: len(str(row[name])), default="COLUMN")
    raise RowError(
        UNKNOWN_LAYOUT,
        f"has {', '.join(map(str, row))}, and none of them is known as a prompt. Name the prompt's column next to "
        f"path, such as {columns_line(prompt=longest)}. Or build the user's message from several columns: "
        f'set prompt_template next to path, such as "Classify: {{{longest}}}"',
    )


def _fitting(row: dict[str, Any]) -> str | None:
    return next((kind for kind in FAMILIES["layout"] if resolve("layout", kind).fits(row)), None)


def _built(kind: str) -> Layout:
    layout = resolve("layout", kind)
    return layout(layout.Config())


def _what_to_do(row: dict[str, Any]) -> str:
    """Advice for a row of a well-known form that cannot be read by itself, without a full stop; "" for any other."""
    if "parent_id" in row:
        return (
            "each row is one message of a tree, linked by 'message_id' and 'parent_id': write each path from the "
            "first question to a response as the 'messages' of one row"
        )
    if "role" in row and "content" in row:
        return "each row is one turn: write the turns of a conversation as the 'messages' of one row"
    if any(len(str(name).split()) > 3 for name in row):
        return "the first line of a table must name its columns, such as prompt and target"
    if isinstance(row.get("text"), str):
        return (
            'set prompt_template next to path, such as "Classify: {text}". If each text holds a response too, split '
            "it into 'prompt' and 'target'"
        )
    return ""
