import numpy as np
import pytest

from rayflow.pipeline.forecast.lengths import fit_lengths


def test_running_responses_count_until_their_length():
    """2 of 10 end at 10 tokens, and 2 of the 4 that have reached 30."""
    found = fit_lengths([(10, 2), (30, 2)], [(20, 4), (40, 1)], [], 100)
    assert found.survival[:4] == pytest.approx([0.8, 0.8, 0.4, 0.4])


def test_before_any_has_ended_all_count_as_max_tokens():
    found = fit_lengths([], [(20, 64)], [], 100)
    assert found.is_upper_bound and set(found.draw(np.zeros(1000))) == {100}


@pytest.mark.parametrize("looping", [0, 10, 20])
def test_responses_that_loop_are_expected_to_reach_the_limit(looping):
    found = fit_lengths([(20, 30), (40, 50)], [(50, 20)], [(50, looping)], 5000)
    assert np.mean(found.draw(np.full(1000, 50)) == 5000) == pytest.approx(looping / 20, abs=0.01)
