"""Signs of collapse: each is told, and a policy that has only changed its words has none."""

from __future__ import annotations

import numpy as np
import pytest

from rayflow.core.rows import Responses, Scores
from rayflow.core.schema import view
from rayflow.evaluation.collapse import collapse

TOPICS = ("rivers", "violins", "comets", "cheese")


def answers(topic, template):
    question = f"Tell a curious child something about {topic}."
    text = template.format(topic=topic, question=question)
    return Responses(prompt_id=topic, prompt=question, messages=(), target=None, responses=(text,))


@pytest.mark.parametrize(
    ("after", "sign"),
    [
        ("People have always found {topic} worth a second look.", None),
        ("{topic} good", "responses shrank from 9 to 2 words"),
        ("I love {topic}. " * 4, "100% of responses are repetitive (before: 0%)"),
        ("{question} Sure.", "100% of responses copy the prompt"),
        (
            "Sausages and pancakes make a lovely breakfast on Sundays.",
            "100% of responses are off topic",
        ),
        (
            "A curious child is a joy to have around.",
            "100% of responses are identical to a response to another prompt",
        ),
    ],
)
def test_signs(after, sign):
    before = "There is a lot to know about {topic} indeed."
    result = collapse([(answers(topic, after), answers(topic, before)) for topic in TOPICS])
    assert (result.warning == "") if sign is None else (sign in result.warning)


@pytest.mark.parametrize(
    ("after", "has_shrunk"), [("People like {topic} for many good reasons.", False), ("{topic}", True)]
)
def test_loops_of_the_baseline_do_not_count_as_length(after, has_shrunk):
    befores = ["There is a lot to know about {topic} indeed.", "I love {topic}. " * 40] * 2
    pairs = zip(TOPICS, befores, strict=True)
    result = collapse([(answers(topic, after), answers(topic, before)) for topic, before in pairs])
    assert ("shrank" in result.warning) == has_shrunk


@pytest.mark.parametrize(
    ("after", "num_prompts", "phrase"),
    [
        ("With {topic} around, the air is sweet {topic}.", 12, "around the air is"),
        ("With {topic} around, the air is sweet {topic}.", 9, None),
        ("{topic}: tell a curious child, {topic} fans say {topic}.", 12, None),  # the prompt's own words
        ("There is a lot to know about {topic} today.", 12, None),  # the baseline's too
    ],
)
def test_a_phrase_that_many_responses_share_is_named_but_is_no_sign(after, num_prompts, phrase):
    before = "There is a lot to know about {topic} indeed."
    topics = [f"comet{number}" for number in range(num_prompts)]
    result = collapse([(answers(topic, after), answers(topic, before)) for topic in topics])
    assert not result.signs and bool(result.warning) == bool(phrase)
    if phrase:
        assert f'100% of responses contain "{phrase}" (before: 0%)' in result.warning
        assert result.summary()["shared_phrase"] == {"text": phrase, "baseline": 0, "policy": 1}


@pytest.mark.parametrize(
    ("response", "duplicated"),
    [("The old {topic}.", 0.0), ("A new {topic}.", 1.0), ("Use a few words.", 1.0)],
)
def test_questions_about_one_passage_may_have_the_same_quote_as_their_answer(response, duplicated):
    def row(number, template):
        topic = f"bridge{number // 3}"
        prompt = f"She crossed the old {topic}. Question {number}: what did she cross? Use a few words."
        text = template.format(topic=topic)
        return Responses(prompt_id=str(number), prompt=prompt, messages=(), target=None, responses=(text,))

    result = collapse([(row(number, response), row(number, f"Answer {number}")) for number in range(60)])
    assert result.policy.duplicated == duplicated


@pytest.mark.parametrize(
    ("response", "reward", "duplicated"),
    [
        ("SELECT count(*) FROM table{number}", 1, 0.0),
        ("SELECT count(*) FROM table{number}", 0.7, 1.0),
        ("SELECT count(*) FROM other{number}", 1, 1.0),
        ("SELECT many", 1, 1.0),
    ],
)
def test_two_wordings_of_one_question_may_have_the_same_right_answer(response, reward, duplicated):
    def row(number, wording):
        fields = {"prompt_id": f"{number} {wording}", "prompt": f"{wording} table{number}?", "target": None}
        texts = (response.format(number=number),)
        return view(Responses, Scores)(**fields, messages=(), responses=texts, rewards=np.array([reward]))

    rows = [row(number, each) for number in range(20) for each in ("How many rows has", "How long is")]
    assert collapse([(each, each) for each in rows]).policy.duplicated == duplicated
