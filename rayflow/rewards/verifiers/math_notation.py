"""The notation of a mathematical answer: Unicode and LaTeX spellings, units, and plain numbers."""

from __future__ import annotations

import re
import unicodedata
from fractions import Fraction
from typing import NamedTuple

from rayflow.core.text import ATTACHED, with_spaces
from rayflow.rewards.verifiers.markers import closing_brace


class Unit(NamedTuple):
    """A unit as a multiple of its dimension's base unit."""

    dimension: str
    factor: Fraction = Fraction(1)


def _units(dimension: str, factors: dict[str, str]) -> dict[str, Unit]:
    return {
        spelling: Unit(dimension, Fraction(factor))
        for names, factor in factors.items()
        for name in names.split()
        for spelling in (name, f"{name}s")[: 1 + (len(name) > 1)]
    }


UNITS = {
    **_units("length", {"mm millimeter millimetre": "0.001", "cm centimeter centimetre": "0.01"}),
    **_units("length", {"m meter metre": "1", "km kilometer kilometre": "1000", "mi mile": "1609.344"}),
    **_units("length", {"in inch inches": "0.0254", "ft foot feet": "0.3048", "yd yard": "0.9144"}),
    **_units("mass", {"mg milligram": "0.001", "g gram": "1", "kg kilogram": "1000"}),
    **_units("mass", {"oz ounce": "28.349523125", "lb pound": "453.59237"}),
    **_units("time", {"ms millisecond": "0.001", "s sec second": "1", "min minute": "60"}),
    **_units("time", {"h hr hour": "3600", "day": "86400", "week": "604800"}),
    **_units("calendar time", {"month": "1", "yr year": "12"}),
    **_units(
        "volume", {"ml milliliter millilitre": "0.001", "l liter litre": "1", "gal gallon": "3.785411784"}
    ),
    **_units("speed", {"m/s": "1", "km/h kph": "5/18", "mph": "0.44704"}),
    **_units("speed", {"meters/second": "1", "kilometers/hour": "5/18", "miles/hour": "0.44704"}),
    **_units("money", {"cent": "0.01", "dollar usd": "1"}),
    **_units("degrees", {"deg degree": "1"}),
    **_units("radians", {"rad radian": "1"}),
    **_units("length", {"毫米": "0.001", "厘米": "0.01", "分米": "0.1", "米": "1", "千米 公里": "1000"}),
    **_units("mass", {"克": "1", "千克 公斤": "1000", "吨": "1000000"}),
    **_units("time", {"秒": "1", "分钟": "60", "小时 時間": "3600", "天": "86400"}),
    **_units("volume", {"毫升": "0.001", "升": "1"}),
    **_units("yuan", {"角": "0.1", "元": "1"}),
}
SCALES = {"hundred": 10**2, "thousand": 10**3, "million": 10**6, "billion": 10**9, "trillion": 10**12} | {
    name: 10**power
    for power, names in {
        2: "百 백",
        3: "千 천",
        4: "万 萬 만",
        5: "十万",
        6: "百万 백만",
        7: "千万",
        8: "亿 億 억",
        12: "万亿",
    }.items()
    for name in names.split()
}
MIN_SIGNIFICANT_DIGITS = 6
"""A decimal with fewer digits is no approximation of anything."""

_CHARACTERS = str.maketrans(
    {
        **dict.fromkeys("−–‐‑﹣－", "-"),
        **dict.fromkeys("\u00a0\u2002\u2003", " "),
        **dict.fromkeys("\u2009\u202f", r"\,"),
        # Full-width, Arabic, Persian, Devanagari, Bengali and Thai digits.
        **{chr(zero + digit): str(digit) for zero in map(ord, "０٠۰०০๐") for digit in range(10)},
        **{"×": r"\times ", "·": r"\cdot ", "÷": r"\div ", "±": r"\pm ", "π": r"\pi ", "∞": r"\infty "},
        **{"≤": r"\le ", "≥": r"\ge ", "≠": r"\ne ", "≈": r"\approx ", "∪": r"\cup ", "°": r"^\circ"},
        **{"％": "%", "⁄": "/"},
        **{
            vulgar: r"\frac{{{}}}{{{}}}".format(*unicodedata.normalize("NFKC", vulgar).split("⁄"))
            for vulgar in "½⅓⅔¼¾⅕⅖⅗⅘⅙⅚⅛⅜⅝⅞"
        },
    }
)
_SUPERSCRIPTS = str.maketrans("⁰¹²³⁴⁵⁶⁷⁸⁹⁻", "0123456789-")
_TEXT_COMMAND = r"\\(?:text(?:bf|it|rm|normal)?|math(?:rm|bf|it)|mbox|operatorname)\s*"
_WRAPPER = re.compile(rf"(?:({_TEXT_COMMAND})|\\boldsymbol)?(?=\{{)")
_NOT_PROSE = re.compile(
    rf"(?:{_TEXT_COMMAND}|\\begin|\\end)\{{[^{{}}]*\}}|\\[a-zA-Z]+"
    r"|(?<![a-zA-Z])(?:sqrt|(?:arc)?(?:sin|cos|tan)|cot|sec|csc|log|exp|inf)(?![a-zA-Z])"
)
_PROSE = re.compile(r"[a-zA-Z]{3}|\b(?:is|or|of|to|in|it|so|we|he|on|at|if|no)\b|[^\W\x00-\u03ff]", re.I)
_DELIMITERS = re.compile(r"\\?[$€£]|(?<!\\)\\[()\[\]]|\\(?:left|right)(?![a-zA-Z])\.?|\\displaystyle")
_DIGIT_GROUPING = re.compile(r"(?<=\d)(?:,\\! ?|\{,\}|\\[,; ] ?|~)(?=\d{3}(?!\d))")
_SPACING = re.compile(r"(?<!\\)\\[,;:! ]|\\q?quad|~")
_TEXT_SUFFIX = re.compile(rf"(?:{_TEXT_COMMAND}\{{[^{{}}]*\}}(?:\^\{{?\d\}}?)?[ /]?)+$")
_WORD_SUFFIX = re.compile(r"(?<=[\d}) ])(?<!\\)[a-zA-Z][a-zA-Z/. ]*(?:\^\{?\d\}?)?$")
_ATTACHED_SUFFIX = re.compile(
    rf"(?<=[\d}})]) ?(?:{_TEXT_COMMAND})?[{{(]? ?([{ATTACHED}][{ATTACHED} /]*)[}})]?$"
)
_ATTACHED_SCALE = re.compile("|".join(sorted(SCALES, key=len, reverse=True)))
_ATTACHED_NO_UNIT = re.compile("以上|以下|以内|未満|[或不多半几]|的.{1,2}方|分之|이상|이하")
_PERCENT_SUFFIX = re.compile(rf" ?(?:\\?%|percent|{_TEXT_COMMAND}\{{ ?(?:\\?%|percent) ?\}})$")
_DEGREE_SUFFIX = re.compile(r" ?(?:\^ ?\{? ?\\circ ?\}?|\\degree) ?(?:[CF]|\\\w+\{ ?[CF]\})?$")
_ORDINAL = re.compile(r"(?<=\d)(?:st|nd|rd|th|\^\{?\\\w+\{(?:st|nd|rd|th)\}\}?)(?![a-z])")
_NO_UNIT = re.compile(
    r"^(?:i|e|pi|squared|cubed|factorial|am|pm)\b|\b(?:or|and|not|is|maybe|plus|minus)\b|(?<!\^)\d"
    r"|^(?!(?:mph|kph|mpg|rpm|[cdt]vd?s?)\b)(?:[b-df-hj-np-tv-xz]{3}|abc|xyz)$"
)
"""Words after a number that change its value, and products of variables."""
_REPEATING = re.compile(r"(-?)(\d*)\.(\d*)\\overline\{(\d+)\}", re.A)
_BASE_SUFFIX = re.compile(r"([0-9A-F]+)_\{?(\d+)\}?")
_DECIMAL = r"(?:[1-9]\d{0,2}(?:(?:,\d{3})+|(?: \d{3})+)|\d+)(?:\.\d*)?|\.\d+"
_PLAIN_DECIMAL = re.compile(
    rf"([-+]?) ?({_DECIMAL})(?:[eE]([-+]?\d{{1,3}})| ?(?:\\times|\\cdot|\*|x) ?10\^(?:\{{([-+]?\d{{1,3}})\}}|(-?\d)))?",
    re.A,
)
_PLAIN_FRACTION = re.compile(
    r"([-+]?) ?(?:(\d+) ?(?=\\)|(\d+) )?(?:\\[dt]?frac ?(\{-?\d+\}|\d) ?(\{\d+\}|\d)|(\d+) ?/ ?(\d+))", re.A
)


class Number(NamedTuple):
    """An exact value. `last_place` is the value of its last digit if it was written with a decimal point, else 0."""

    value: Fraction
    last_place: Fraction = Fraction(0)

    def times(self, factor: Fraction | int) -> Number:
        """The number in another unit."""
        return Number(self.value * factor, self.last_place * factor)


class Quantity(NamedTuple):
    """An answer without its decoration.

    Attributes:
        formula: LaTeX or words, without the unit.
        unit: None without a unit, or with an unknown one such as "apples".
        scale: a key of `SCALES`, "%", or "".
        is_text: the whole answer stood in a text command.
    """

    formula: str
    unit: Unit | None = None
    scale: str = ""
    is_text: bool = False


def plain_characters(text: str) -> str:
    """The text with mathematical Unicode characters spelled in ASCII or LaTeX."""
    if text.isascii():
        return text
    text = re.sub("[⁰¹²³⁴⁵⁶⁷⁸⁹⁻]+", lambda match: f"^{{{match.group().translate(_SUPERSCRIPTS)}}}", text)
    text = re.sub(r"√(?:\(([^()]{1,80})\)|(\d+|[a-z]))", r"\\sqrt{\1\2}", text)
    return with_spaces(text.replace("√", r"\sqrt").translate(_CHARACTERS))


def has_prose(text: str) -> bool:
    """Whether a text has words outside LaTeX commands."""
    return _PROSE.search(_NOT_PROSE.sub(" ", text)) is not None


def read_quantity(answer: str) -> Quantity:
    """Separate an answer's value from its delimiters, spacing and unit."""
    is_money = answer.lstrip("$ ").startswith(r"\$") or (answer.startswith("$") and answer.count("$") == 1)
    text = _DIGIT_GROUPING.sub("", _DELIMITERS.sub("", re.sub(r"\b0\{,\}", "0.", answer)))
    text = re.sub(r"(?<=\d)\{,\}(?=\d)", ".", text)  # LaTeX's decimal comma
    text = " ".join(_SPACING.sub(" ", text).split()).strip("* ").rstrip(".。, ")
    is_text = False
    while (wrapper := _WRAPPER.match(text)) and closing_brace(text, wrapper.end()) == len(text) - 1:
        inner = text[wrapper.end() + 1 : -1].strip().rstrip(".")
        if not wrapper.group() and re.match(r"[^(\[]*,", inner):  # a set, written without backslashes
            break
        text, is_text = inner, is_text or bool(wrapper[1])
    text = re.sub(r"(?<![\\a-zA-Z])pi\b", r"\\pi", _ORDINAL.sub("", text))
    if percent := _PERCENT_SUFFIX.search(text):
        if "%" not in text[: percent.start()]:
            return Quantity(text[: percent.start()], scale="%")
    elif (degree := _DEGREE_SUFFIX.search(text)) and not re.search(
        r"circ|sin|cos|tan", text[: degree.start()]
    ):
        return Quantity(text[: degree.start()], UNITS["degree"])
    elif based := _BASE_SUFFIX.fullmatch(text):
        return Quantity(based[1], Unit(f"base {based[2]}"))
    formula, words = _split_unit(text)
    scale = words.pop(0) if words and words[0] in SCALES else ""
    return Quantity(formula, _unit(words) or (UNITS["dollar"] if is_money else None), scale, is_text)


def _split_unit(text: str) -> tuple[str, list[str]]:
    """A formula, and the words that follow it. A single letter is a variable unless it is set apart."""
    if not text.isascii() and (attached := _ATTACHED_SUFFIX.search(text)):
        formula, name = text[: attached.start()], attached[1].replace(" ", "")
        if has_prose(formula) or _ATTACHED_NO_UNIT.search(name):
            return text, []
        scale = [found.group()] if name not in UNITS and (found := _ATTACHED_SCALE.match(name)) else []
        name = name.removeprefix("".join(scale)).replace("平方", "square ").replace("立方", "cubic ")
        return formula, [*scale, *name.split()]
    suffix = _TEXT_SUFFIX.search(text) or _WORD_SUFFIX.search(text)
    formula = text[: suffix.start()].strip() if suffix else ""
    if not suffix or not re.search(r"(?:[\d})]|\\pi)$", formula) or has_prose(formula):
        return text, []
    spelled = re.sub(rf"{_TEXT_COMMAND}|[{{}}.]", "", suffix.group().replace("}\\", "} \\"))
    words = spelled.lower().replace("^", " ^").replace("/ ", "/").replace(" per ", "/").split()
    is_vector = re.fullmatch(r"\\mathbf\{\w\}", suffix.group()) is not None
    if (
        not words
        or is_vector
        or (words[0] not in UNITS or len(words) > 1)
        and _NO_UNIT.search(" ".join(words))
    ):
        return text, []
    is_apart = text[suffix.start() - 1] == " "
    if suffix.re is _WORD_SUFFIX and re.fullmatch("[GHMS]", suffix.group()):  # M is a mass, not a metre
        return text, []
    is_unit = (
        suffix.re is _TEXT_SUFFIX
        or (words[0] in UNITS and (len(words[0]) > 1 or (is_apart and read_number(formula) is not None)))
        or (is_apart and has_prose(suffix.group()))
    )
    return (formula, words) if is_unit else (text, [])


def _unit(words: list[str]) -> Unit | None:
    powers = {"square": 2, "sq": 2, "^2": 2, "squared": 2, "cubic": 3, "^3": 3, "cubed": 3}
    names = [word for word in words if word not in powers]
    if len(names) != 1 or names[0] not in UNITS:
        return None
    unit, power = UNITS[names[0]], max(powers.get(word, 1) for word in words)
    return unit if power == 1 else Unit(f"{unit.dimension}^{power}", unit.factor**power)


def split_tuple(formula: str) -> tuple[str, list[str]] | None:
    """The two brackets and the elements of a tuple or an interval; None for anything else."""
    if not re.fullmatch(r"[(\[].*[,;].*[)\]]", formula) or re.search(r"\\(?:pm|mp|begin)|\d,\d{3}", formula):
        return None
    elements = split_parts(formula[1:-1], ";" if ";" in formula else ",")
    return (formula[0] + formula[-1], elements) if len(elements) > 1 else None


def split_parts(formula: str, separator: str) -> list[str]:
    """The parts between the separators outside all brackets; the formula alone if its brackets do not match."""
    parts, start, depth = [], 0, 0
    for index, character in enumerate(formula):
        depth += (character in "([{") - (character in ")]}")
        if depth < 0:  # a bracket closes early, as inside a union of intervals
            return [formula]
        if character == separator and depth == 0:
            parts.append(formula[start:index].strip())
            start = index + 1
    parts.append(formula[start:].strip())
    return parts if depth == 0 and all(parts) else [formula]


def read_number(formula: str) -> Number | None:
    """The value of an integer, a decimal, a fraction or a mixed number; None for anything else."""
    if match := _PLAIN_DECIMAL.fullmatch(formula):
        sign, digits, *exponents = match.groups()
        whole, _, decimals = digits.replace(",", "").replace(" ", "").partition(".")
        place = Fraction(10) ** (int(next(filter(None, exponents), 0)) - len(decimals))
        return Number(int(sign + whole + decimals) * place, place if decimals else Fraction(0))
    if match := _REPEATING.fullmatch(formula):
        sign, whole, decimals, period = match.groups()
        start = int(f"0{whole}{decimals}") + Fraction(int(period), 10 ** len(period) - 1)
        return Number((-start if sign else start) / 10 ** len(decimals))
    if match := _PLAIN_FRACTION.fullmatch(formula):
        numerator, denominator = (int(part.strip("{}")) for part in match.groups()[3:] if part)
        if denominator:
            value = int(match[2] or match[3] or 0) + Fraction(numerator, denominator)
            return Number(-value if match[1] == "-" else value)
    return None


def are_equal(first: Number, second: Number) -> bool:
    """Whether two numbers are the same, or one has enough digits of the other's endless decimal expansion."""
    return first.value == second.value or _approximates(first, second) or _approximates(second, first)


def _approximates(decimal: Number, exact: Number) -> bool:
    if not 0 < decimal.last_place < 1:
        return False
    digits = len(str(int(abs(decimal.value) / decimal.last_place)))
    difference = abs(decimal.value - exact.value)
    if digits >= 16 and decimal.last_place <= 1e-9 and difference * 10**15 <= abs(exact.value):
        return True  # the noise of a printed float, as in 0.30000000000000004
    is_precise = digits >= MIN_SIGNIFICANT_DIGITS or (digits >= 4 and decimal.last_place * 10**6 <= 1)
    is_endless = (exact.value * 10**30).denominator != 1 or 0 < exact.last_place * 10**12 <= 1
    return is_precise and is_endless and difference < decimal.last_place
