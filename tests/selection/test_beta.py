"""Beta solved from scores: worked values, the limits, and what cannot be solved."""

from __future__ import annotations

import numpy as np
import pytest
from pydantic import ValidationError

from rayflow.errors import ConfigError, DataError
from rayflow.selection.beta import BetaTarget, Solved, estimate, solve, with_number
from rayflow.selection.gumbel import Gumbel
from rayflow.selection.rejection import RejectionSampling
from tests.selection.helpers import select

FOUR = np.arange(4.0)
ONE, TWO = FOUR[None], np.stack([FOUR, FOUR / 10])


def solved(rewards: np.ndarray, **target: float) -> Solved:
    """As the stage does it: prompt by prompt, in several batches."""
    return solve(BetaTarget(**target), lambda: np.array_split(rewards, min(len(rewards), 4)))


@pytest.mark.parametrize(
    ("rewards", "target", "beta"),
    [
        (ONE, {"ess": 2}, 0.942263),
        (ONE, {"kl": 0.5}, 0.908693),
        (TWO, {"ess": 2.5}, 0.443858),
        (TWO, {"kl": 0.4}, 0.612356),
    ],
)
def test_beta_brings_about_what_was_asked_for(rewards, target, beta):
    found = solved(rewards, **target)
    assert found.beta == pytest.approx(beta, abs=1e-6)
    ((name, wanted),) = target.items()
    assert getattr(found, name) == pytest.approx(wanted, abs=1e-4)
    assert (found.ess, found.kl) == pytest.approx(
        (estimate(rewards, found.beta).ess.mean(), estimate(rewards, found.beta).kl.mean())
    )


def test_normal_rewards_have_the_beta_of_their_deviation():
    """64 candidates: an effective sample size of 27.8 and 0.475 nats at beta = sigma, 8.8 at half of it."""
    rewards = 3.0 * np.random.default_rng(0).normal(size=(4000, 64))
    assert solved(rewards, ess=27.8).beta == pytest.approx(3.0, rel=0.02)
    assert solved(rewards, kl=0.475).beta == pytest.approx(3.0, rel=0.02)
    assert solved(rewards, ess=8.8).beta == pytest.approx(1.5, rel=0.02)


@pytest.mark.parametrize("unit", [1e-6, 40.0, 1e9])
def test_another_unit_or_zero_of_the_rewards_moves_beta_with_them(unit):
    assert solved(unit * TWO + 5 * unit, kl=0.4).beta == pytest.approx(0.612356 * unit, rel=1e-5)


@pytest.mark.parametrize("target", [{"ess": 4}, {"ess": 70}, {"kl": 1.4}])
def test_what_no_beta_reaches_is_said_with_what_there_is(target):
    with pytest.raises(DataError, match="ranges from .* Choose a value in that range"):
        solved(ONE, **target)


def test_scores_that_prefer_nothing_are_refused():
    with pytest.raises(DataError, match="the same reward"):
        solved(np.ones((3, 8)), ess=4)
    with pytest.raises(DataError, match="no scores"):
        solve(BetaTarget(ess=4), lambda: [])


@pytest.mark.parametrize("rule", [RejectionSampling, Gumbel])
def test_a_rule_takes_a_number_or_one_target(rule):
    assert not rule(rule.Config(beta=0.3)).needs_beta
    assert rule(rule.Config(beta={"ess": 24})).needs_beta
    for wrong in ({}, {"ess": 24, "kl": 0.5}, {"ess": 1}, {"kl": 0}, {"acceptance": 0.5}, -1, "much", None):
        with pytest.raises(ValidationError):
            rule.Config(beta=wrong)


@pytest.mark.parametrize("kind", ["rejection", "gumbel"])
def test_nothing_is_selected_by_a_beta_that_has_yet_to_be_solved(kind):
    with pytest.raises(ConfigError, match="give it as a number"):
        select(kind, FOUR, beta={"ess": 2})


@pytest.mark.parametrize("n", [8, 64])
def test_auto_gives_each_prompt_an_effective_tenth_of_its_candidates(n) -> None:
    rewards = np.random.default_rng(0).normal(size=(3, n)) * [[1e-6], [1], [1e6]]
    rewards[1, 0] = -1e9  # a penalty far beyond the rewards' spread
    assert estimate(*with_number(rewards, "auto")).ess == pytest.approx([max(1, n / 10)] * 3)


@pytest.mark.parametrize("rule", [RejectionSampling, Gumbel])
def test_auto_accepts_the_same_responses_with_rewards_times_ten(rule) -> None:
    rewards, seeds = np.random.default_rng(0).normal(size=(50, 64)), np.arange(50, dtype=np.uint64)
    for beta, is_same in (("auto", True), (0.5, False)):
        selection = rule(rule.Config(beta=beta))
        once, tenfold = (selection.select(each, seeds).accepted for each in (rewards, 10 * rewards + 3))
        assert np.array_equal(once, tenfold) == is_same


def test_auto_accepts_only_the_best_where_many_tie() -> None:
    rewards = np.array([[5.0] * 20 + [4.0] * 44, [1.0] * 64])
    selection = RejectionSampling(RejectionSampling.Config(beta="auto"))
    tied, flat = selection.select(rewards, np.arange(2, dtype=np.uint64)).per_prompt()
    assert len(tied) == len(flat) == 8 and tied.max() < 20


def test_auto_needs_all_candidates() -> None:
    with pytest.raises(ValidationError, match="give beta as a number"):
        RejectionSampling.Config(beta="auto", ceiling=1)


def test_a_misspelled_auto_is_told_the_word() -> None:
    with pytest.raises(ValidationError, match="a number, auto, or"):
        RejectionSampling.Config(beta="Auto")
