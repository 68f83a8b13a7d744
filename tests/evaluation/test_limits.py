"""Which limits made-up responses break."""

from __future__ import annotations

from dataclasses import replace

import pytest
from pydantic import TypeAdapter

from rayflow.core.options import MemberOptions, build
from rayflow.core.rows import Responses
from rayflow.evaluation.drift import Drift
from rayflow.evaluation.limits import broken_limits
from rayflow.training.options import LimitOptions

LEVEL = Drift(
    kl=0.01,
    low=0.0,
    high=0.02,
    num_prompts=16,
    start_tokens=60,
    policy_tokens=58,
    start_repetition=0.02,
    policy_repetition=0.03,
)


def sentence(i: int) -> str:
    return f"town{i} " + " ".join(f"word{i}x{j}" for j in range(11))


def broken(after, num_prompts: int = 12, drift=LEVEL, reward=None, **limits) -> dict[str, str]:
    def row(i: int, text: str) -> Responses:
        return Responses(
            prompt_id=str(i),
            prompt=f"Describe town{i} in a few words",
            messages=(),
            target=None,
            responses=(text,),
        )

    pairs = [(row(i, after(i)), row(i, sentence(i))) for i in range(num_prompts)]
    rewards = [build("reward", TypeAdapter(MemberOptions).validate_python(reward))] if reward else []
    return broken_limits(LimitOptions(**limits), pairs, drift, rewards)


def test_a_new_shared_phrase_is_found_on_a_few_prompts_and_can_be_allowed() -> None:
    def echoing(i: int) -> str:
        return ("In one sentence, the " if i % 2 else "") + sentence(i)

    assert broken(sentence) == {}
    assert broken(echoing) == {
        "max_phrase_rise": '50% of responses contain "in one sentence the" (before: 0%)'
    }
    assert broken(echoing, max_phrase_rise=None) == {}


def test_an_echo_of_the_instruction_breaks_a_lower_limit_than_another_phrase() -> None:
    def fifth(opening: str):
        return lambda i: ("" if i % 5 else opening) + sentence(i)

    assert broken(fifth("A few words, then: "), 50) == {
        "max_fault_rise": '20% of responses echo the prompt with "a few words then" (before: 0%)'
    }
    assert broken(fifth("Here it is, then: "), 50) == {}


def test_one_word_is_a_collapse_unless_a_gold_answer_decides() -> None:
    assert set(broken(lambda i: "billing")) == {"min_length_ratio", "max_fault_rise"}
    assert broken(lambda i: ["billing", "shipping"][i % 2], reward="exact") == {}
    assert broken(lambda i: "Billing.", reward="exact") == {
        "max_fault_rise": '100% of responses are "billing"'
    }


def test_a_guard_must_rise_beyond_sampling_noise() -> None:
    def fifth_short(i: int) -> str:
        return sentence(i) if i % 5 else f"town{i}"

    reward = {"kind": "rule", "function": "tests.pipeline.conftest:even", "guards": {}}
    assert broken(fifth_short, 10, reward=reward) == {}
    assert (
        "20% of responses fail 'guard: too short'"
        in broken(fifth_short, 100, reward=reward)["max_guard_rise"]
    )


@pytest.mark.parametrize(
    ("change", "limit"),
    [
        ({"kl": 0.06}, "max_drift"),
        ({"policy_tokens": 20}, "min_length_ratio"),
        ({"policy_repetition": 0.3}, "max_fault_rise"),
    ],
)
def test_the_ordinary_prompts_count_with_any_reward(change, limit) -> None:
    drift = replace(LEVEL, **change)
    assert list(broken(sentence, drift=drift, reward="exact")) == [limit]
    assert broken(sentence, drift=drift, **{limit: None}) == {}
