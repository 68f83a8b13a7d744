"""How many candidates are enough: for rewards whose answer is known, and by the definition."""

import numpy as np
import pytest

from rayflow.results.diagnose.candidates import _by_number, enough_candidates


def enough(rewards, beta, num_accepted=8, seed=0):
    return enough_candidates(rewards, beta, num_accepted, np.random.default_rng(seed))


@pytest.mark.parametrize(("beta", "expected"), [(5.0, 16), (1.0, 64), (0.7, 168), (0.5, None)])
def test_normal_rewards_need_more_the_smaller_beta_is(beta, expected):
    rewards = 10 * np.random.default_rng(0).normal(size=(1000, 256))
    assert enough(rewards, 10 * beta) == expected


def test_a_few_prompts_tell_about_as_much():
    rewards = np.random.default_rng(1).normal(size=(40, 128))
    assert abs(enough(rewards, 1.0) - 64) <= 16


def test_acceptances_and_distance_are_those_of_the_first_candidates():
    rewards = np.array([[0.0, 2.0, 1.0], [3.0, 3.0, 0.0]])
    expected, apart = _by_number(rewards, 1.0)
    e = np.exp(-np.arange(4.0))
    assert expected == pytest.approx([1, (1 + e[2] + 2) / 2, (1 + e[2] + e[1] + 2 + e[3]) / 2])
    assert apart == pytest.approx([1, (1 - e[2]) / (1 + e[2]) / 2, (1 - e[1]) / (1 + e[1] + e[2]) / 2])


def test_the_highest_rewards_alone_are_never_enough_and_equal_ones_soon():
    assert enough(np.random.default_rng(2).normal(size=(9, 64)), 0.0) is None
    assert enough(np.ones((3, 64)), 0.1) == 16
    assert enough(np.ones((3, 12)), 0.1) == 12  # no more than there are
    assert enough(np.array([[0.0, 1e9] * 32]), 1e-9) == 24  # nothing overflows
