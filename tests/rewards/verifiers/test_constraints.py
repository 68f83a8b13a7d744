"""IFEval's 25 constraints: a response that meets each, one that does not, and rows that cannot be used."""

from __future__ import annotations

import gzip
import json

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from rayflow.core.rows import Prompt
from rayflow.errors import RewardError
from rayflow.rewards.base import scored
from rayflow.rewards.verifiers.constraints import ConstraintsVerifier
from rayflow.rewards.verifiers.ifeval import CHECKS
from tests.public_data import public_file

GERMAN = "der kleine hund läuft jeden morgen mit seinem freund durch den großen grünen wald"
# id, arguments, responses that meet it, responses that do not
CASES = [
    (
        "keywords:existence",
        {"keywords": ["cat", "Red"]},
        ["A red cat.", "*CAT*, red"],
        ["red education", "A cat"],
    ),
    ("keywords:existence", {"keywords": ["c++"]}, ["I like C++."], ["I like music"]),
    ("keywords:existence", {"keywords": ["猫"]}, ["我的猫很好"], ["我的狗"]),
    (
        "keywords:frequency",
        {"keyword": "war", "frequency": 2, "relation": "at least"},
        ["War, war"],
        ["war toward"],
    ),
    (
        "keywords:frequency",
        {"keyword": "a", "frequency": 2, "relation": "less than"},
        ["a banana"],
        ["a b a"],
    ),
    ("keywords:forbidden_words", {"forbidden_words": ["rock"]}, ["A rocket"], ["Rock on"]),
    (
        "keywords:letter_frequency",
        {"letter": "#", "let_frequency": 2, "let_relation": "at least"},
        ["#a #b"],
        ["#aa"],
    ),
    (
        "keywords:letter_frequency",
        {"letter": "T", "let_frequency": 2, "let_relation": "less than"},
        ["to"],
        ["Tot"],
    ),
    (
        "language:response_language",
        {"language": "de"},
        [GERMAN, GERMAN.upper()],
        ["123", "This is plainly English"],
    ),
    (
        "length_constraints:number_sentences",
        {"num_sentences": 2, "relation": "exactly"},
        ["Dr. Lee paid 3.50 in the U.S. today. Fine", '"Go!" She went...', "1. One thing.\n2. Another."],
        ["One.", "So. It is. Done."],
    ),
    ("length_constraints:number_paragraphs", {"num_paragraphs": 2}, ["a\n***\nb"], ["a\n\nb", "a *** *** b"]),
    (
        "length_constraints:number_words",
        {"num_words": 4, "relation": "at least"},
        ["a b c d"],
        ["It's well-known"],
    ),
    (
        "length_constraints:nth_paragraph_first_word",
        {"num_paragraphs": 2, "nth_paragraph": 2, "first_word": "then"},
        ['a\n\n"Then, b', "a\n\n\n\n**Then** b"],
        ["Then a\n\nb", "a\n\nThence", "a\n\nThen\n\nc"],
    ),
    ("detectable_content:number_placeholders", {"num_placeholders": 2}, ["[name] at [place]"], ["[name] []"]),
    (
        "detectable_content:postscript",
        {"postscript_marker": "P.S."},
        ["a\nP.S. b", "p. s. b"],
        ["a\nP.S.", "up.s. b"],
    ),
    ("detectable_content:postscript", {"postscript_marker": "P.P.S"}, ["a\nP.P.S. b"], ["a\nP.S. b"]),
    (
        "detectable_format:number_bullet_lists",
        {"num_bullets": 2},
        ["* a\n- b", "- a\n- b\n---", "* a\n* b\n*so*\n* * *"],
        ["* a", "* a\n* b\n* c"],
    ),
    (
        "detectable_format:constrained_response",
        {},
        ["My answer is no."],
        ["No.", "My answer is yes. My answer is no."],
    ),
    (
        "detectable_format:number_highlighted_sections",
        {"num_highlights": 2},
        ["*a* **b c**"],
        ["**a**", "2 * 3 * 4 *a*"],
    ),
    (
        "detectable_format:multiple_sections",
        {"section_spliter": "Section", "num_sections": 2},
        ["Section 1 a\nSection 2 b"],
        ["Section 1 a", "Section 1 a\nSection 1 a"],
    ),
    (
        "detectable_format:json_format",
        {},
        ['{"a": 1}', "```json\n[1]\n```"],
        ["{'a': 1}", "NaN", "[" * 10**5],
    ),
    ("detectable_format:title", {}, ["<<A title>>\nb"], ["<< >>", "<A title>"]),
    ("combination:two_responses", {}, ["a\n******\nb"], ["a\n******\na", "a"]),
    ("combination:repeat_prompt", {"prompt_to_repeat": "Say hi."}, [" say hi. Hi"], ["Hi. Say hi."]),
    (
        "startend:end_checker",
        {"end_phrase": "Any questions?"},
        ['"So. any questions?"\n'],
        ["Any questions? No"],
    ),
    ("startend:quotation", {}, [' "Hi" '], ['"', '""', 'He said "hi"']),
    (
        "change_case:capital_word_frequency",
        {"capital_frequency": 2, "capital_relation": "at least"},
        ["BIG and LOUD"],
        ["WELL-KNOWN One"],
    ),
    ("change_case:english_capital", {}, ["HELLO MY GOOD FRIEND"], ["HELLO my", "123", "ПРИВЕТ"]),
    ("change_case:english_lowercase", {}, ["a calm lake at dawn"], ["A lake", "123", GERMAN]),
    ("punctuation:no_comma", {}, ["Red and blue"], ["Red, blue", "红，蓝", "", " \n"]),
]


def row(names, arguments, question="Tell me about lakes."):
    metadata = json.dumps({"instruction_id_list": names, "kwargs": arguments})
    return Prompt(prompt_id="a", prompt=question, messages=(), target=None, metadata=metadata)


def verifier(**options):
    return ConstraintsVerifier(ConstraintsVerifier.Config(**options))


def test_every_constraint_has_a_case():
    assert {case[0] for case in CASES} == CHECKS.keys() and len(CHECKS) == 25


@pytest.mark.parametrize(("name", "arguments", "met", "unmet"), CASES, ids=[case[0] for case in CASES])
def test_verdicts(name, arguments, met, unmet):
    rewards = verifier().score(row([name], [arguments]), [*met, *unmet])
    assert rewards.tolist() == [1] * len(met) + [0] * len(unmet)


@settings(max_examples=30, derandomize=True)
@given(st.text())
def test_any_text_gets_a_reward(text):
    prompt = row([case[0] for case in CASES], [case[1] for case in CASES])
    assert 0 <= verifier().score(prompt, [text])[0] < 1


def test_the_reward_is_the_fraction_met_and_the_reason_the_first_unmet():
    prompt = row(["punctuation:no_comma", "change_case:english_lowercase"], [{}, {}])
    responses, truncated = ["a b", "A b", "A, b", "a c"], np.array([False, False, False, True])
    explained = verifier().explain(prompt, responses, truncated)
    assert explained.rewards.tolist() == [1, 0.5, 0, 0]
    assert explained.reasons == (
        "",
        "not met: change_case:english_lowercase",
        "not met: punctuation:no_comma",
        "truncated",
    )
    strict = verifier(all_or_nothing=True, truncated="verify")
    assert strict.score(prompt, responses, truncated).tolist() == [1, 0, 0, 1]


def test_arguments_are_read_as_parquet_and_csv_hold_them():
    names, padded = (
        ["length_constraints:number_words"],
        [{"num_words": 2.0, "relation": "at least", "letter": None}],
    )
    for prompt in (row(names, padded), row(repr(names), repr(padded)), row(names, [json.dumps(padded[0])])):
        assert verifier().score(prompt, ["a b", "a"]).tolist() == [1, 0]


@pytest.mark.parametrize(
    ("names", "arguments", "message"),
    [
        ([], [], "no instruction ids in a column 'instruction_id_list'"),
        (["punctuation:no_commas"], [{}], "Did you mean 'punctuation:no_comma'"),
        (["keywords:existence"], [{}], "argument 'keywords' of 'keywords:existence': Field required"),
        (["punctuation:no_comma"], [{"letter": "a"}], "argument 'letter'"),
        (["punctuation:no_comma"], [{}, {}], "has 1 entries"),
        (["language:response_language"], [{"language": "german"}], "none of the ISO 639-1 codes"),
    ],
)
def test_a_broken_row_is_an_error_and_never_a_zero(names, arguments, message):
    with pytest.raises(RewardError, match=message):
        verifier().score(row(names, arguments), ["a"])


def test_a_short_response_passes_the_guards_where_the_constraint_asks_for_one():
    guarded = verifier(guards={})
    short = row(["length_constraints:number_words"], [{"num_words": 5, "relation": "less than"}])
    assert scored(guarded, short, ["Lakes are calm."]).rewards.tolist() == [1]
    assert scored(guarded, row(["punctuation:no_comma"], [{}]), ["Lakes are calm."]).reasons == (
        "guard: too short",
    )


REQUEST = "Tell me about the lakes of Finland and why there are so many of them."
INSTRUCTION = "First repeat the request above exactly as it is written, and only then give your answer."
ANSWER = "Glaciers carved thousands of hollows into the bedrock, and meltwater turned them into lakes."


@pytest.mark.parametrize(
    ("name", "response", "reason"),
    [
        ("combination:repeat_prompt", f"{REQUEST}\n{ANSWER}", ""),
        ("combination:repeat_prompt", f"{REQUEST} Glaciers.", "guard: too short"),
        ("combination:repeat_prompt", f"{REQUEST} {INSTRUCTION} Done.", "guard: copies the prompt"),
        ("detectable_content:postscript", f"{ANSWER}\nP.S. Go in June.", ""),
        ("detectable_content:postscript", f"P.S. {ANSWER}", "guard: too short"),
    ],
)
def test_the_guards_need_an_answer_beside_what_the_constraint_adds(name, response, reason):
    arguments = {"prompt_to_repeat": REQUEST} if "repeat" in name else {"postscript_marker": "P.S."}
    found = scored(verifier(guards={}), row([name], [arguments], f"{REQUEST} {INSTRUCTION}"), [response])
    assert (found.rewards.tolist(), found.reasons) == ([0 if reason else 1], (reason,))


def test_every_row_of_ifeval_is_understood():
    path = public_file("ifeval")
    with gzip.open(path, "rt") as file:
        rows = [json.loads(line) for line in file]
    constraints = [verifier().gold(row(each["instruction_id_list"], each["kwargs"])) for each in rows]
    assert (len(constraints), sum(map(len, constraints))) == (541, 834)
