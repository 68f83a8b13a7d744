"""The short way gives what the general reader gives."""

import json
import random

import pytest

from rayflow.sources.options import PromptSource
from rayflow.sources.plain_rows import PlainRows
from rayflow.sources.row_reader import RowReader

CELLS = [
    "a",
    " b \n",
    "",
    " ",
    None,
    3,
    2.0,
    True,
    ["x"],
    "[1]",
    "null",
    {"messages": [{"role": "user", "content": "Hi"}], "ground_truth": "4"},
    "n/a",
    "\ud800",
    "\n\nHuman: Hi\n\nAssistant: Yes",
    "<|im_start|>user\nHi<|im_end|>\n<|im_start|>assistant\n",
]
NAMES = [
    "id",
    "Customer",
    "text",
    "system",
    "image",
    "Tools",
    "answer",
    "input",
    "label",
    "tests",
    "choices",
    "body",
    "split",
    "row",
    "reward_model",
]


@pytest.mark.parametrize(("detects", "chat"), [(True, None), (False, None), (True, False), (False, True)])
@pytest.mark.parametrize("field", ["Subject", "question", "prompt", "text", "answer", "system"])
def test_both_ways_give_the_same_rows(tmp_path, field, detects, chat):
    rng, path = random.Random(0), tmp_path / "rows.jsonl"
    rows = [{name: rng.choice(CELLS) for name in (field, *rng.sample(NAMES, 2))} for _ in range(150)]
    path.write_text("".join(json.dumps(row) + "\n" for row in rows))
    for template in (f"{{{field}}}", f"Which of the teams is it for? {{{field}}} "):
        source = PromptSource(path=str(path), prompt_template=template, detect_columns=detects, chat=chat)
        assert PlainRows.fits(source) and PlainRows(source).prompt({field: "a" * 30, "id": 1}, False)
        assert list(RowReader(source, prompts_only=True)) == list(RowReader(source, lambda _: None, True))
        ids = [
            [row.prompt_id for _, row in RowReader(source, prompts_only=True, ids_only=only)]
            for only in (True, False)
        ]
        assert ids[0] == ids[1]
