"""The size of a spreadsheet, measured first: its reader aborts the process when it runs out of memory."""

from __future__ import annotations

import io
import re
import zipfile
from typing import IO

from rayflow.sources import limits

_FILLED_CELL = re.compile(rb'<(?:\w+:)?c [^<>]*?\br="([A-Z]{1,3})(\d{1,9})"[^<>]*(?<!/)>(?!</)')
_CHUNK = 1 << 20
_LONGEST_TAG = 1000


def read_workbook(file: IO[bytes]) -> io.BytesIO:
    """The bytes of a spreadsheet that is within the limits.

    Raises:
        LimitError: it is too large, packed or unpacked, or a sheet spans too many cells.
    """
    held = io.BytesIO()
    while chunk := file.read(_CHUNK):
        held.write(chunk)
        _check_size(held.tell())
    if zipfile.is_zipfile(held):
        with zipfile.ZipFile(held) as archive:
            unpacked = sum(info.file_size for info in archive.infolist())
            limits.check_unpacked(unpacked, held.getbuffer().nbytes)
            _check_size(unpacked)
            for name in archive.namelist():
                if name.startswith("xl/worksheets/") and name.endswith(".xml"):
                    with archive.open(name) as sheet:
                        _check_extent(sheet)
    held.seek(0)
    return held


def column_number(letters: bytes) -> int:
    """1 for column A."""
    return sum((letter - ord("A") + 1) * 26**place for place, letter in enumerate(reversed(letters)))


def _check_size(size: int) -> None:
    if size > limits.MAX_DOCUMENT_BYTES:
        raise limits.LimitError(
            f"it is larger than the limit for a spreadsheet, {limits.MAX_DOCUMENT_BYTES >> 20} MiB uncompressed. "
            "Save it as CSV."
        )


def _check_extent(sheet: IO[bytes]) -> None:
    """The reader allocates the whole rectangle up to the last filled cell, however empty that rectangle is."""
    column, row, tail = b"", 0, b""
    while chunk := sheet.read(_CHUNK):
        if cells := _FILLED_CELL.findall(tail + chunk):
            column = max({column, *(cell[0] for cell in cells)}, key=lambda name: (len(name), name))
            row = max(row, *(int(cell[1]) for cell in cells))
        tail = chunk[-_LONGEST_TAG:]
    if column_number(column) * row > limits.MAX_SHEET_CELLS:
        raise limits.LimitError(
            f"a sheet extends to column {column.decode()} and row {row}, and the limit is "
            f"{limits.MAX_SHEET_CELLS:,} cells. Delete the stray cells outside the table."
        )
