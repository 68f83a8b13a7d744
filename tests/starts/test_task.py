"""The kind of task that `init` takes a column of answers for."""

import pytest

from rayflow.starts.task import Answers, task_of

TEAMS = ("Billing", "Login", "Hardware")


def answers_of(cells):
    answers = Answers()
    for cell in cells:
        answers.add(cell)
    return answers


@pytest.mark.parametrize(
    ("odd", "many"),
    [('["Billing", "Login"]', "json_fields"), ("[]", "json_fields"), ("Login; Billing", "exact")],
)
def test_one_odd_cell_does_not_decide_and_many_do(odd, many):
    plain = [TEAMS[i % 3] for i in range(300)]
    one = task_of(answers_of([*plain, odd]))
    assert one.request == "Reply with exactly one of" and set(TEAMS) <= set(one.labels)
    others = plain if many == "exact" else [f'["{team}"]' for team in plain]
    several = task_of(answers_of([*others, *[odd] * 60]))
    assert several.reward["kind"] == many and several.request != one.request


@pytest.mark.parametrize(("text", "most"), [("Billing", 7), ("word " * 200, 501), ("字" * 100, 300)])
def test_the_longest_answer_is_counted_in_tokens(text, most):
    assert most - 1 <= answers_of([text]).longest <= most
