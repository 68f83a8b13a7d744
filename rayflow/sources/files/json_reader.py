"""JSON to rows: a value a line, one array, or one object with the rows in it.

Python's `json` parses all three. The streaming parser ijson rejects the `NaN` that Python writes, and silently changes
half an emoji into "?", so `_Array` hands an array's values to `json` one by one instead.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from itertools import chain, islice
from pathlib import Path
from typing import IO, Any

from rayflow.errors import DataError
from rayflow.sources import limits
from rayflow.sources.columns.conversations import conversation
from rayflow.sources.columns.names import by_role
from rayflow.sources.files.lines import BLOCK, lines_of, too_much_space
from rayflow.sources.files.splits import with_splits

_DECODER = json.JSONDecoder()
_SIGN = re.compile(r"\S")
_ROWS = ("data", "rows", "examples", "items", "instances", "records", "samples", "questions")
"""What the list of rows is called in an object that has other lists too."""

_ASKED = ("prompt", "messages", "question", "asked", "chosen")
"""Roles of columns that every table has one of."""


def json_values(
    path: Path, first: str, text: IO[str], part: str | None = None, before: int = 0
) -> Iterator[Any]:
    """The rows of a JSON text.

    Args:
        path: its file, for messages.
        first: its first line that is not blank, or the beginning of a long one.
        text: what follows.
        part: which list of an object with several.
        before: the number of lines before `first`.

    Raises:
        DataError: it is not JSON, or past a limit; names the line.
    """
    begin = first.lstrip()[:1]
    if begin == "{" and not first.endswith("\n"):
        first += text.readline(limits.MAX_DOCUMENT_BYTES)
    try:
        value = json.loads(first)
    except (ValueError, RecursionError) as error:
        if begin == "[":
            yield from with_splits(path, part, _Array(path, first, text, before))
        elif begin == "{" and _is_truncated(error):
            yield from _inside(path, _document(path, first, text, before), part)
        else:
            yield from with_splits(path, part, _lines(path, lines_of(text, first, before), before))
        return
    before += first.count("\n")
    rows = _lines(path, lines_of(text, before=before), before)
    if following := list(islice(rows, 1)):
        yield from with_splits(path, part, chain([value], following, rows))
    elif isinstance(value, list):
        yield from with_splits(path, part, value)
    elif path.suffixes[:1] == [".jsonl"] and len(first) <= BLOCK:
        yield value  # a longer line may be a whole dataset under the wrong extension
    else:
        yield from _inside(path, value, part)


def _lines(path: Path, lines: Iterator[str], before: int) -> Iterator[Any]:
    for number, line in enumerate(lines, start=before + 1):
        if not line.strip():
            continue
        try:
            yield json.loads(line)
        except (ValueError, RecursionError) as error:
            raise _unreadable(path, error, number) from None


def _document(path: Path, first: str, text: IO[str], before: int) -> Any:
    """An object over several lines, which is parsed as a whole."""
    content = first + text.read(max(0, limits.MAX_DOCUMENT_BYTES - len(first)))
    try:
        value = json.loads(content)
    except (ValueError, RecursionError) as error:
        if not (_is_truncated(error) and text.read(1)):
            raise _unreadable(path, error, before + getattr(error, "lineno", 1)) from None
    else:
        if not text.read(1):
            return value
    raise limits.LimitError(
        f"it is one JSON object of more than {limits.MAX_DOCUMENT_BYTES >> 20} MiB, which is the limit. "
        "Write it as JSON Lines or as an array of rows, which have no size limit."
    )


class _Array:
    """The values of a JSON array. No more of the text is held than the current value needs."""

    def __init__(self, path: Path, begin: str, rest: IO[str], before: int) -> None:
        self._path, self._text, self._rest = path, begin, rest
        self._at, self._lines = begin.index("[") + 1, before

    def __iter__(self) -> Iterator[Any]:
        while self._next_sign() != "]":
            yield self._value()
            if self._next_sign() == ",":
                self._at += 1
            elif self._next_sign() != "]":
                raise _unreadable(self._path, "a comma or the closing bracket is missing", self._line)
        self._at += 1
        if self._next_sign():
            raise _unreadable(self._path, "there is extra data after the closing bracket", self._line)

    @property
    def _line(self) -> int:
        return self._lines + self._text.count("\n", 0, self._at) + 1

    def _next_sign(self) -> str:
        """Move to the next character that is no white space, and return it; "" at the end."""
        while (sign := _SIGN.search(self._text, self._at)) is None:
            if len(self._text) - self._at > limits.MAX_ROW_CHARACTERS:
                raise too_much_space(self._line)
            if not self._read_more():
                return ""
        self._at = sign.start()
        return sign[0]

    def _value(self) -> Any:
        while True:
            try:
                value, end = _DECODER.raw_decode(self._text, self._at)
            except (ValueError, RecursionError) as error:
                if _is_truncated(error) and len(self._text) - self._at > limits.MAX_ROW_CHARACTERS:
                    raise limits.row_too_large(f"line {self._line}") from None
                if not (_is_truncated(error) and self._read_more()):
                    line = (
                        self._lines + error.lineno if isinstance(error, json.JSONDecodeError) else self._line
                    )
                    raise _unreadable(self._path, error, line) from None
            else:
                if end < len(self._text) or not self._read_more():  # a number may continue
                    self._at = end
                    return value

    def _read_more(self) -> bool:
        """Read as much again as is held, so that a long value costs no more than its length."""
        more = self._rest.read(max(BLOCK, len(self._text) - self._at))
        if more:
            self._lines, self._text, self._at = self._line - 1, self._text[self._at :] + more, 0
        return bool(more)


def _is_truncated(error: Exception) -> bool:
    """Whether a text is no JSON because it ends too early."""
    if not isinstance(error, json.JSONDecodeError) or error.msg == "Extra data":
        return False
    return error.msg.startswith("Unterminated string") or error.pos >= len(error.doc.rstrip()) - 8


def _unreadable(path: Path, cause: Exception | str, line: int) -> DataError:
    if isinstance(cause, RecursionError):
        return limits.row_too_deep(f"line {line}")
    if isinstance(cause, json.JSONDecodeError):
        if cause.msg == "Extra data":
            cause = "more follows a complete value. Write one row a line, without commas between the rows"
        else:
            cause = cause.msg.removesuffix(" at").removesuffix(" starting")
    return DataError(f"Data file '{path}', line {line} is not JSON: {cause}.")


def _inside(path: Path, value: Any, part: str | None) -> list[Any]:
    """The rows of a file that is one value: in a list of it, as columns as pandas and `datasets` write them, or itself.

    Raises:
        DataError: it holds several lists, and none is named.
    """
    if not isinstance(value, dict):
        return [value]
    if _is_split_by_pandas(value):
        return [dict(zip(value["columns"], cells, strict=True)) for cells in value["data"]]
    if (columns := _columns(value)) is not None:
        return columns
    if any(by_role(tuple(name for name in value if name not in _ROWS)).values()):
        return [value]
    rows = list(value.values())  # by the names of their rows
    if all(isinstance(row, dict) and any(by_role(tuple(row)).values()) for row in rows) and rows:
        return rows
    lists = {name: each for name, each in value.items() if isinstance(each, list) and each}
    if not lists:
        return [value]
    usual = next((name for name in _ROWS if name in lists), None)
    name = part or (next(iter(lists)) if len(lists) == 1 else usual)
    if name is None:
        raise DataError(f"Data file '{path}' has several lists: set 'split' to one of {', '.join(lists)}.")
    if name not in lists:
        raise DataError(f"Data file '{path}' has no list '{name}': set 'split' to one of {', '.join(lists)}.")
    return lists[name]


def _is_split_by_pandas(value: dict[str, Any]) -> bool:
    """Whether an object has the names of columns beside the cells of each row."""
    names, rows = value.get("columns"), value.get("data")
    if not (
        isinstance(names, list) and isinstance(rows, list) and value.keys() <= {"columns", "data", "index"}
    ):
        return False
    return all(isinstance(cells, list) and len(cells) == len(names) for cells in rows)


def _columns(value: dict[str, Any]) -> list[dict[str, Any]] | None:
    """Rows of {"prompt": {"0": .., "1": ..}} or {"prompt": [.., ..]}; None of another object."""
    columns = list(value.values())
    if columns and all(isinstance(column, dict) for column in columns):
        places = list(columns[0])
        are_numbers = bool(places) and all(place.isdigit() for place in places)
        if are_numbers and all(list(column) == places for column in columns):
            return [{name: column[place] for name, column in value.items()} for place in places]
    roles = by_role(tuple(value))
    asked = next((roles[role][0] for role in _ASKED if roles[role]), None)
    if asked is None or not all(isinstance(column, list) and column for column in columns):
        return None
    if len({len(column) for column in columns}) > 1 or conversation(value[asked]) is not None:
        return None
    return [dict(zip(value, cells, strict=True)) for cells in zip(*columns, strict=True)]
