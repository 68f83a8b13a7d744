"""The rows of a spreadsheet, with the cells that Excel shows.

A cell that is merged over several rows belongs to each. A hidden sheet is read only if `split` names it. In .xlsx,
prompts and answers get a number in its format, such as `00123`, `15%` or `$1,200.00`, while a reward gets the number.
Dates are written as `2026-01-31`. A row whose answer is an error such as `#N/A` is dropped with that reason.
"""

from __future__ import annotations

import csv
import io
import posixpath
import re
import zipfile
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import IO, Any
from xml.etree import ElementTree

from rayflow.errors import DataError, MissingPackageError
from rayflow.sources.columns.names import is_asked
from rayflow.sources.files.csv_reader import named_rows
from rayflow.sources.files.number_formats import BUILT_IN, ErrorCell, formatted
from rayflow.sources.files.sheet_limits import column_number, read_workbook

Cells = list[list[Any]]

_STYLED = re.compile(rb'<(?:\w+:)?c (?=[^<>]*?\br="([A-Z]+)(\d+)")(?=[^<>]*?\bs="(\d+)")')
_UNCOMPUTED = re.compile(
    rb'<c (?![^<>]*t="str")[^<>]*?\br="(\w+)"[^<>]*><f[^<>]*>[^<>]*</f>(?:<v ?/>|<v></v>)?</c>'
)


def sheet_rows(path: Path, file: IO[bytes], part: str | None) -> Iterator[Any]:
    """The rows of one sheet, under the names in its first row.

    Args:
        path: for messages.
        file: the workbook.
        part: the sheet's name; None if only one has data.

    Raises:
        DataError: several sheets have data and none is named, or a formula has no stored result.
        MissingPackageError: nothing here reads spreadsheets.
    """
    try:
        from python_calamine import CalamineError, CalamineWorkbook, SheetVisibleEnum
    except ImportError:
        raise MissingPackageError(
            f"'{path}' is a spreadsheet, and the spreadsheet reader is not installed: pip install "
            "python-calamine. Or save it as CSV."
        ) from None
    held = read_workbook(file)
    try:
        book = CalamineWorkbook.from_filelike(held)
        parsed = {name: book.get_sheet_by_name(name) for name in book.sheet_names}
        sheets = {name: sheet.to_python() for name, sheet in parsed.items()}
        hidden = {each.name for each in book.sheets_metadata if each.visible != SheetVisibleEnum.Visible}
        if (name := _sheet_with_data(path, sheets, part, hidden)) is None:
            return
        rows = _shown_cells(path, held, parsed[name])
        del parsed, sheets
        yield from named_rows(([_plain(cell) for cell in row] for row in rows), max(map(len, rows)))
    except (CalamineError, ElementTree.ParseError, csv.Error) as error:
        raise DataError(f"'{path}' cannot be read as a spreadsheet: {error}.") from None


def _sheet_with_data(path: Path, sheets: dict[str, Cells], part: str | None, hidden: set[str]) -> str | None:
    filled = [
        name for name, rows in sheets.items() if rows and (name == part or not (part or name in hidden))
    ]
    if not filled and part is None:
        return None
    if len(filled) > 1:  # notes, or a list of codes, may stand beside the data
        asking = [name for name in filled if _asks(sheets[name])]
        filled = asking if len(asking) == 1 else filled
    if len(filled) != 1:
        raise DataError(f"'{path}' has the sheets {', '.join(sheets)}: set 'split' to the one with the data.")
    return filled[0]


def _asks(rows: Sequence[Sequence[Any]]) -> bool:
    """Whether one of a sheet's first rows names a column with what is asked."""
    return any(is_asked(str(cell)) for row in rows[:10] for cell in row if len(row) > 1)


def _plain(cell: Any) -> Any:
    """A cell as a table would have it: whole numbers without a point."""
    return int(cell) if type(cell) is float and cell.is_integer() else cell


def _shown_cells(path: Path, held: io.BytesIO, sheet: Any) -> Cells:
    from python_calamine import CellError

    def shown(cell: Any) -> Any:
        if isinstance(cell, CellError):
            return ErrorCell(cell.value)
        # Excel shows 15 digits, so the result of 0.1 + 0.2 is 0.3.
        return float(f"{cell:.15g}") if type(cell) is float and not cell.is_integer() else cell

    rows = [[shown(cell) for cell in row] for row in sheet.to_python(preserve_errors=True)]
    top, left = sheet.start
    for row, column, number_format in _number_formats(path, held, sheet.name):
        is_inside = 0 <= row - top < len(rows) and 0 <= column - left < len(rows[0])
        if is_inside and type(number := rows[row - top][column - left]) in (int, float):
            rows[row - top][column - left] = formatted(number, number_format)
    # Only downwards: a title that is merged across the columns is no header.
    for (first, column), (last, _) in sheet.merged_cell_ranges or ():
        if 0 <= first - top < len(rows) and 0 <= column - left < len(rows[0]):
            for below in rows[first - top + 1 : last - top + 1]:
                below[column - left] = rows[first - top][column - left]
    return rows


def _number_formats(path: Path, held: io.BytesIO, name: str) -> Iterator[tuple[int, int, str]]:
    """Row, column and format of an .xlsx sheet's formatted cells. The reader of the values has no formats."""
    if not zipfile.is_zipfile(held):
        return
    with zipfile.ZipFile(held) as archive:
        if not {"xl/workbook.xml", "xl/styles.xml", "xl/_rels/workbook.xml.rels"} <= set(archive.namelist()):
            return
        styles, text = ElementTree.fromstring(archive.read("xl/styles.xml")), _sheet_xml(archive, name)  # noqa: S314
    if b"<f" in text and (found := _UNCOMPUTED.search(text)):
        raise DataError(
            f"'{path}' has no result for the formula in cell {found[1].decode()}. Open it in a spreadsheet program, "
            "and save it again."
        )
    own = {int(each.attrib["numFmtId"]): each.get("formatCode") for each in styles.iterfind("{*}numFmts/*")}
    codes = [(BUILT_IN | own).get(int(each.get("numFmtId", 0))) for each in styles.iterfind("{*}cellXfs/*")]
    used = {str(style).encode(): code for style, code in enumerate(codes) if code and code != "General"}
    for column, row, style in (each.groups() for each in _STYLED.finditer(text)) if used else ():
        if style in used:
            yield int(row) - 1, column_number(column) - 1, used[style]


def _sheet_xml(archive: zipfile.ZipFile, name: str) -> bytes:
    book, links = (
        ElementTree.fromstring(archive.read(each))  # noqa: S314, expat limits the expansion of entities
        for each in ("xl/workbook.xml", "xl/_rels/workbook.xml.rels")
    )
    sheet = next(each for each in book.iterfind("{*}sheets/*") if each.get("name") == name)
    link = next(value for key, value in sheet.attrib.items() if key.endswith("}id"))
    target = next(each.attrib["Target"] for each in links if each.get("Id") == link)
    return archive.read(posixpath.normpath(posixpath.join("/xl", target)).lstrip("/"))
