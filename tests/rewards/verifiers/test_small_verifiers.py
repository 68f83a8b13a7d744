"""The verifiers of exact text, of a choice's letter, and of JSON against a schema."""

import json

import pytest
from pydantic import ValidationError

from rayflow.core.options import build
from rayflow.core.registry import resolve
from rayflow.core.rows import Prompt
from rayflow.errors import ConfigError, RewardError
from tests.rewards.test_http import ok, serve  # noqa: F401

PERSON = {
    "type": "object",
    "properties": {"age": {"$ref": "#/$defs/age"}, "name": {"type": "string", "pattern": "^(a+)+$"}},
    "required": ["age"],
    "$defs": {"age": {"type": "number", "minimum": 0}},
}


def row(target=None, **columns):
    return Prompt(prompt_id="p", prompt="?", messages=(), target=target, metadata=json.dumps(columns))


def made(kind, **settings):
    verifier = build("reward", resolve("reward", kind).Config(**settings))
    verifier.setup()
    return verifier


@pytest.fixture(scope="module")
def by_column():
    pytest.importorskip("jsonschema")
    verifier = made("json_schema", cpu_seconds=0.5)
    yield verifier
    verifier.close()


@pytest.mark.parametrize(
    ("settings", "prompt", "right", "wrong"),
    [
        ({}, row("Le Café"), [" Le  Cafe\u0301\n"], ["le café", "Le Café.", "It is Le Café"]),
        ({"ignore_case": True}, row("Paris"), ["PARIS"], ["Paris."]),
        ({"ignore_punctuation": True}, row("-1.5"), ["(-1.5)."], ["15", "1.5", "-15"]),
        ({}, row(answers=["NYC", "New York"]), ["NYC", "New York"], ["NYC New York"]),
        ({"column": "gold.n"}, row("1", gold={"n": 0}), ["0"], ["1"]),
        (
            {"extraction": "marked"},
            row("Paris"),
            ["Hm. The answer is **Paris**.", r"\boxed{Paris}", "<answer>Paris</answer>"],
            ["Paris", "Answer: Paris or Rome", "Answer: Paris\nNo. Answer: Rome"],
        ),
    ],
)
def test_exact(settings, prompt, right, wrong):
    assert made("exact", **settings).score(prompt, right + wrong).tolist() == [1] * len(right) + [0] * len(
        wrong
    )


@pytest.mark.parametrize("prompt", [row(), row(answer={"name": "a"}), row("..."), row(answer=[None])])
def test_exact_refuses_a_row_without_a_text(prompt):
    with pytest.raises(RewardError, match="'target'|'answer'"):
        made("exact", ignore_punctuation=True).check_row(prompt)


CHOICES = {
    "": [
        "B",
        "b",
        "(B)",
        "**B.** Vitamin C",
        "B) It is not a mammal",
        "B\n\nA cat is a mammal.",
        "The answer is (B).",
        "The answer is B. A is wrong.",
        "The correct answer is option B because A and C are birds.",
        "The answer is B, not C.",
        "The answer is B, which is not a bird.",
        "Answer: I think B",
        "Answer: (b)",
        "**Answer:** B. Vitamin C",
        "Answer: A\nWait. Final answer: B",
        r"A is tempting. $\boxed{\text{B}}$",
        "A is a bird. So I choose B.",
        "B is correct.",
    ],
    "wrong answer": ["A", "The answer is A because B is a bird.", r"\boxed{C}", "Answer: I"],
    "several answers": [
        "A or B",
        "The answer is (B) or (C).",
        "Answer: B, C",
        "Answer: B/C",
        "B) or C)",
        "B. or C.",
        r"\boxed{A} or \boxed{B}",
        "B. cat\nC. dog",
    ],
    "no answer found": [
        "The answer is not B.",
        "(B) is not right.",
        "The answer is a bird.",
        "Answer: A bird",
        "Bananas have vitamin B.",
        "Is option B right?",
        "Answer: Z",
        "***",
    ],
}


@pytest.mark.parametrize("reason", CHOICES)
def test_choice(reason):
    found = made("choice").explain(row("B"), CHOICES[reason])
    assert dict(zip(CHOICES[reason], found.reasons, strict=True)) == dict.fromkeys(CHOICES[reason], reason)
    assert set(found.rewards) == {float(not reason)}


def test_choice_never_guesses_where_numbers_start():
    with pytest.raises(RewardError, match="first_index"):
        made("choice").check_row(row(answer=1))
    assert made("choice", first_index=0).score(row(answer=1), ["A", "B"]).tolist() == [0, 1]
    assert made("choice", first_index=1).score(row(answerKey="1"), ["A", "B"]).tolist() == [1, 0]
    for prompt in (row(answer=0), row("Paris"), row("A or B"), row(answer=["A", "B"])):
        with pytest.raises(RewardError, match="not one of the letters"):
            made("choice", first_index=1).check_row(prompt)


@pytest.mark.parametrize("schema", [PERSON, json.dumps(PERSON)])
def test_json_schema(by_column, schema):
    reasons = {
        '{"age": 3, "name": "aa"}': "",
        '```json\n{"age": 3}\n```': "",
        '{"age": -1}': "schema violation",
        '{"age": true}': "schema violation",
        "[]": "schema violation",
        '{"age": NaN}': "invalid JSON",
        '{"age": -1, "age": 3}': "invalid JSON",
        'Here it is: {"age": 3}': "invalid JSON",
        '{"age": 3} {"age": 4}': "invalid JSON",
        "[" * 100_000: "nested too deeply",
    }
    found = by_column.explain(row(schema=schema), list(reasons))
    assert found.reasons == tuple(reasons.values())
    assert found.rewards.tolist() == [not reason for reason in reasons.values()]


def test_a_pattern_that_hangs_costs_only_its_response(by_column):
    responses = [json.dumps({"age": 1, "name": "a" * 60 + "b"}), '{"age": 1}']
    assert by_column.explain(row(schema=PERSON), responses).reasons == ("time limit", "")


@pytest.mark.parametrize(
    ("schema", "message"),
    [
        ("{", "not JSON"),
        ([1], "not a JSON object"),
        ({"type": "thing"}, r"at \$\.type"),
        ({"pattern": "("}, "regex"),
        ({"name": "Ada"}, "accepts anything"),
        ({"$ref": "#"}, "circular reference"),
        ({"properties": {"a": {"$ref": "#/$defs/gone"}}}, "not inside the schema"),
    ],
)
def test_an_unusable_schema_fails_its_row(by_column, schema, message):
    with pytest.raises(RewardError, match=message):
        by_column.check_row(row(json_schema=schema))


def test_a_reference_is_not_fetched(by_column, serve, tmp_path):  # noqa: F811
    server = serve(lambda *_: ok([]))
    (tmp_path / "schema.json").write_text('{"type": "number"}')
    for ref in (server.url, (tmp_path / "schema.json").as_uri()):
        with pytest.raises(RewardError, match="nothing is fetched"):
            by_column.check_row(row(schema={"items": {"$ref": ref}}))


def test_a_schema_in_the_settings(by_column):
    verifier = made("json_schema", schema=PERSON, code_fence=False)
    assert verifier.score(row(), ['{"age": 3}', '```json\n{"age": 3}\n```']).tolist() == [1, 0]
    verifier.close()
    assert (verifier.columns, by_column.columns) == ((), ("schema", "json_schema"))
    assert verifier.options.identity()["schema"] == PERSON
    with pytest.raises(ConfigError, match="'schema'"):
        made("json_schema", schema={"type": 3})
    with pytest.raises(ValidationError, match="not both"):
        made("json_schema", schema=PERSON, column="a")
