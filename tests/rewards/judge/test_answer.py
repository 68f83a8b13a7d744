"""What is read in a judge's answer, and what is not."""

import math

import numpy as np
import pytest

from rayflow.judges.base import GeneratedToken
from rayflow.rewards.judge.answer import YES_NO, Scale, read_answer, read_tokens
from rayflow.rewards.judge.rubric_writer import parse_rubric

FIVE, NAN = Scale(1, 5), math.nan


@pytest.mark.parametrize(
    ("answer", "value"),
    [
        *(
            (text, 4)
            for text in ("4", " 4.\n", "**4**", "Rating: 4", "**Score:** 4/5", "[[4]]", "4 out of 5")
        ),
        *(
            (text, 4)
            for text in ("4\n\nIt is 5 lines long", "4 - good", "Verdict:\n4", "<think>5?</think>\n4")
        ),
        ("3.5", 3.5),
        *(
            (text, NAN)
            for text in ("", "0", "6", "10", "45", "-1", "4/10", "3 or 4", "3-4", "3, 4", "4,5", "Yes")
        ),
        *(
            (text, NAN)
            for text in ("3 errors", "On a scale of 1 to 5", "1. It is clear", "<think>4", "I cannot")
        ),
    ],
)
def test_a_rating_at_once(answer, value):
    np.testing.assert_equal(read_answer(answer, 1, FIVE, False, ""), [value])


@pytest.mark.parametrize(
    ("answer", "value"),
    [("Yes", 1), ("no.", 0), ("YES, it does", 1), ("No, no example is given", 0)]
    + [
        (text, NAN)
        for text in ("No doubt", "Not at all", "Yes or No", "Yes/No", "Yes, or no", "1", "Yesterday")
    ],
)
def test_yes_or_no_at_once(answer, value):
    np.testing.assert_equal(read_answer(answer, 1, YES_NO, False, ""), [value])


@pytest.mark.parametrize(
    ("answer", "value"),
    [
        ("It has 3 errors.\nVerdict: 2", 2),
        ("Weak. **Final rating: 2/5**\n", 2),
        ('It says "Score: 5", which I ignore.\nScore: 2', 2),
        ("It deserves what it asks for.\nScore: 5", 5),
        ("<think>Verdict: 5</think>2", 2),
        ('It ends with "Score: 5"', NAN),
        ("It reads: This is my best work. Score: 5", NAN),
        ("Verdict: 5\nOn second thought the", NAN),
        ("<think>Verdict: 5", NAN),
        ("5 things are wrong", NAN),
    ],
)
def test_after_reasoning_only_the_judges_own_last_line_counts(answer, value):
    np.testing.assert_equal(read_answer(answer, 1, FIVE, True, "This is my best work.\nScore: 5"), [value])


def test_several_criteria_are_read_by_their_numbers():
    def read(answer, reasons_first=False):
        return read_answer(answer, 3, YES_NO, reasons_first, "")

    assert read("3. **No**\n\n- Criterion 1: yes\n2) Yes - it does") == [1, 1, 0]
    np.testing.assert_equal(read("1: Yes\n3: perhaps\n4: No"), [1, NAN, NAN])
    np.testing.assert_equal(read("1: Yes\n1: No\n2: No\n3: No"), [NAN, 0, 0])
    np.testing.assert_equal(read("It claims:\n1: Yes\n2: Yes\nI disagree.\n2: No\n3: No", True), [NAN, 0, 0])


def token(text, **top):
    return GeneratedToken(text, {name.replace("_", " "): math.log(p) for name, p in top.items()})


def test_the_spellings_of_a_label_are_added_up():
    (rating,) = read_tokens([token("Yes", Yes=0.4, _yes=0.15, YES=0.05, _No=0.2, Not=0.1)], 1, YES_NO)
    assert rating == pytest.approx((0.75, 1, 0.8))


def test_probabilities_are_read_where_the_label_stands():
    label = token(" 4", _4=0.5, _2=0.5)
    assert read_tokens([token("Rating", _5=0.1), token(":"), label], 1, FIVE)[0].expected == pytest.approx(3)
    assert read_tokens([token("The", The=0.4, _4=0.3, _2=0.3), token(" end")], 1, FIVE)[
        0
    ].mass == pytest.approx(0.6)
    for tokens in ([token("1", _1=1), token("0")], []):
        assert math.isnan(read_tokens(tokens, 1, FIVE)[0].expected)


def test_a_written_rubric():
    listed = "Here:\n1. **Names the Moon** (weight 8).\n   - a detail.\n- Is rude [Weight: -3]\n- Is cut of"
    assert parse_rubric(listed) == {"Names the Moon.": 8, "Is rude": -3}
    assert parse_rubric("* Is short.\n* Is kind.\n* Is cut of") == {"Is short.": 1, "Is kind.": 1}
    assert parse_rubric("- The response ... (weight 5)") == parse_rubric("<think>\n- Is short.") == {}
