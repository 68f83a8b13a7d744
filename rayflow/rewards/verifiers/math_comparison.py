"""Compares two LaTeX answers with Math-Verify. Only the worker process of `math` imports this module."""

from __future__ import annotations

import logging
import re
from fractions import Fraction
from functools import lru_cache
from typing import Any

import sympy
from latex2sympy2_extended import NormalizationConfig
from math_verify import LatexExtractionConfig, parse, verify

from rayflow.rewards.verifiers.math_notation import Number, are_equal, read_number

WRONG = "wrong answer"
UNREADABLE = "unreadable answer"
# The library's removal of units would also remove variables: it reads "2m" and "2ab" as 2.
LATEX = LatexExtractionConfig(
    boxed_match_priority=0,
    normalization_config=NormalizationConfig(units=False, malformed_operators=True, nits=True, boxed="all"),
)
_TOKEN = re.compile(
    r"\\(?:text\w*|math\w+|operatorname|begin|end)\s*\{[^{}]*\}|\\[a-zA-Z]+|[a-zA-Z]{3,}\(|[a-zA-Z]"
)
_CAPITAL = re.compile(r"[A-Z]|\\(?:Delta|Theta|Lambda|Xi|Sigma|Phi|Psi|Omega)")
CLEARED_EVERY = 2000
"""Distinct formulas between two clearings of SymPy's caches, whose entries can be large."""


def check(gold: str, answer: str | None = None) -> str:
    """Why the answer differs from the gold answer, or why the gold answer alone is unusable; "" if all is well."""
    if answer is not None:
        gold, answer = _case_sensitive(gold, answer)
    expected = _parsed(gold)
    if answer is None:
        return "" if expected is not None else "Math-Verify cannot parse it"
    given = _parsed(answer)
    if given is None:
        return UNREADABLE
    for decimal, other in ((read_number(answer), expected), (read_number(gold), given)):
        if decimal and decimal.last_place and (value := _real_value(other)) is not None:
            return "" if are_equal(decimal, value) else WRONG
    if _differ_numerically(expected, given):
        return WRONG
    # The library rounds to six decimals by default, which makes all small numbers equal.
    decimals = max(map(len, re.findall(r"\.(\d+)", f"{gold} {answer}")), default=0)
    rounding = min(max(6, decimals), 14)
    is_equal = verify(expected, given, rounding, allow_set_relation_comp=True, timeout_seconds=None)
    return "" if is_equal else WRONG


def _case_sensitive(gold: str, answer: str) -> tuple[str, str]:
    """The library reads R as r. Where both occur, the capital becomes a letter that neither formula uses."""
    tokens = set(_TOKEN.findall(f"{gold} {answer}"))
    capitals = sorted(each for each in tokens if _CAPITAL.fullmatch(each) and each.lower() in tokens)
    unused = (letter for letter in "zywvuqpkjhgmnrstba" if not {letter, letter.upper()} & tokens)
    names = {capital: f" {letter}" for capital, letter in zip(capitals, unused, strict=False)}
    gold, answer = (_TOKEN.sub(lambda match: names.get(match[0], match[0]), each) for each in (gold, answer))
    return gold, answer


@lru_cache(maxsize=256)
def _parsed(formula: str) -> Any:
    if _parsed.cache_info().misses % CLEARED_EVERY == 0:
        sympy.core.cache.clear_cache()
    if re.fullmatch(r"[\d.]+(?: [\d.]+)+", formula):  # the library would read "2 3" as a sum
        return None
    found = parse(f"\\boxed{{{formula}}}", [LATEX], "no_fallback", "first_match", parsing_timeout=None)
    return found[0] if found else None


def _real_value(expression: Any) -> Number | None:
    value = _evaluated(expression, {})
    if value is None or not value.is_Float or not 1e-300 < abs(value) < 1e300:
        return None
    return Number(Fraction(str(value)))


def _differ_numerically(first: Any, second: Any) -> bool:
    """Whether two expressions clearly differ at one point. That is much faster than failing to simplify."""
    if not (isinstance(first, sympy.Expr) and isinstance(second, sympy.Expr)):
        return False
    if first.free_symbols != second.free_symbols or first == second:
        return False
    symbols = sorted(first.free_symbols, key=str)
    point = {symbol: sympy.Rational(37 + 16 * index, 101) for index, symbol in enumerate(symbols)}
    a, b = _evaluated(first, point), _evaluated(second, point)
    if a is None or b is None:
        return False
    return bool(abs(a - b) > 1e-4 * max(abs(a), abs(b)))


def _evaluated(expression: Any, point: dict[Any, Any]) -> Any:
    """A finite complex number with 50 reliable digits, or None."""
    try:
        value = expression.xreplace(point).evalf(50, strict=True)
        return value if all(part.is_Number and part.is_finite for part in value.as_real_imag()) else None
    except MemoryError:
        raise
    except Exception:  # SymPy has many ways to refuse; the library's comparison then decides
        return None


logging.getLogger("math_verify").setLevel(logging.ERROR)  # it warns that its own timeouts are off
check(r"\frac{x^2-1}{x+1}", "x-1")  # lazy imports would otherwise count against the first answer's time
