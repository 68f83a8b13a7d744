"""The short way to the prompt of an ordinary table's row. Guessing the roles of columns is slow."""

from __future__ import annotations

from functools import lru_cache
from typing import Any

from rayflow.core.ids import prompt_id
from rayflow.core.rows import Message, Prompt
from rayflow.sources import limits
from rayflow.sources.columns.conversations import marked_dialogue, stored_conversation, templated_dialogue
from rayflow.sources.columns.names import KNOWN, TOOLS_AND_IMAGES, WRAPPED, is_empty, standard
from rayflow.sources.layouts.fields import text
from rayflow.sources.metadata import EXPORTED, metadata_of
from rayflow.sources.options import PromptSource
from rayflow.sources.prompt_template import IN_TEMPLATE, filled, template_fields
from rayflow.sources.published import GYM_REQUEST

_WITH_ROLE = frozenset(
    {*(name for names in KNOWN.values() for name in names), *TOOLS_AND_IMAGES, GYM_REQUEST}
)
_SHORTEST = 20
"""A shorter question may stand for an empty cell, as "n/a" does."""


class PlainRows:
    """For a source whose template alone makes the prompt. The result equals `RowReader`'s own.

    Attributes:
        roles: of the template's columns.
    """

    def __init__(self, source: PromptSource) -> None:
        self._source, self._template = source, source.prompt_template or ""
        self.roles = dict.fromkeys(template_fields(self._template), IN_TEMPLATE)
        self._has_plain_columns = lru_cache(maxsize=256)(self._are_plain)

    @staticmethod
    def fits(source: PromptSource) -> bool:
        is_whole = source.assistant_turns != "each"
        has_no_names = not (source.paths or source.split) and source.layout.kind == "auto"
        return bool(source.prompt_template) and is_whole and has_no_names

    def prompt(self, row: dict[str, Any], from_table: bool, with_metadata: bool = True) -> Prompt | None:
        """None for a row that needs the general reader."""
        if not self._has_plain_columns(tuple(row)):
            return None
        if any(isinstance(row[name], dict) for name in WRAPPED.keys() & row.keys()):
            return None
        for cell in map(row.get, self.roles):
            if is_empty(cell) or isinstance(cell, list | dict) or str(cell).lstrip()[:1] in "[{":
                return None
        asked = filled(self._template, row)
        is_dialogue = stored_conversation(asked) or marked_dialogue(asked) or templated_dialogue(asked)
        if is_dialogue or not _SHORTEST < len(asked) < limits.MAX_TEXT_CHARACTERS // 2:
            return None
        asked = text(asked, "prompt" if self._source.chat is False else "messages.content")
        plain = asked if self._source.chat is False else None
        messages: tuple[Message, ...] = () if plain else ({"role": "user", "content": asked},)
        fields: dict[str, Any] = {
            "prompt_id": prompt_id(plain, messages),
            "prompt": plain,
            "messages": messages,
            "target": None,
        }
        if not with_metadata:
            return Prompt(**fields)
        metadata = metadata_of(
            row, Prompt(**fields), self.roles, source=self._source.task, from_table=from_table
        )
        return Prompt(**fields, metadata=metadata)

    def _are_plain(self, columns: tuple[str, ...]) -> bool:
        others = {standard(name) for name in columns if name not in self.roles}
        return (
            EXPORTED not in columns
            and self.roles.keys() <= set(columns)
            and (not self._source.detect_columns or others.isdisjoint(_WITH_ROLE))
        )
