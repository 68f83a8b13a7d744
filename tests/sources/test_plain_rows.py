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
]


@pytest.mark.parametrize("detects", [True, False])
@pytest.mark.parametrize("field", ["Subject", "question", "prompt", "text", "answer", "system"])
def test_both_ways_give_the_same_rows(tmp_path, field, detects):
    rng, path = random.Random(0), tmp_path / "rows.jsonl"
    rows = [{name: rng.choice(CELLS) for name in (field, *rng.sample(NAMES, 2))} for _ in range(150)]
    path.write_text("".join(json.dumps(row) + "\n" for row in rows))
    for template in (f"{{{field}}}", f"Which of the teams is it for? {{{field}}} "):
        source = PromptSource(path=str(path), prompt_template=template, detect_columns=detects)
        assert PlainRows.fits(source) and PlainRows(source).prompt({field: "a" * 30, "id": 1}, False)
        assert list(RowReader(source, prompts_only=True)) == list(RowReader(source, lambda _: None, True))
