"""The fast path for an ordinary table's rows: one question, and at most one answer. Guessing roles is slow.

`RowReader` reads the first such row of each set of columns. The later rows get that row's roles, provided that the
fast path makes the same record of it.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import Any

import numpy as np

from rayflow.core.ids import prompt_id
from rayflow.core.rows import Example, Failure, Message, Prompt
from rayflow.models.chat.episode import EPISODES_COLUMN
from rayflow.sources import limits
from rayflow.sources.columns.canonical import Canonical
from rayflow.sources.columns.names import (
    ANSWERS,
    KNOWN,
    TOOLS_AND_IMAGES,
    WRAPPED,
    Columns,
    is_empty,
    standard,
)
from rayflow.sources.holdout import UNIT_COLUMN, HashRange, outside_range
from rayflow.sources.metadata import EXPORTED, metadata_of
from rayflow.sources.options import PromptSource
from rayflow.sources.prompt_template import filled, template_fields
from rayflow.sources.published import GYM_REQUEST
from rayflow.sources.tool_conversations import CALL_COLUMNS

_WITH_ROLE = frozenset(
    {*(name for names in KNOWN.values() for name in names), *TOOLS_AND_IMAGES, *WRAPPED, GYM_REQUEST}
)
_OF_DATASETS = frozenset(
    ("instruction_id_list", "entry_point", "test_list", "category", "summaries", "pairs")
)
"""Columns by which a published dataset or a layout is recognized. `category` counts only next to `prompt_id`."""
_QUESTIONS = frozenset((*KNOWN["prompt"], *KNOWN["question"]))
_TARGETS = frozenset(KNOWN["target"]).difference(*(KNOWN[role] for role in KNOWN if role != "target"))
_SHORTEST = 20
"""A shorter question may stand for an empty cell, as "n/a" does."""
_STRUCTURED = ("[", "{", "array(")
_MAX_SHAPES = 256
_NO_RESPONSES: dict[str, Any] = {"responses": (), "pairs": (), "rewards": np.empty(0)}


@dataclass(frozen=True)
class _Reading:
    """What `RowReader` has made of the first row."""

    roles: dict[str, str]
    is_chat: bool


_Shape = tuple[tuple[str, ...], bool]
"""A row's columns, and whether it has a target."""


class PlainRows:
    """The result equals `RowReader`'s own.

    Attributes:
        roles: of the columns of the last row that `record` has read.
    """

    def __init__(self, source: PromptSource, prompts_only: bool, with_metadata: bool = True) -> None:
        self._source, self._prompts_only, self._with_metadata = source, prompts_only, with_metadata
        self._template, self._paths, self._task = source.prompt_template, source.paths, source.task
        self._fields = template_fields(self._template or "")
        self._columns = lru_cache(maxsize=_MAX_SHAPES)(self._question_and_target)
        self._readings: dict[_Shape, _Reading | None] = {}
        self.roles: dict[str, str] = {}

    @staticmethod
    def fits(source: PromptSource) -> bool:
        named = {"target"} if source.prompt_template else {"target", "prompt"}
        is_whole = source.assistant_turns != "each" and not source.split
        return is_whole and source.layout.kind == "auto" and source.paths.keys() <= named

    def record(self, row: dict[str, Any], from_table: bool) -> Prompt | None:
        """None for a row that needs the general reader."""
        if (texts := self._texts(row)) is None:
            return None
        if (reading := self._readings.get((tuple(row), texts[1] is not None))) is None:
            return None
        self.roles = reading.roles
        return self._record(row, *texts, reading, from_table, self._with_metadata)

    def outside(self, row: dict[str, Any], side: HashRange) -> Failure | None:
        """What `side` makes of a row of another split, without the cost of its record; None for any other row."""
        if (texts := self._texts(row)) is None or UNIT_COLUMN in row or EPISODES_COLUMN in row:
            return None
        reading = self._readings.get((tuple(row), texts[1] is not None))
        if reading is None or side.has_question(texts[0]):
            return None
        return outside_range(self._named(*texts, reading)[0])

    def shape(self, row: dict[str, Any]) -> _Shape | None:
        """Rows of one shape have the same roles. None for a row that needs the general reader."""
        return None if (texts := self._texts(row)) is None else (tuple(row), texts[1] is not None)

    def learn(self, row: dict[str, Any], from_table: bool, made: Prompt, roles: Mapping[str, str]) -> None:
        """Take note of the general reader's record of a row."""
        if (texts := self._texts(row)) is None or len(self._readings) >= _MAX_SHAPES:
            return
        if (shape := (tuple(row), texts[1] is not None)) not in self._readings:
            reading = _Reading(dict(roles), made.prompt is None)
            own = self._record(row, *texts, reading, from_table, True)
            self._readings[shape] = reading if repr(own) == repr(made) else None

    def canonical(self, row: dict[str, Any]) -> Canonical:
        """For a survey of the columns of the last row that `record` has read."""
        columns = Columns({})
        columns.given = {name: value for name, value in row.items() if not is_empty(value)}
        columns.read = self.roles
        return Canonical({}, columns)

    def _record(
        self,
        row: dict[str, Any],
        question: str,
        target: str | None,
        reading: _Reading,
        from_table: bool,
        with_metadata: bool,
    ) -> Prompt:
        name, text, messages = self._named(question, target, reading)
        fields: dict[str, Any] = {"prompt_id": name, "prompt": text, "messages": messages, "target": target}
        made = Prompt(**fields) if self._prompts_only else Example(**fields, **_NO_RESPONSES)
        if with_metadata:
            # Nobody else has the record yet, and a second one would add a tenth to the time of a row.
            metadata = metadata_of(row, made, reading.roles, source=self._task, from_table=from_table)
            object.__setattr__(made, "metadata", metadata)
        return made

    def _named(
        self, question: str, target: str | None, reading: _Reading
    ) -> tuple[str, str | None, tuple[Message, ...]]:
        """A record's id, prompt and messages."""
        text = None if reading.is_chat else question
        messages: tuple[Message, ...] = () if text else ({"role": "user", "content": question},)
        return (
            prompt_id(text, messages, () if target is None or self._prompts_only else (target,)),
            text,
            messages,
        )

    def _texts(self, row: dict[str, Any]) -> tuple[str, str | None] | None:
        """A row's question and target; None if either may hold more than a text."""
        if (columns := self._columns(tuple(row))) is None:
            return None
        for cell in map(row.get, self._fields):
            if is_empty(cell) or isinstance(cell, list | dict) or str(cell).lstrip()[:1] in "[{":
                return None
        question = filled(self._template, row) if self._template else row[columns[0]]
        if not _is_plain(question) or len(question) <= _SHORTEST:
            return None
        target = row[columns[1]] if columns[1] else None
        if target is None:
            return None if self._source.require_target else (question, None)
        target = str(target) if type(target) is int else target
        if not _is_plain(target) or target[0].isspace() or is_empty(target):
            return None
        return question, target.rstrip() if "target" in self._paths else target

    def _question_and_target(self, columns: tuple[str, ...]) -> tuple[str, str] | None:
        """Their columns, each "" if there is none. None if any other column may have a role."""
        named = {*self._fields, *self._paths.values()}
        if EXPORTED in columns or not named <= set(columns) or self._paths.get("target") in self._fields:
            return None
        others = [name for name in columns if name not in named]
        question, target = self._paths.get("prompt", ""), self._paths.get("target", "")
        if standard(target) in CALL_COLUMNS:
            return None
        if self._template and not self._source.detect_columns:
            return question, target
        if not (self._template or question):
            question = next((name for name in others if standard(name) in _QUESTIONS), "")
        target = target or next((name for name in others if standard(name) in _TARGETS), "")
        for name in (standard(name) for name in others if name not in (question, target)):
            is_of_dataset = name in _OF_DATASETS and (name != "category" or "prompt_id" in columns)
            is_compared = name.startswith("finish_reason") or any(form.fullmatch(name) for form in ANSWERS)
            if name in _WITH_ROLE or is_of_dataset or is_compared:
                return None
        return (question, target) if self._template or question else None


def _is_plain(text: Any) -> bool:
    """Whether a cell is Unicode text without the marks of a list, a dialogue or a chat template."""
    if type(text) is not str or len(text) >= limits.MAX_TEXT_CHARACTERS // 2:
        return False
    if not (begin := text.lstrip()) or begin.startswith((*_STRUCTURED, "<", "Human")):
        return False
    if "<" in text and ("<|" in text or "<extra_id_1>" in text):
        return False
    return text.isascii() or text.encode(errors="ignore").decode() == text
