"""How the last training's result changes the next one's settings."""

import pytest

from rayflow.training.tuning import next_tuning
from rayflow.workflows.refresh.history import TrainingResult


@pytest.mark.parametrize(
    ("drift", "failed", "rate", "weight"),
    [
        (0.03, [], 1e-4, 2),
        (0.03, ["no_gain"], 1e-4, 2),
        (0.01, [], 1e-4, 1),
        (0.04, [], 1e-4, 4),
        (0.06, [], 7e-5, 4),
        (3.0, ["max_drift"], 2.5e-5, 4),
        (0.03, ["max_fault_rise"], 5e-5, 2),
        (0.03, ["win_rate_loss"], 5e-5, 2),
        (None, ["diverged"], 5e-5, 1),
        (0.001, ["no_gain"], 2e-4, 1),
    ],
)
def test_each_result_changes_the_setting_that_helps(drift, failed, rate, weight):
    last = TrainingResult(num_rows=32, learning_rate=1e-4, stay_close=2, drift=drift, failed=failed)
    tuning = next_tuning(last, 32, 1.0, 0.05)
    assert (tuning.learning_rate, tuning.stay_close) == (rate, weight)


def test_more_rows_get_a_lower_rate_and_the_weight_is_bounded():
    last = TrainingResult(num_rows=10, learning_rate=1e-4, stay_close=8, drift=0.045)
    tuning = next_tuning(last, 160, 1.0, 0.05)
    assert (tuning.learning_rate, tuning.stay_close) == (5e-5, 8)
    assert next_tuning(last, 160, 0.0, 0.05).stay_close == 0
