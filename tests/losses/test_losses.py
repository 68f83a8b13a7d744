"""Losses: the worked values of the papers' formulas, their gradients, and how they relate to each other."""

from __future__ import annotations

import math
from dataclasses import replace

import pytest
import torch
from hypothesis import given
from hypothesis import strategies as st

from tests.losses.helpers import inputs, make, random_inputs, value_and_gradient

SIGMOID, HINGE_NORM, HINGE = (make(kind, gamma=0.05) for kind in ("sigmoid_norm", "hinge_norm", "hinge"))
# L_w, L_l, R_w and R_l of the worked example, whose responses have 8 and 10 tokens; D = 1.3.
POLICY, REFERENCE, LENGTHS = [-12.0, -14.0], [-12.5, -13.2], [8, 10]
margins = st.floats(-50, 50)
seeds = st.integers(0, 2**32 - 1)


def softplus(z: float) -> float:
    return math.log1p(math.exp(z))


def sigmoid(z: float) -> float:
    return 1 / (1 + math.exp(-z))


def check(loss, example, items, gradient):
    found, slopes = value_and_gradient(loss, example)
    assert found.tolist() == pytest.approx(items, abs=1e-6)
    assert slopes.tolist() == pytest.approx(gradient, abs=1e-6)


@pytest.mark.parametrize(
    ("loss", "value", "slope"),
    [(SIGMOID, 0.661175, 0.024188), (HINGE_NORM, 0.935, 0.05), (HINGE, 0.9, 0.05)],
)
def test_the_worked_example_has_its_value_and_gradient(loss, value, slope):
    check(loss, inputs(POLICY, REFERENCE, num_tokens=LENGTHS), [value], [-slope, slope])


@pytest.mark.parametrize(("loss", "value", "slope"), [(SIGMOID, math.log(2), 0.025), (HINGE_NORM, 1.0, 0.05)])
def test_a_policy_that_is_the_reference_starts_at_the_known_value(loss, value, slope):
    check(loss, inputs([-7.0, -30.0], [-7.0, -30.0]), [value], [-slope, slope])


def test_the_hinge_norm_stops_pulling_once_the_margin_is_reached():
    check(HINGE_NORM, inputs([-10.0, -31.0], [-10.0, -10.0]), [0.0], [0.0, 0.0])


def test_slic_adds_the_pull_towards_the_target():
    loss = make("slic", delta=3.0, regularization=0.1)
    check(loss, inputs([*POLICY, -20.0], target=2), [3.0], [-1, 1, -0.1])


def test_slic_towards_the_best_takes_the_highest_reward():
    loss = make("slic", delta=3.0, regularization=0.1, y_ref="best")
    # The best is the third, or the chosen one of the pair itself, whose slope then is -1 - lambda.
    check(loss, inputs([*POLICY, -20.0], rewards=[0.3, 0.1, 0.9]), [3.0], [-1, 1, -0.1])
    check(loss, inputs([*POLICY, -20.0], rewards=[0.9, 0.1, 0.3]), [2.2], [-1.1, 1, 0])


def test_slic_counts_the_pull_once_for_a_group_however_many_pairs_it_has():
    example = inputs([*POLICY, -20.0], pairs=[[0, 1], [0, 2], [1, 2], [2, 0]], target=2)
    plain, _ = value_and_gradient(make("slic", delta=3.0), example)
    items, gradient = value_and_gradient(make("slic", delta=3.0, regularization=0.1), example)
    assert (items - plain).tolist() == pytest.approx([0.5] * 4)  # -0.1 * -20 over four pairs
    assert gradient[2].item() == pytest.approx(-0.1 - 1 + 0 + 0)  # the pull; of the hinges only (2, 0) is on


def test_slic_leaves_a_group_without_a_target_unregularised():
    check(make("slic", delta=3.0, regularization=0.1), inputs(POLICY), [1.0], [-1, 1])


@pytest.mark.parametrize(("normalized", "value", "slope"), [(False, 12.0, 1.0), (True, 1.5, 0.125)])
def test_cross_entropy_is_the_negative_log_probability_or_its_mean_per_token(normalized, value, slope):
    loss = make("cross_entropy", length_normalized=normalized)
    check(loss, inputs([-12.0], num_tokens=[8], pairs=[]), [value], [-slope])


def test_rrhf_ranks_by_mean_log_probability_and_imitates_the_best():
    example = inputs([-12.0, -14.0, -18.0], num_tokens=[8, 10, 10], rewards=[1.0, 0.2, 0.6], pairs=[])
    check(make("rrhf"), example, [12.5], [-1.125, 0.2, -0.1])


def test_rrhf_of_equal_rewards_ranks_nothing_and_imitates_all_alike():
    check(make("rrhf"), inputs([-12.0, -14.0], rewards=[0.5, 0.5], pairs=[]), [13.0], [-0.5, -0.5])


def test_r_dpo_pulls_less_where_the_chosen_response_is_longer():
    loss = make("r_dpo", gamma=0.05, alpha=0.1)
    for longer, z in ((+2, 0.065 + 0.2), (-2, 0.065 - 0.2)):
        slope = 0.05 * sigmoid(-z)
        example = inputs(POLICY, REFERENCE, num_tokens=[10 + longer, 10])
        check(loss, example, [softplus(-z)], [-slope, slope])


def test_simpo_compares_mean_log_probabilities_to_a_target_margin():
    z = 2 * -12 / 8 - 2 * -14 / 10 - 1  # -1.2
    slope = sigmoid(-z)
    loss = make("simpo", gamma=2.0, target_margin=1.0)
    check(loss, inputs(POLICY, num_tokens=LENGTHS), [1.463282], [-2 / 8 * slope, 2 / 10 * slope])


def test_bradley_terry_reads_the_scores_as_logits():
    check(make("bradley_terry"), inputs([1.0, -0.5]), [softplus(-1.5)], [-sigmoid(-1.5), sigmoid(-1.5)])


@pytest.mark.parametrize(
    ("kind", "options", "value", "slopes"),
    [
        ("dpo_per_token", {"gamma": 5.0}, 0.399056, [-0.205654, 0.164523]),
        ("sft_dpo", {}, 1.5 + 0.0399056, [-0.125 - 0.0205654, 0.0164523]),
        ("ipo", {}, 75.69, [-17.4, 17.4]),
        ("ipo", {"length_normalized": True}, 97.170306, [-2.464375, 1.9715]),
        ("sigmoid_norm", {"noise": 0.1}, 0.667675, [-0.019188, 0.019188]),
        ("sigmoid_norm", {"noise": 0.1, "correct": True}, 0.653050, [-0.030438, 0.030438]),
        ("sigmoid_norm", {"label_temperature": 2.0}, 0.678656, [-0.010741, 0.010741]),  # (r_w - r_l) / 2 = 1
        ("apo_zero", {}, 0.983752, [-0.012498, 0.012495]),
        ("chosen_likelihood", {}, 1.5, [-0.125, 0.0]),
    ],
)
def test_a_later_loss_has_the_value_and_gradient_of_its_formula(kind, options, value, slopes):
    policy, reference = (torch.tensor(each, dtype=torch.float64) for each in (POLICY, REFERENCE))
    example = inputs(policy, reference, num_tokens=LENGTHS, rewards=[2.5, 0.5])
    check(make(kind, **options), example, [value], slopes)


def test_what_apo_zero_says_of_a_pair_it_says_of_a_good_and_a_bad_answer():
    example = inputs(POLICY, REFERENCE, num_tokens=LENGTHS, rewards=[1.0, 0.0], pairs=[])
    items = [1 - sigmoid(0.05 * 0.5), sigmoid(0.05 * -0.8)]
    assert sum(items) == pytest.approx(0.983752, abs=1e-6)
    check(make("apo_zero", good_above=0.5), example, items, [-0.012498, 0.012495])
    check(make("apo_zero", good_above=1.0), example, [sigmoid(0.05 * 0.5), items[1]], [0.012498, 0.012495])


def test_qrpo_moves_each_response_to_the_likelihood_that_its_quantile_deserves():
    example = inputs(POLICY, REFERENCE, quantiles=[0.9, 0.3], pairs=[])
    check(make("qrpo", gamma=0.05), example, [0.000614, 0.260317], [-0.002479, 0.051021])


@pytest.mark.parametrize("gamma", [0.0003, 0.003, 0.05, 0.5, 5.0])
def test_qrpo_knows_the_partition_function(gamma):
    """gamma log E[exp(q / gamma)] with q uniform on [0, 1], by the trapezoidal rule on an even finer grid."""
    q = torch.linspace(0, 1, 2_000_001, dtype=torch.float64)
    mean = torch.trapezoid(((q - 1) / gamma).exp(), q).item()
    assert make("qrpo", gamma=gamma).log_partition == pytest.approx(1 + gamma * math.log(mean), abs=1e-6)


@pytest.mark.parametrize(
    ("kind", "value", "slopes"),
    [
        ("info_nca", 1.082221, [-0.012969, 0.010108, 0.002861]),
        ("nca", 1.378116, [-0.006514, 0.005049, 0.001341]),
    ],
)
def test_contrastive_losses_share_a_group_as_its_rewards_do(kind, value, slopes):
    example = inputs([-12.0, -14.0, -18.0], [-12.5, -13.2, -17.5], rewards=[1.0, 0.2, 0.6], pairs=[])
    check(make(kind, beta=0.5), example, [value], slopes)


@pytest.mark.parametrize(
    ("kind", "value", "slopes"),
    [("info_nca", 0.661175, [-0.024188, 0.024188]), ("nca", 1.370262, [-0.012031, 0.01225])],
)
def test_contrastive_losses_of_two_responses_with_a_certain_target_are_those_of_pairs(kind, value, slopes):
    check(make(kind, beta=1e-3), inputs(POLICY, REFERENCE), [value], slopes)


@pytest.mark.parametrize("kind", ["info_nca", "nca"])
def test_a_response_without_an_answer_has_no_share_of_the_target(kind):
    example = inputs(POLICY, REFERENCE, rewards=[0.5, 0.5])
    certain = value_and_gradient(make(kind, beta=1e-3), inputs(POLICY, REFERENCE))
    silent = replace(example, unfinished=torch.tensor([False, True]))
    torch.testing.assert_close(value_and_gradient(make(kind), silent), certain)


def test_apo_zero_calls_no_response_good_that_has_no_answer():
    example = inputs(POLICY, REFERENCE, rewards=[1.0, 0.9], pairs=[])
    bad = inputs(POLICY, REFERENCE, rewards=[1.0, 0.1], pairs=[])
    loss, silent = make("apo_zero", good_above=0.5), torch.tensor([False, True])
    assert torch.equal(loss(replace(example, unfinished=silent)), loss(bad))


@pytest.mark.parametrize(
    ("alpha", "value", "slope"), [(1.0, 2.161175, -0.149188), (0.2, 0.961175, -0.049188)]
)
def test_dpo_with_a_likelihood_term_is_the_sum_of_both(alpha, value, slope):
    parts = [{"loss": "sigmoid_norm"}, {"loss": "chosen_likelihood", "weight": alpha}]
    example = inputs(POLICY, REFERENCE, num_tokens=LENGTHS)
    check(make("weighted_sum", parts=parts), example, [value], [slope, 0.024188])


def test_the_likelihood_term_counts_a_chosen_response_once_however_many_pairs_it_wins():
    """Three pairs, of which the first response wins two: the mean of two responses, for each pair."""
    example = inputs([-12.0, -14.0, -18.0], pairs=[[0, 1], [0, 2], [1, 2]], num_tokens=[8, 10, 10])
    check(make("chosen_likelihood"), example, [1.45] * 3, [-3 / 16, -3 / 20, 0.0])


@given(seeds)
def test_each_part_of_a_sum_is_averaged_over_its_own_items_of_the_whole_batch(seed):
    example = random_inputs(seed)
    kinds = ["sigmoid_norm", "qrpo", "rrhf"]  # over pairs, responses and groups
    weights = [0.5, 2.0, 0.3]
    total = make(
        "weighted_sum", parts=[{"loss": k, "weight": w} for k, w in zip(kinds, weights, strict=True)]
    )
    units = example.batch_units
    paired = set(example.groups[example.pairs[:, 0]].tolist())  # a group without pairs is in no batch
    expected = 0.0
    for kind, weight in zip(kinds, weights, strict=True):
        loss = make(kind)
        items = loss(example)
        owner = {"pairs": example.groups[example.pairs[:, 0]], "responses": example.groups}
        owner = owner.get(loss.unit, torch.arange(example.num_groups)).tolist()
        mine = sum(item for item, group in zip(items.tolist(), owner, strict=True) if group in paired)
        expected += weight * mine / units[loss.unit]
    assert total.unit == "pairs"
    assert total(example).sum().item() / units["pairs"] == pytest.approx(expected)
    assert total.part_units == {"sigmoid_norm": "pairs", "qrpo": "responses", "rrhf": "groups"}


@pytest.mark.parametrize(
    ("margin", "reward", "value", "slope"),
    [
        ("offset", 0.8, softplus(0.4 - 0.065), 0.05 * sigmoid(0.4 - 0.065)),
        ("offset", -0.8, softplus(-0.4 - 0.065), 0.05 * sigmoid(-0.4 - 0.065)),
        (
            "log_offset",
            0.8,
            softplus(0.5 * math.log(0.8) - 0.065),
            0.05 * sigmoid(0.5 * math.log(0.8) - 0.065),
        ),
        ("log_offset", -0.8, 0.0, 0.0),
        ("weight", 0.8, 0.4 * 0.661175, 0.4 * 0.024188),
        ("weight", -0.8, 0.0, 0.0),
    ],
)
def test_the_reward_margin_enters_as_an_offset_or_as_a_weight(margin, reward, value, slope):
    loss = make("margin_weighted", gamma=0.05, alpha=0.5, margin=margin)
    check(loss, inputs(POLICY, REFERENCE, rewards=[reward, 0.0]), [value], [-slope, slope])


@given(margins, margins)
def test_swapping_the_labels_of_a_logistic_loss_changes_it_by_its_margin(winner, loser):
    """softplus(-z) - softplus(z) = -z; for r_dpo the length difference changes its sign with the pair."""
    example = {"logprobs": torch.tensor([winner, loser], dtype=torch.float64), "ref_logprobs": [-3.0, 2.0]}
    difference = winner - loser + 5
    z = {
        "sigmoid_norm": 0.05 * difference,
        "r_dpo": 0.05 * difference - 0.01,  # 8 and 9 tokens
        "bradley_terry": winner - loser,
    }
    for kind, expected in z.items():
        forward, swapped = (make(kind)(inputs(**example, pairs=pairs)) for pairs in ([[0, 1]], [[1, 0]]))
        assert (forward - swapped).item() == pytest.approx(-expected, abs=1e-6)


@given(seeds, st.floats(0.01, 100))
def test_slic_without_a_pull_is_delta_times_the_hinge(seed, delta):
    example = random_inputs(seed)
    items, gradient = value_and_gradient(make("slic", delta=delta), example)
    scaled, slopes = value_and_gradient(make("hinge", gamma=1 / delta), example)
    torch.testing.assert_close(items, delta * scaled)
    torch.testing.assert_close(gradient, delta * slopes)


@given(seeds)
def test_losses_that_extend_dpo_are_dpo_where_their_term_vanishes(seed):
    example = random_inputs(seed)
    dpo = SIGMOID(example)
    torch.testing.assert_close(make("r_dpo", alpha=0.0)(example), dpo)
    torch.testing.assert_close(make("margin_weighted", alpha=0.0)(example), dpo)
    chosen, rejected = example.pairs.T
    margin = (example.rewards[chosen] - example.rewards[rejected]).clamp(min=0)
    torch.testing.assert_close(make("margin_weighted", margin="weight")(example), margin * dpo)


@pytest.mark.parametrize(
    ("kind", "option", "message"),
    [
        *(
            (kind, {"gamma": 0}, "greater than 0")
            for kind in ("sigmoid_norm", "hinge_norm", "hinge", "simpo")
        ),
        ("slic", {"delta": 0}, "greater than 0"),
        ("slic", {"regularization": -0.1}, "greater than or equal to 0"),
        ("slic", {"y_ref": "worst"}, "'target' or 'best'"),
        ("margin_weighted", {"margin": "none"}, "'offset', 'log_offset' or 'weight'"),
        ("rrhf", {"gamma": 0.1}, "Extra inputs are not permitted"),
        ("sigmoid_norm", {"noise": 0.5}, "less than 0.5"),
        ("sigmoid_norm", {"correct": True}, "set 'noise'"),
        ("sigmoid_norm", {"noise": 0.1, "label_temperature": 1.0}, "set one"),
        ("weighted_sum", {"parts": []}, "at least 1 item"),
        (
            "weighted_sum",
            {"parts": [{"loss": "dpo_per_token"}, {"loss": "cross_entropy"}]},
            "chosen_likelihood",
        ),
    ],
)
def test_settings_that_make_no_sense_are_refused(kind, option, message):
    with pytest.raises(ValueError, match=message):
        make(kind, **option)
