"""Where a row keeps its gold answer: in the column that a setting names, in a usual column, or else in the target.

The first of `GOLD_COLUMNS` with a value counts, in upper or lower case. The target is the last assistant turn, or a
column such as `output` or `response`. A row fails if its gold columns are all empty, or hold a spreadsheet error such
as `#N/A`. `math` passes over a worked solution without a marked answer.
"""

from __future__ import annotations

import ast
import json
import re
from collections.abc import Sequence
from contextlib import suppress
from functools import lru_cache
from typing import Any

from rayflow.core.rows import SOURCE_COLUMN, TYPED_COLUMN, Prompt
from rayflow.errors import RewardError
from rayflow.rewards.verifiers.base import ConclusiveOptions

TARGET = "target"
GOLD_COLUMNS = (
    *("reward_model.ground_truth", "reward_spec.ground_truth", "ground_truth", "answer", "final_answer"),
    *(
        "expected_answer",
        "gold_answer",
        "correct_answer",
        "reference_answer",
        "answers",
        "answerKey",
        "answer_key",
    ),
    *(TARGET, "targets", "ideal", "solution"),
)
"""In the order in which they are tried. `response` and `output` are not among them: they may hold a model's answer."""
_TEXT_KEYS = ("full_text", "text", "content", "value")
_CELL_ERROR = re.compile(r"#(?:N/A|NAME\?|(?:DIV/0|VALUE|REF|NUM|NULL|SPILL)!)")


class GoldOptions(ConclusiveOptions):
    """Settings of a verifier that checks responses against one column of the row.

    Attributes:
        column: the column that responses are checked against; "a.b" is the key b of the column a. If unset, the
            verifier tries its default columns, such as `ground_truth` and `answer` for a gold answer, and then
            the target.
    """

    column: str | None = None


def declared_columns(column: str | None, usual: Sequence[str]) -> tuple[str, ...]:
    """The metadata columns that `gold_values` reads."""
    return tuple(dict.fromkeys(path.partition(".")[0] for path in ([column] if column else usual)))


def is_gold_column(name: str) -> bool:
    """Whether a column has one of the usual names of a gold answer, in any case."""
    return name in GOLD_COLUMNS or _standard(name) in GOLD_COLUMNS


def gold_answers(prompt: Prompt, column: str | None) -> dict[str, Any]:
    """A row's gold answers by column, the most trusted first. A list of one answer counts as that answer.

    Raises:
        RewardError: there is none.
    """
    columns = prompt.columns
    paths = _gold_paths(tuple(columns))
    # An empty cell in such a column does not make the row's target, perhaps an old response, the gold answer.
    present = [path for path in paths if path in columns or _value_at(columns, path) is not None]
    found = _values(prompt, columns, [column] if column else present or [TARGET], is_target_taken=not present)
    name, first = next(iter(found.items()))
    if isinstance(first, str) and _CELL_ERROR.fullmatch(first.strip()):
        raise RewardError(f"the gold answer in '{name}' is the spreadsheet error {first.strip()}")
    return {name: _answer(value, is_guessed=column is None) for name, value in found.items()}


@lru_cache(maxsize=256)
def _gold_paths(names: tuple[str, ...]) -> tuple[str, ...]:
    """Those of `GOLD_COLUMNS` that a row with these columns may have, as the row spells them."""
    spelled = {_standard(name): name for name in names} | {name: name for name in names}
    paths = (spelled.get(path) or spelled.get(_standard(path), path) for path in GOLD_COLUMNS)
    return tuple(path for path in paths if path in names or path.partition(".")[0] in names)


def gold_values(prompt: Prompt, column: str | None, usual: Sequence[str]) -> dict[str, Any]:
    """The row's values that are not blank, by column: of `column` if it is set, else of the `usual` ones in order.

    Raises:
        RewardError: there is none.
    """
    return _values(prompt, prompt.columns, [column] if column else usual, is_target_taken=True)


def column_name(prompt: Prompt, name: str) -> str:
    """The name that a key of `gold_answers` has in the file. The target may come from a column of another name."""
    columns = prompt.columns
    if name != TARGET or TARGET in columns:
        return name
    return next((each for each, value in columns.items() if str(value) == prompt.target), TARGET)


def listed_in_text(value: Any) -> list[str] | None:
    """The strings of a list that is written as text, as in a CSV cell; None for anything else, such as "[1, 2]"."""
    if isinstance(value, str) and re.match(r"\s*\[\s*['\"]", value):
        with suppress(ValueError, SyntaxError, RecursionError):
            items = ast.literal_eval(value.strip())
            return items if isinstance(items, list) and all(isinstance(each, str) for each in items) else None
    return None


def _values(
    prompt: Prompt, columns: dict[str, Any], paths: Sequence[str], is_target_taken: bool
) -> dict[str, Any]:
    present = [name for name in columns if name not in (SOURCE_COLUMN, TYPED_COLUMN)]
    if prompt.target is not None and (is_target_taken or TARGET not in columns):
        columns = columns | {TARGET: prompt.target}
        present = list(dict.fromkeys([TARGET, *present]))
    found = {path: value for path in paths if not _is_blank(value := _value_at(columns, path))}
    if not found:
        raise RewardError(
            f"the row has no value in {' or '.join(map(repr, paths))}; it has {', '.join(present) or 'only a prompt'}. "
            "Set the reward's 'column' to the column that responses are checked against"
        )
    return found


def _answer(value: Any, is_guessed: bool) -> Any:
    if is_guessed and isinstance(value, list) and isinstance(value[-1], dict) and "role" in value[-1]:
        value = value[-1]
    if is_guessed and isinstance(value, dict) and (key := next(filter(value.__contains__, _TEXT_KEYS), None)):
        aliases = value.get("aliases")  # as in TriviaQA; SQuAD's `text` is a list itself
        value = [value[key], *aliases] if isinstance(aliases, list) else value[key]
    if isinstance(value, list) and len(value) == 1:
        (value,) = value
    return value


def _standard(name: str) -> str:
    return re.sub(r"[\s-]+", "_", name.strip()).lower()


def _value_at(columns: dict[str, Any], path: str) -> Any:
    if path in columns:
        return columns[path]
    value: Any = columns
    for key in path.split("."):
        if isinstance(value, str):  # CSV files hold objects as JSON text
            try:
                value = json.loads(value)
            except ValueError:
                return None
        value = value.get(key) if isinstance(value, dict) else None
    return value


def _is_blank(value: Any) -> bool:
    return value is None or value == [] or (isinstance(value, str) and not value.strip())
