"""The verifier of extracted JSON: credit for each field of an object, in any order."""

from __future__ import annotations

import ast
import json
import re
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Any

from rayflow.core.rows import Prompt
from rayflow.errors import RewardError
from rayflow.rewards.verifiers.base import RIGHT, Verdict, Verifier
from rayflow.rewards.verifiers.gold import (
    GOLD_COLUMNS,
    GoldOptions,
    column_name,
    declared_columns,
    gold_values,
)
from rayflow.rewards.verifiers.markers import without_reasoning

_FENCE = re.compile(r"```(?:json)?(.*)```", re.S | re.I)
NOT_JSON = Verdict(0.0, "not a JSON object")


class JsonFieldsVerifier(Verifier[Any]):
    """The F1 score of a response's fields, as for slot filling."""

    class Config(GoldOptions):
        """For JSON extraction: the F1 score of a response's fields against those of the gold object.

        Keys and list items may be in any order. A null counts as a missing field.

        Attributes:
            ignore_case: compare text values case-insensitively.
        """

        kind: str = "json_fields"
        ignore_case: bool = False

    is_light = True

    def __init__(self, options: Config) -> None:
        super().__init__(options)
        self.columns = declared_columns(options.column, GOLD_COLUMNS)

    def gold(self, prompt: Prompt) -> Any:
        """The gold object."""
        name, value = self._cell(prompt)
        if (parsed := json_object(value)) is None:
            raise RewardError(f"the gold answer in '{name}' must be a JSON object, not {value!r:.80}")
        return parsed

    def gold_column(self, prompt: Prompt) -> str:
        """See `RewardNeeds`."""
        return column_name(prompt, self._cell(prompt)[0])

    def _cell(self, prompt: Prompt) -> tuple[str, Any]:
        column = self.options.column
        if column is not None and prompt.columns.get(column) == []:  # nothing to extract is an answer too
            return column, []
        return next(iter(gold_values(prompt, column, GOLD_COLUMNS).items()))

    def gold_response(self, prompt: Prompt) -> str:
        """The gold object as JSON."""
        return json.dumps(self.gold(prompt), ensure_ascii=False, default=str)

    def verify(self, gold: Any, responses: Sequence[str]) -> list[Verdict]:
        """One verdict for each response."""
        wanted = Counter(self._fields(gold))
        return [self._verdict(wanted, without_reasoning(each).strip()) for each in responses]

    def _verdict(self, wanted: Counter[Any], text: str) -> Verdict:
        fenced = _FENCE.fullmatch(text)
        try:
            parsed = json.loads(fenced[1] if fenced else text, object_pairs_hook=_without_duplicates)
            found = Counter(self._fields(parsed))
        except (ValueError, RecursionError):
            return NOT_JSON
        if not isinstance(parsed, dict | list):
            return NOT_JSON
        if found == wanted:
            return RIGHT
        f1 = 2 * (found & wanted).total() / (found.total() + wanted.total())
        return Verdict(f1, "wrong or extra field" if found - wanted else "missing field")

    def _fields(self, value: Any, path: tuple[str, ...] = ()) -> Iterator[Any]:
        """Each value with its keys. A list's item counts as a whole, so that its fields stay together."""
        if isinstance(value, dict):
            for key, inner in value.items():
                yield from self._fields(inner, (*path, key))
        elif isinstance(value, list):
            for item in value:
                yield path, frozenset(self._fields(item))
        elif isinstance(value, str):
            yield path, " ".join((value.casefold() if self.options.ignore_case else value).split())
        elif value is not None:
            yield path, value, isinstance(value, bool)  # Python has True == 1


def _without_duplicates(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    """A repeated key offers several values, and parsers differ in which one they take."""
    if len(fields := dict(pairs)) < len(pairs):
        raise ValueError("a key is repeated")
    return fields


def json_object(value: Any) -> Any:
    """A cell's object or list, also where it is text in JSON's or Python's notation; else None."""
    if isinstance(value, str) and value.lstrip().startswith(("{", "[")):
        for parse in (json.loads, ast.literal_eval):
            with suppress(ValueError, SyntaxError, TypeError, RecursionError):
                value = parse(value.strip())
                break
    return value if isinstance(value, dict | list) else None
