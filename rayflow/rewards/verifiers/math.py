"""The verifier of mathematical answers.

`math_extraction` finds a response's final answer. Plain numbers, letters and words are compared here. Everything else
goes to Math-Verify in a worker process, because it can hang and cannot time itself outside a main thread.

That process has 1 GiB. The version of Math-Verify is part of the stage's fingerprint.

- Decimals must be exact. A non-terminating decimal may stop after six significant digits, or after six decimal places
  of which four are significant.
- Units are compared if both answers have a common unit of length, mass, time, volume, speed, money or angle. Other
  words after a number, such as "apples", are ignored.
- Chinese, Japanese and Korean words may follow a number without a space. 万 and 亿 are scales, and common Chinese units
  are compared. Numerals such as 十八 are not read.
- Letters are case-sensitive.
- Order counts in a tuple, between semicolons, in a ratio or a time of day, and for `x=1, y=2`. Other lists may come
  in any order, with the gold answer's duplicates.
- `25%` is 25 if the question asks for a percentage, and 0.25 if it asks for a decimal, a fraction or a count.
  Otherwise both are accepted.
- Arithmetic must be evaluated if the gold answer has only numbers: `2^{10}` is no answer for 1024. Equal fractions
  and powers of ten pass. For an integer, a quotient of the question's own numbers does not.
- A copy of the question's formula gets 0 if the gold answer has another form, as `6/8` does for "Simplify 6/8". After
  "expand" or "factor", an answer must have parentheses exactly if the gold answer has them. Any other equal formula
  passes, simplified or not.
"""

from __future__ import annotations

import math
import re
from collections.abc import Sequence
from fractions import Fraction
from typing import Any, NamedTuple

from pydantic import Field

from rayflow.core.rows import Prompt
from rayflow.errors import RewardError
from rayflow.rewards.verifiers.base import COPIED, NO_ANSWER, RIGHT, WRONG, Verdict, Verifier, is_echo
from rayflow.rewards.verifiers.choice import chosen_letters
from rayflow.rewards.verifiers.gold import (
    GOLD_COLUMNS,
    GoldOptions,
    column_name,
    declared_columns,
    gold_answers,
    listed_in_text,
)
from rayflow.rewards.verifiers.limited import LimitedCheck, installed_version
from rayflow.rewards.verifiers.markers import MAX_ANSWER_CHARACTERS, SEVERAL, answer_text
from rayflow.rewards.verifiers.math_cells import (
    DecimalSeparator,
    cell_problem,
    separator_warning,
    with_decimal_points,
)
from rayflow.rewards.verifiers.math_extraction import (
    MAX_TEXT_WORDS,
    NUMBER_WORDS,
    Answer,
    Extraction,
    find_answer,
)
from rayflow.rewards.verifiers.math_form import is_copied, is_unevaluated
from rayflow.rewards.verifiers.math_notation import (
    SCALES,
    Number,
    Quantity,
    are_equal,
    has_prose,
    plain_characters,
    read_number,
    read_quantity,
    split_parts,
    split_tuple,
)

WRONG_UNIT = Verdict(0.0, "wrong unit")
UNEVALUATED = Verdict(0.0, "not evaluated")

_LETTER = re.compile(r"\(([A-Z])\)|([A-Z])")
_LABELLED_OPTION = re.compile(r"(?:\\text\w*\{ ?)?\(([A-Z])\)(?!.*\([A-Z]\))")
_WORDS = re.compile(r"[^\W\d_]{2,}(?:[ '-][^\W\d_]+)*")
_TIME_OF_DAY = re.compile(r"\d\d?(?::\d\d)? ?(?:\\text\{ ?)?[ap]\.?m\.?\}?", re.I)
_CLOCK = re.compile(r"\d\d?(?::[0-5]\d){1,2}")
_ASKS_RATIO = re.compile(r"\b(?:ratio|odds|scale|proportion)|比", re.I)
_ASSIGNMENT = re.compile(r"([a-zA-Z]|\\[a-zA-Z]+) ?=([^=]+)")
_AND = re.compile(r",? ?(?:\\text\{ ?and ?\}|\band\b|和)")
_ASKS_PERCENT = re.compile(
    r"\b(?:what|which|how many|how much|as an?|in|nearest(?: whole)?|(?:is|was|find|calculate) the)"
    r" (?:percent|%)",
    re.I,
)
_ASKS_PLAIN_NUMBER = re.compile(r"\bhow many\b|\bas a (?:common |simplified )?(?:fraction|decimal)", re.I)


class MathGold(NamedTuple):
    """A row's gold answer, and its question, which decides what "25%" and "5 million" mean."""

    quantity: Quantity
    question: str
    text: str = ""


class MathVerifier(Verifier[MathGold]):
    """1 for a response whose final answer equals the row's gold answer, else 0."""

    class Config(GoldOptions):
        """Verifier for math: 1 if the response's final answer is equivalent to the gold answer, else 0.

        Attributes:
            extraction: the answer of a response that does not mark one. "marked": none; "conclusion": the value in
                its last sentence; "last_number": its last number.
            cpu_seconds: CPU time limit for comparing one answer.
            decimal_separator: how gold answers write decimals. With ",", "1.234,5" is one number; with ".", "3,5" is
                a list of two. If unset, "." is assumed, and a row with a gold answer such as "3,5" fails.
        """

        kind: str = "math"
        extraction: Extraction = "conclusion"
        cpu_seconds: float = Field(default=5.0, gt=0)
        decimal_separator: DecimalSeparator | None = None

        def identity(self) -> dict[str, Any]:
            """The settings, and the version of the library that compares."""
            return {**super().identity(), "math_verify": installed_version("math-verify")}

    def __init__(self, options: Config) -> None:
        super().__init__(options)
        self.columns = declared_columns(options.column, GOLD_COLUMNS)
        self._library = LimitedCheck(
            "rayflow.rewards.verifiers.math_comparison:check",
            package="math-verify",
            kind="math",
            cpu_seconds=options.cpu_seconds,
        )

    def setup(self) -> None:
        """Raise `MissingPackageError` without Math-Verify."""
        self._library.require_package()

    def close(self) -> None:
        """End the worker process."""
        self._library.close()

    def gold(self, prompt: Prompt) -> MathGold:
        """The answer of the first gold column that has one: alone, or marked in a worked solution."""
        name, answer = self._gold_answer(prompt)
        quantity = read_quantity(answer)
        if problem := self._problem(quantity):
            raise RewardError(f"the gold answer {answer[:80]!r} in '{name}' cannot be read: {problem}")
        return MathGold(quantity, prompt.question, answer)

    def _problem(self, quantity: Quantity) -> str:
        formula = quantity.formula
        if read_number(formula) or _letter(quantity) or _is_text(quantity) or _CLOCK.fullmatch(formula):
            return ""
        _, parts = split_tuple(formula) or ("", split_parts(formula, ";"))
        if ";" in formula and len(parts) > 1:
            return next(filter(None, (self._problem(read_quantity(part)) for part in parts)), "")
        return self._library.gold_problem(formula) if formula else "it is empty"

    def _gold_answer(self, prompt: Prompt) -> tuple[str, str]:
        separator, problem = self.options.decimal_separator, ""
        for name, value in gold_answers(prompt, self.options.column).items():
            text = _gold_text(name, value)
            if doubt := cell_problem(text, prompt.question, separator):
                raise RewardError(f"the gold answer {text[:80]!r} in '{name}' {doubt}")
            if separator == "," and isinstance(value, str):
                text = with_decimal_points(text)
            if marked := find_answer(text):
                return name, self._joined(marked)
            if _is_answer(text):
                return name, text
            problem = problem or f"'{name}' has no final answer: {text[-80:]!r}"
        raise RewardError(
            f"{problem}. Give the answer alone, in \\boxed{{}} or after '####', or set the reward's 'column'"
        )

    def gold_column(self, prompt: Prompt) -> str:
        """See `RewardNeeds`."""
        return column_name(prompt, self._gold_answer(prompt)[0])

    def gold_warnings(self, prompts: Sequence[Prompt]) -> list[str]:
        """See `RewardNeeds`."""
        cells = (next(iter(gold_answers(each, self.options.column).values())) for each in prompts)
        texts = [each for each in cells if isinstance(each, str) and len(each) < 40]
        return (
            [warning]
            if self.options.decimal_separator is None and (warning := separator_warning(texts))
            else []
        )

    def gold_response(self, prompt: Prompt) -> str:
        """The gold answer as a response."""
        return f"\\boxed{{{self._gold_answer(prompt)[1]}}}"

    def is_copy(self, prompt: Prompt, response: str) -> bool:
        return is_echo(prompt, response)

    def verify(self, gold: MathGold, responses: Sequence[str]) -> list[Verdict]:
        """One verdict for each response. Responses with the same final answer share one comparison."""
        if self.options.decimal_separator != ",":
            return self._verdicts(gold, responses)
        # A model may write "1.234" in either convention.
        first, second = (
            self._verdicts(gold, [with_decimal_points(each, keep) for each in responses])
            for keep in (False, True)
        )
        return [RIGHT if other == RIGHT else one for one, other in zip(first, second, strict=True)]

    def _verdicts(self, gold: MathGold, responses: Sequence[str]) -> list[Verdict]:
        answers = [find_answer(response, self.options.extraction, gold.question) for response in responses]
        verdicts = {answer: self._verdict(gold, answer) for answer in dict.fromkeys(answers)}
        if _letter(gold.quantity):
            return [
                SEVERAL if len(chosen_letters(answer_text(response), "ABCDEFGHIJ")) > 1 else verdicts[answer]
                for response, answer in zip(responses, answers, strict=True)
            ]
        return [verdicts[answer] for answer in answers]

    def _joined(self, parts: Answer) -> str:
        """A solution's boxes as one answer: the last if they are spellings of one value, else their list."""
        last = MathGold(read_quantity(parts[-1]), "")
        return parts[-1] if all(self._compare(last, part).reward for part in parts[:-1]) else ", ".join(parts)

    def _verdict(self, gold: MathGold, answer: Answer) -> Verdict:
        if len(answer) < 2:
            return self._finished(gold, answer[0]) if answer else NO_ANSWER
        if all(self._compare(gold, part).reward for part in answer):
            return max(self._finished(gold, part) for part in answer)
        is_list = re.search(r"[,;]|\\pm|\b(?:and|or)\b", gold.quantity.formula) is not None
        if not is_list or read_number(gold.quantity.formula):
            return SEVERAL
        return self._finished(gold, ", ".join(answer)[:MAX_ANSWER_CHARACTERS])

    def _finished(self, gold: MathGold, answer: str) -> Verdict:
        """An equal answer is right if it is worked out, at least on one side: "1024 = 2^{10}"."""
        if (verdict := self._compare(gold, answer)) != RIGHT or (verdict := _form(gold, answer)) == RIGHT:
            return verdict
        first = re.split(r"=|\\approx", answer)[0]
        return RIGHT if self._compare(gold, first) == _form(gold, first) == RIGHT else verdict

    def _compare(self, gold: MathGold, answer: str) -> Verdict:
        expected, given = gold.quantity, read_quantity(answer)
        if letter := _letter(expected):
            labelled = _LABELLED_OPTION.match(given.formula)
            return RIGHT if letter == (labelled[1] if labelled else _letter(given)) else WRONG
        if _is_text(expected) and expected.formula.lower() in NUMBER_WORDS:
            given = given._replace(formula=_as_word(given.formula))
        if _is_text(expected):
            return RIGHT if _folded(expected.formula) == _folded(given.formula) else WRONG
        number = read_number(expected.formula)
        if number is None and (verdict := self._compare_parts(gold, answer)):
            return verdict
        if "=" not in expected.formula and (result := _result(answer)) != answer:
            given = read_quantity(result)
        if expected.unit and not given.unit:  # beside a gold answer with a unit, "5m" is no product
            given = read_quantity(re.sub(r"(?<=\d)(?=[mgshl]$)", " ", answer)) if "=" not in answer else given
        if number and (
            other := read_number(given.formula) or read_number(with_decimal_points(given.formula))
        ):
            return _compare_numbers(gold, number, given, other)
        if expected.unit and given.unit and expected.unit != given.unit:
            return WRONG_UNIT
        if expected.scale != given.scale:
            return self._library.verdict(_with_scale(expected), _with_scale(given))
        if expected.formula == given.formula:
            return RIGHT
        if not given.formula:
            return NO_ANSWER
        return self._compare_tuples(gold, given) or self._library.verdict(expected.formula, given.formula)

    def _compare_tuples(self, gold: MathGold, given: Quantity) -> Verdict | None:
        """Compare tuples or intervals of one shape by element; Math-Verify parses them ten times more slowly."""
        first, second = split_tuple(gold.quantity.formula), split_tuple(given.formula)
        if not first or not second or first[0] != second[0] or len(first[1]) != len(second[1]):
            return None
        return self._compare_in_order(gold, first[1], second[1])

    def _compare_in_order(self, gold: MathGold, expected: Sequence[str], given: Sequence[str]) -> Verdict:
        if len(expected) != len(given):
            return WRONG
        pairs = zip(expected, given, strict=True)
        verdicts = (self._compare(gold._replace(quantity=read_quantity(a)), b) for a, b in pairs)
        return next((verdict for verdict in verdicts if verdict != RIGHT), RIGHT)

    def _compare_parts(self, gold: MathGold, answer: str) -> Verdict | None:
        """Compare an answer whose parts have an order, names or repeats, which Math-Verify ignores; else None."""
        whole, answer = (_listed(each) for each in (gold.text if gold.quantity.unit else "", answer))
        formula = gold.quantity.formula
        if not re.search("[,;:]", formula):
            return None
        # The last part's unit was taken for the unit of the whole.
        formula = whole if whole.startswith(formula) else formula
        bracketed = split_tuple(answer)
        given = bracketed[1] if bracketed else split_parts(answer, ";" if ";" in answer else ",")
        is_ordered = len(split_parts(formula, ";")) > 1
        expected = split_parts(formula, ";" if is_ordered else ",")
        if len(expected) == 1:
            return self._compare_colons(gold, read_quantity(_result(answer)).formula)
        if (values := _assignments(expected)) is not None:
            if (named := _assignments(given)) is not None and named.keys() == values.keys():
                given = [named[name] for name in values]
            elif "=" in answer:
                return None if named is None else WRONG
            return self._compare_in_order(gold, list(values.values()), given)
        if is_ordered:
            return self._compare_in_order(gold, expected, given)
        if len(set(expected)) == len(expected):
            return None
        for part in expected:
            matches = (each for each in given if self._compare_in_order(gold, [part], [each]) == RIGHT)
            if (match := next(matches, None)) is None:
                return WRONG
            given.remove(match)
        return WRONG if given else RIGHT

    def _compare_colons(self, gold: MathGold, formula: str) -> Verdict | None:
        """Times of day, and ratios of three or more parts. A ratio of two is the division that Math-Verify reads."""
        expected, given = split_parts(gold.quantity.formula, ":"), split_parts(formula, ":")
        if _CLOCK.fullmatch(":".join(expected)) and not _ASKS_RATIO.search(gold.question):
            numbers = [int(each) for each in re.findall(r"\d{1,9}", formula)]
            return RIGHT if [int(each) for each in expected] in (numbers, [*numbers, 0]) else WRONG
        if len(expected) < 3:
            return None
        if self._compare_in_order(gold, expected, given) == RIGHT:
            return RIGHT
        first, second = (
            [rf"\frac{{{each}}}{{{parts[0]}}}" for each in parts[1:]] for parts in (expected, given)
        )
        return self._compare_in_order(gold, first, second)


def _form(gold: MathGold, answer: str) -> Verdict:
    """The verdict on an answer that equals the gold answer."""
    if _letter(gold.quantity) or _is_text(gold.quantity):
        return RIGHT
    expected = gold.quantity.formula
    if "=" not in expected or _ASSIGNMENT.fullmatch(expected):  # of any other equation, both sides count
        expected, answer = _result(expected), _result(answer)
    given = read_quantity(answer).formula
    if is_unevaluated(expected, given, gold.question):
        return UNEVALUATED
    return COPIED if is_copied(expected, given, gold.question) else RIGHT


def _listed(answer: str) -> str:
    """An answer of several parts without its delimiters, and with a comma for "and"."""
    return (
        _AND.sub(",", re.sub(r"\\[,;:! ]|\\q?quad|\\left|\\right|(?<!\\)\$", " ", answer))
        .strip(" .")
        .replace("  ", " ")
    )


def _assignments(parts: Sequence[str]) -> dict[str, str] | None:
    """The values by name in "x = 1, y = 2"; None unless each part names another variable."""
    found = {match[1]: match[2].strip() for part in parts if (match := _ASSIGNMENT.fullmatch(part))}
    return found if len(found) == len(parts) else None


def _gold_text(name: str, value: Any) -> str:
    value = listed_in_text(value) or value
    if isinstance(value, list) and len(value) == 1:
        (value,) = value
    if isinstance(value, str):
        return plain_characters(value.strip())
    if type(value) is int or (type(value) is float and math.isfinite(value)):
        return repr(value)
    raise RewardError(f"the gold answer in '{name}' must be one string or number, not {value!r:.80}")


def _is_answer(text: str) -> bool:
    """Whether a text is an answer by itself, and no worked solution."""
    if len(text) > MAX_ANSWER_CHARACTERS or re.search(r"####|\\boxed", text):
        return False
    formula = read_quantity(text).formula
    if _WORDS.fullmatch(formula):
        return len(formula.split()) <= MAX_TEXT_WORDS
    parts = split_parts(text, ";")
    if len(parts) > 1:
        return all(map(_is_answer, parts))
    is_one_line = "\n" not in text or "\\begin" in text
    return is_one_line and not has_prose(re.sub(r"\b(?:and|or)\b|[a-z]{3}(?= ?[-+^=/}]|$)", "", formula))


def _letter(quantity: Quantity) -> str | None:
    match = _LETTER.fullmatch(quantity.formula)
    return match[1] or match[2] if match else None


def _is_text(quantity: Quantity) -> bool:
    """Whether an answer is words. Math-Verify would read "east" as a product that equals "seat"."""
    formula = quantity.formula
    if quantity.is_text or _TIME_OF_DAY.fullmatch(formula):
        return bool(formula) and read_number(formula) is None
    is_product = len(formula) <= 3 and formula.islower() and formula not in ("yes", "no", "odd")
    is_product |= (
        re.fullmatch(r"(?!No)[A-Z][a-z]|[a-z][A-Z][a-zA-Z]?|[A-Z]{2}[a-z]|[A-Z][a-z][A-Z]", formula)
        is not None
    )
    return _WORDS.fullmatch(formula) is not None and not is_product


def _as_word(formula: str) -> str:
    return {str(value): word for value, word in enumerate(NUMBER_WORDS)}.get(formula, formula)


def _folded(text: str) -> str:
    return re.sub(r"\\text\w*|[\s{}\"']|\.(?!\d)|^(?:an?|the) ", "", text.casefold())


def _result(answer: str) -> str:
    r"""The value in "x = 2 + 3 = 5" or in "\frac{1}{3} \approx 0.33"; lists and inequalities stay as they are."""
    if re.search(r"[<>;]|,(?!\d{3})|\\(?:[lgn]eq?|begin|sum|prod)\b|\b(?:or|and)\b|!=|_\{[^}]*=", answer):
        return answer
    exact, _, rounded = answer.partition(r"\approx")
    exact = exact.rpartition("=")[2].strip()
    return exact if not rounded or re.search(r"\d|\\pi", exact) else rounded.strip()


def _factor(scale: str) -> Fraction:
    return Fraction(1, 100) if scale == "%" else Fraction(SCALES.get(scale, 1))


def _with_scale(quantity: Quantity) -> str:
    factor = _factor(quantity.scale)
    scaled = rf"({quantity.formula}) \cdot \frac{{{factor.numerator}}}{{{factor.denominator}}}"
    return scaled if quantity.scale else quantity.formula


def _compare_numbers(gold: MathGold, expected: Number, quantity: Quantity, given: Number) -> Verdict:
    units = gold.quantity.unit, quantity.unit
    is_face_equal = are_equal(expected, given)
    if units[0] and units[1]:
        if units[0].dimension != units[1].dimension:
            return WRONG_UNIT if is_face_equal else WRONG
        given = given.times(units[1].factor / units[0].factor)
    scales = gold.quantity.scale, quantity.scale
    by_face, by_value = _readings("".join(scales), gold.question) if not all(scales) else (False, True)
    if by_face and are_equal(expected, given):
        return RIGHT
    if by_value and are_equal(expected.times(_factor(scales[0])), given.times(_factor(scales[1]))):
        return RIGHT
    return WRONG_UNIT if is_face_equal else WRONG


def _readings(scale: str, question: str) -> tuple[bool, bool]:
    """If only one side has a scale: whether "25%" may mean 25, and whether it may mean 0.25."""
    if scale != "%":
        return scale in question.lower(), True
    if _ASKS_PERCENT.search(question):
        return True, False
    return "percent" in question.lower() or not _ASKS_PLAIN_NUMBER.search(question), True
