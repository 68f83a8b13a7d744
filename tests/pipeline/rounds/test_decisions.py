"""The loop's decisions, on simulated validation results."""

from dataclasses import replace

import numpy as np
import pytest

from rayflow.config import RunConfig
from rayflow.core.rows import Verdict
from rayflow.evaluation.verdict import Comparison, Outcome, model_verdict
from rayflow.pipeline.rounds.decisions import judged, next_round, peak_of, why_stop
from rayflow.pipeline.rounds.history import History, Result, Round, Scores

NUM_PROMPTS = 40
"""The smallest validation that a job plans."""


def config_of(**changes):
    settings = {"name": "r", "model": "m", "prompts": {"train": {"path": "p"}}, "reward": "exact"}
    return RunConfig.model_validate(settings | {"rounds": {"num": "auto"}} | changes)


AUTO = config_of()


def comparison(policy, baseline, name=""):
    rows = [
        Verdict(
            prompt_id=str(i),
            win_rate=0.5 + np.sign(p - b) / 2,
            tie_rate=float(p == b),
            policy_reward=p,
            baseline_reward=b,
            policy_tokens=1.0,
            baseline_tokens=1.0,
        )
        for i, (p, b) in enumerate(zip(policy.tolist(), baseline.tolist(), strict=True))
    ]
    return Comparison(name=name, rows=rows, num_resamples=200)


def right_answers(rng, difficulty, accuracy):
    """With fixed prompts and seeds most answers repeat. Each model draws three in ten anew."""
    is_redrawn = rng.random(len(difficulty)) < 0.3
    return (np.where(is_redrawn, rng.random(len(difficulty)), difficulty) < accuracy).astype(float)


def simulate(rng, step, opinion=None, config=AUTO):
    """A job whose round `number` adds `step(number)` to the accuracy of the model that it continues."""
    difficulty, style = rng.random((2, NUM_PROMPTS))
    accuracies, answers = {0: 0.2}, {0: right_answers(rng, difficulty, 0.2)}
    opinions = {0: right_answers(rng, style, opinion(0))} if opinion else {}

    def scores(number):
        return Scores(
            rewards={"": answers[number].mean()} | ({"o": opinions[number].mean()} if opinion else {})
        )

    history = History(is_auto=True, start=scores(0))
    while (stop := why_stop(config, history, "", "")) is None:
        round_ = next_round(config, history)
        number = round_.number
        accuracies[number] = min(0.8, accuracies[round_.start] + step(number))
        answers[number] = right_answers(rng, difficulty, accuracies[number])
        peaks = []
        if opinion:
            opinions[number] = right_answers(rng, style, opinion(number))
            peaks = [comparison(opinions[number], opinions[peak_of(history, "o")], "o")]
        result = Result(scores=scores(number), learning_rate=round_.learning_rate or 1e-5)
        result = judged(result, comparison(answers[number], answers[history.best]), peaks)
        history.put(replace(round_, result=result))
    return history, stop, accuracies[history.chosen]


@pytest.mark.long
def test_one_slow_round_does_not_end_a_job_that_still_gains():
    """Each round gains a little, from 20% up to 80%, and round 3 gains nothing. Most gains are within the noise."""
    rng = np.random.default_rng(0)

    def finished(gain, patience):
        config = config_of(rounds={"num": "auto", "patience": patience})
        jobs = [simulate(rng, lambda number: gain * (number != 3), config=config) for _ in range(200)]
        assert {stop.reason for _, stop, _ in jobs} == {"no_gain"}
        return np.mean([accuracy >= 0.699 for _, _, accuracy in jobs])

    patience = AUTO.rounds.patience
    assert (
        finished(0.1, patience) >= 0.99
        and finished(0.05, patience) >= 0.95
        and finished(0.03, patience) >= 0.65
    )
    assert finished(0.1, patience=1) < 0.3


@pytest.mark.long
def test_a_job_without_any_gain_is_rarely_called_better():
    rng, num_trials = np.random.default_rng(0), 1000
    better, better_on_validation, lengths = 0, 0, []
    for _ in range(num_trials):
        history, _, accuracy = simulate(rng, lambda number: 0.0)
        lengths.append(len(history.rounds))
        better_on_validation += history.best != 0
        difficulty = rng.random(200)
        evaluated = (right_answers(rng, difficulty, each) for each in (accuracy, 0.2))
        better += model_verdict([comparison(*evaluated)], {}).outcome == Outcome.BETTER
    assert better <= 0.03 * num_trials and np.mean(lengths) < 8
    assert better_on_validation > 0.5 * num_trials  # which is why other prompts give the verdict


@pytest.mark.long
def test_a_falling_second_opinion_ends_the_job_and_a_steady_one_does_not():
    rng = np.random.default_rng(0)
    steady = [simulate(rng, lambda number: 0.1, lambda number: 0.7) for _ in range(100)]
    assert sum(stop.reason == "second_opinion" for _, stop, _ in steady) <= 2
    assert np.mean([accuracy for _, _, accuracy in steady]) > 0.72
    hacked = [
        simulate(rng, lambda number: 0.15, lambda number: 0.9 if number < 3 else 0.3) for _ in range(100)
    ]
    assert sum(stop.reason == "second_opinion" for _, stop, _ in hacked) >= 90
    assert all(history.chosen < 3 for history, _, _ in hacked)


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
        round_ = next_round(AUTO, history_of(moved(0.01, is_best=True), last, is_auto=is_auto))
        assert (round_.number, round_.start, round_.learning_rate) == (3, start, rate)


def test_under_stay_close_a_steady_drift_raises_the_rate_only_before_the_first_gain():
    close, idle = config_of(train={"loss": "sft", "stay_close": 1}), moved(0.001, failed=["no_gain"])
    assert next_round(close, history_of(idle)).learning_rate == 2e-5
    assert next_round(close, history_of(moved(0.001, is_best=True), idle)).learning_rate == 1e-5
    assert next_round(close, history_of(replace(idle, is_best=True))).learning_rate == 2e-5
    slow = moved(0.01, is_best=True, failed=["no_gain"])
    assert next_round(close, history_of(slow, moved(0.011, failed=["no_gain"]))).learning_rate == 1e-5


def test_a_rate_that_did_harm_is_not_tried_again():
    harmful = moved(0.001, harm="It lost.", failed=["mean_loss"], learning_rate=2e-5)
    assert next_round(AUTO, history_of(harmful, moved(0.001, failed=["no_gain"]))).learning_rate == 1e-5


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
        assert next_round(AUTO, history).learning_rate == rate
