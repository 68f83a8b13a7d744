"""A raw row's columns as `Prompt.metadata`: a JSON object for rewards, without what the record stores anyway.

Columns keep their original names, and `Prompt.columns` parses them. The policy never sees them, and they are not part
of the prompt id. A custom layout gets the same metadata, unless it sets `metadata` itself.
`rayflow.sources.read.read_row(row)` reads one row the way a run does.

| column | in the metadata |
|---|---|
| the prompt, messages, dataset responses | omitted, unless the text was rewritten or joined with another column |
| the target's column, such as `answer` | kept in full; a list or an object is also a JSON string in `Prompt.target` |
| lists, objects, nulls | unchanged; in CSV and spreadsheets, parsed as JSON or Python, except a gold answer |
| numbers and booleans in CSV | strings, exactly as in the file; their values are in the object `__typed__` |
| dates; durations; bytes | ISO 8601; seconds; text, or Base64 if not UTF-8 |
| NaN; infinity; decimals | null; "inf"; a number, or a string if digits would be lost |
| `__source__` | in a mix: the dataset's `task`, else its file name without extensions, or its Hub id |
"""

from __future__ import annotations

import base64
import datetime
import json
import math
from collections.abc import Collection, Mapping
from decimal import Decimal
from functools import lru_cache
from typing import Any

import numpy as np

from rayflow.core.rows import SOURCE_COLUMN, TYPED_COLUMN, Example, Prompt
from rayflow.sources.base import WRONG_TYPE, RowError
from rayflow.sources.columns.conversations import conversation, stored_as_text
from rayflow.sources.columns.names import KNOWN, is_asked, is_empty, is_known, standard
from rayflow.sources.files.csv_reader import SheetRow

EXPORTED = "rayflow_metadata"
"""The column in which an export of groups keeps a row's metadata; it is read back as it stands."""
NO_METADATA = "{}"
"""What a layout sets as `metadata` for a row that is to have none."""
_STRUCTURED = frozenset(
    (
        *("instruction_id_list", "kwargs", "test_list", "challenge_test_list", "test_imports"),
        *("reward_model", "extra_info"),
    )
)
"""Columns of published datasets that hold a list or an object, even where a file has it as text."""
_PROMPT_ROLES = frozenset(("prompt", "messages", "system", "history"))
_RESPONSE_ROLES = frozenset(("chosen", "rejected", "responses", "chosen and rejected"))
_RESPONSE_NAMES = frozenset(("chosen", "rejected", "responses"))
_TARGET_NAMES = frozenset(KNOWN["target"])


def metadata_of(
    row: Mapping[str, Any],
    record: Prompt,
    roles: Mapping[str, str] | None,
    *,
    source: str | None = None,
    from_table: bool = False,
    omitted_roles: Collection[str] = (),
) -> str:
    """The row's columns as JSON text; "" where there are none.

    Args:
        row: as the file holds it.
        record: what was made of it; metadata that its layout has set replaces the row's columns.
        roles: what each column was read as (`Columns.read`); None where a plugin layout read the row.
        source: the value of `SOURCE_COLUMN`, if any.
        from_table: the row is from CSV or a spreadsheet, whose cells hold lists and objects as text.
        omitted_roles: columns with these roles are left out.

    Raises:
        RowError: a value is nested too deeply, or metadata that was given is no JSON object.
    """
    if "row_idx" in row and isinstance(row.get("row"), dict):  # the Hub's dataset viewer wraps each row
        row = row["row"]
    if record.metadata or EXPORTED in row:
        columns = _given(record.metadata or row[EXPORTED] or NO_METADATA)
    else:
        columns = {
            name: _parsed(name, value) if from_table or name in _STRUCTURED else value
            for name, value in row.items()
            if not _is_stored(name, value, record, roles) and (roles or {}).get(name) not in omitted_roles
        }
        if isinstance(row, SheetRow) and row.types and (typed := row.types.typed_cells(columns)):
            columns[TYPED_COLUMN] = typed
    if source is not None:
        columns[SOURCE_COLUMN] = source
    return json_text(columns) if columns else ""


def _given(text: Any) -> dict[str, Any]:
    found = stored_as_text(text) if isinstance(text, str) else None
    if not isinstance(found, dict):
        raise RowError(WRONG_TYPE, f"metadata must be the JSON text of an object, got {text!r:.80}")
    return found


def checks_of(row: Mapping[str, Any], roles: Mapping[str, str] | None) -> str:
    """The columns that may hold tests or constraints, as text, to tell rows with one prompt apart; "" without any.

    Ids, sources and responses are not among them: rows that differ in those alone are plain duplicates.
    """
    names = [name for name in _unknown(tuple(row)) if roles is None or name not in roles]
    if isinstance(target := row.get("target"), list | dict) and conversation(target) is None:
        names.append("target")
    found = {name: row[name] for name in names if not is_empty(row[name])}
    return json_text(found) if found else ""


@lru_cache(maxsize=4096)
def _unknown(names: tuple[str, ...]) -> tuple[str, ...]:
    return tuple(
        sorted((name for name in names if name == "reward_model" or not is_known(str(name))), key=str)
    )


def _is_stored(name: str, value: Any, record: Prompt, roles: Mapping[str, str] | None) -> bool:
    """Whether the record holds a column's content as its prompt, or the column is of given responses."""
    role = None if roles is None else roles.get(name)
    if role in _PROMPT_ROLES or (roles is None and (is_asked(str(name)) or value == record.question)):
        if not isinstance(value, str):
            return roles is not None or conversation(value) == list(record.messages)
        is_verbatim = value == record.prompt or any(value == turn["content"] for turn in record.messages)
        return is_verbatim or (role is not None and conversation(value) is not None)
    if role == "responses" and name != "responses":  # `answers` or `outputs` may be gold answers or tests
        return isinstance(record, Example) and bool(record.responses)
    return role in _RESPONSE_ROLES or name in _RESPONSE_NAMES


def _parsed(name: str, value: Any) -> Any:
    """A cell's list or object. A gold answer stays text: "[1, 2]" may be an interval."""
    if not isinstance(value, str) or standard(name) in _TARGET_NAMES:
        return value
    found = stored_as_text(value)
    return value if found is None else found


def json_text(value: Any) -> str:
    """Strict JSON that UTF-8 can hold.

    Raises:
        RowError: the value is nested too deeply.
    """
    try:
        try:
            text = _encode(value)
        except (TypeError, ValueError):
            value = json_value(value)
            text = _encode(value)
    except RecursionError:
        raise RowError(WRONG_TYPE, "a column is nested too deeply") from None
    if not text.isascii():
        try:
            text.encode()
        except UnicodeEncodeError:  # half of a surrogate pair can only be stored escaped
            return json.dumps(value, separators=(",", ":"))
    return text


_encode = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":")).encode


def json_value(value: Any) -> Any:
    """A value of Parquet, numpy or Python in JSON's types."""
    if type(value) is str:
        return value
    if isinstance(value, np.ndarray | np.generic):
        value = value.tolist()
    if isinstance(value, Mapping):
        return {_json_key(key): json_value(each) for key, each in value.items()}
    if isinstance(value, list | tuple):
        return [json_value(each) for each in value]
    if isinstance(value, set | frozenset):
        return [json_value(each) for each in sorted(value, key=repr)]
    if isinstance(value, float) and not math.isfinite(value):
        return None if math.isnan(value) else str(value)
    if isinstance(value, Decimal):
        return _json_decimal(value)
    if isinstance(value, datetime.date | datetime.time):
        return value.isoformat()
    if isinstance(value, datetime.timedelta):
        return value.total_seconds()
    if isinstance(value, bytes):
        try:
            return value.decode()
        except UnicodeDecodeError:
            return base64.b64encode(value).decode()
    return value if value is None or isinstance(value, str | int | float) else str(value)


def _json_key(key: Any) -> str:
    return key if isinstance(key, str) else str(json_value(key))


def _json_decimal(value: Decimal) -> int | float | str | None:
    """A number where no digit is lost, else its text."""
    if not value.is_finite():
        return None if value.is_nan() else str(float(value))
    if value == value.to_integral_value():
        return int(value)
    return float(value) if Decimal(repr(float(value))) == value else str(value)
