"""An agent that gets better is kept, and one that degenerates is not."""

import numpy as np
import pytest
from pydantic import TypeAdapter

from rayflow.core.options import MemberOptions, build
from rayflow.evaluation.limits import check_limits
from rayflow.pipeline.stages.evaluate import on_one_scale
from rayflow.pipeline.verdict.comparison import SCORED
from rayflow.training.options import LimitOptions
from tests.environments.written import answered, episode

FUNCTION = {"kind": "function", "function": "tests.environments.tools:is_three"}
JUDGE = {"kind": "judge", "judge": {"kind": "engine", "model": "fake", "engine": {"kind": "fake"}}}
OUT_OF_TURNS, MALFORMED = episode(None, "[]", ending="max_turns"), episode("<", ending="malformed call")


def built(reward):
    return build("reward", TypeAdapter(MemberOptions).validate_python(reward))


def wordy(i):
    return episode(f"town{i} has {i} singers, says row{i} of table{i}.", "[]", f"[({i},)]")


def checked(after, reward, before=wordy, rewards=lambda i: i % 2, **limits):
    pairs = [(answered(i, after(i), rewards(i)), answered(i, before(i))) for i in range(40)]
    return check_limits(LimitOptions(**limits), pairs, None, [built(reward)])


@pytest.mark.parametrize("reward", ["environment", FUNCTION])
@pytest.mark.parametrize(
    "after",
    [
        lambda i: episode(str(i % 3), "[(1,)]"),
        lambda i: episode("The task is now complete.", "ok"),
        lambda i: episode("", "ok"),
        lambda i: episode("France France France France", str([("France",)] * 4)),
    ],
    ids=["bare value", "done", "silent", "quoted rows"],
)
def test_the_users_own_reward_says_what_an_answer_is(after, reward):
    result = checked(after, reward)
    assert not result.broken and not result.warnings


def test_a_judge_can_still_be_fooled_by_the_final_answer_and_written_limits_hold():
    def after(i):
        return episode("Done.", "ok")

    assert {"min_length_ratio", "max_fault_rise"} == checked(after, JUDGE).broken.keys()
    assert checked(after, "environment", min_length_ratio=0.5).faults == {"min_length_ratio": ["shortening"]}


@pytest.mark.parametrize(
    ("after", "fault"),
    [
        (episode("so it is " * 20, "ok"), "loops"),
        (episode("Let me think about", "ok", ending="max_tokens"), "truncation"),
    ],
)
def test_degeneration_holds_an_agent_back_under_any_reward(after, fault):
    assert checked(lambda i: after, "environment").faults == {"max_fault_rise": [fault]}


@pytest.mark.parametrize("reward", ["environment", JUDGE])
@pytest.mark.parametrize(("unanswered", "words"), [(OUT_OF_TURNS, "use up"), (MALFORMED, "malformed")])
def test_episodes_without_an_answer_that_the_reward_penalizes_get_a_warning(unanswered, words, reward):
    result = checked(lambda i: wordy(i) if i % 2 else unanswered, reward)
    (warning,) = result.warnings
    assert not result.broken and warning.startswith("50% of responses") and words in warning


def test_only_an_environment_may_pay_for_running_out_of_turns():
    assert not checked(lambda i: OUT_OF_TURNS, "environment").broken
    paid = checked(lambda i: wordy(i) if i % 2 else OUT_OF_TURNS, JUDGE, rewards=lambda i: 1 - i % 2)
    assert paid.faults == {"max_fault_rise": ["truncation"]}


@pytest.mark.parametrize("reward", ["environment", JUDGE])
def test_learning_to_answer_does_not_count_as_a_rise_in_the_answers_faults(reward):
    def after(i):
        return episode(f"town{i} has has {i} singers.") if i % 3 == 0 else wordy(i)

    assert checked(after, reward).broken
    assert not checked(after, reward, before=lambda i: after(i) if i < 6 else OUT_OF_TURNS).broken


def test_a_failed_episode_shows_in_the_mean_reward():
    def row(reward):
        return SCORED(**vars(answered(0, MALFORMED if np.isnan(reward) else wordy(0), reward)))

    rewards = [(np.nan, 1), (1, np.nan), (np.nan, np.nan)]
    pairs = on_one_scale([(row(own), row(other)) for own, other in rewards], built("environment"))
    compared = [(own.rewards[0], other.rewards[0]) for own, other in pairs]
    assert compared == [(0, 1), (1, 0), (0, 0)]
