"""Ratings by people: means, majority votes, pairs; Krippendorff's alpha on the worked examples of his paper."""

from __future__ import annotations

import math

import numpy as np
import pytest

from rayflow.errors import DataError
from rayflow.evaluation.human_result import NO_PREFERENCE, NOT_GIVEN, Rating, human_result, krippendorff_alpha

NAMES = ("sft", "rso")

_ = float("nan")
# Krippendorff (2011), sections C to F: four observers, twelve units, missing values.
FOUR = np.array(
    [
        [1, 2, 3, 3, 2, 1, 4, 1, 2, _, _, _],
        [1, 2, 3, 3, 2, 2, 4, 1, 2, 5, _, 3],
        [_, 3, 3, 3, 2, 3, 4, 2, 2, 5, 1, _],
        [1, 2, 3, 3, 2, 4, 4, 1, 2, 5, 1, _],
    ]
)
# Section A: two observers, ten units, two values.
TWO = np.array([[0, 1, 0, 0, 0, 0, 0, 0, 1, 0], [1, 1, 1, 0, 0, 1, 0, 0, 0, 0]], dtype=float)
# Three coders, fifteen units, most of them missing (the example of the article in Wikipedia).
THREE = np.array(
    [
        [_, _, _, _, _, 3, 4, 1, 2, 1, 1, 3, 3, _, 3],
        [1, _, 2, 1, 3, 3, 4, 3, _, _, _, _, _, _, _],
        [_, _, 2, 1, 3, 4, 4, _, 2, 1, 1, 3, 3, _, 4],
    ]
)


def rating(rater: str, task: str, qualities: tuple[float, float], best: int) -> Rating:
    return Rating(rater, task, np.array(qualities, dtype=float), best)


RATINGS = [
    # t1: 2 of 3 for rso; t2: two share the most votes; t3: most have no preference; t4: rso alone
    rating("ann", "t1", (2, 4), 1),
    rating("ben", "t1", (3, 5), 1),
    rating("cyd", "t1", (4, 3), 0),
    rating("ann", "t2", (3, 3), 0),
    rating("ben", "t2", (2, 4), 1),
    rating("ann", "t3", (5, 5), NO_PREFERENCE),
    rating("ben", "t3", (4, 4), NO_PREFERENCE),
    rating("cyd", "t3", (2, 5), 1),
    rating("cyd", "t4", (1, math.nan), 1),
]


def test_majority_votes_and_votes_are_counted():
    found = human_result(NAMES, RATINGS, num_resamples=200)
    sft, rso = found.systems
    assert (rso.majority, sft.majority) == (2 / 4, 0)
    assert (found.no_preference, found.no_majority) == (1 / 4, 1 / 4)
    assert (rso.votes, sft.votes, found.no_preference_votes) == (5 / 9, 2 / 9, 2 / 9)
    assert (found.num_tasks, found.num_raters, found.num_ratings, found.num_voted) == (4, 3, 9, 4)


def test_quality_is_the_mean_over_tasks_of_the_raters_mean():
    sft, rso = human_result(NAMES, RATINGS, num_resamples=200).systems
    assert sft.quality.mean == pytest.approx((3 + 2.5 + 11 / 3 + 1) / 4)
    assert rso.quality.mean == pytest.approx((4 + 3.5 + 14 / 3) / 3)  # nobody rated it on t4
    assert sft.quality.low <= sft.quality.mean <= sft.quality.high
    assert (rso.num_ratings, rso.counts) == (8, (0, 0, 2, 3, 3))


def test_pairs_compare_the_means_of_each_task_that_has_both():
    (pair,) = human_result(NAMES, RATINGS, num_resamples=200).pairs
    assert (pair.first, pair.second, pair.num_tasks) == (*NAMES, 3)
    assert (pair.win, pair.tie, pair.loss, pair.win_rate.mean) == (0, 0, 1, 0)
    three = human_result(
        ("a", "b", "c"), [Rating("ann", "t", np.array([1.0, 2, 2]), NOT_GIVEN)], num_resamples=10
    )
    assert [(p.first, p.second, p.tie) for p in three.pairs] == [("a", "b", 0), ("a", "c", 0), ("b", "c", 1)]
    assert three.num_voted == 0 and math.isnan(three.systems[0].majority)


def test_agreement_needs_two_raters():
    found = human_result(NAMES, RATINGS, num_resamples=10)
    assert -1 < found.quality_agreement < 1 and -1 < found.best_agreement < 1
    one = human_result(NAMES, [r for r in RATINGS if r.rater == "ann"], num_resamples=10)
    assert math.isnan(one.quality_agreement) and math.isnan(one.best_agreement)


def test_an_answer_without_quality_and_vote_is_no_rating():
    blank = rating("dan", "t9", (math.nan, math.nan), NOT_GIVEN)
    votes = rating("ann", "t8", (math.nan, math.nan), NO_PREFERENCE)
    found = human_result(NAMES, [*RATINGS, blank, votes], num_resamples=10)
    assert (found.num_tasks, found.num_raters, found.num_ratings, found.num_voted) == (5, 3, 10, 5)
    with pytest.raises(DataError, match="no ratings"):
        human_result(NAMES, [blank])


def test_no_ratings_are_an_error():
    with pytest.raises(DataError, match="no ratings"):
        human_result(NAMES, [])


@pytest.mark.parametrize(
    ("ratings", "level", "alpha"),
    [
        (TWO, "nominal", 0.095),
        (FOUR, "nominal", 0.743),
        (FOUR, "ordinal", 0.815),
        (FOUR, "interval", 0.849),
        (THREE, "nominal", 0.691),
        (THREE, "interval", 0.811),
    ],
)
def test_the_published_values_come_out(ratings, level, alpha):
    assert krippendorff_alpha(ratings, level) == pytest.approx(alpha, abs=5e-4)


def test_order_of_raters_and_units_and_a_unit_rated_once_change_nothing():
    rng = np.random.default_rng(0)
    mixed = FOUR[rng.permutation(4)][:, rng.permutation(12)]
    more = np.concatenate([mixed, np.array([[5.0], [_], [_], [_]])], axis=1)
    for level in ("nominal", "ordinal", "interval"):
        assert krippendorff_alpha(more, level) == pytest.approx(krippendorff_alpha(FOUR, level))


def test_the_extremes():
    same = np.array([[1.0, 2, 3], [1, 2, 3]])
    assert krippendorff_alpha(same, "ordinal") == 1
    assert krippendorff_alpha(np.array([[1.0, 2], [2, 1]]), "nominal") < 0
    assert np.isnan(krippendorff_alpha(np.ones((2, 4)), "nominal"))  # nothing varies
    assert np.isnan(krippendorff_alpha(same[:1], "nominal"))  # one rater
    noise = np.random.default_rng(1).integers(1, 6, (3, 4000)).astype(float)
    assert krippendorff_alpha(noise, "ordinal") == pytest.approx(0, abs=0.03)
