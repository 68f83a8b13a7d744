"""A deleted row stays deleted when its prompt is put together in another way."""

import json

import pytest

from rayflow.config import PromptSource
from rayflow.core.rows import Prompt
from rayflow.sources.read import read
from rayflow.workflows.refresh.table.deleted import DeletedRows, keys_of, text_key

ROWS = [
    {"question": "Jane Roe wants a refund", "Product, model": "Printer", "when": 1},
    {"question": "It jams", "Product, model": "Printer", "when": 1},
]
TEMPLATES = [None, "Answer this: {question}", "Politely, about {Product, model}: {question}"]


def prompts(folder, rows, template=None):
    (folder / "rows.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    return list(read(PromptSource(path=str(folder / "rows.jsonl"), prompt_template=template), Prompt))


@pytest.mark.parametrize("before", TEMPLATES)
@pytest.mark.parametrize("after", TEMPLATES[1:])
def test_under_another_template(before, after, tmp_path):
    keys = keys_of(prompts(tmp_path, ROWS, before)[0], "jane roe")
    assert "jane" not in str(keys).lower() and all(len(key.split()) == 1 for key in keys)
    later = prompts(tmp_path, [row | {"when": 2} for row in ROWS], after)
    assert [row in DeletedRows(keys) for row in later] == [True, False]


def chat(system, user):
    return {"messages": [{"role": "system", "content": system}, {"role": "user", "content": user}]}


def test_under_another_system_message(tmp_path):
    rows = [chat("Be brief.", "I am Jane Roe"), chat("Be kind.", "I am Jane Roe"), chat("Be brief.", "Hello")]
    found = prompts(tmp_path, rows)
    assert [row in DeletedRows(keys_of(found[0], "Jane Roe")) for row in found] == [True, True, False]


def test_a_question_that_every_row_has_deletes_no_other_row(tmp_path):
    found = prompts(tmp_path, [chat("Customer: Jane Roe", "Summarize."), chat("Customer: Max", "Summarize.")])
    for keys in (keys_of(found[0], "Jane Roe"), [text_key(found[0])]):  # the second as before 0.7.0
        assert [row in DeletedRows(keys) for row in found] == [True, False]
