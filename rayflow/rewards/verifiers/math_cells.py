"""Gold answers as spreadsheets and other locales write them: decimal commas, accounting signs and placeholders.

- `3,5` or `1.234,5` fails the row until `decimal_separator` is set, unless the question asks for a list with commas.
  With a decimal comma set, a response may use either convention.
- `1.234` and `1,234` are read as in English, with a warning if no other answer among the first 1,000 shows the
  convention.
- `(5)`, `n/a`, a date such as `04-Mar`, and a row of totals fail the row.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Literal

from rayflow.rewards.verifiers.math_notation import read_number, read_quantity

DecimalSeparator = Literal[".", ","]
_ASK = "Set the reward's decimal_separator to ',' or '.'"

_COMMA_NUMBER = re.compile(r"(?<![\d.,])(\d{1,3}(?:\.\d{3})+|\d+)(?:,(\d+))?(?![.,]?\d)")
_COMMA_GOLD = re.compile(
    r"[-+]?(?:[1-9]\d{0,2}(?:[. ']\d{3})+|\d+),\d+(?:[eE][-+]?\d+)?|[-+]?\d{1,3}(?:\.\d{3}){2,}"
)
_THREE_DIGITS = re.compile(r"[-+]?[1-9]\d{0,2}[.,]\d{3}")
_ASKS_FOR_LIST = re.compile(r"(?<!decimal )\bcommas?\b", re.I)
_ACCOUNTING = re.compile(r"[$€£]? ?\([$€£]? ?(?:\d+|\d{1,3}(?:,\d{3})+(?=\.))(?:\.\d+)?\)")
_PLACEHOLDER = re.compile(r"n/a|n\.a\.?|na|nan|null|tbd|todo|[-?#]+", re.I)
_MONTH = "jan|feb|mar|apr|may|jun|jul|aug|sep|oct|nov|dec"
_DATE = re.compile(rf"\d\d?-(?:{_MONTH})|(?:{_MONTH})-\d\d?|\d{{4}}-\d\d-\d\d[ T]00:00:00", re.I)
_TOTAL = re.compile(r"(?:(?:grand |sub)?totals?|sum|summe|gesamt|totale|итого|合计|总计|合計):?", re.I)


def cell_problem(gold: str, question: str, separator: DecimalSeparator | None) -> str:
    """Why a gold answer that stands alone in its cell cannot be trusted; "" if it can."""
    if _TOTAL.fullmatch(question.strip()):
        return "belongs to a row of totals. Remove that row"
    if _PLACEHOLDER.fullmatch(gold):
        return "is a placeholder. Fill it in, or remove the row"
    if _DATE.fullmatch(gold):
        return "is a date, as a spreadsheet makes of a fraction. Format the column as text"
    if _ACCOUNTING.fullmatch(gold):
        return "may be a negative number in accounting format. Write it without parentheses"
    if separator is None and not _ASKS_FOR_LIST.search(question):
        formulas = (read_quantity(part).formula for part in gold.split(";"))
        if any(_COMMA_GOLD.fullmatch(each) and not read_number(each) for each in formulas):
            return f"is either one number with a decimal comma or a list. {_ASK}"
    return ""


def separator_warning(golds: Sequence[str]) -> str:
    """A sentence if a column has numbers such as 1.234, and no number that shows which separator it uses."""
    formulas = [read_quantity(each).formula for each in golds]
    doubtful = [each for each in formulas if _THREE_DIGITS.fullmatch(each)]
    others = (each for each in formulas if not _THREE_DIGITS.fullmatch(each))
    if not doubtful or any(re.search(r"\.|,.*,", each) and read_number(each) for each in others):
        return ""
    reading = "decimal" if "." in doubtful[0] else "thousands"
    return (
        f"Gold answers such as {doubtful[0]} are ambiguous, and are read with a {reading} separator. {_ASK}."
    )


def with_decimal_points(text: str, keep_three_digits: bool = False) -> str:
    """A text with "1234.5" for "1.234,5". `keep_three_digits` leaves "1.234" and "1,234" as they are."""

    def converted(match: re.Match[str]) -> str:
        if keep_three_digits and _THREE_DIGITS.fullmatch(match.group()) or match[1].startswith("0."):
            return match.group()
        return match[1].replace(".", "") + (f".{match[2]}" if match[2] else "")

    return _COMMA_NUMBER.sub(converted, text)
