"""The plugins and prompts of the comparison with online RL."""

import numpy as np
import pytest
import torch

import rayflow
from jobs.studies.online import make_prompts, plugins
from rayflow.config import load_config
from rayflow.losses.base import LossInputs
from tests.benchmarks import online


def inputs():
    """The second group has equal rewards."""
    return LossInputs(
        logprobs=torch.tensor([-10.0, -12, -7, -20, -3, -4], requires_grad=True),
        ref_logprobs=torch.tensor([-11.0, -11, -8, -20, -3, -4]),
        num_tokens=torch.full((6,), 5),
        rewards=torch.tensor([1.0, 0, 0, 0, 1, 1]),
        groups=torch.tensor([0, 0, 0, 0, 1, 1]),
        pairs=torch.tensor([[0, 1], [0, 2]]),
        targets=torch.tensor([-1, -1]),
    )


@pytest.mark.parametrize(
    ("loss", "items", "gradient"),
    [
        (
            plugins.Topr,
            [17.320508, -2.548744, -4.041452, -11.547005, 0, 0],
            [-1.732051, 0.212395, 0.57735, 0.57735],
        ),
        (
            plugins.Oapl,
            [0.178735, 0.142302, 0.333194, 0.227748, 0, 0],
            [-0.084554, 0.075446, 0.115446, 0.095446],
        ),
    ],
)
def test_golden_values(loss, items, gradient):
    given = inputs()
    found = loss(loss.Config(kind="plugin"))(given)
    found.sum().backward()
    assert found.tolist() == pytest.approx(items, abs=1e-5)
    assert given.logprobs.grad.tolist() == pytest.approx([*gradient, 0, 0], abs=1e-5)


def test_only_a_prompt_with_both_outcomes_is_selected():
    select = plugins.Mixed(None).select_one
    assert select(np.array([0.0, 1, 0, 0, 0]), None).tolist() == [1, 0, 2, 3]
    assert len(select(np.zeros(4), None)) == len(select(np.ones(4), None)) == 0


def test_the_two_length_constraints_oppose_each_other():
    short, long = make_prompts.rows(6, 1)[4:]
    responses = ["word " * 16, "word " * 17, "word " * 27, "word " * 28]
    assert rayflow.score({"kind": "constraints"}, short, responses).tolist() == [1, 0, 0, 0]
    assert rayflow.score({"kind": "constraints"}, long, responses).tolist() == [0, 0, 0, 1]


@pytest.mark.parametrize(
    ("measured", "expected"),
    [
        ({4: (0.4, 0.01)}, 8),
        ({4: (0.4, 0.2)}, 2),
        ({4: (0.4, 0.02), 8: (0.6, 0.1)}, 2),
        ({2: (0.3, 0.01), 4: (0.4, 0.02), 8: (0.6, 0.1)}, None),
        ({4: (0.3, 0.02), 2: (0.4, 0.01), 1: (0.4, 0)}, None),
        ({2**n: (n / 10, 0) for n in range(5)}, None),
    ],
)
def test_the_search_goes_on_while_the_best_eligible_rate_is_at_an_edge(measured, expected):
    trials = {rate: {"validation": right, "drift": drift} for rate, (right, drift) in measured.items()}
    assert online.next_rate(trials, max_drift=0.05) == expected


@pytest.mark.parametrize("side", online.SIDES)
def test_every_side_has_a_valid_configuration(side):
    config = load_config(online.CONFIG, online.SIDES[side][1])
    assert config.rounds.num * config.rounds.prompts_per_round in (96, 126)
    assert config.select.shortfall == "resample"
