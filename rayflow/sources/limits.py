"""The limits for data files, so that a damaged or hostile file is refused before it exhausts memory or time.

A file past a limit fails with an error that names the file and the row or line. Past `MAX_TEXT_CHARACTERS`, only that
row fails. Nothing else limits the number of rows or the size of a file: a streamed row costs eight bytes of memory.
"""

from __future__ import annotations

from typing import Any

from rayflow.errors import DataError

MAX_ROW_CHARACTERS = 64 << 20
"""Also of a line. Rows of code datasets carry tens of MB of tests."""
MAX_TEXT_CHARACTERS = 8 << 20
"""A row's prompt, responses and target together, which are tokenized: about two million tokens."""
MAX_ROW_VALUES = 4_000_000
MAX_ROW_DEPTH = 100
MAX_BLANK_LINES = 2_000_000
"""In a row. A spreadsheet saved as CSV may end with a million."""
MAX_DOCUMENT_BYTES = 512 << 20
"""What is parsed as a whole: a spreadsheet, or a JSON file that is one object."""
MAX_SHEET_CELLS = 50_000_000
MAX_COMPRESSION_RATIO = 250
"""Text compresses 3 to 10 times, and rows that repeat a long system message up to about 100 times."""
FREE_UNPACKED_BYTES = 256 << 20
"""Contents up to this size may have any compression ratio."""


class LimitError(DataError):
    """Data is past a limit. The message lacks the file's name, which the reader of the file adds."""


def row_too_large(where: str) -> LimitError:
    """The error for a row or line that is too long."""
    return LimitError(
        f"{where} is larger than the limit for a row, {MAX_ROW_CHARACTERS >> 20} MiB or {MAX_ROW_VALUES:,} values. "
        "Shorten or remove it; in a text file, check that line breaks separate the rows."
    )


def row_too_deep(where: str) -> LimitError:
    """The error for a row whose lists and objects are nested too deeply."""
    return LimitError(
        f"{where} is nested deeper than the limit for a row, {MAX_ROW_DEPTH} levels. Flatten or remove it."
    )


def check_row(row: Any, number: int = 1) -> None:
    """Measure a parsed row, level by level and without recursion.

    Raises:
        LimitError: it is too large or too deep.
    """
    if isinstance(row, dict) and set(map(type, row.values())) == {str} and len(row) <= MAX_ROW_VALUES:
        if sum(map(len, row.values())) > MAX_ROW_CHARACTERS:  # most rows, three times as fast
            raise row_too_large(f"row {number}")
        return
    level, characters, values = [row], 0, 0
    for _ in range(MAX_ROW_DEPTH + 1):
        below: list[Any] = []
        for value in level:
            if isinstance(value, (str, bytes)):
                characters += len(value)
            elif isinstance(value, (dict, list, tuple)):
                values += len(value)
                if values > MAX_ROW_VALUES:
                    raise row_too_large(f"row {number}")
                below += value.values() if isinstance(value, dict) else value
        if characters > MAX_ROW_CHARACTERS:
            raise row_too_large(f"row {number}")
        if not below:
            return
        level = below
    raise row_too_deep(f"row {number}")


def check_unpacked(unpacked: int, packed: int) -> None:
    """Refuse a decompression bomb; both sizes are in bytes.

    Raises:
        LimitError: the contents are too large for the size of the file.
    """
    if unpacked > max(FREE_UNPACKED_BYTES, MAX_COMPRESSION_RATIO * packed):
        raise LimitError(
            f"{packed:,} bytes of it decompress to {unpacked:,}. Above {FREE_UNPACKED_BYTES >> 20} MiB, the limit "
            f"is {MAX_COMPRESSION_RATIO} times the compressed size. If you trust the file, decompress it and give "
            "that path."
        )
