"""Answers that equal the gold answer, but leave the work undone: "347 * 29", or the formula to be simplified."""

from __future__ import annotations

import re

from rayflow.rewards.verifiers.math_notation import plain_characters, read_number

_BLANK_TEXT = re.compile(r"\\[a-z]+\{ ?\}")
_DECORATION = re.compile(
    r"\\(?:text\w*|mbox|mathrm) ?\{[^{}]*\}|\^\{?\\circ\}?|\\(?:lor|vee|infty)\b|\b(?:or|and)\b"
)
_NOTATION = "[cdt]?frac|over|overline|bar|dot|mathbf|boldsymbol|in|pm|mp|mid|cup|[lg](?:eq?|t|eqslant)"
"""LaTeX commands that write numbers, lists and intervals. Any other command is an operation."""
_OPERATION = re.compile(
    rf"[\d.%)\]}}] ?(?:[-+*(\[]|x ?\d)|[)\]] ?\d|[\^!]|\|.*\||[a-z]{{3}}\(|\\(?!(?:{_NOTATION})(?![a-zA-Z]))[a-zA-Z]"
    r"|(?:frac|/)[^,;=<]*(?:frac|/)"
)
_POWER_OF_TEN = re.compile(r"(?:(?<=\d) ?(?:\\times|\\cdot|[*x]) ?)?(?<![\d.])10 ?\^ ?(?:\{[-+]?\d+\}|-?\d+)")
_NAME = re.compile(r"(?:^|(?<=[,;]))\s*[a-zA-Z](?:_\{?\w\}?)? ?=")
_NUMERAL = re.compile(r"\d+(?:\.\d+)?")
_ASKS_FORM = re.compile(
    r"simpl[ei]|reduce|lowest terms|convert|as an? (?:decimal|fraction|mixed|improper)", re.I
)
_ASKS_BRACKETS = re.compile(
    r"\b(?:expand|multiply out|factor(?:i[sz]e)?(?= ?[:$\\(\d]| [a-z]\b| the| comp))", re.I
)


def is_unevaluated(gold: str, answer: str, question: str) -> bool:
    """Whether a formula has operations, although the gold answer has only numbers. Fractions are numbers."""
    gold, answer = (_DECORATION.sub(",", _BLANK_TEXT.sub("", each)) for each in (gold, answer))
    numbers = _NAME.sub("", gold)
    if not read_number(numbers) and re.search(r"[a-zA-Z]", re.sub(r"\\[dt]?frac", "", numbers)):
        return False
    if _has_operation(numbers):
        return False
    # A whole number is not yet the quotient of two of the question's numbers.
    is_quotient = (
        re.fullmatch(r" ?-?\d+", numbers) is not None
        and re.search("frac|/", answer) is not None
        and set(_NUMERAL.findall(answer)) <= set(_NUMERAL.findall(question.replace(",", "")))
    )
    return is_quotient or _has_operation(answer)


def _has_operation(formula: str) -> bool:
    return _OPERATION.search(_POWER_OF_TEN.sub("1", formula)) is not None


def is_copied(gold: str, answer: str, question: str) -> bool:
    """Whether a formula still has the form that it has in the question, and the gold answer has another."""
    if _ASKS_BRACKETS.search(question) and re.search("[a-z]", gold) and ("(" in gold) != ("(" in answer):
        return True
    asked, expected, given = (_spelling(each) for each in (plain_characters(question), gold, answer))
    if sorted(expected) == sorted(given) or _occurs(expected, asked) or not _occurs(given, asked):
        return False
    if not read_number(answer):
        return True
    # One of a problem's numbers may be its answer by chance.
    is_only_number = set(_NUMERAL.findall(asked)) <= set(_NUMERAL.findall(given))
    return is_only_number or _ASKS_FORM.search(question) is not None


def _spelling(text: str) -> str:
    """A text without the differences between ways to type one formula."""
    text = re.sub(r"\\[dt]?frac ?(\{[^{}]*\}|\d) ?(\{[^{}]*\}|\d)", r"\1/\2", text)
    text = re.sub(r"\\div\b", "/", re.sub(r"\\[dt]frac", r"\\frac", text))
    text = re.sub(r"(?<=\d),(?=\d{3}\b)|(?<=\d)\.0+\b", "", text)
    return re.sub(r"\\(?:left|right|cdot|times|[,;! ])|[\s{}$*\\]", "", text)


def _occurs(formula: str, text: str) -> bool:
    return re.search(rf"(?<![\d/^])(?<!\d\.){re.escape(formula)}(?![\d/^]|\.\d)", text) is not None
