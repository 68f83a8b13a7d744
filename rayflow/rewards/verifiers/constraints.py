"""The verifier `constraints`: the fraction of a row's constraints that a response meets (see `ifeval`).

A response gets 0 if it has only punctuation, or only repeats the prompt, its request or its keywords. A row with an
unknown id or a missing argument fails.
"""

from __future__ import annotations

import ast
import difflib
import json
from collections.abc import Sequence
from functools import cache
from typing import Any, NamedTuple, get_type_hints

from pydantic import BaseModel, ValidationError, create_model

from rayflow.core.rows import Prompt
from rayflow.core.text import split_words
from rayflow.errors import RewardError
from rayflow.rewards import guards
from rayflow.rewards.verifiers.base import EMPTY, RIGHT, Verdict, Verifier, VerifierOptions, is_blank, is_echo
from rayflow.rewards.verifiers.ifeval import CHECKS

_DICTATED = ("keyword", "first_word", "end_phrase", "postscript_marker", "section_spliter")
"""Arguments whose text a response must contain, like its `keywords`."""
_WAIVERS = {
    "detectable_format:constrained_response": {guards.TOO_SHORT, guards.COPIED, guards.OFF_TOPIC},
    "language:response_language": {guards.OFF_TOPIC},
    "combination:two_responses": {guards.REPETITIVE},
}
"""Guards that a right response to a constraint may well fail."""


class Constraint(NamedTuple):
    """One instruction of a row: its IFEval id, and its validated arguments."""

    name: str
    arguments: dict[str, Any]

    def is_met(self, response: str) -> bool:
        return CHECKS[self.name](response, **self.arguments)


class ConstraintsVerifier(Verifier[list[Constraint]]):
    """The reason for a reward below 1 names the first constraint that is not met."""

    class Config(VerifierOptions):
        """Verifier for instruction following: the fraction of the row's IFEval constraints that the response meets.

        Attributes:
            ids_column: the column with the list of instruction ids.
            kwargs_column: the column with one object of arguments for each instruction id.
            all_or_nothing: give 0 unless every constraint is met, as IFEval's prompt-level accuracy does.
        """

        kind: str = "constraints"
        ids_column: str = "instruction_id_list"
        kwargs_column: str = "kwargs"
        all_or_nothing: bool = False

    def __init__(self, options: Config) -> None:
        super().__init__(options)
        self.columns = (options.ids_column, options.kwargs_column)

    def gold(self, prompt: Prompt) -> list[Constraint]:
        """The row's constraints.

        Raises:
            RewardError: it has none, an id is unknown, or an argument is missing or does not fit.
        """
        columns, (ids_column, kwargs_column) = prompt.columns, self.columns
        names = _as_list(columns.get(ids_column))
        if not names:
            raise RewardError(
                f"the row has no instruction ids in a column '{ids_column}' (it has: {', '.join(columns) or 'none'}). "
                "Add the column, or set the reward's ids_column"
            )
        arguments = _as_list(columns.get(kwargs_column)) or [{}] * len(names)
        if len(arguments) != len(names):
            raise RewardError(
                f"'{ids_column}' has {len(names)} entries, and '{kwargs_column}' has {len(arguments)}"
            )
        return [_constraint(name, _parsed(each) or {}) for name, each in zip(names, arguments, strict=True)]

    def gold_column(self, prompt: Prompt) -> str:
        """See `RewardNeeds`."""
        return self.columns[0]

    def verify(self, gold: list[Constraint], responses: Sequence[str]) -> list[Verdict]:
        """See `Verifier.verify`."""
        return [self._verdict(gold, response) for response in responses]

    def _verdict(self, constraints: list[Constraint], response: str) -> Verdict:
        if is_blank(response):  # "." has no comma, no forbidden word, and fewer words than any limit
            return EMPTY
        unmet = [each.name for each in constraints if not each.is_met(response)]
        if not unmet:
            return RIGHT
        fraction = (len(constraints) - len(unmet)) / len(constraints)
        return Verdict(0.0 if self.options.all_or_nothing else fraction, f"not met: {unmet[0]}")

    def is_copy(self, prompt: Prompt, response: str) -> bool:
        """The whole prompt, its request or its keywords: each meets many constraints, and answers nothing."""
        words = set(split_words(response))
        if not words or not words <= {"answer", *split_words(prompt.question)}:
            return False
        dictated: set[str] = set()
        for _, arguments in self.gold(prompt):
            if split_words(arguments.get("prompt_to_repeat", "")) == split_words(response):
                return True
            for text in (*arguments.get("keywords", ()), *(arguments.get(name, "") for name in _DICTATED)):
                dictated.update(split_words(text))
        return words <= dictated or is_echo(prompt, response)

    def waived_guards(self, prompt: Prompt) -> set[str]:
        """The guards that contradict the row's constraints."""
        constraints = self.gold(prompt)
        waived = {guard for each in constraints for guard in _WAIVERS.get(each.name, ())}
        fewest = self.options.guards.min_words or 0
        for _, arguments in constraints:
            is_limit = arguments.get("relation") in ("less than", "at most", "exactly")
            if is_limit and arguments.get("num_words", float("inf")) <= 2 * fewest:
                waived.add(guards.TOO_SHORT)
        return waived

    def guarded_text(self, prompt: Prompt, response: str) -> str:
        """The answer itself. A repeated request, or a postscript with nothing before it, would pass for one."""
        text = response.strip()
        for name, arguments in (each for each in self.gold(prompt) if each.is_met(response)):
            if name == "combination:repeat_prompt":
                text = text[len(arguments["prompt_to_repeat"]) :].strip()
            elif name == "detectable_content:postscript" and text.startswith(arguments["postscript_marker"]):
                text = text.partition("\n")[2]
        return text


def _parsed(value: Any) -> Any:
    """A list or an object that a table's cell holds as JSON, or as Python prints it; any other value as it is."""
    if isinstance(value, str) and value.lstrip().startswith(("[", "{")):
        for parse in (json.loads, ast.literal_eval):
            try:
                return parse(value.strip())
            except (ValueError, SyntaxError, RecursionError):
                continue
    return value


def _as_list(value: Any) -> list[Any]:
    value = _parsed(value)
    return value if isinstance(value, list) else [value] if value else []


def _constraint(name: Any, arguments: Any) -> Constraint:
    if not isinstance(name, str) or name not in CHECKS:
        near = difflib.get_close_matches(str(name), CHECKS, n=1, cutoff=0.5)
        hint = f" Did you mean '{near[0]}'?" if near else ""
        raise RewardError(f"{name!r:.80} is not one of IFEval's 25 instruction ids.{hint}")
    if not isinstance(arguments, dict):
        raise RewardError(f"the arguments of '{name}' must be an object, not {arguments!r:.80}")
    try:
        # In Parquet every object has the keys of all constraints, with nulls.
        valid = _arguments_of(name).model_validate(
            {key: value for key, value in arguments.items() if value is not None}
        )
    except ValidationError as error:
        first = error.errors()[0]
        raise RewardError(f"argument '{first['loc'][0]}' of '{name}': {first['msg']}") from None
    return Constraint(name, dict(valid))


@cache
def _arguments_of(name: str) -> type[BaseModel]:
    hints = get_type_hints(CHECKS[name], include_extras=True)
    fields: dict[str, Any] = {
        key: (hint, ...) for key, hint in hints.items() if key not in ("response", "return")
    }
    return create_model("Arguments", __config__={"extra": "forbid"}, **fields)
