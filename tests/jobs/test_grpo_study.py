"""The rewards, losses and bookkeeping of the comparison with GRPO."""

from operator import attrgetter

import pytest
import torch

from jobs.studies.grpo import plugins, tasks
from tests.benchmarks.grpo import best_rate, points_at
from tests.losses.helpers import inputs, make


def test_the_rewards():
    assert tasks.word_f1("The glacial lakes.", "lakes") == pytest.approx(2 / 3)
    assert tasks.word_f1("", "the") == 0
    assert [tasks.sorted_numbers(text, "1, 5, 9") for text in ("1 5 9", "1, 9, 5", "none")] == [1, 1 / 6, 0]


def test_the_winning_plugin_is_the_shipped_loss():
    example = inputs([-12.0, -20.0], [-13.0, -19.0], num_tokens=[8, 10], rewards=[2.5, 0.5])
    tried = plugins.dpo_nll(
        *attrgetter("logprobs", "ref_logprobs", "num_tokens", "pairs", "rewards")(example)
    )
    torch.testing.assert_close(make("margin_dpo_nll")(example), tried)


def test_a_token_that_has_moved_far_is_masked():
    logprobs = torch.tensor([0.0, -1.9, -2.5, -4.0], requires_grad=True)
    losses, _ = plugins.masked_gradient(
        logprobs, torch.full((4,), -2.0), torch.tensor([0, 0, 1, 1]), torch.tensor([1, -1])
    )
    losses.sum().backward()
    assert logprobs.grad.tolist() == pytest.approx([0, -1, 0.606531, 0])


def test_grpo_gets_its_best_rate_within_the_drift_limit():
    def runs(*ends):
        return [
            {"learning_rate": i, "points": [{"validation": v, "drift": d}]} for i, (v, d) in enumerate(ends)
        ]

    assert best_rate(runs((0.3, 0.01), (0.4, 0.05), (0.5, 0.06))) == 1
    assert best_rate(runs((0.3, 0.07), (0.4, 0.09))) == 0


def test_only_a_finished_model_counts_at_a_time():
    points = [{"model": "a", "seconds": 300}, {"model": "b", "seconds": 401}]
    assert points_at(points, [200, 400]) == points[:1] and points_at(points, [500, 600]) == points[1:]
