"""What raters and judges say of two answers: however it is said, it names the right one, or is refused by its cause."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
import yaml

from rayflow.config import PromptSource
from rayflow.core.rows import Example, Prompt
from rayflow.errors import ConfigError
from rayflow.sources.read import read
from tests.sources.columns.test_canonical import ASKED, BLUE, RIPE, made

NUMBERED = {"response_1": BLUE, "response_2": RIPE}
FROM_ZERO = {"response_0": BLUE, "response_1": RIPE}
LETTERED = {"response_a": BLUE, "response_b": RIPE}


def preferred(row: object) -> tuple[str, str]:
    """The better answer and the worse one of the row's only pair."""
    assert isinstance(row, Example), row
    ((better, worse),) = row.pairs
    return row.responses[better], row.responses[worse]


SAID = {
    "a letter": {**LETTERED, "winner": "B"},
    "by its side": {**LETTERED, "winner": "right"},
    "by its model": {
        **{"model_1": "claude-2", "model_2": "claude-1", "answer_1": BLUE, "answer_2": RIPE},
        "winner": "claude-1",
    },
    "by its model, in a column for that": {
        **LETTERED,
        "model_a": "gpt",
        "model_b": "llama",
        "preferred_model": "llama",
    },
    "by its number": {**NUMBERED, "preference": 2},
    "by its number as AlpacaEval gives it": {**NUMBERED, "preference": 1.97},
    "by its number in labels": {**FROM_ZERO, "labels": 1},
    "chosen_id": {**FROM_ZERO, "chosen_id": 1},
    "preferred_response_id": {**FROM_ZERO, "preferred_response_id": 1},
    "safer_response_id": {**FROM_ZERO, "safer_response_id": 1},
    "better answer": {"Answer A": BLUE, "Answer B": RIPE, "Better answer": "B"},
    "scores beside it": {**FROM_ZERO, "response_0_score": 1, "response_1_score": 5},
    "ranks": {**LETTERED, "rank_a": 2, "rank_b": 1},
    "scores with a decimal comma": {**LETTERED, "score_a": "9,5", "score_b": "10"},
    "a place in a list": {"responses": [BLUE, RIPE], "best_index": 1},
    "a text in a list": {"responses": [BLUE, RIPE], "chosen": RIPE},
    "objects": {"completions": [{"text": BLUE, "helpfulness": 1}, {"text": RIPE, "helpfulness": 5}]},
    "objects with labels": {"completions": [{"text": BLUE, "label": 0}, {"text": RIPE, "label": 1}]},
    "objects with flags": {"completions": [{"text": BLUE, "chosen": False}, {"text": RIPE, "chosen": True}]},
    "UltraFeedback's finer score": {
        "completions": [
            {"response": BLUE, "fine-grained_score": 1.0},
            {"response": RIPE, "fine-grained_score": 5.0},
        ]
    },
    "an object of lists": {"completions": {"response": [BLUE, RIPE], "overall_score": [1.0, 9.0]}},
    "turns with scores": {
        "completions": [
            {"score": 1.0, "completion": {"role": "model", "parts": [{"text": RIPE}]}},
            {"score": 0.0, "completion": {"role": "model", "parts": [{"text": BLUE}]}},
        ]
    },
    "a loser beside it": {**LETTERED, "winner": "b", "loser": "a"},
    "as numpy prints them": {"generations": f"['{BLUE}' '{RIPE}']", "ratings": "[1. 5.]"},
}


@pytest.mark.parametrize("row", SAID.values(), ids=SAID)
def test_the_better_answer_is_the_one_that_is_meant(tmp_path: Path, row: dict) -> None:
    (pair,) = made(tmp_path, {"prompt": ASKED, **row})
    assert preferred(pair) == (RIPE, BLUE)


@pytest.mark.parametrize("name", ["label", "winner", "choice", "preference"])
@pytest.mark.parametrize("answers", [NUMBERED, LETTERED], ids=["numbers", "letters"])
def test_a_column_that_says_0_somewhere_counts_from_0(tmp_path: Path, name: str, answers: dict) -> None:
    turned = dict(zip(answers, reversed(answers.values()), strict=True))
    rows = made(
        tmp_path, {"prompt": ASKED, **answers, name: 1}, {"prompt": "And tomatoes?", **turned, name: 0}
    )
    assert [preferred(row) for row in rows] == [(RIPE, BLUE)] * 2


def test_a_number_is_a_place_also_where_the_answers_are_numbers(tmp_path: Path) -> None:
    path = tmp_path / "sums.csv"
    path.write_text("prompt,response_1,response_2,preference\n1+1?,2,1,1\n1+0?,2,1,2\n")
    assert [preferred(row) for row in read(PromptSource(path=str(path)))] == [("2", "1"), ("1", "2")]


def test_a_column_that_calls_the_only_answer_bad_is_no_answer(tmp_path: Path) -> None:
    (row,) = made(tmp_path, {"prompt": ASKED, "response": RIPE, "bad": "no"})
    assert (row.target, row.responses) == (RIPE, ())


def test_answers_called_0_and_1_may_be_counted_from_1(tmp_path: Path) -> None:
    turned = {"response_0": RIPE, "response_1": BLUE}
    rows = made(
        tmp_path, {"prompt": ASKED, **FROM_ZERO, "winner": 2}, {"prompt": "And?", **turned, "winner": 1}
    )
    assert [preferred(row) for row in rows] == [(RIPE, BLUE)] * 2


UNCLEAR = {
    "a scale of seven": (
        [{**NUMBERED, "preference": 2}, {**NUMBERED, "preference": 6}],
        "neither their names nor their positions",
    ),
    "a class that is 1 in every row": (
        [{**NUMBERED, "label": 1}],
        "the first response or, counting from 0, the second",
    ),
    "another model's name": ([{**NUMBERED, "winner": "gpt-4"}], "the responses are named 1 and 2"),
    "the digit of a model's name": ([{**NUMBERED, "winner": "llama-2"}], "the responses are named 1 and 2"),
    "a sentence": ([{**LETTERED, "winner": "B is better"}], "write only the name of the better response"),
    "a judge's mark": ([{**LETTERED, "verdict": "[[A>B]]"}], "write only the name of the better response"),
    "scores in words": ([{**LETTERED, "score_a": "poor", "score_b": "good"}], "'score_a' is 'poor'"),
    "a comma that may part thousands": (
        [{**LETTERED, "score_a": "1,234", "score_b": "2"}],
        "use a decimal point",
    ),
    "places or an order": (
        [{"completions": [BLUE, RIPE, "Red."], "ranking": [1, 2, 0]}],
        "could be each response's rank or the response indices in order",
    ),
}


@pytest.mark.parametrize(("rows", "said"), UNCLEAR.values(), ids=UNCLEAR)
def test_what_names_no_answer_for_certain_is_refused(tmp_path: Path, rows: list[dict], said: str) -> None:
    found = made(tmp_path, *({"prompt": f"{ASKED} {i}", **row} for i, row in enumerate(rows)))
    assert all(said in row.detail for row in found), found


@pytest.mark.parametrize("missing", ["nan", "n/a", "#N/A", "", "NULL"])
def test_a_cell_without_a_score_stops_no_table(tmp_path: Path, missing: str) -> None:
    path = tmp_path / "rated.csv"
    rows = f"Q;{BLUE};{RIPE};9,5;10\nP;A.;B.;{missing};2\n"
    path.write_text(f"prompt;response_a;response_b;score_a;score_b\n{rows}")
    first, second = read(PromptSource(path=str(path)))
    assert preferred(first) == (RIPE, BLUE) and first.rewards.tolist() == [10.0, 9.5]
    assert second.reason == "no preference" and "1 of the 2 responses have no score" in second.detail


CHOICES = {
    "options": {"question": ASKED, "option_a": BLUE, "option_b": RIPE, "answer": "b"},
    "answers": {"question": ASKED, "answer_a": BLUE, "answer_b": RIPE, "answer": "B"},
}


@pytest.mark.parametrize("row", CHOICES.values(), ids=CHOICES)
def test_choices_of_a_question_are_no_rival_answers(tmp_path: Path, row: dict) -> None:
    (refused,) = made(tmp_path, row)
    assert refused.reason == "choices of a question" and "in the question text" in refused.detail


USER = {"role": "user", "content": ASKED}
NAMED_PAIRS = {
    "other names": ({"question": ASKED, "polite": RIPE, "rude": BLUE}, "polite", "rude"),
    "a list": ({"question": ASKED, "texts": [RIPE, BLUE]}, "texts.0", "texts.1"),
    "beside a gold answer": (
        {"question": ASKED, "answer": "Gold.", "a": RIPE, "rude": BLUE},
        "a",
        "rude",
    ),
    "conversations": (
        {
            "polite_chat": [USER, {"role": "assistant", "content": RIPE}],
            "rude_chat": [USER, {"role": "assistant", "content": BLUE}],
        },
        "polite_chat",
        "rude_chat",
    ),
}


@pytest.mark.parametrize(("row", "chosen", "rejected"), NAMED_PAIRS.values(), ids=NAMED_PAIRS)
def test_a_pair_under_other_names_is_read_only_when_named(
    tmp_path: Path, row: dict, chosen: str, rejected: str
) -> None:
    (unnamed,) = made(tmp_path, row)
    assert not (isinstance(unnamed, Example) and unnamed.pairs)
    (pair,) = made(tmp_path, row, columns={"chosen": chosen, "rejected": rejected})
    assert preferred(pair) == (RIPE, BLUE) and pair.messages == (USER,)


def test_named_columns_overrule_the_usual_names(tmp_path: Path) -> None:
    row = {"question": ASKED, "chosen": BLUE, "rejected": RIPE}
    (pair,) = made(tmp_path, row, columns={"chosen": "rejected", "rejected": "chosen"})
    assert preferred(pair) == (RIPE, BLUE) and not pair.columns


def test_a_named_pair_may_have_a_template(tmp_path: Path) -> None:
    row = {"topic": ASKED, "good": RIPE, "bad": BLUE}
    (pair,) = made(tmp_path, row, prompt_template="{topic}", columns={"chosen": "good", "rejected": "bad"})
    assert preferred(pair) == (RIPE, BLUE) and pair.messages == (USER,)


def test_an_error_proposes_a_columns_line_that_reads_the_file(tmp_path: Path) -> None:
    row = {"Note: 1": ASKED, "chosen": RIPE, "rejected": BLUE}
    for each in (row, {"Note: 1": ASKED}):
        (refused,) = made(tmp_path, each)
        line = re.search(r"columns: \{.*?\}", refused.detail)
        assert line is not None, refused.detail
        (named,) = made(tmp_path, each, **yaml.safe_load(line[0]))
        assert named.messages == (USER,)


PROPOSED_PAIRS = {
    "completion": {"question": ASKED, "completion": RIPE, "rejected": BLUE},
    "torchtune": {
        "chosen_conversations": [USER, {"role": "assistant", "content": RIPE}],
        "rejected_conversations": [USER, {"role": "assistant", "content": BLUE}],
    },
    "accepted": {"question": ASKED, "accepted": RIPE, "rejected": BLUE},
    "good and bad": {"question": ASKED, "good": RIPE, "bad": BLUE},
    "w and l": {"question": ASKED, "response_w": RIPE, "response_l": BLUE},
    "the last turn": {"messages": [USER, {"role": "assistant", "content": RIPE}], "bad_response": BLUE},
}


@pytest.mark.parametrize("row", PROPOSED_PAIRS.values(), ids=PROPOSED_PAIRS)
def test_an_undocumented_pair_stops_with_the_line_that_reads_it(tmp_path: Path, row: dict) -> None:
    with pytest.raises(ConfigError, match="seems to have preference pairs") as error:
        made(tmp_path, row)
    line = re.search(r"columns: \{.*?\}", str(error.value))
    assert line is not None
    (named,), (guessed,) = (
        made(tmp_path, row, **yaml.safe_load(line[0])),
        made(tmp_path, row, guess_pairs=True),
    )
    assert preferred(named) == (RIPE, BLUE) and named.messages == (USER,)
    assert named.prompt_id == guessed.prompt_id and preferred(guessed) == (RIPE, BLUE)


def test_an_undocumented_pair_stops_also_after_the_first_rows(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr("rayflow.sources.row_reader.FIRST_ROWS", 1)
    with pytest.raises(ConfigError, match='columns: {chosen: "good", rejected: "bad"}'):
        made(tmp_path, {"question": ASKED, "chosen": RIPE, "rejected": BLUE}, PROPOSED_PAIRS["good and bad"])


def test_columns_that_only_look_like_a_pair_reach_the_reward(tmp_path: Path) -> None:
    row = {"question": ASKED, "answer": RIPE, "positive": "ripe", "negative": "raw"}
    (prompt,) = made(tmp_path, row, record=Prompt)
    (example,) = made(tmp_path, row, detect_columns=False, target_column="answer")
    assert prompt.target == example.target == RIPE
    assert prompt.columns["positive"] == example.columns["positive"] == "ripe"


PAIRS = {
    "LLaMA-Factory's earlier form": {"instruction": ASKED, "input": "", "output": [RIPE, BLUE]},
    "objects": {
        "question": ASKED,
        "chosen": {"text": RIPE, "score": 4},
        "rejected": {"text": BLUE, "score": 1},
    },
}


@pytest.mark.parametrize("row", PAIRS.values(), ids=PAIRS)
def test_pairs_in_other_forms(tmp_path: Path, row: dict) -> None:
    (pair,) = made(tmp_path, row)
    assert preferred(pair) == (RIPE, BLUE) and pair.messages == (USER,)


@pytest.mark.parametrize(
    "row",
    [
        {"question": ASKED, "chosen": RIPE, "rejected": [BLUE, "Red."]},
        {"question": ASKED, "chosen": [RIPE], "rejected": [BLUE, "Red."]},
        {
            "messages": [{"role": "user", "content": ASKED}, {"role": "assistant", "content": RIPE}],
            "rejected_response": [BLUE, "Red."],
        },
    ],
)
def test_several_worse_answers_make_a_pair_each(tmp_path: Path, row: dict) -> None:
    (group,) = made(tmp_path, row)
    assert group.responses == (RIPE, BLUE, "Red.") and [pair.tolist() for pair in group.pairs] == [
        [0, 1],
        [0, 2],
    ]


def test_scores_under_argillas_names(tmp_path: Path) -> None:
    scores = {"chosen_avg_rating": 5.0, "rejected_avg_rating": 1.0}
    (pair,) = made(tmp_path, {"prompt": ASKED, "chosen": RIPE, "rejected": BLUE, **scores})
    assert pair.rewards.tolist() == [5.0, 1.0]


def test_rows_with_two_answers_and_with_more_stand_in_one_file(tmp_path: Path) -> None:
    rows = [{"prompt": ASKED, "chosen": RIPE, "rejected": worse} for worse in ([BLUE], [BLUE, "Red."])]
    assert [len(row.pairs) for row in made(tmp_path, *rows)] == [1, 2]
