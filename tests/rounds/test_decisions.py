"""The loop's decisions, on simulated validation results."""

from dataclasses import replace

import numpy as np
import pytest

from rayflow.rounds.decisions import judged, lasting_fall, next_round, why_stop
from rayflow.rounds.history import START, History, Result, Round, Scores
from tests.rounds.simulation import AUTO, comparison, config_of, simulate

NAMED = config_of(train={"learning_rate": 1e-5})
TUNED = {"start": 0.65, "ceiling": 0.75, "redrawn": 0.1}
"""After SFT. Two models answer about 9% of the prompts differently, as in the study's small steps."""


@pytest.mark.long
def test_one_slow_round_does_not_end_a_job_that_still_gains():
    """Each round gains a little, from 20% up to 80%, and round 3 gains nothing. Most gains are within the noise."""
    rng = np.random.default_rng(0)

    def finished(gain, config=AUTO, num_jobs=40):
        jobs = [
            simulate(rng, lambda number, size: gain * (number != 3), config=config) for _ in range(num_jobs)
        ]
        assert {job.stop.reason for job in jobs} == {"no_gain"}
        return np.mean([job.accuracy >= 0.699 for job in jobs])

    assert finished(0.1) == 1 and finished(0.03) >= 0.95
    assert finished(0.1, config_of(rounds={"num": "auto", "patience": 1}), num_jobs=300) < 0.5


@pytest.mark.slow
@pytest.mark.parametrize(("per_round", "num_jobs"), [(64, 1000), (1024, 100), (5120, 30)])
def test_nine_of_ten_jobs_that_can_gain_a_point_a_round_get_most_of_it(per_round, num_jobs):
    rng = np.random.default_rng(0)
    jobs = [
        simulate(rng, lambda number, size: 0.01 * size, per_round=per_round, **TUNED) for _ in range(num_jobs)
    ]
    print(
        np.mean([job.accuracy > 0.7001 for job in jobs]), np.mean([len(job.history.rounds) for job in jobs])
    )
    assert np.mean([job.accuracy > 0.7001 for job in jobs]) >= 0.9


@pytest.mark.long
def test_a_job_whose_first_step_is_too_large_gains_with_a_smaller_one():
    rng = np.random.default_rng(0)
    jobs = [
        simulate(rng, lambda number, size: -0.08 if size > 0.6 else 0.04 * size, **TUNED) for _ in range(60)
    ]
    assert np.mean([job.accuracy > 0.7001 for job in jobs]) >= 0.9
    for job in jobs:
        damaged = [job.accuracies[each.start] < 0.6 for each in job.history.rounds]
        assert not any(map(all, zip(damaged, damaged[1:], damaged[2:], strict=False)))


@pytest.mark.long
def test_a_job_that_only_the_large_step_harms_keeps_its_gain():
    rng = np.random.default_rng(0)
    jobs = [simulate(rng, lambda number, size: -0.06 if size > 1.5 else 0.03, **TUNED) for _ in range(60)]
    assert np.mean([job.accuracy > 0.7001 for job in jobs]) >= 0.9


@pytest.mark.slow
def test_a_job_without_any_gain_is_rarely_called_better():
    rng = np.random.default_rng(0)
    jobs = [simulate(rng, lambda number, size: 0.0, **TUNED) for _ in range(1000)]
    num_better = sum(job.is_called_better(rng) for job in jobs)
    print(num_better, np.mean([len(job.history.rounds) for job in jobs]))
    assert num_better <= 30 and np.mean([len(job.history.rounds) for job in jobs]) < 10
    assert sum(job.history.best != START for job in jobs) > 500  # which is why other prompts give the verdict


@pytest.mark.long
def test_a_falling_second_opinion_ends_the_job_and_a_steady_one_does_not():
    rng = np.random.default_rng(0)
    steady = [simulate(rng, lambda number, size: 0.1, opinion=lambda number: 0.7) for _ in range(100)]
    assert sum(job.stop.reason == "second_opinion" for job in steady) <= 2
    assert np.mean([job.accuracy for job in steady]) > 0.72
    hacked = [
        simulate(rng, lambda number, size: 0.15, opinion=lambda number: 0.9 if number < 3 else 0.3)
        for _ in range(100)
    ]
    assert sum(job.stop.reason == "second_opinion" for job in hacked) >= 90
    assert all(job.history.chosen < 3 for job in hacked)


def history_of(*results, is_auto=True):
    history = History(is_auto=is_auto, start=Scores(rewards={"": 0.0}))
    for number, result in enumerate(results, start=1):
        history.put(
            Round(
                number=number,
                start=number - 1,
                result=replace(result, learning_rate=result.learning_rate or 1e-5),
            )
        )
    return history


def moved(drift, **more):
    return Result(drift=drift, kept_drift=drift, **more)


@pytest.mark.parametrize(
    ("last", "start", "auto_rate", "fixed_rate"),
    [
        (moved(0.02, is_best=True), 2, 1e-5, None),
        (moved(0.02, failed=["no_gain"]), 2, 1e-5, None),
        (moved(0.011, failed=["no_gain"]), 2, 2e-5, None),
        (moved(0.02, harm="It lost.", failed=["mean_loss"]), 1, 5e-6, 5e-6),
        (Result(drift=0.2, kept_drift=0.045, scale=0.47, is_best=True), 2, 5e-6, 5e-6),
        (Result(drift=0.055, kept_drift=0.045, scale=0.9, is_best=True), 2, 9e-6, 9e-6),
        (Result(drift=0.055, kept_drift=0.045, scale=0.9), 2, 7e-6, 7e-6),
        (Result(untrained="diverged", harm="It diverged.", failed=["diverged"]), 1, 5e-6, 5e-6),
    ],
)
def test_the_next_round_follows_from_the_last_one(last, start, auto_rate, fixed_rate):
    for is_auto, rate in ((True, auto_rate), (False, fixed_rate)):
        first = moved(0.01, is_best=True, beats_start=True)
        round_ = next_round(NAMED, history_of(first, last, is_auto=is_auto))
        assert (round_.number, round_.start, round_.learning_rate) == (3, start, rate)


def test_under_stay_close_a_steady_drift_raises_the_rate_only_before_the_first_gain():
    close, idle = (
        config_of(train={"loss": "sft", "stay_close": 1, "learning_rate": 1e-5}),
        moved(0.001, failed=["no_gain"]),
    )
    assert next_round(close, history_of(idle)).learning_rate == 2e-5
    assert next_round(close, history_of(moved(0.001, is_best=True), idle)).learning_rate == 1e-5
    assert next_round(close, history_of(replace(idle, is_best=True))).learning_rate == 2e-5
    slow = moved(0.01, is_best=True, failed=["no_gain"])
    assert next_round(close, history_of(slow, moved(0.011, failed=["no_gain"]))).learning_rate == 1e-5


def test_a_rate_that_did_harm_is_not_tried_again():
    harmful = moved(0.001, harm="It lost.", failed=["mean_loss"], learning_rate=2e-5)
    assert next_round(NAMED, history_of(harmful, moved(0.001, failed=["no_gain"]))).learning_rate == 1e-5


def test_a_reward_that_only_creeps_up_ends_the_job():
    rewards = [0.5 + 1e-4 * number for number in range(5)]
    results = [Result(scores=Scores(rewards={"": each}), is_best=True) for each in rewards]
    assert why_stop(AUTO, history_of(*results[:4]), "", "") is None
    assert why_stop(AUTO, history_of(*results), "", "").reason == "no_gain"
    assert why_stop(AUTO, history_of(*results), "more prompts", "") is None


def test_the_rate_does_not_rise_after_a_round_below_the_start():
    idle = moved(0.001, failed=["no_gain"], scores=Scores(rewards={"": 0.3}))
    for start, rate in ((0.3, 2e-5), (0.4, 1e-5)):
        history = replace(history_of(idle), start=Scores(rewards={"": start}))
        assert next_round(NAMED, history).learning_rate == rate


USUAL = AUTO.train.target_kl
UNCLEAR, LOST = {"failed": ["no_gain"]}, {"failed": ["mean_loss"], "harm": "It lost."}
GAINING = UNCLEAR | {"is_best": True, "beats_start": True}


@pytest.mark.parametrize(
    ("before", "outcome", "after"),
    [
        (1, {"is_best": True}, 4),
        (4, {"is_best": True}, 4),
        (1, {"is_best": True, "best_reward": None}, 1),
        (4, UNCLEAR, 2),
        (1, UNCLEAR, 1),
        (1, UNCLEAR | {"is_best": True}, 1),
        (4, UNCLEAR | {"beats_start": True}, 2),
        (1, GAINING, 4),
        (4, GAINING, 4),
        (1, {"is_best": True, "beaten": 0.7}, 4),
        (1, {"is_best": True, "beaten": 0.2}, 1),
        (4, GAINING | {"beaten": 0.2}, 1),
        (1 / 4, UNCLEAR, 1 / 2),
        (1 / 4, {"is_best": True}, 1),
        (1, LOST, 1 / 4),
        (1, {"is_best": True, "drift": 0.055, "scale": 0.9}, 0.81),
    ],
)
def test_the_target_grows_only_on_a_significant_gain(before, outcome, after):
    last = Result(**{"target_kl": before * USUAL, "best_reward": 0.0} | outcome)
    round_ = next_round(AUTO, history_of(last))
    assert round_.learning_rate is None and round_.target_kl == pytest.approx(after * USUAL, rel=0.01)


@pytest.mark.parametrize(
    ("first", "targets"),
    [
        ({"failed": ["off_topic"], "harm": "It breaks off_topic."}, [1 / 64, 1 / 8, 0.354]),
        ({"failed": ["no_gain", "original_model_loss"], "harm": "It fell."}, [1 / 64, 1 / 8, 0.354]),
        ({"failed": ["mean_loss", "no_gain"], "harm": "The mean reward fell."}, [1 / 64, 1 / 16, 1 / 8]),
        (LOST, [1 / 64, 1 / 16, 1 / 8]),
        ({"failed": ["diverged"], "harm": "It diverged."}, [1 / 64, 1 / 16, 1 / 8]),
    ],
)
def test_harmless_rounds_raise_a_lowered_target_but_not_to_one_that_was_clearly_too_high(first, targets):
    broken = {"failed": ["off_topic"], "harm": "It breaks off_topic."}
    results, found = [], [USUAL]
    for outcome in (first, broken, broken, UNCLEAR, UNCLEAR):
        results.append(Result(target_kl=found[-1], best_reward=0.0, **outcome))
        found.append(next_round(AUTO, history_of(*results)).target_kl)
    assert found[3:] == pytest.approx([USUAL * each for each in targets], rel=0.01)


def test_a_gain_over_the_start_does_not_bring_back_a_target_that_did_harm():
    results = [Result(target_kl=4 * USUAL, **LOST), Result(target_kl=USUAL, best_reward=0.0, **GAINING)]
    assert next_round(AUTO, history_of(*results)).target_kl == USUAL


@pytest.mark.parametrize(("beats_start", "start"), [(True, 1), (False, START)])
def test_after_harm_a_first_round_is_continued_only_if_its_gain_was_significant(beats_start, start):
    results = Result(target_kl=USUAL, is_best=True, beats_start=beats_start), Result(target_kl=USUAL, **LOST)
    assert next_round(AUTO, history_of(*results)).start == start


def scored(reward, **more):
    return Result(scores=Scores(rewards={"": reward}), **more)


def test_harm_uses_up_no_patience_until_the_rate_is_an_eighth():
    harmful = [scored(-1, **LOST)] * 7
    assert why_stop(AUTO, history_of(*harmful[:6]), "", "") is None
    assert why_stop(AUTO, history_of(*harmful), "", "").reason == "no_gain"


def test_the_first_round_at_half_the_rate_uses_up_no_patience():
    results = [scored(-1, **LOST), *[scored(0)] * 5]
    assert why_stop(AUTO, history_of(*results[:5]), "", "") is None
    assert why_stop(AUTO, history_of(*results), "", "").reason == "no_gain"


def test_a_tie_goes_to_the_later_model_unless_no_reward_has_changed():
    best = np.array([1.0, 0, 1, 0])
    assert judged(Result(), comparison(best[::-1], best)).is_best
    assert not judged(Result(), comparison(best, best)).is_best


@pytest.mark.parametrize(
    ("earlier", "turned", "is_discarded"),
    [
        ([], (5, 7), False),
        ([], (4, 11), True),
        ([-0.01], (5, 7), False),
        ([-0.01, -0.01], (5, 7), True),
        ([-0.01, 0.01], (5, 7), False),
        ([-0.01, -0.01], (7, 5), False),
    ],
)
def test_a_model_is_not_continued_far_or_long_below_its_start(earlier, turned, is_discarded):
    """`turned` has the answers that became right and wrong. No loss here is significant."""
    policy, start = (np.repeat(each, [*turned, 100]) for each in ([1.0, 0, 1], [0.0, 1, 1]))
    against = comparison(policy, start)
    assert not judged(Result(), against).harm
    fall = lasting_fall(history_of(*map(scored, earlier)), len(earlier), against)
    result = judged(Result(target_kl=USUAL), against, fall=fall)
    assert ("original_model_loss" in result.failed) == is_discarded
    after = next_round(AUTO, history_of(result))
    assert (after.start, after.target_kl < USUAL) == ((START, True) if is_discarded else (1, False))


@pytest.mark.parametrize(("rise", "goes_on"), [(0.0, False), (0.001, False), (0.01, True)])
def test_rising_rewards_of_the_candidates_continue_a_job_whose_validation_is_flat(rise, goes_on):
    sampled = (Scores(rewards={"": rise * i}, errors={"": 0.01}, num_prompts=1000) for i in range(4))
    history = history_of(*(scored(0.0, sampled=each) for each in sampled))
    assert (why_stop(AUTO, history, "", "") is None) == goes_on


def test_the_trend_up_to_the_best_model_does_not_continue_a_job_that_only_does_harm_since():
    sampled = (Scores(rewards={"": 0.1 * i}, errors={"": 0.01}, num_prompts=1000) for i in range(4))
    gains = [scored(i + 1, sampled=each, is_best=True) for i, each in enumerate(sampled)]
    assert why_stop(AUTO, history_of(*gains, *[scored(0, **LOST)] * 7), "", "").reason == "no_gain"


def test_a_fixed_number_of_rounds_keeps_the_configured_target():
    history = history_of(Result(target_kl=USUAL, best_reward=0.0, is_best=True, beaten=0.9))
    assert next_round(AUTO, history).target_kl == 4 * USUAL
    assert next_round(AUTO, replace(history, is_auto=False)).target_kl == USUAL
