"""A spreadsheet's number as its format shows it: 00123, 15%, $1,200.00. Dates are the reader's."""

from __future__ import annotations

import re
from decimal import ROUND_HALF_UP, Context, Decimal

BUILT_IN = {1: "0", 2: "0.00", 3: "#,##0", 4: "#,##0.00", 9: "0%", 10: "0.00%"}
"""The formats that a workbook names by their number alone, and that are the same in every country."""
_TOKEN = re.compile(
    r'"(?P<quoted>[^"]*)"|\\(?P<escaped>.)|\[\$(?P<currency>[^-\]]*)[^\]]*\]|\[[A-Za-z]+\d*\]|[_*].|(?P<code>.)'
)
_DIGITS = "0#?"
_EXACT = Context(prec=400, rounding=ROUND_HALF_UP)


class Formatted(float):
    """A number that is written as its cell shows it. Rewards get the number."""

    __slots__ = ("number_format", "text")
    number_format: str
    text: str

    def __str__(self) -> str:
        return self.text


class ErrorCell(str):
    """What a failed formula shows, such as #N/A."""


def formatted(number: float, number_format: str) -> float | str:
    """Digits with leading zeros are an identifier, and so text. Fractions, exponents and conditions stay numbers."""
    text = _shown(number, number_format)
    if text is None:
        return number
    if re.fullmatch(r"[-() \\0]*0[-() \\]*0[-() \\0]*", number_format) and number >= 0:
        return text
    cell = Formatted(number)
    cell.number_format, cell.text = number_format, text
    return cell


def _shown(number: float, number_format: str) -> str | None:
    sections: list[list[tuple[str, bool]]] = [[]]
    for token in _TOKEN.finditer(number_format):
        if token["code"] == ";":
            sections.append([])
        elif token["code"]:
            sections[-1].append((token["code"], True))
        else:
            sections[-1].append((token["quoted"] or token["escaped"] or token["currency"] or "", False))
    index = 1 if number < 0 and len(sections) > 1 else 2 if number == 0 and len(sections) > 2 else 0
    section = sections[index]
    codes = "".join(text for text, is_code in section if is_code)
    if re.search(r"[A-Za-z/@\[]|,(?![0#?])", codes) or not set(codes) & set(_DIGITS):
        return None
    point = section.index((".", True)) if "." in codes else len(section)
    decimals = codes.partition(".")[2]
    places, least = sum(map(decimals.count, _DIGITS)), decimals.count("0")
    value = _EXACT.multiply(Decimal(f"{abs(number):.15g}"), 100 ** codes.count("%"))
    whole, _, fraction = f"{_EXACT.quantize(value, Decimal(10) ** -places):f}".partition(".")
    sign = "-" if number < 0 and index == 0 and (whole + fraction).strip("0") else ""
    digits = iter(fraction.rstrip("0").ljust(least, "0"))
    behind = "".join(
        next(digits, "") if is_code and text in _DIGITS else text for text, is_code in section[point:]
    )
    return (sign + _whole_part(section[:point], whole.lstrip("0")) + behind).strip()


def _whole_part(section: list[tuple[str, bool]], whole: str) -> str:
    """Digits fill the placeholders from the right, and the first placeholder takes all that remain."""
    slots = [i for i, (text, is_code) in enumerate(section) if is_code and text in _DIGITS]
    whole = whole.zfill(section.count(("0", True)))
    if (",", True) in section:
        before, after = section[: slots[0]], section[slots[-1] + 1 :]
        grouped = re.sub(r"\B(?=(\d{3})+\Z)", ",", whole)
        return "".join(text for text, _ in (*before, (grouped, False), *after))
    parts = [text for text, _ in section]
    for slot in reversed(slots):
        parts[slot], whole = (whole, "") if slot == slots[0] else (whole[-1:], whole[:-1])
    return "".join(parts) + whole
