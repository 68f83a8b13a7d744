"""The columns that a user has named. They get their roles before any role is guessed."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from rayflow.errors import DataError
from rayflow.sources.columns.conversations import is_message, stored_conversation
from rayflow.sources.columns.names import (
    IMAGES,
    KNOWN,
    LOGGED_RESPONSES,
    TOOLS_AND_IMAGES,
    WRAPPED,
    Columns,
    by_role,
    is_empty,
    standard,
)
from rayflow.sources.columns.paths import MISSING, column_of, decoded, value_at
from rayflow.sources.options import PromptSource
from rayflow.sources.prompt_template import QUESTION, template_fields
from rayflow.sources.tool_conversations import CALL_COLUMNS

_ASKED = frozenset(
    name for role in ("prompt", "question", "messages", "asked", "input") for name in KNOWN[role]
)
_UNDER_OWN_NAME = ("messages", "system", "tools", "chosen", "rejected")
_SHOWN_PATHS = 30


@dataclass(frozen=True)
class NamedRow:
    """A row, prepared for `canonical`.

    Attributes:
        raw: as the file holds it.
        values: the named prompt and pair under their usual names, and the columns whose roles may be guessed.
        roles: of the named columns, by the file's names.
        placed: the names in `values` that are not the file's.
        in_template: the template's columns, if one of them is named like tools or images.
    """

    raw: dict[str, Any]
    values: dict[str, Any]
    roles: dict[str, str]
    placed: Collection[str] = ()
    in_template: Collection[str] = ()

    @property
    def unused(self) -> dict[str, Any]:
        """The values that the template does not turn into text."""
        return {name: value for name, value in self.values.items() if name not in self.in_template}

    def restore(self, columns: Columns) -> None:
        """Give the columns the file's names again, which the dry run and the metadata use."""
        for name in self.placed:
            columns.given.pop(name, None)
            columns.read.pop(name, None)
        for name, value in self.raw.items():
            if (name not in self.values or name in self.placed) and not is_empty(value):
                columns.given[name] = value
        columns.read = self.roles | columns.read


class NamedColumns:
    """Applies a source's `columns`.

    Attributes:
        paths: by role.
    """

    def __init__(self, source: PromptSource, with_reward: bool) -> None:
        self._source = source
        self.paths = {role: path for role, path in source.paths.items() if with_reward or role != "reward"}
        self._in_template = {standard(name) for name in template_fields(source.prompt_template or "")}
        usual = {"prompt": "question"} | {role: role for role in _UNDER_OWN_NAME}
        if "prompt" in self.paths:
            usual["messages"] = "history"
        self._usual = {role: name for role, name in usual.items() if role in self.paths}
        self._replaced = {known for name in self._usual.values() for known in KNOWN[name]}
        if self.paths.keys() & {"prompt", "messages"}:
            self._replaced |= _ASKED - {"history"}
        if "response" in self.paths:
            self._replaced.update(LOGGED_RESPONSES)

    def check(self, rows: Iterable[dict[str, Any]]) -> None:
        """Read until every name has matched: few rows of a log may have a rating.

        Raises:
            DataError: no row has a named column.
        """
        unmatched = {path: f"the {role} column" for role, path in self.paths.items()}
        if self._source.partly_labelled and "target" in self.paths:
            del unmatched[self.paths["target"]]
        if self._source.split_by is not None:
            unmatched[self._source.split_by] = "split_by"
        if not unmatched:
            return
        present: dict[str, None] = {}
        for row in rows:
            unmatched = {path: use for path, use in unmatched.items() if value_at(row, path) is MISSING}
            if not unmatched:
                return
            if len(present) < _SHOWN_PATHS:
                present |= dict.fromkeys(_paths_in(row))
        if present:
            path, use = next(iter(unmatched.items()))
            raise DataError(
                f"{self._source.name} has no column '{path}', which is named as {use}. Correct the name; the rows "
                f"have {', '.join(list(present)[:_SHOWN_PATHS])}."
            )

    def apply(self, row: dict[str, Any]) -> NamedRow:
        """The row without the named columns and their rivals."""
        values, roles = dict(row), {}
        for role, path in self.paths.items():
            column, steps = column_of(row, path)
            if column is None:
                continue
            roles[column] = f"holds {path}" if steps and role != "messages" else role
            is_taken = not steps or role in ("prompt", "messages", "response")
            if role == "target" and _has_other_question(row, column):
                is_taken = True  # or the answers in `query.0` would be read as a part of the question
            if is_taken and not (role == "target" and _is_answer_anyway(column, row)):
                self._remove(column, values)
        for name in row:
            if standard(name) in self._replaced or self._is_carried(name, row):
                self._remove(name, values)
        placed = []
        for role, name in self._usual.items():
            value = value_at(row, self.paths[role])
            if role == "prompt" and isinstance(value, list | dict):
                name = "input"  # which may be a conversation too
            values[name] = None if value is MISSING else value
            placed.append(name)
        _unwrap_requests(values)
        is_text = not self._in_template.isdisjoint(TOOLS_AND_IMAGES)
        return NamedRow(row, values, roles, placed, list(filter(self.is_in_template, row)) if is_text else ())

    def _is_carried(self, column: str, row: dict[str, Any]) -> bool:
        """Whether a column gets no role, whatever its name."""
        source, name = self._source, standard(column)
        if not source.detect_columns:
            is_asked = not self._in_template or (
                QUESTION in self._in_template and QUESTION not in map(standard, row)
            )
            return not (is_asked and name in _ASKED) and not (name == "split" and source.split)
        if not self._in_template or name not in TOOLS_AND_IMAGES:
            return False
        return name in IMAGES or not _has_objects(decoded(row[column]))

    def is_in_template(self, column: str) -> bool:
        """Whether `prompt_template` needs a column."""
        return standard(column) in self._in_template

    def _remove(self, column: str, values: dict[str, Any]) -> None:
        if not self.is_in_template(column):
            values.pop(column, None)


def _has_objects(value: Any) -> bool:
    """Tools and their calls are objects. A list of words under such a name is ordinary data."""
    return isinstance(value, dict) or (
        isinstance(value, list) and any(isinstance(decoded(v), dict) for v in value)
    )


def _is_answer_anyway(column: str, row: Mapping[str, Any]) -> bool:
    """A usual target keeps its label and its tool calls, and the chosen response keeps its pair."""
    roles = by_role(tuple(row))
    return standard(column) in CALL_COLUMNS or (column in roles["chosen"] and bool(roles["rejected"]))


def _unwrap_requests(values: dict[str, Any]) -> None:
    """Take the messages out of a logged request, whether its cell is an object or JSON text."""
    for name, cell in list(values.items()):
        if standard(name) not in _ASKED and name != "body":
            continue
        request = decoded(cell)
        if isinstance(request, str) or _has_other_question(values, name):  # which may ask about this JSON
            continue
        if isinstance(request, dict) and _are_messages(request.get("messages")):
            if name in WRAPPED:
                values[name] = request
                continue
            for key in ("system", "tools"):
                if key in request:
                    values.setdefault(key, request[key])
            turns = request["messages"]
        elif is_message(request):
            turns = [request]
        elif _are_messages(request) and _is_missed(name, cell):
            turns = request
        else:
            continue
        if standard(name) in KNOWN["question"] and "messages" not in values:
            del values[name]
            name = "messages"
        values[name] = turns


def _is_missed(name: str, messages: Any) -> bool:
    """Whether `canonical` would overlook them: as text with calls or content blocks, or as a question's list."""
    if isinstance(messages, str):
        return stored_conversation(messages) is None
    return standard(name) in KNOWN["question"]


def _has_other_question(values: dict[str, Any], name: str) -> bool:
    roles = by_role(tuple(values))
    others = {*roles["prompt"], *roles["question"], *roles["messages"]} - {name}
    return name not in roles["messages"] and any(not is_empty(values[each]) for each in others)


def _are_messages(value: Any) -> bool:
    return isinstance(value, list) and bool(value) and all(map(is_message, value))


def _paths_in(row: Mapping[str, Any]) -> list[str]:
    """The columns, and then the keys in them."""
    paths = list(row)
    for name, cell in row.items():
        value = decoded(cell)
        if isinstance(value, list) and value:
            value = value[0]
        if isinstance(value, dict):
            paths += [f"{name}.{key}" for key in value]
    return paths
