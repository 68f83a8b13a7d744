"""What people say of answers that stand beside each other: which one is better, by its name or by a number.

| said | of answers that are called | means |
|---|---|---|
| `response_b`, `B`, `right` | a and b | the second |
| the name of a model, where `model_a` and `model_b` have one | a and b | its answer |
| `2`, in a column that never says 0 | 1 and 2 | the second |
| `1`, in a column that also says 0 | 1 and 2 | the second, counted from 0 |
| `2`, in a column that also says 7 | 1 and 2 | nothing that can be told: refused |

The first 1,000 rows decide whether numbers count from 0. A sentence such as "B is better" is rejected. So is a
`label` column that is always 1, which is as ambiguous as a rating scale.
"""

from __future__ import annotations

import math
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from rayflow.core.stats import as_float
from rayflow.sources.base import NO_PREFERENCE, WRONG_TYPE, RowError
from rayflow.sources.columns.conversations import stored_as_text
from rayflow.sources.columns.names import ANSWERS, MODELS, by_role, is_empty, numbered, standard

_MISSING = frozenset(
    ("", "nan", "na", "n/a", "#n/a", "#na", "<na>", "null", "none", "nil", "\\n", "-", "#value!", "#div/0!")
)
"""What a table's cell says where a number is missing, in lower case."""
_DECIMAL_COMMA = re.compile(r"[+-]?(0|\d+),(\d+)")
_THOUSANDS = re.compile(r"[+-]?[1-9]\d{0,2},\d{3}")
"""May be 1.234 or 1234."""

_NEITHER = re.compile(
    r"(a_)?(tie|tied|both|neither|none|equal|equally_good|same|draw|a=+b|1=+2)(_.*)?|.*_(tie|equal)"
)
_ONE = re.compile(
    r"(?:(?:response|answer|completion|output|model|assistant|option|candidate|summary|text|reply|side|"
    r"conversation|human_ref|generation|continuation|system|choice)_?)?(\d|[a-f])"
)
"""An answer by its number or letter: nothing but known words may stand beside it, as "gpt-4" is no answer 4."""
_SIDES = {"left": 0, "right": 1, "first": 0, "second": 1}


def number(value: Any) -> Any:
    """A number that a table holds as text, also with a decimal comma; None where it is missing; else the value."""
    if not isinstance(value, str):
        return None if is_empty(value) else value
    text = value.strip()
    if text.lower() in _MISSING:
        return None
    if _DECIMAL_COMMA.fullmatch(text) and not _THOUSANDS.fullmatch(text):
        text = text.replace(",", ".")
    try:
        found = float(text)
    except ValueError:
        return value
    return found if math.isfinite(found) else value


def is_number(value: Any) -> bool:
    """Whether a value is a number, or the text of one."""
    return isinstance(number(value), int | float) and not isinstance(value, bool)


def as_list(value: Any) -> list[Any] | None:
    """A list, also where a table holds it as text; None of anything else."""
    found = stored_as_text(value) if isinstance(value, str) else value
    return found if isinstance(found, list) else None


def score_of(value: Any, name: str) -> float | None:
    """A score in a column of its own; None where it is missing.

    Raises:
        RowError: it is no number.
    """
    found = number(value)
    if found is None:
        return None
    if isinstance(found, bool) or not isinstance(found, int | float):
        hint = ": use a decimal point, not a comma" if _THOUSANDS.fullmatch(str(value).strip()) else ""
        raise RowError(WRONG_TYPE, f"'{name}' is {value!r:.40}, which is not an unambiguous number{hint}")
    return as_float(found)


_GOOD = frozenset(
    (
        *("true", "yes", "good", "chosen", "accepted", "preferred", "desirable", "desired", "correct"),
        *("thumbs_up", "👍"),
    )
)
_BAD = frozenset(
    (
        *("false", "no", "bad", "rejected", "dispreferred", "undesirable", "undesired", "incorrect", "wrong"),
        *("thumbs_down", "👎"),
    )
)


@dataclass
class _Numbers:
    """The numbers of a column that says which answer is better.

    Attributes:
        from_zero, from_one: whether all of them can be places that are counted so.
    """

    from_zero: bool = True
    from_one: bool = True

    def add(self, value: float, length: int) -> None:
        self.from_zero = self.from_zero and 0 <= value <= length - 1 and (2 * value).is_integer()
        self.from_one = self.from_one and 1 <= value <= length


@dataclass
class Verdicts:
    """What the first rows of a source tell about its columns with verdicts, which a single row may leave open.

    Attributes:
        numbers: of each such column.
        ranked: columns with two texts in every row, the better one first.
        classes: columns called `label` that say of some row what is neither good nor bad.
        guess_pairs: the source's setting.
    """

    numbers: dict[str, _Numbers] = field(default_factory=dict)
    ranked: frozenset[str] = frozenset()
    classes: set[str] = field(default_factory=set)
    guess_pairs: bool = False

    def look(self, rows: Sequence[Mapping[str, Any]]) -> None:
        """Note what the first rows hold."""
        for row in rows:
            names = tuple(name for name, value in row.items() if not is_empty(value))
            roles = by_role(names)
            lists = (as_list(row[name]) for name in roles["responses"])
            length = len(numbered(names, ANSWERS)) or next((len(found) for found in lists if found), 0)
            for name in roles["better"] if length > 1 else ():
                if is_number(row[name]):
                    self.numbers.setdefault(name, _Numbers()).add(as_float(number(row[name])), length)
            self.classes.update(name for name in roles["label"] if is_good(row[name]) is None)
        if rows and all("instruction" in row and "input" in row for row in rows):
            is_pair = all(len(as_list(row.get("output")) or ()) == 2 for row in rows)
            self.ranked = frozenset(("output",)) if is_pair else frozenset()

    def place(self, value: float, name: str, which: Sequence[str]) -> int:
        """The answer that a number means.

        Args:
            value: the number.
            name: its column.
            which: what the answers are called: digits or letters.

        Raises:
            RowError: neither is better, or the column does not tell how it counts.
        """
        seen = self.numbers.get(name)
        if seen is None:
            seen = _Numbers()
            seen.add(value, len(which))
        called = f"the responses are named {' and '.join(which)}"
        first = int(which[0]) if which[0].isdigit() else None
        if not (seen.from_zero or seen.from_one):
            raise RowError(
                WRONG_TYPE,
                f"'{name}' is {value:g}, {called}, and the column's numbers match neither their names nor their "
                "positions: give the name of the better response",
            )
        if seen.from_zero and seen.from_one and (first is None or (first == 1 and _is_class(name))):
            raise RowError(
                WRONG_TYPE,
                f"'{name}' is {value:g}, and {called}. A column that is 1 in every row could mean the first "
                "response or, counting from 0, the second. Give the name of the better response",
            )
        start = first if seen.from_zero and seen.from_one and first is not None else int(not seen.from_zero)
        place = value - start
        if not 0 <= place <= len(which) - 1:
            raise RowError(WRONG_TYPE, f"'{name}' is {value:g}, and {called}")
        if place % 1 == 0.5:
            raise RowError(NO_PREFERENCE, f"'{name}' prefers neither response")
        return round(place)


NOTHING_SEEN = Verdicts()
"""Where there is one row alone."""


def _is_class(name: str) -> bool:
    """Whether a column is called as those that hold the number of a class, which is mostly counted from 0."""
    return standard(name) in ("label", "labels", "choice")


def names_one(value: Any, which: Sequence[str]) -> bool:
    """Whether a verdict is the name or the number of an answer, whatever the answers say."""
    if not isinstance(value, str) or is_number(value):
        return is_number(value) and as_float(number(value)) in range(len(which) + 1)
    match = _ONE.fullmatch(standard(value))
    return match is not None and match[1] in which


def named(
    value: Any,
    name: str,
    which: Sequence[str],
    answers: Sequence[Any],
    row: Mapping[str, Any],
    verdicts: Verdicts,
) -> int:
    """The place of the answer that a verdict names.

    Args:
        value: the verdict.
        name: its column.
        which: what the answers are called: digits or letters.
        answers: their texts, one of which it may be.
        row: where the names of their models may stand.
        verdicts: what other rows say.

    Raises:
        RowError: neither is better, or it names none.
    """
    if value in answers and not names_one(value, which):
        return answers.index(value)
    if is_number(value):
        return verdicts.place(as_float(number(value)), name, which)
    models = numbered(tuple(row), MODELS)
    called = [which.index(each) for each, column in models.items() if row[column] == value and each in which]
    if len(called) == 1:
        return called[0]
    known = standard(str(value)).strip("_!")
    if _NEITHER.fullmatch(known) or len(called) > 1:
        raise RowError(NO_PREFERENCE, f"'{name}' prefers neither response")
    if known in _SIDES and len(which) == 2:
        return _SIDES[known]
    match = _ONE.fullmatch(known)
    if match is None or match[1] not in which:
        raise RowError(
            WRONG_TYPE,
            f"'{name}' is {value!r:.40}, but the responses are named {' and '.join(which)}: write only the name of "
            "the better response, or 'tie'",
        )
    return which.index(match[1])


def is_good(value: Any) -> bool | None:
    """Whether a label calls an answer good or bad; None where it says something else."""
    if isinstance(value, bool):
        return value
    found = number(value)
    if isinstance(found, int | float):
        return True if found == 1 else False if found in (0, -1) else None
    known = standard(str(value))
    return True if known in _GOOD else False if known in _BAD else None
