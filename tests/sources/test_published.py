"""IFEval, HumanEval, MBPP, MT-Bench and verl's rows, in the forms of their repositories, of the Hub and of CSV."""

from __future__ import annotations

import json
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from rayflow.config import PromptSource
from rayflow.core.rows import TYPED_COLUMN, Failure, Prompt
from rayflow.errors import DataError
from rayflow.sources.read import read, read_row
from tests.public_data import public_file
from tests.sources.test_metadata import written

IFEVAL = {
    "key": 1,
    "prompt": "Describe a pond, without commas.",
    "instruction_id_list": ["punctuation:no_comma", "length_constraints:number_words"],
    "kwargs": [{}, {"relation": "at least", "num_words": 5}],
}
HUMANEVAL = {
    "task_id": "Own/0",
    "prompt": 'def double(x):\n    """Twice x."""\n',
    "entry_point": "double",
    "canonical_solution": "    return 2 * x\n",
    "test": "def check(candidate):\n    assert candidate(21) == 42\n",
}
TASK = "Write a python function to find the half of a given even number."
MBPP = {
    "text": TASK,
    "code": "def half(x):\r\n\treturn x // 2",
    "task_id": 1,
    "test_list": ["assert half(4) == 2"],
}
SANITIZED = {"prompt": TASK, "test_imports": []} | {key: MBPP[key] for key in MBPP if key != "text"}
MT_BENCH = {"question_id": 1, "category": "writing", "turns": ["Describe a harbour.", "Now in five words."]}
VERL = {
    "data_source": "own/sums",
    "prompt": [{"role": "user", "content": "2 + 2?"}],
    "reward_model": {"style": "rule", "ground_truth": "4"},
    "extra_info": {"index": 0, "split": "train"},
}


def test_ifeval_is_a_chat_unless_text_is_asked_for(tmp_path: Path) -> None:
    made = read_row(IFEVAL)
    assert made.messages == ({"role": "user", "content": IFEVAL["prompt"]},)
    assert made.columns == {key: IFEVAL[key] for key in IFEVAL if key != "prompt"}
    (plain,) = read(PromptSource(path=written(tmp_path / "rows.jsonl", IFEVAL), chat=False), Prompt)
    assert plain.prompt == IFEVAL["prompt"]


def test_humaneval_gets_an_instruction_and_keeps_its_tests_hidden() -> None:
    made = read_row(HUMANEVAL)
    assert (
        made.prompt is None and made.question.startswith("Complete") and HUMANEVAL["prompt"] in made.question
    )
    assert "42" not in made.text and "2 * x" not in made.text
    assert made.target == f"```python\n{HUMANEVAL['prompt']}    return 2 * x\n```"
    assert made.columns == HUMANEVAL


@pytest.mark.parametrize("row", [MBPP, SANITIZED])
def test_mbpp_shows_the_tests_that_name_its_function(row: dict) -> None:
    made = read_row(row)
    assert made.prompt is None and made.question.startswith(TASK) and "assert half(4) == 2" in made.question
    assert made.target == "```python\ndef half(x):\n\treturn x // 2\n```"
    assert made.columns == row


@pytest.mark.parametrize(
    "row",
    [
        {"prompt": "Write half.", "test_list": ["assert half(4) == 2"]},
        HUMANEVAL | {"prompt": "Write this for me:\ndef double(x):"},
    ],
)
def test_other_prompts_with_tests_stay_as_they_are(row: dict) -> None:
    assert read_row(row).prompt == row["prompt"]


@pytest.mark.parametrize(
    ("row", "target"),
    [
        (MT_BENCH, None),
        (MT_BENCH | {"reference": ["Ships.", "Five."]}, "Ships."),
        (MT_BENCH | {"reference": ["", "Five."]}, None),
        ({"prompt_id": 7, "category": "math", "prompt": MT_BENCH["turns"], "reference": ["A", "B"]}, "A"),
    ],
)
def test_the_second_question_of_mt_bench_is_never_a_target(row: dict, target: str | None) -> None:
    made = read_row(row)
    assert (made.text, made.target) == ("user: Describe a harbour.", target)
    assert made.columns == row


def test_verl_rows_keep_their_objects() -> None:
    made = read_row(VERL)
    assert (made.question, made.target) == ("2 + 2?", "4")
    assert made.columns == {key: VERL[key] for key in VERL if key != "prompt"}


@pytest.mark.parametrize("target", [["a", "b"], {"role": "admin"}, [{"input": "1", "output": "2"}], 7, 0.5])
def test_a_target_may_be_a_list_an_object_or_a_number(target: object) -> None:
    made = read_row({"prompt": "Which?", "target": target})
    assert json.loads(made.target) == made.columns["target"] == target


@pytest.mark.parametrize("row", [IFEVAL, HUMANEVAL, MBPP, SANITIZED, MT_BENCH, VERL])
def test_parquet_and_csv_give_the_same_prompt_and_structure(tmp_path: Path, row: dict) -> None:
    pq.write_table(pa.Table.from_pylist([row]), tmp_path / "rows.parquet")
    wanted = read_row(row)
    for path in (str(tmp_path / "rows.parquet"), written(tmp_path / "rows.csv", row)):
        (made,) = read(PromptSource(path=path), Prompt)
        assert (made.prompt_id, made.target) == (wanted.prompt_id, wanted.target)
        assert made.columns.keys() - {TYPED_COLUMN} == wanted.columns.keys()
        assert made.columns.get(TYPED_COLUMN, {}).items() <= wanted.columns.items()
        for name, value in wanted.columns.items():
            assert not isinstance(value, list | dict) or len(made.columns[name]) == len(value)


def left_out(folder: Path, benchmark: dict, *rows: dict) -> list[bool]:
    parts = [{"path": written(folder / f"{i}.jsonl", row)} for i, row in enumerate(rows)]
    source = PromptSource(mix=parts, without=[written(folder / "benchmark.jsonl", benchmark)])
    return [isinstance(row, Failure) for row in read(source, Prompt)]


def test_decontamination_goes_by_the_published_question_and_not_by_the_instruction(tmp_path: Path) -> None:
    other = HUMANEVAL | {"prompt": 'def triple(x):\n    """Thrice x."""\n', "entry_point": "triple"}
    bare = {"question": HUMANEVAL["prompt"]}
    assert left_out(tmp_path, HUMANEVAL, HUMANEVAL, bare, other) == [True, True, False]
    alike = MBPP | {"text": "Write a python function to find the half perimeter of a triangle."}
    assert left_out(tmp_path, MBPP, SANITIZED, {"question": f"Please: {TASK}"}, alike) == [True, True, False]
    assert left_out(tmp_path, MT_BENCH, {"question": "Now in five words."}, IFEVAL) == [True, False]


def test_a_benchmark_without_a_usable_row_is_an_error(tmp_path: Path) -> None:
    with pytest.raises(DataError, match="benchmark.jsonl, which is named in 'without', has no usable row"):
        left_out(tmp_path, {"riddle": "Who?"}, IFEVAL)


@pytest.mark.parametrize(
    ("name", "size"),
    [("gsm8k-test", 1319), ("math500", 500), ("ifeval", 541), ("humaneval", 164), ("mbpp", 974)]
    + [("mt-bench-questions", 80)],
)
def test_every_published_row_is_one_question_of_a_user(name: str, size: int) -> None:
    path = public_file(name)
    rows = list(read(PromptSource(path=str(path)), Prompt))
    assert [[turn["role"] for turn in row.messages] for row in rows] == [["user"]] * size


GYM_TURNS = [{"role": "system", "content": "Box the answer."}, {"role": "user", "content": "Solve: 2 + 2"}]


@pytest.mark.parametrize(
    "request_",
    [
        {"input": GYM_TURNS, "tools": [], "temperature": 1},
        {"input": "Solve: 2 + 2", "instructions": "Box the answer."},
        {
            "input": [
                {"role": "developer", "content": "Box the answer.", "type": "message"},
                {"role": "user", "content": [{"type": "input_text", "text": "Solve: 2 + 2"}]},
            ]
        },
    ],
)
def test_nemo_gyms_request_is_the_prompt_and_all_columns_reach_the_verifier(request_: dict) -> None:
    beside = {"question": "2 + 2", "expected_answer": "4", "options": [{"A": "4"}, {"B": "5"}]}
    row = {"responses_create_params": request_, **beside}
    prompt = read_row(row)
    assert (list(prompt.messages), prompt.target, prompt.columns) == (GYM_TURNS, "4", row)
    assert list(read_row({"responses_create_params": json.dumps(request_)}).messages) == GYM_TURNS


def test_a_nemo_gym_row_keeps_its_tools() -> None:
    prompt = read_row({"responses_create_params": {"input": GYM_TURNS, "tools": [{"name": "python"}]}})
    assert prompt.columns["__tool_use__"]["tools"] == [{"type": "function", "function": {"name": "python"}}]
