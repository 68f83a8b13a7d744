import numpy as np
import pytest

from rayflow.pipeline.forecast.step_cost import fit_step_cost


def moments(cost):
    steps = np.random.default_rng(0).uniform((1, 1, 0, 0), (1, 256, 50_000, 100), (200, 4))
    observations = np.column_stack([steps, steps @ cost])
    return observations.T @ observations


def test_varied_steps_give_their_costs():
    cost = (0.06, 0.002, 1.5e-5, 0.003)
    assert fit_step_cost(moments(cost), is_cpu=True) == pytest.approx(cost, rel=0.1)


def test_no_cost_is_negative():
    assert fit_step_cost(moments((0.5, 0.002, -5e-6, 0.003)), is_cpu=True).context == 0


def test_a_burst_of_other_load_is_not_taken_for_the_cost_of_context():
    steps = np.array([(1, 256, 256 * (50 + step), 0) for step in range(80)])
    seconds = steps @ (0.05, 0.0025, 1e-5, 0) * np.where(np.arange(80) > 70, 3, 1)
    observations = np.column_stack([steps, seconds]) / np.sqrt(seconds)[:, None]  # as `BatchLog` weighs them
    assert fit_step_cost(observations.T @ observations, is_cpu=True).context < 2e-5
