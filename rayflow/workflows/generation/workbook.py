"""Rows to an Excel workbook, one row in memory at a time.

It gets the values and number formats of one sheet, and text is always text. It holds 1,048,575 rows, and 32,767
characters in a cell.
"""

from __future__ import annotations

import datetime
import math
from collections.abc import Callable, Iterable
from decimal import Decimal
from functools import cache
from itertools import chain
from pathlib import Path
from typing import Any

from rayflow.errors import DataError
from rayflow.sources.files.number_formats import Formatted
from rayflow.sources.metadata import json_text, json_value

_EXACT = 10**15
"""Excel keeps 15 digits, so a longer id is written as text."""
_DATE_FORMATS = {
    datetime.datetime: "yyyy-mm-dd hh:mm:ss",
    datetime.date: "yyyy-mm-dd",
    datetime.time: "hh:mm:ss",
    datetime.timedelta: "[h]:mm:ss",
}


def write_workbook(names: list[str], rows: Iterable[dict[str, Any]], path: Path) -> None:
    """No text becomes a formula or a link."""
    from xlsxwriter import Workbook

    with Workbook(path, {"constant_memory": True, "use_zip64": True}) as book:
        sheet = book.add_worksheet()
        formats = cache(lambda text: book.add_format({"num_format": text}))
        lines: Iterable[list[Any]] = chain([names], ([row.get(name) for name in names] for row in rows))
        for number, cells in enumerate(lines):
            for place, cell in enumerate(cells):
                if _write_cell(sheet, (number, place), cell, formats):
                    raise DataError(
                        f"Row {number:,}, column '{names[place]}' does not fit a workbook, which has 1,048,576 rows "
                        "and 32,767 characters in a cell. The responses are stored: repeat the command with a .csv, "
                        ".jsonl or .parquet output."
                    )


def _write_cell(sheet: Any, position: tuple[int, int], cell: Any, formats: Callable[[str], Any]) -> int:
    """Returns XlsxWriter's error code."""
    if cell is None or (isinstance(cell, float) and math.isnan(cell)):
        return 0
    if isinstance(cell, bool):
        return sheet.write_boolean(*position, cell)
    if isinstance(cell, Formatted):
        return sheet.write_number(*position, cell, formats(cell.number_format))
    limit = math.inf if isinstance(cell, float) else _EXACT
    if isinstance(cell, int | float | Decimal) and math.fabs(cell) < limit:
        return sheet.write_number(*position, cell)
    kind = next((each for each in _DATE_FORMATS if isinstance(cell, each)), None)
    # Excel has no time zones, and no dates before 1900.
    if kind is not None and getattr(cell, "tzinfo", None) is None and getattr(cell, "year", 1900) >= 1900:
        return sheet.write_datetime(*position, cell, formats(_DATE_FORMATS[kind]))
    text = json_text(cell) if isinstance(cell, list | dict) else str(json_value(cell))
    if text.startswith("<r>") and text.endswith("</r>"):  # XlsxWriter would take it for its own markup
        return sheet.write_rich_string(*position, text[0], text[1], text[2:])
    return sheet.write_string(*position, text)
