"""The short way gives what the general reader gives."""

import json
import random

import pytest

from rayflow.core.rows import Example, Prompt
from rayflow.errors import RayflowError
from rayflow.sources import plain_rows
from rayflow.sources.holdout import SplitKeys, outside_range, position_of
from rayflow.sources.options import PromptSource
from rayflow.sources.plain_rows import PlainRows
from rayflow.sources.read import read, read_row
from rayflow.sources.row_reader import RowReader
from rayflow.sources.survey import survey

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
    "Yes.\n",
    " A question that begins with a space, and is long",
    "Human: Are you there, or is it someone else?\n\nAssistant:",
    "<s>[INST] A question in a template of Llama [/INST]",
    "A question\n<extra_id_1>Assistant\nAn answer\n<extra_id_1>User\nMore",
    "An answer that has ChatML's end<|im_end|>",
    "array(['A list as numpy', 'prints it'], dtype=object)",
    "Eine Frage, die über ASCII hinausgeht",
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
    "category",
    "prompt_id",
    "pairs",
    "entry_point",
    "response_a",
    "response_b",
]


QUESTIONS = ["Subject", "question", "prompt", "text", "answer", "system"]
TARGETS = ["answer", "target", "completion", "team", "label"]


def outcome(source, prompts_only):
    """The records with their `checks`, and the survey."""

    def rows(look):
        reader = RowReader(source, look, prompts_only)
        for _, row in reader:
            found.append(repr(row) + reader.checks)
            yield row

    found = []
    try:
        seen = survey(rows)
    except RayflowError as error:
        return found, str(error)
    return found, (list(seen.columns.items()), seen.sentences(), seen.warnings())


def table_and_settings(rng):
    question, target = rng.choice(QUESTIONS), rng.choice(TARGETS)
    names = [question, *[target][: rng.randrange(4)], *rng.sample(NAMES, rng.randrange(3))]

    def cell(name):
        usual = f"An ordinary text, number {rng.random()}" if name in (question, target) else None
        return rng.choice(CELLS) if rng.random() < 0.3 else usual

    settings = {"chat": rng.choice([None, True, False]), "detect_columns": rng.random() < 0.7}
    if rng.random() < 0.5:
        settings["prompt_template"] = rng.choice(
            [f"{{{question}}}", f"Which team is it for? {{{question}}} "]
        )
    elif rng.random() < 0.3:
        settings["columns"] = {"prompt": question}
    if target in names and rng.random() < 0.5:
        settings |= {"target_column": target, "require_target": rng.random() < 0.5}
    return [{name: cell(name) for name in names} for _ in range(30)], settings


@pytest.mark.long
def test_both_ways_give_the_same_rows_and_the_same_survey(tmp_path, monkeypatch):
    rng, path, record, fast = random.Random(0), tmp_path / "rows.jsonl", PlainRows.record, []

    def counted(*arguments):
        fast.append(record(*arguments))
        return fast[-1]

    monkeypatch.setattr(PlainRows, "record", counted)
    for _ in range(100):
        rows, settings = table_and_settings(rng)
        path.write_text("".join(json.dumps(row) + "\n" for row in rows))
        source, prompts_only = PromptSource(path=str(path), **settings), rng.random() < 0.5
        with monkeypatch.context() as general:
            general.setattr(PlainRows, "fits", lambda _: False)
            expected = outcome(source, prompts_only)
        assert outcome(source, prompts_only) == expected, (settings, list(rows[0]))
    assert sum(each is not None for each in fast) > 300


def test_a_reader_of_ids_gets_the_same_ids(tmp_path):
    path = tmp_path / "rows.csv"
    path.write_text("text,id\n" + "".join(f"An ordinary text of a row,{i}\n" for i in range(3)))
    source = PromptSource(path=str(path), prompt_template="Row {id}: {text}")
    full, bare = ([row for _, row in RowReader(source, prompts_only=True, ids_only=only)] for only in (0, 1))
    assert [row.prompt_id for row in bare] == [row.prompt_id for row in full]
    assert full[-1].metadata and not bare[-1].metadata


def mixed_rows():
    """Ordinary rows with repeated questions, and among them every unusual cell."""
    rows = [
        {"question": f"What  comes after {i % 70}, and Why?", "answer": str(i), "note": "x"}
        for i in range(90)
    ]
    rows += [
        rows[i] | {name: cell} for i, cell in enumerate(CELLS) for name in ("question", "answer", "note")
    ]
    return rows + [rows[i] | {"__unit__": "one"} for i in range(20)]


@pytest.mark.parametrize("record", [Prompt, Example])
@pytest.mark.parametrize(
    "settings",
    [{}, {"chat": True, "split_rule": "exact"}, {"prompt_template": "Say: {question}", "chat": True}],
)
def test_a_search_for_held_out_rows_gives_what_a_full_reading_gives(tmp_path, monkeypatch, record, settings):
    path = tmp_path / "rows.jsonl"
    path.write_text("".join(json.dumps(row) + "\n" for row in mixed_rows()))
    source, skipped = PromptSource(path=str(path), hash_range=(0.85, 1), **settings), []
    monkeypatch.setattr(plain_rows, "outside_range", lambda name: skipped.append(name) or outside_range(name))
    found = list(read(source, record))
    assert len(skipped) > 60 and any(isinstance(row, Prompt) for row in found)
    monkeypatch.setattr(PlainRows, "fits", staticmethod(lambda source: False))
    monkeypatch.setattr(SplitKeys, "position", lambda keys, row: position_of(keys.key(row)))
    assert repr(found) == repr(list(read(source, record)))


def test_a_single_row_does_not_depend_on_the_rows_before_it(monkeypatch):
    def outcome(row):
        try:
            return read_row(row)
        except RayflowError as error:
            return str(error)

    found = list(map(outcome, mixed_rows()))
    monkeypatch.setattr(PlainRows, "record", lambda *_: None)
    assert found == list(map(outcome, mixed_rows()))
