"""Guards: what each one catches, what it lets pass, and what a response loses."""

from __future__ import annotations

import json

import numpy as np
import pytest

from rayflow.core.options import KindOptions
from rayflow.core.rows import Prompt
from rayflow.core.text import content_words, find_words, repeated_fraction
from rayflow.errors import RewardError
from rayflow.rewards.base import PointwiseOptions, reward_needs, scored
from rayflow.rewards.guards import COPIED, OFF_TOPIC, REPETITIVE, TOO_SHORT, Guards

QUESTION = "Write a review of a fitness tracker that miscounts steps. Do not use any commas."
PROMPT = Prompt(prompt_id="a", prompt=None, messages=({"role": "user", "content": QUESTION},), target=None)
GOOD = "This tracker credited me with a thousand steps while I slept on the sofa."


class Constant:
    class Config(PointwiseOptions):
        kind: str = "constant"

    def __init__(self, options):
        self.options = options

    def score(self, prompt, responses):
        return np.full(len(responses), 0.5)


@pytest.mark.parametrize(
    ("response", "faults"),
    [
        (GOOD, []),
        ("Bad tracker.", [TOO_SHORT]),
        ("I love the tracker. " * 5, [REPETITIVE]),
        (QUESTION, [COPIED]),
        ("I just installed a new smartwatch and it's super lightweight to use", [OFF_TOPIC]),
    ],
)
def test_each_guard_catches_its_fault(response, faults):
    assert Guards().faults(PROMPT, [response]) == [faults]
    off = Guards(min_words=None, max_repetition=0, max_copied=None, min_topic_words=0)
    assert off.faults(PROMPT, [response]) == [[]]


def test_a_topic_column_keeps_the_instruction_out_of_the_topic():
    about_commas = "Commas are little marks and I will gladly do without all of them."
    assert Guards().faults(PROMPT, [about_commas]) == [[]]
    row = Prompt(**vars(PROMPT) | {"metadata": json.dumps({"topic": ["trackers"]})})
    assert Guards(topic_column="topic").faults(row, [about_commas, GOOD]) == [[OFF_TOPIC], []]
    with pytest.raises(RewardError, match="no such column"):
        Guards(topic_column="topic").faults(PROMPT, [GOOD])


def test_a_response_that_fails_a_guard_loses_the_penalty():
    reward = Constant(Constant.Config(guards={"penalty": 2}))
    scoring = scored(reward, PROMPT, [GOOD, "Bad.", ""], unfinished=np.array([False, False, True]))
    assert scoring.rewards[:2].tolist() == [0.5, -1.5] and scoring.rewards[2] < -1.5
    assert scoring.reasons == ("", TOO_SHORT, "ended in its reasoning")


def test_without_guards_the_fingerprint_is_as_it_was():
    assert Constant.Config().identity() == {"kind": "constant"}


def test_a_plugins_own_setting_of_that_name_is_left_alone():
    class Own(KindOptions):
        guards: int = 3

    assert reward_needs(Constant(Own(kind="own"))).guards is None


def test_words_are_counted_in_any_script():
    assert find_words("It's well-known: 1,000 _cats_, 3.5") == ["It's", "well-known", "1,000", "cats", "3.5"]
    assert [len(find_words(text)) for text in ("नमस्ते दुनिया", "你好世界")] == [2, 4]
    assert repeated_fraction(["a", "b", "c", "a", "b", "c"]) == 0.25
    assert content_words(["cities", "baking", "the"]) == content_words(["city", "bake"])


def test_ordinary_japanese_is_not_repetitive_and_a_loop_is():
    from rayflow.core.text import repeated_fraction, split_words

    ordinary = "".join(
        f"{each}をすることができます。"
        for each in ("朝は公園で散歩", "昼は図書館で静かに読書", "夜は家族と一緒に料理")
    )
    assert (
        repeated_fraction(split_words(ordinary)) < 0.3 < repeated_fraction(split_words("散歩をします。" * 5))
    )
