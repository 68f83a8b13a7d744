"""The figures of a benchmark, against values worked out by hand."""

from __future__ import annotations

import numpy as np
import pytest

from rayflow.evaluation.benchmarks import Outcome, compare, model_score
from rayflow.evaluation.pass_at_k import pass_at_k


def outcome(*rewards: float, instructions: int = 0) -> Outcome:
    values = np.array(rewards, np.float64)
    return Outcome(values >= 1, values, values == 0, np.ones(len(values)), num_instructions=instructions)


def test_pass_at_k() -> None:
    assert pass_at_k(8, 2, 4) == pytest.approx(0.7857, abs=5e-5)
    assert (pass_at_k(8, 0, 8), pass_at_k(8, 5, 4), pass_at_k(8, 2, 1)) == (0, 1, 0.25)
    with pytest.raises(ValueError, match="k=9"):
        pass_at_k(8, 2, 9)
    score = model_score([outcome(1, 1, 0, 0, 0, 0), outcome(*[0] * 6)])
    assert score.pass_at_k == pytest.approx({"1": 1 / 6, "2": 0.3, "4": 7 / 15, "6": 0.5})


def test_the_interval_is_paired() -> None:
    before = [1] * 120 + [0] * 120 + [0] * 45 + [1] * 15
    after = [1] * 120 + [0] * 120 + [1] * 45 + [0] * 15
    found = compare([outcome(each) for each in before], [outcome(each) for each in after])
    assert (found.baseline.accuracy, found.policy.accuracy) == (0.45, 0.55)
    assert (found.turned_right, found.turned_wrong) == (45, 15)
    # 1.96 * sqrt((0.2 - 0.01) / 300); unpaired it would be 0.08.
    assert (found.difference.low, found.difference.high) == pytest.approx((0.051, 0.149), abs=0.005)
    assert found.difference.significant and found.instruction_difference is None


def test_a_few_unanimous_questions_are_not_significant() -> None:
    found = compare([outcome(0)] * 3, [outcome(1)] * 3)
    assert found.difference.low <= 0 and not found.difference.significant


def test_instruction_level_accuracy_weighs_instructions_not_prompts() -> None:
    before = [outcome(1 / 3, instructions=3), outcome(1, instructions=1)]
    after = [outcome(1, instructions=3), outcome(0, instructions=1)]
    found = compare(before, after)
    assert (found.baseline.instruction_accuracy, found.policy.instruction_accuracy) == (0.5, 0.75)
    assert found.difference.mean == 0 and found.instruction_difference.mean == 0.25
