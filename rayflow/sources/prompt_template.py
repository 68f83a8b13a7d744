"""`prompt_template`: the user's message from any columns of a row, such as "Which team? {Customer Note}"."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from functools import lru_cache
from string import Formatter, ascii_uppercase
from typing import Any

from rayflow.core.rows import OPTION_COLUMNS
from rayflow.sources.base import EMPTY_PROMPT, WRONG_TYPE, RowError
from rayflow.sources.columns.canonical import Canonical
from rayflow.sources.columns.conversations import conversation, stored_as_text
from rayflow.sources.columns.names import KNOWN, is_empty, standard
from rayflow.sources.columns.paths import MISSING, value_at
from rayflow.sources.files.number_formats import ErrorCell, Formatted
from rayflow.sources.metadata import json_text, json_value

QUESTION = "question"
"""The field of a prompt template that stands for the row's prompt."""
MISSING_COLUMN = "missing column"
IN_TEMPLATE = "part of prompt_template"
"""The role of a column that the template names."""
_KEPT = frozenset((*KNOWN["system"], *KNOWN["target"], *KNOWN["tools"], "split"))
_COMPARED = ("chosen", "rejected", "responses")


def template_fields(template: str) -> list[str]:
    """The names in the braces of a prompt template. A name is taken as it stands, with its spaces, dots and colons.

    Raises:
        ValueError: a brace is not closed.
    """
    return [name for _, name in _parts(template) if name is not None]


def fixed_texts(template: str) -> list[str]:
    """The texts around the braces of a prompt template."""
    return [text for text, _ in _parts(template)]


def filled(template: str, values: Mapping[str, Any], columns: Collection[str] = ()) -> str:
    """The template with a row's values. Braces in a value stay text.

    The error lists `columns`, those of the file, where `values` has only some of them.

    Raises:
        RowError: the row lacks a column.
    """
    pieces = []
    for text, name in _parts(template):
        column = None if name is None else _column(name, values)
        if name is not None and column is None:
            known = ", ".join(map(repr, columns or values))
            raise RowError(
                MISSING_COLUMN,
                f"prompt_template has {{{name}}}, and the row has no such column; it has {known}",
            )
        pieces += [text, "" if column is None else _text(column, values[column])]
    return "".join(pieces)


def cell(name: str, values: Mapping[str, Any]) -> str:
    """The value of a column, or at a path, as text.

    Raises:
        RowError: the row lacks the column.
    """
    return _text(name, cell_value(name, values))


def cell_value(name: str, values: Mapping[str, Any]) -> Any:
    value = value_at(values, name)
    if value is MISSING:
        raise RowError(MISSING_COLUMN, f"has no column '{name}'; it has {', '.join(map(repr, values))}")
    return value


def target_text(value: Any) -> str:
    """The text that is trained for a gold answer: the first of several alternatives, or an object as JSON."""
    if isinstance(value, ErrorCell):
        raise RowError(WRONG_TYPE, f"the answer is the spreadsheet error {value}")
    value = json_value(value)
    parsed = stored_as_text(value) if isinstance(value, str) else None
    if isinstance(parsed[0] if isinstance(parsed, list) and parsed else parsed, dict):
        value = parsed  # pandas writes Python's notation into a CSV cell
    if isinstance(value, list) and value and not isinstance(value[0], dict | list):
        value = value[0]
    if isinstance(value, dict):  # Parquet gives each row the keys of all
        value = {key: each for key, each in value.items() if each is not None}
    return json_text(value) if isinstance(value, list) else _text("", value)


def written_target(value: Any, whole_list: bool = False, is_padded: bool = False) -> str:
    """`target_text`, but JSON stays as the user wrote it. `is_padded`: Parquet gives each object the keys of all."""
    value = json_value(value)
    parsed = stored_as_text(value) if isinstance(value, str) else value
    is_json = isinstance(parsed, dict) or (
        isinstance(parsed, list) and (whole_list or any(isinstance(each, dict | list) for each in parsed[:1]))
    )
    if not is_json:
        return target_text(value)
    if not isinstance(value, str):
        return json_text(_unpadded(value) if is_padded else value)
    with suppress(ValueError):
        json.loads(value)
        return value
    return json_text(parsed)  # pandas writes Python's notation into a CSV cell


def _unpadded(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: _unpadded(each) for key, each in value.items() if each is not None}
    return list(map(_unpadded, value)) if isinstance(value, list) else value


def read_templated(
    row: dict[str, Any], template: str, read: Callable[[dict[str, Any]], Canonical], columns: Collection[str]
) -> Canonical:
    """`read` of a row whose question is the filled template. No other column is guessed to be part of the question."""
    used = [column for name in template_fields(template) if (column := _column(name, row)) is not None]
    own = read(row)
    turns = list(conversation(own.values.get("messages")) or conversation(own.values.get("prompt")) or ())
    last = max((index for index, turn in enumerate(turns) if turn["role"] == "user"), default=None)
    question = own.values.get("prompt") if last is None else turns[last]["content"]
    is_own_asked = (
        QUESTION in template_fields(template) and _column(QUESTION, row) is None and question is not None
    )
    text = filled(template, row | {QUESTION: question} if is_own_asked else row, columns)
    if not is_own_asked and all(is_empty(row[name]) for name in used):
        raise RowError(EMPTY_PROMPT, f"{' and '.join(map(repr, used))} of prompt_template is empty")
    roles = own.columns.read
    if is_own_asked and last is not None:
        turns[last] = turns[last] | {"content": text}
        own.values.pop("prompt", None)
        own.values["messages"] = turns
        roles.update({name: IN_TEMPLATE for name in used if name not in roles})
        return own
    has_answers = any(name in row for name in _COMPARED)
    kept = {
        name: row[name] for name in row if name not in used and (standard(name) in _KEPT or name in _COMPARED)
    }
    if has_answers:
        kept |= {
            name: row[name] for name in ("scores", "pairs", "score_chosen", "score_rejected") if name in row
        }
    result = read(kept | {QUESTION: text})
    asked = {
        name: IN_TEMPLATE for name, role in roles.items() if is_own_asked and role in ("prompt", "input")
    }
    result.columns.given = {name: value for name, value in row.items() if not is_empty(value)}
    result.columns.read.pop(QUESTION, None)
    result.columns.read |= asked | dict.fromkeys(used, IN_TEMPLATE)
    return result


@lru_cache(maxsize=64)
def _parts(template: str) -> list[tuple[str, str | None]]:
    return [
        (
            text,
            None
            if name is None
            else name + (f"!{conversion}" if conversion else "") + (f":{spec}" if spec else ""),
        )
        for text, name, spec, conversion in Formatter().parse(template)
    ]


def _column(name: str, values: Mapping[str, Any]) -> str | None:
    """The column of this name, also in another case or with other spaces around it."""
    return (
        name if name in values else next((each for each in values if standard(each) == standard(name)), None)
    )


def _text(name: str, value: Any) -> str:
    if isinstance(value, Formatted):
        return value.text
    value = value if isinstance(value, str) else json_value(value)
    if standard(name) in OPTION_COLUMNS:
        value = _lettered((stored_as_text(value) if isinstance(value, str) else None) or value)
    if isinstance(value, list):
        return "\n".join(map(str, value))
    if isinstance(value, float) and value.is_integer():  # a spreadsheet holds every number as a float
        value = int(value)
    return "" if value is None else json_text(value) if isinstance(value, dict) else str(value)


def _lettered(options: Any) -> Any:
    """The options of MMLU, ARC or MedQA as lines that begin with their letters."""
    if isinstance(options, dict):
        options = options.get("text") or [each for _, each in sorted(options.items()) if each is not None]
    if not isinstance(options, list) or len(options) > len(ascii_uppercase):
        return options
    texts = [str(each.get("text", each) if isinstance(each, dict) else each) for each in options]
    pairs = list(zip(ascii_uppercase, texts, strict=False))
    is_lettered = all(re.match(rf"\(?{letter}[.):]", text, re.I) for letter, text in pairs)
    return texts if is_lettered else [f"{letter}. {text}" for letter, text in pairs]
