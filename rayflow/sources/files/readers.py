"""The rows of one data file, by what it is: JSON, Parquet, Arrow, a table, a spreadsheet, lines of text, or an archive.

A file is known by its name's ending, and one with another ending by how it begins. Rows stream; only a spreadsheet, and
JSON that is one object, are held whole.

A JSON file is an array of rows, an object of columns, or an object that contains the rows. Parquet and Arrow files
inside an archive are copied to TMPDIR while they are read.
"""

from __future__ import annotations

import csv
import io
import re
import shutil
import tempfile
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path, PurePath
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq

from rayflow.errors import DataError
from rayflow.sources import limits
from rayflow.sources.columns.names import is_asked, is_known
from rayflow.sources.files.compression import check_start, codec_of, members, opened
from rayflow.sources.files.csv_reader import read_header, table_rows
from rayflow.sources.files.directories import data_among
from rayflow.sources.files.json_reader import json_values
from rayflow.sources.files.lines import first_line, lines_of
from rayflow.sources.files.splits import with_splits
from rayflow.sources.files.spreadsheet import sheet_rows
from rayflow.sources.files.suffixes import FORMS, PACKED, form_of
from rayflow.storage.encoding import SAMPLE, doubt, encoding_of

_MAGIC = {
    b"PAR1": "Parquet",
    b"ARROW1": "Arrow",
    b"PK\x03\x04": "archive",
    b"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1": "spreadsheet",
}
"""How files begin, whatever they are called."""
_POINTER = b"version https://git-lfs"
_BATCH_ROWS, _BATCH_BYTES = 256, 32 << 20
_JSON = re.compile(r"[\ufeff\s]*(\{|\[\s*([\[{]|\Z))")
"""How rows in JSON begin, and neither a table nor a line of text does."""


def values_of(
    path: Path, part: str | None = None, encoding: str | None = None
) -> Iterator[tuple[PurePath, Any]]:
    """Every row of a file, and the file that it stands in: of an archive, the one inside.

    Args:
        path: the file.
        part: which sheet, list or split of it; None where it has one.
        encoding: of its text; None finds out.

    Raises:
        DataError: the file is of no form that is read, has several parts, or is past one of the `limits`.
    """
    where = path
    try:
        check_start(path)
        if (form := _form(path)) != "archive":
            with opened(path) as file:
                rows = _rows(path, file, form, part, encoding, bool(codec_of(path)))
                yield from ((path, value) for value in _checked(rows))
            return
        with members(path) as found:
            for name in _data_in(path, found, part):
                where = path / name
                with found[name]() as file:
                    rows = _rows(where, file, form_of(name), None, encoding, True)
                    for value in _checked(rows):
                        yield where, value
    except limits.LimitError as error:
        raise DataError(f"Data file '{where}' cannot be read: {error}") from None
    except RecursionError:
        raise DataError(f"Data file '{where}' cannot be read: {limits.row_too_deep('a column')}") from None
    except MemoryError:
        raise DataError(
            f"Data file '{where}' cannot be read: a part of it does not fit into memory. Write it as JSON Lines, "
            "or as Parquet with smaller row groups."
        ) from None


def _checked(rows: Iterable[Any]) -> Iterator[Any]:
    for number, row in enumerate(rows, start=1):
        limits.check_row(row, number)
        yield row


def doubt_of(path: Path) -> str:
    """What to check of a text file whose encoding was guessed; "" of any other."""
    if _form(path) not in ("JSON lines", "JSON", "CSV", "text"):
        return ""
    with opened(path) as file:
        return doubt(file.read(SAMPLE))


def _form(path: Path) -> str:
    """What a file holds: by how it begins where that is certain, by its name, or, of another name, as JSON begins.

    Raises:
        DataError: it only stands for the data.
    """
    with opened(path) as file:
        begin = file.read(2000)
    if begin.startswith(_POINTER):
        raise DataError(f"'{path}' is a Git LFS pointer, not the data: run `git lfs pull` in its repository.")
    named = form_of(path.name)
    known = next((form for magic, form in _MAGIC.items() if begin.startswith(magic)), "")
    if begin[257:262] == b"ustar":
        return "archive"
    if known == "archive" and (named == "spreadsheet" or b"[Content_Types].xml" in begin):
        return "spreadsheet"  # today's are archives
    if (
        named == "spreadsheet" and not known and begin
    ):  # some programs save a table, or a page, under that name
        if begin.lstrip(b"\xef\xbb\xbf \r\n\t").startswith(b"<"):
            raise DataError(
                f"'{path}' is a web page or XML, not a spreadsheet: open it in a spreadsheet program, and save it "
                "as .xlsx."
            )
        return "CSV"
    text = (
        "" if known or named else begin.decode(encoding_of(begin), errors="replace").lstrip("\ufeff \t\r\n")
    )
    return known or named or ("JSON" if text[:1] in ("{", "[") and text[:2] != "[]" else "")


def _data_in(path: Path, names: Iterable[str], part: str | None) -> list[str]:
    """The data files of an archive, sorted.

    Raises:
        DataError: none, several splits and none is named, or several forms.
    """
    kept = [
        PurePath(name) for name in names if not name.startswith("__MACOSX") and form_of(name) != "archive"
    ]
    return [str(name) for name in data_among(kept, path, part)]


def _rows(
    path: Path, file: Any, form: str, part: str | None, encoding: str | None, is_stream: bool
) -> Iterator[Any]:
    """Rows of an open file of bytes; a stream is compressed, or a member of an archive."""
    if form in ("Parquet", "Arrow"):
        with _on_disk(path, file, is_stream) as name:
            rows = _parquet(name) if form == "Parquet" else _arrow(pa.memory_map(name))
            yield from with_splits(path, part, rows)
    elif form == "spreadsheet":
        yield from sheet_rows(path, file, part)
    elif not form:
        known = ", ".join((*FORMS, *PACKED))
        raise DataError(f"Data file '{path}' is not in a supported format: {known}.")
    else:
        yield from _of_text(path, file, form, part, encoding)


@contextmanager
def _on_disk(path: Path, file: Any, is_stream: bool) -> Iterator[str]:
    """A file to seek in. A stream is copied to a temporary file, since it may be larger than the memory."""
    if not is_stream:
        yield str(path)
        return
    with tempfile.NamedTemporaryFile(prefix="rayflow-") as copy:
        shutil.copyfileobj(file, copy)
        copy.flush()
        yield copy.name


def _parquet(name: str) -> Iterator[Any]:
    with pq.ParquetFile(name) as table:
        _refuse_foreign_types(table.schema_arrow)
        number = 1
        for index in range(table.num_row_groups):
            group = table.metadata.row_group(index)
            if not group.num_rows:
                continue
            values = sum(group.column(i).num_values for i in range(group.num_columns))
            row_bytes = group.total_byte_size // group.num_rows
            # A character has up to four bytes.
            if row_bytes > 4 * limits.MAX_ROW_CHARACTERS or values > group.num_rows * limits.MAX_ROW_VALUES:
                raise limits.row_too_large(
                    f"row {number}" if group.num_rows == 1 else f"a row from {number} on"
                )
            # A dictionary stores a repeated value once, so the metadata may understate a row by far.
            if group.total_byte_size > _BATCH_BYTES // _BATCH_ROWS:
                row_bytes = max(row_bytes, next(table.iter_batches(1, row_groups=[index])).nbytes)
            size = max(1, min(_BATCH_ROWS, _BATCH_BYTES // max(1, row_bytes, 8 * values // group.num_rows)))
            for batch in table.iter_batches(size, row_groups=[index]):
                yield from _python_rows(batch)
            number += group.num_rows


def _python_rows(batch: pa.RecordBatch) -> Iterator[Any]:
    """A few rows at a time: as Python objects they take several times the memory."""
    row_bytes = batch.get_total_buffer_size() // max(1, batch.num_rows)
    size = max(1, min(_BATCH_ROWS, _BATCH_BYTES // max(1, row_bytes)))
    for start in range(0, batch.num_rows, size):
        yield from batch.slice(start, size).to_pylist()


def _of_text(path: Path, file: Any, form: str, part: str | None, encoding: str | None) -> Iterator[Any]:
    """Rows of a text, whose encoding its beginning tells."""
    buffered = io.BufferedReader(file, SAMPLE)
    known = encoding or encoding_of(buffered.peek(SAMPLE))
    begin = buffered.peek(SAMPLE)[:2000].decode(known, errors="ignore")
    is_json = form in ("text", "CSV") and _JSON.match(begin) is not None
    text = io.TextIOWrapper(buffered, encoding=known, newline="" if form == "CSV" and not is_json else None)
    try:
        if form == "CSV" and not is_json:
            yield from with_splits(path, part, table_rows(lines_of(text)))
            return
        first, before = first_line(text)
        if form == "text" and _is_header(first):
            yield from with_splits(path, part, table_rows(lines_of(text, first, before)))
        elif form == "text" and not is_json:
            lines = (line.strip() for line in lines_of(text, first, before) if line.strip())
            yield from with_splits(path, part, lines)
        else:
            yield from json_values(path, first, text, part, before)
    except UnicodeDecodeError as error:
        read = error.object[max(0, error.start - 40) : error.start].decode(known, errors="replace")
        raise DataError(
            f"Data file '{path}' cannot be read as {known}: {error.reason}, after {read!r}. Save it as UTF-8, or "
            "set encoding next to path, such as encoding: cp1252."
        ) from None
    except csv.Error as error:
        raise DataError(f"Data file '{path}' cannot be read as a table: {error}.") from None


def _is_header(line: str) -> bool:
    """Whether a text is a table, as Excel's "Unicode Text" is: its first line has nothing but names of columns."""
    names = read_header(line)
    return any(map(is_asked, names)) and all(is_known(name) for name in names)


def _arrow(file: Any) -> Iterator[Any]:
    """Both forms of Arrow's files: the one of `datasets`, and Feather."""
    with file:
        is_file = file.read(6) == b"ARROW1"
        file.seek(0)
        reader = pa.ipc.open_file(file) if is_file else pa.ipc.open_stream(file)
        _refuse_foreign_types(reader.schema)
        batches = map(reader.get_batch, range(reader.num_record_batches)) if is_file else reader
        yield from (row for batch in batches for row in _python_rows(batch))


def _refuse_foreign_types(schema: pa.Schema) -> None:
    """Let only Arrow's own types through.

    Reading another one runs the code of whichever library has registered it, and some of them (Ray's pickled
    objects) would run code that the file brings.

    Raises:
        pa.ArrowInvalid: a column holds an extension type.
    """
    for field in schema:
        name = _foreign(field)
        if name:
            raise pa.ArrowInvalid(
                f"column '{field.name}' has the extension type '{name}', which is not supported: write it as "
                "plain strings, numbers and lists"
            )


def _foreign(field: pa.Field) -> str:
    """Name of an extension type in a column, at any depth; "" where there is none but Arrow's own."""
    kind = field.type
    name = kind.extension_name if isinstance(kind, pa.BaseExtensionType) else ""
    # A type that nobody has registered here is read as what it is stored as; its name is still there.
    name = name or (field.metadata or {}).get(b"ARROW:extension:name", b"").decode(errors="replace")
    if name and not name.startswith("arrow."):
        return name
    inner = [kind.field(i) for i in range(kind.num_fields)] if pa.types.is_nested(kind) else []
    if pa.types.is_dictionary(kind):
        inner.append(pa.field("values", kind.value_type))
    return next((found for child in inner if (found := _foreign(child))), "")
