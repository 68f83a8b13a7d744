import json

import pytest
from pydantic import ValidationError

from rayflow.core.rows import Example, Prompt
from rayflow.sources.options import PromptSource
from rayflow.sources.read import read
from rayflow.sources.survey import survey


def source(tmp_path, template, *rows):
    path = tmp_path / "rows.jsonl"
    path.write_text("".join(json.dumps(row) + "\n" for row in rows))
    return PromptSource(path=str(path), prompt_template=template)


def test_any_columns_make_the_users_message_and_stay_for_the_reward(tmp_path):
    path = tmp_path / "tickets.csv"
    path.write_text(
        "User;System;Customer Note;No. (ref: 1);Category\nAda;SAP;Use {braces};7;Billing\nBo;;;;Other\n"
    )
    tickets = PromptSource(path=str(path), prompt_template="{{{System}}} {customer note} #{No. (ref: 1)}")
    row, empty = read(tickets, Prompt)
    assert row.messages == ({"role": "user", "content": "{SAP} Use {braces} #7"},)
    assert (row.columns["Category"], row.columns["User"], row.target) == ("Billing", "Ada", None)
    assert empty.reason == "empty prompt"
    assert survey(lambda look: read(tickets, Prompt, look)).unread == ["User"]


@pytest.mark.parametrize(
    "choices",
    [
        ["4", "7"],
        "['4', '7']",
        {"text": ["4", "7"], "label": ["1", "2"]},
        {"A": "4", "B": "7"},
        ["A. 4", "B. 7"],
    ],
)
def test_options_get_their_letters(tmp_path, choices):
    rows = ({"question": "Which is prime?", "choices": each, "answer": "B"} for each in (choices, ["6", "5"]))
    first, second = read(source(tmp_path, "{question}\n{choices}", *rows), Prompt)
    assert (first.question, first.target) == ("Which is prime?\nA. 4\nB. 7", "B")
    assert second.question == "Which is prime?\nA. 6\nB. 5"


def test_question_is_the_rows_own_prompt(tmp_path):
    turns = [{"role": "system", "content": "S"}, {"role": "user", "content": "Why?"}]
    rows = ({"messages": turns}, {"instruction": "Add.", "input": "1 and 2"}, {"prompt": "How?"})
    chat, alpaca, plain = read(source(tmp_path, "Be brief: {question}", *rows), Prompt)
    assert chat.text == "system: S\nuser: Be brief: Why?"
    assert (alpaca.question, plain.text) == ("Be brief: Add.\n1 and 2", "user: Be brief: How?")


def test_preferences_keep_their_responses(tmp_path):
    (row,) = read(
        source(tmp_path, "On {Topic}:", {"Topic": "tides", "chosen": "a", "rejected": "b"}), Example
    )
    assert (row.question, row.responses) == ("On tides:", ("a", "b"))


def test_a_missing_column_is_named_with_those_that_exist(tmp_path):
    (failure,) = read(source(tmp_path, "{Subjet}", {"Subject": "a"}), Prompt)
    assert "{Subjet}" in failure.detail and "'Subject'" in failure.detail


@pytest.mark.parametrize("template", ["No column", "{}", "{open"])
def test_a_template_needs_a_column(template):
    with pytest.raises(ValidationError, match="prompt_template"):
        PromptSource(path="p", prompt_template=template)
