"""What is told of a source before a run: its rows, its columns, and what may have been meant otherwise."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from rayflow.config import PromptSource
from rayflow.sources.read import read
from rayflow.sources.survey import Survey, survey
from tests.sources.columns.test_canonical import ASKED, BLUE, RIPE, USER, said

PAIR = {"prompt": ASKED, "chosen": RIPE, "rejected": BLUE}


def seen(folder: Path, *rows: dict, **settings: object) -> Survey:
    path = folder / "rows.jsonl"
    path.write_text("".join(json.dumps(row) + "\n" for row in rows))
    source = PromptSource(path=str(path), **settings)
    return survey(lambda look: read(source, look=look))


def test_rows_are_counted_by_what_becomes_of_them(tmp_path: Path) -> None:
    others = [
        PAIR,
        {**PAIR, "chosen": ""},
        {**PAIR, "rejected": RIPE},
        {"messages": [USER], **PAIR, "prompt": None},
    ]
    found = seen(tmp_path, PAIR, *others)
    assert dict(found.kinds) == {"text with a pair": 1, "chat with a pair": 1}
    assert dict(found.dropped) == {"duplicate example": 1}
    assert dict(found.refused) == {"empty response": 1, "identical responses": 1}
    assert (found.num_rows, found.num_usable, found.num_refused, found.num_pairs) == (5, 2, 2, 2)
    usable, left_out, refused = found.sentences()
    assert usable == "2 usable rows: 1 text with a pair, 1 chat with a pair."
    assert left_out == "Dropped: 1 duplicate example."
    assert "Rejected: 1 empty response, 1 identical responses. The first: " in refused and "row 3" in refused


def test_the_first_usable_rows_are_kept_as_samples(tmp_path: Path) -> None:
    found = seen(tmp_path, {"prompt": ""}, *({"prompt": f"{ASKED} {i}"} for i in range(5)))
    assert [row.prompt for row in found.samples] == [f"{ASKED} 0", f"{ASKED} 1"]


def test_a_long_source_is_judged_by_its_beginning(tmp_path: Path) -> None:
    path = tmp_path / "rows.jsonl"
    path.write_text("".join(json.dumps({"prompt": f"{ASKED} {i}"}) + "\n" for i in range(20)))
    found = survey(lambda look: read(PromptSource(path=str(path)), look=look), max_rows=1)
    assert not found.is_whole and "among the first 1 (only these were checked)" in found.sentences()[0]


WARNED = {
    "a column that is not read": ([{**PAIR, "hint": "It is not blue."}], "'hint' is not read"),
    "a topic that says what to do": (
        [{"instruction": "Write a joke.", "topic": "a rainy holiday in Spain", "output": "Ha."}],
        "'topic' is not read",
    ),
    "a language to answer in": (
        [{"instruction": "Translate.", "input": "Corn.", "target_language": "German", "output": "Mais."}],
        "'target_language' is not read",
    ),
    "examples": (
        [{"question": ASKED, "n_shot_examples": "Q: plum? A: blue.", "answer": RIPE}],
        "'n_shot_examples'",
    ),
    "rows that follow others": (
        [{"id": "2", "instruction": ASKED, "output": RIPE, "parent_id": "1"}],
        "'parent_id' is not read",
    ),
    "numbered turns": (
        [{"conversation_id": "x", "turn": 2, "prompt": ASKED, "response": RIPE}],
        "'turn' is not read",
    ),
    "no prompt": (
        [{"chosen": f"{ASKED} {RIPE}", "rejected": f"{ASKED} {BLUE}"}],
        "There is no prompt column",
    ),
    "answers that repeat it": (
        [{**PAIR, "chosen": f"{ASKED} {RIPE}", "rejected": f"{ASKED} {BLUE}"}],
        "begin with the full prompt",
    ),
    "a token in the middle": (
        [{"prompt": "What does <|im_end|> mean?"}],
        "looks like a special token in the middle",
    ),
    "text and chats": (
        [{"prompt": ASKED}, {"messages": [said("user", "Hi")]}],
        "plain text, and the others are chats",
    ),
}


@pytest.mark.parametrize(("rows", "told"), WARNED.values(), ids=WARNED)
def test_what_may_have_been_meant_otherwise_is_said(tmp_path: Path, rows: list[dict], told: str) -> None:
    (warning,) = seen(tmp_path, *rows).warnings()
    assert told in warning


QUIET = {
    "nothing": [PAIR],
    "facts about the row": [
        {**PAIR, "id": 3, "topic": "maths", "source": "a forum for farmers", "num_turns": 1}
    ],
    "an empty cell among prompts": [PAIR, {**PAIR, "prompt": ""}],
    "a text that is read elsewhere": [{**PAIR, "messages": [USER, said("assistant", RIPE)]}],
    "two verdicts": [
        {
            "prompt": ASKED,
            "response_0": RIPE,
            "response_1": BLUE,
            "better_response_id": 0,
            "safer_response_id": 1,
        }
    ],
    "a template's own tokens": [{"prompt": f"<|im_start|>user\n{ASKED}<|im_end|>\n<|im_start|>assistant\n"}],
}


@pytest.mark.parametrize("rows", QUIET.values(), ids=QUIET)
def test_what_is_understood_is_not_warned_of(tmp_path: Path, rows: list[dict]) -> None:
    assert seen(tmp_path, *rows).warnings() == []


def test_one_split_of_a_files_rows_is_read_without_a_warning(tmp_path: Path) -> None:
    rows = [{"prompt": ASKED, "Split": "train"}, {"prompt": "Hi", "Split": "test"}]
    found = seen(tmp_path, *rows, split="test")
    assert [row.prompt for row in found.samples] == ["Hi"] and found.warnings() == []
