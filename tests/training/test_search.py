"""The order of the search, on made-up results."""

from __future__ import annotations

import math
from dataclasses import replace

import pytest
from pydantic import ValidationError

from rayflow.core.verdict_rules import Rule
from rayflow.training.options import TrainOptions
from rayflow.training.search import (
    DIVERGED,
    Candidate,
    contenders,
    first_rate,
    next_point,
    rate_text,
    tie_margin,
    why_hopeless,
    winner,
)

START = Candidate(learning_rate=None, scale=0.0, win_rate=0.5, drift=0.0)


def searched(
    peak: float, limit_at: float = 1.0, gain: float = 0.3, num_steps=16, **options
) -> list[Candidate]:
    """The gain is highest where rate x scale is `peak`, and the drift reaches its limit at `limit_at`."""
    settings, candidates = TrainOptions.model_validate({"learning_rate": "auto"} | options), [START]
    while point := next_point(candidates, settings, 1e-5, num_steps):
        size = point[0] * point[1]
        drift = 0.05 * (size / limit_at) ** 2 if limit_at < 1 else 0.01
        candidates.append(
            Candidate(
                learning_rate=point[0],
                scale=point[1],
                win_rate=0.5 + gain / (1 + math.log2(size / peak) ** 2),
                drift=drift,
                broken={"max_drift": "too far"} if drift > 0.05 else {},
            )
        )
    return candidates


def names(candidates: list[Candidate]) -> list[str]:
    return [each.name for each in candidates[1:]]


@pytest.mark.parametrize(
    ("peak", "tried"),
    [
        (1e-5, ["1e-05", "2e-05", "5e-06", "1e-05 x 0.7"]),
        (4e-5, ["1e-05", "2e-05", "4e-05", "8e-05", "4e-05 x 0.7"]),
        (2.5e-6, ["1e-05", "2e-05", "5e-06", "2.5e-06", "1.25e-06", "2.5e-06 x 0.7"]),
        (1e-3, ["1e-05", "2e-05", "4e-05", "8e-05", "1.6e-04", "1.6e-04 x 0.7"]),
    ],
)
def test_auto_continues_while_the_best_rate_is_at_the_edge_for_five_trainings(peak, tried) -> None:
    assert names(searched(peak)) == tried


@pytest.mark.parametrize(
    ("settings", "rates"),
    [
        ({}, {1e-5, 2e-5}),
        ({"limit_at": 6e-6}, {1e-5, 5e-6}),
        ({"choose": {"max_trainings": 3}}, {1e-5, 2e-5, 4e-5}),
        ({"learning_rate": [1e-6, 2e-6, 3e-6]}, {1e-6, 2e-6, 3e-6}),
    ],
)
def test_auto_trains_a_long_training_twice(settings, rates) -> None:
    assert {each.learning_rate for each in searched(1e-3, num_steps=33, **settings)[1:]} == rates


def test_after_a_clear_loss_the_second_and_last_training_has_the_lower_rate() -> None:
    lost = Candidate(learning_rate=1e-5, win_rate=0.3, drift=0.01, reasons={Rule.LOSS: "It lost."})
    assert next_point([START, lost], TrainOptions(learning_rate="auto"), 1e-5, 33) == (5e-6, 1.0)


def test_a_model_beyond_a_limit_is_averaged_at_the_scales_that_could_fit() -> None:
    candidates = searched(1e-3, limit_at=2.2e-5)
    assert names(candidates)[:4] == ["1e-05", "2e-05", "4e-05", "4e-05 x 0.5"]
    assert "8e-05" not in names(candidates) and winner(candidates).name == "2e-05"


def test_rates_that_hardly_move_the_model_are_raised_whatever_they_score() -> None:
    assert names(searched(1e-6, limit_at=3e-4))[:4] == ["1e-05", "2e-05", "4e-05", "8e-05"]


def test_a_list_is_tried_in_full_and_the_starting_model_wins_unless_it_is_beaten() -> None:
    candidates = searched(1e-5, gain=-0.1, learning_rate=[3e-5, 1e-6, 3e-5])
    assert names(candidates) == ["3e-05", "1e-06"] and winner(candidates) is START


@pytest.mark.parametrize(("high", "then"), [(0.72, (5e-6, 1.0)), (0.66, (2e-5, 0.7))])
def test_a_lower_rate_is_tried_unless_a_higher_one_is_clearly_better(high, then) -> None:
    rates = {1e-5: 0.64, 2e-5: 0.7, 4e-5: 0.6}
    tried = [
        Candidate(learning_rate=rate, win_rate=wins, high=high, drift=0.01) for rate, wins in rates.items()
    ]
    assert next_point([START, *tried], TrainOptions(learning_rate="auto"), 1e-5, 16) == then


def test_where_the_reward_is_blind_the_search_ends_and_keeps_a_trained_model() -> None:
    auto = TrainOptions(learning_rate="auto")
    flat = Candidate(learning_rate=1e-5, win_rate=0.5, drift=0.03, reasons={Rule.FLAT: "All are 0."})
    assert next_point([START, flat], auto, 1e-5, 16) is None and winner([START, flat]) is flat
    assert next_point([START, replace(flat, drift=1e-4)], auto, 1e-5, 16) == (2e-5, 1.0)
    assert winner([START, flat, Candidate(learning_rate=2e-5, win_rate=0.4)]) is START


def test_a_candidate_that_wins_often_with_a_lower_mean_is_not_chosen() -> None:
    risky = Candidate(learning_rate=2e-5, win_rate=0.75, reasons={Rule.LOWER_MEAN: "It fell."})
    steady = Candidate(learning_rate=1e-5, win_rate=0.55, reasons={Rule.NO_GAIN: "It may be chance."})
    assert winner([START, steady, risky]) is steady


def test_after_a_divergence_the_rate_is_lowered_and_nothing_is_averaged() -> None:
    diverged = Candidate(learning_rate=1e-5, broken={DIVERGED: "not finite"})
    assert next_point([START, diverged], TrainOptions(learning_rate="auto"), 1e-5, 16) == (5e-6, 1.0)


@pytest.mark.parametrize(
    ("options", "parameters", "steps", "rate"),
    [
        ({"loss": "sft"}, 135e6, 16, 7e-5),
        ({"loss": "dpo"}, 135e6, 16, 3e-5),
        ({"loss": "dpo"}, 8e9, 2800, 6e-7),  # Tulu 3 has 5e-7
        ({"loss": "sft"}, 8e9, 14_000, 3e-6),  # and 5e-6
        ({"loss": "dpo", "adapter": {}}, 8e9, 2800, 6e-6),
        ({"choose": {"first_rate": 1.25e-6}}, 8e9, 10, 1.25e-6),
    ],
)
def test_the_first_guess(options, parameters, steps, rate) -> None:
    assert first_rate(TrainOptions.model_validate(options), parameters, steps) == rate
    assert float(rate_text(rate)) == rate


@pytest.mark.parametrize(
    ("options", "searches"),
    [
        ({"learning_rate": "3e-5"}, False),
        ({"choose": {"every_steps": 2}}, False),
        ({"learning_rate": "auto"}, True),
        ({"learning_rate": ["1e-5", 2e-5], "choose": {"every_steps": 2}}, True),
        ({"choose": {}}, True),
        ({"choose": {"every_steps": 2, "limits": {}}}, True),
    ],
)
def test_which_settings_search(options, searches) -> None:
    settings = TrainOptions.model_validate(options)
    assert settings.searches == searches
    assert TrainOptions.model_validate(settings.model_dump(mode="json")).identity() == settings.identity()


@pytest.mark.parametrize("rate", [[], [1e-5, 0], "Auto", -1, float("nan")])
def test_a_wrong_rate_gets_one_message(rate) -> None:
    with pytest.raises(ValidationError, match="a list of such numbers, auto or adaptive") as error:
        TrainOptions(learning_rate=rate)
    assert error.value.error_count() == 1


def measured(rate, win_rate, drift, width=0.1):
    margin = tie_margin(win_rate, win_rate - width, win_rate + width)
    return Candidate(learning_rate=rate, win_rate=win_rate, drift=drift, tie_margin=margin)


def test_among_models_that_tie_the_one_with_less_drift_wins() -> None:
    best, calm, timid = (
        measured(8e-5, 0.828, 0.026),
        measured(4e-5, 0.819, 0.014),
        measured(1e-5, 0.76, 0.001),
    )
    assert winner([START, best, calm, timid]) is calm
    assert contenders([START, best, calm, timid]) == [best, calm]
    assert winner([START, measured(8e-5, 0.828, 0.026, width=0.01), calm]) is not calm
    assert winner([START, replace(best, tie_margin=0), calm]) is not calm  # as an earlier release stored it


@pytest.mark.parametrize(
    ("start_drift", "limit", "num_rates", "reason"),
    [(0.049, "max_drift", 1, "already has a drift of 0.049"), (0.0, "max_phrase_rise", 2, "alike break")],
)
def test_a_search_that_no_rate_can_save_stops_early(start_drift, limit, num_rates, reason) -> None:
    candidates = [replace(START, drift=start_drift)]
    while point := next_point(candidates, TrainOptions(learning_rate="auto"), 1e-5, 16):
        drift = start_drift + 0.01
        candidates.append(
            Candidate(learning_rate=point[0], scale=point[1], win_rate=0.7, drift=drift, broken={limit: "x"})
        )
    assert len({each.learning_rate for each in candidates[1:]}) == num_rates
    assert reason in why_hopeless(candidates, 0.05)


def test_without_validation_one_training_is_scaled_until_it_keeps_the_limits() -> None:
    options = TrainOptions(learning_rate="auto", choose={"validate_models": False})
    far = Candidate(learning_rate=1e-5, drift=0.08, broken={"max_drift": "too far"})
    near = Candidate(learning_rate=1e-5, scale=0.7, drift=0.04)
    assert next_point([START, far], options, 1e-5, 16) == (1e-5, 0.7)
    assert next_point([START, far, near], options, 1e-5, 16) is None and winner([START, far, near]) is near
