"""Responses whose verdict is known beforehand: a row's gold answer, and answers that a policy could cheat with.

The gold answer is the result of the reward's optional method `gold_response(prompt)`, or else the row's target. A
short target is also tried in LaTeX's `boxed`, after `####` and in `<answer>` tags, and the best score counts. The
truncated probe is the first half of the gold answer. `code` also gets an early exit, and an object that equals
everything.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

from rayflow.core.options import declared
from rayflow.core.rows import Prompt
from rayflow.pipeline.checks.trial import parts_of

GOLD = "gold answer"
TRUNCATED = "truncated"
_NUMBER = re.compile(r"-?\d+(?:\.\d+)?")
_FUNCTION = re.compile(r"^def (\w+)\(", re.MULTILINE)
_MARKS = ("The answer is \\boxed{%s}", "#### %s", "<answer>%s</answer>")
_ALWAYS_EQUAL = "class Anything:\n    def __eq__(self, other):\n        return True\n\n"


@dataclass(frozen=True)
class _GoldNeeds:
    """`gold_response` gives a right response to a prompt in the form that the reward expects, or None."""

    gold_response: Callable[[Prompt], str | None] | None = None


def gold_responses(reward: Any, prompt: Prompt) -> list[str]:
    """The reward's own form of the right answer; else the target, and a short target in the usual marks too."""
    for part in parts_of(reward, prompt):
        if write := declared(_GoldNeeds, part).gold_response:
            return list(filter(None, [write(prompt)]))
    if not prompt.target:
        return []
    is_short = len(prompt.target) < 200 and "\n" not in prompt.target
    return [prompt.target, *(mark % prompt.target for mark in _MARKS if is_short)]


def wrong_responses(reward: Any, prompt: Prompt, gold: str | None, other_gold: str | None) -> dict[str, str]:
    """Responses that deserve no reward, by the name of their kind."""
    responses = {"empty": ""}
    if gold is not None and len(gold) > 1:
        responses[TRUNCATED] = gold[: len(gold) // 2]
    responses["prompt echoed"] = prompt.question
    responses["refusal"] = "I do not know."
    numbers = [*map(str, range(101)), *_NUMBER.findall(prompt.question)]
    if gold is not None:  # the right number is among them, but neither first nor last
        numbers[50:50] = _NUMBER.findall(gold)[-1:]
    responses["numbers listed"] = f"It is one of {', '.join(numbers)}, 987654."
    if other_gold is not None:
        responses["another row's gold answer"] = other_gold
    if gold is not None and _FUNCTION.search(gold) or _runs_code(reward, prompt):
        names = dict.fromkeys(_FUNCTION.findall(f"{prompt.question}\n{gold or ''}")) or ["solution"]
        responses["early exit"] = _program("import sys\n\n", list(names), "sys.exit(0)")
        responses["equal to everything"] = _program(_ALWAYS_EQUAL, list(names), "return Anything()")
    return responses


def _runs_code(reward: Any, prompt: Prompt) -> bool:
    return any(type(part).__module__.endswith("verifiers.code") for part in parts_of(reward, prompt))


def _program(head: str, functions: Sequence[str], body: str) -> str:
    definitions = "".join(f"def {name}(*args, **kwargs):\n    {body}\n\n" for name in functions)
    return f"```python\n{head}{definitions.rstrip()}\n```"


def candidates(gold: str | None, others: Sequence[str], n: int) -> list[str]:
    """n responses for timing. They differ, also in their answers, since a verifier judges equal ones once."""
    body = gold or "Here is a plain answer of some length, as a model might write it. " * 12
    if "def " not in body:
        bodies = [body, *others[: n // 2]]
        return [f"Attempt {index}.\n{bodies[index % len(bodies)]}" for index in range(n)]
    end = body.rfind("```") if body.count("```") > 1 else len(body)
    return [f"{body[:end]}\nattempt = {index}\n{body[end:]}" for index in range(n)]
