"""Which limits made-up responses break."""

from __future__ import annotations

import json
from dataclasses import replace

import numpy as np
import pytest
from pydantic import TypeAdapter

from rayflow.config.load import as_given
from rayflow.core.options import MemberOptions, build
from rayflow.core.rows import Responses, Scores
from rayflow.core.schema import view
from rayflow.evaluation.drift import Drift
from rayflow.evaluation.limits import check_limits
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


def broken(*arguments, **settings) -> dict[str, str]:
    return checked(*arguments, **settings).broken


def checked(
    after, num_prompts: int = 12, drift=LEVEL, reward=None, columns=lambda i: {}, is_confirmed=False, **limits
):
    def row(i: int, text: str) -> Responses:
        return Responses(
            prompt_id=str(i),
            prompt=f"Describe town{i} in a few words for me",
            messages=(),
            target=None,
            metadata=json.dumps(columns(i)),
            responses=(text,),
        )

    pairs = [(row(i, after(i)), row(i, sentence(i))) for i in range(num_prompts)]
    rewards = [build("reward", TypeAdapter(MemberOptions).validate_python(reward))] if reward else []
    return check_limits(LimitOptions(**limits), pairs, drift, rewards, is_confirmed)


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
    assert broken(lambda i: "{}", reward={"kind": "json_schema"}) == {
        "max_fault_rise": '100% of responses are "{}"'
    }


OWN = {"kind": "rule", "function": "tests.pipeline.conftest:even"}


@pytest.mark.parametrize(
    "label",
    [
        lambda i: str(i % 2 * 2 - 1),
        lambda i: "ok" if i else "fraud",
        lambda i: f"it goes to the desk {i % 3}",
    ],
)
@pytest.mark.parametrize("reward", [OWN, "exact"])
def test_what_is_usual_in_the_gold_answers_is_no_collapse(label, reward) -> None:
    assert broken(label, 30, reward=reward, columns=lambda i: {"answer": label(i)}) == {}


def test_gold_answers_excuse_only_what_they_do_themselves() -> None:
    def columns(i):
        return {"answer": "ab"[i % 2]}

    assert "repetitive" in broken(lambda i: f"{i} " * 12, reward=OWN, columns=columns)["max_fault_rise"]
    assert '"a."' in broken(lambda i: "a.", reward=OWN, columns=columns)["max_fault_rise"]


@pytest.mark.parametrize("num_chats", [5, 45])
def test_each_task_has_the_limits_of_its_own_reward(num_chats) -> None:
    reward = {"kind": "by_task", "column": "task", "tasks": {"chat": OWN | {"guards": {}}, "sums": "exact"}}

    def found(chat):
        return broken(
            lambda i: chat(i) if i < num_chats else str(i),
            50,
            reward=reward,
            columns=lambda i: {"task": "chat"} if i < num_chats else {"task": "sums", "answer": i},
        )

    assert found(sentence) == {}
    assert "100% of responses are repetitive" in found(lambda i: "great " * 12)["max_fault_rise"]


def test_a_phrase_of_a_script_without_spaces_has_four_real_words() -> None:
    def ending(phrase):
        return lambda i: f"town{i} " + "".join(chr(0x4E00 + 20 * i + j) for j in range(12)) + phrase

    assert broken(ending("不好意思")) == {}
    assert list(broken(ending("不好意思我们无法回答"))) == ["max_phrase_rise"]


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


FAULTS = {
    "shortening": lambda i: f"town{i}",
    "copying": lambda i: f"Describe town{i} in a few words w{i} x{i}",
    "loops": lambda i: f"town{i} " * 12,
    "identical": lambda i: f"town{i | 1} {sentence(i // 2 * 2)}",
    "off_topic": lambda i: " ".join(f"z{i}x{j}" for j in range(12)),
}
REWARD_MODEL = {"kind": "classifier", "model": "org/reward"}


@pytest.mark.parametrize("fault", FAULTS)
def test_each_fault_is_lifted_alone(fault) -> None:
    assert list(checked(FAULTS[fault]).faults.values()) == [[fault]]
    lifted = checked(FAULTS[fault], allow=[fault])
    assert lifted.warnings and not lifted.broken
    assert broken(FAULTS[fault], allow=[each for each in FAULTS if each != fault])


@pytest.mark.parametrize("trust", [{"reward": OWN}, {"reward": REWARD_MODEL, "is_confirmed": True}])
def test_a_trusted_reward_may_ask_only_for_shorter_responses_and_copying(trust) -> None:
    assert [name for name, after in FAULTS.items() if not broken(after, **trust)] == ["shortening", "copying"]
    assert all(broken(after, reward=REWARD_MODEL) for after in FAULTS.values())
    assert "100% of responses are empty" in broken(lambda i: " ", **trust)["max_fault_rise"]
    terse = replace(LEVEL, policy_tokens=20)
    assert broken(sentence, drift=terse, **trust) and not broken(
        sentence, drift=terse, allow=["ordinary_shortening"]
    )


@pytest.mark.parametrize(
    ("fault", "limit"), [("shortening", "min_length_ratio"), ("copying", "max_fault_rise")]
)
def test_a_limit_that_the_user_wrote_holds_even_at_its_default_value(fault, limit) -> None:
    for settings in ({}, {limit: getattr(LimitOptions(), limit)}):
        limits = LimitOptions(**settings)
        stored = limits.model_dump(mode="json")
        for form in (settings, stored, as_given(limits, stored)):
            assert list(broken(FAULTS[fault], reward=OWN, **form)) == list(settings)


@pytest.mark.parametrize(
    ("changes", "is_warning"),
    [
        ({}, True),
        ({"wrong_opening": ""}, False),
        ({"num_sentences": 1}, False),
        ({"top_reward": 0.7}, False),
        ({"reward": REWARD_MODEL}, False),
        ({"max_phrase_rise": 0.3}, False),
    ],
    ids=str,
)
def test_a_phrase_of_reasoning_that_earns_no_reward_is_only_a_warning(changes, is_warning):
    opening = "To find the total cost"

    def result(wrong_opening=opening, num_sentences=4, top_reward=1.0, reward=OWN, **limits):
        def row(i, first_words):
            text = " ".join([first_words, *(sentence(i + 100 * j) for j in range(num_sentences))])
            fields = {"prompt_id": str(i), "prompt": f"Describe town{i}", "messages": (), "target": None}
            return view(Responses, Scores)(
                **fields, responses=(text,), rewards=np.array([top_reward * (i % 2)])
            )

        pairs = [(row(i, opening if i % 2 else wrong_opening), row(i, "")) for i in range(24)]
        rewards = [build("reward", TypeAdapter(MemberOptions).validate_python(reward))]
        return check_limits(LimitOptions(**limits), pairs, None, rewards)

    found = result(**changes)
    assert list(found.broken) == ([] if is_warning else ["max_phrase_rise"])
    assert any("responses contain" in text for text in found.warnings) == is_warning
