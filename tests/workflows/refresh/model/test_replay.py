"""Which rows a night trains on, over a simulated year."""

import random
from collections import Counter

import pytest

from rayflow.workflows.refresh.model.replay import new_and_replayed


def table(sizes):
    return {version: [f"{version}-{i}" for i in range(size)] for version, size in enumerate(sizes, start=1)}


def chosen(ids, learned, last_trained, seed=0, replay=1.0):
    return new_and_replayed(ids, learned, last_trained, backlog=2, replay=replay, seed=seed)


@pytest.mark.parametrize("chance", [0.0, 0.1, 0.6, 1.0])
def test_the_rows_stay_bounded_however_many_nights_are_held_back(chance):
    rng, learned = random.Random(0), set()
    for night in range(1, 61):
        ids = table([8] * night)
        rows = chosen(ids, learned, night - 1, night)
        assert set(ids[night]) <= rows.ids and len(rows.ids) == rows.total <= 26
        assert bool(rows.num_replayed) == bool(learned) and not learned & set(rows.versions)
        learned |= set(rows.versions) if rng.random() < chance else set()


def test_rows_that_no_training_has_seen_are_all_taken_and_older_ones_follow_a_promotion():
    ids = table([500, 8, 8, 8, 8, 8])
    assert chosen(ids, set(), 0).total == 540
    assert chosen(ids, set(), 5).versions == (4, 5, 6)
    assert chosen(ids, {3, 4, 5}, 5).versions == (1, 2, 6)
    assert chosen(ids, set(ids), 6).total == 0


def test_the_replay_reaches_every_day_and_favours_recent_ones():
    ids, learned = table([20] * 11), set(range(1, 11))
    days = Counter(key.split("-")[0] for seed in range(40) for key in chosen(ids, learned, 10, seed).ids)
    assert days["11"] == 800 == days.total() / 2 and days["10"] > 4 * days["1"] > 0
    assert chosen(ids, learned, 10, replay=0).ids == set(ids[11])


def test_a_row_is_replayed_with_a_weight_of_one_over_its_age():
    ids = table([60, 10, 1])
    draws = (key for seed in range(2000) for key in chosen(ids, {1, 2}, 2, seed).ids)
    days = Counter(key.split("-")[0] for key in draws)
    assert days["2"] / 2000 == pytest.approx(10 / (10 + 60 / 2), abs=0.04)
    assert chosen(ids, {1, 2}, 2, replay=100).ids == {key for own in ids.values() for key in own}
