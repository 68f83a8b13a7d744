"""Which responses a generation marks, and the accuracy by confidence."""

import numpy as np
import pytest

from rayflow.evaluation.answer_format import EMPTY, OTHER_JSON, UNKNOWN_LABEL, AnswerCounts
from rayflow.evaluation.confidence import Kept, confidence_curve


@pytest.mark.parametrize(
    ("answers", "separator", "faults"),
    [
        (["IT", "HR"] * 5, None, {" IT\n": None, "jenny": UNKNOWN_LABEL, " ": EMPTY}),
        (["IT, HR", "HR"] * 5, ",", {"HR,IT": None, "HR, wash": UNKNOWN_LABEL}),
        (['["IT", "HR"]', "[]"] * 5, None, {"[]": None, '["x"]': UNKNOWN_LABEL, "IT": OTHER_JSON}),
        (
            ['{"a": 1}', '{"a": 2, "b": null}'] * 5,
            None,
            {'{"a": 9}': None, '{"b": 1}': OTHER_JSON, '{"a": 1, "c": 1}': OTHER_JSON, '{"a"': OTHER_JSON},
        ),
        ([f"Text {i}." for i in range(300)], None, {"Another text.": None}),
    ],
)
def test_the_trained_answers_decide_what_is_valid(answers, separator, faults):
    found = AnswerCounts.of(answers, separator).format(separator)
    assert {text: found.fault_of(text) for text in faults} == faults and not any(map(found.fault_of, answers))
    total = AnswerCounts()
    for part in (answers[:1], answers[1:4], answers[4:]):
        counts = AnswerCounts.of(part, separator)
        total.add(counts.types, counts.parts, counts.total)
    assert total.format(separator) == found


def test_equal_confidences_are_kept_together():
    curve = confidence_curve(np.array([0.9, 0.2, 0.5, 0.5]), np.array([1, 0, 1, 0]))
    assert curve == [Kept(0.2, 1, 0.5), Kept(0.5, 0.75, 2 / 3), Kept(0.9, 0.25, 1)]
