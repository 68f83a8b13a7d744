"""A function for TRL or verl gets the columns as those libraries pass them, whatever they are called."""

import inspect
import json

import pytest

from rayflow.config import PromptSource
from rayflow.core.rows import Prompt
from rayflow.rewards.functions.parameters import Parameter, Signature
from rayflow.rewards.verifiers.exact import ExactVerifier
from rayflow.sources.files import csv_reader
from rayflow.sources.read import read
from rayflow.workflows.refresh.table.recipe import columns_digest


def arguments(function, row, folder):
    (folder / "rows.jsonl").write_text(json.dumps({"prompt": "3+4"} | row) + "\n")
    (prompt,) = read(PromptSource(path=str(folder / "rows.jsonl")), Prompt)
    return arguments_for(function, prompt)


def csv_rows(folder, name, cells, **settings):
    lines = [f"question;{name}", *(f"Question {i}?;{cell}" for i, cell in enumerate(cells))]
    (folder / "rows.csv").write_text("\n".join(lines))
    return list(read(PromptSource(path=str(folder / "rows.csv"), **settings), Prompt))


def arguments_for(function, prompt):
    parameters = [
        Parameter(each.name, each.kind.name, each.default is not each.empty)
        for each in inspect.signature(function).parameters.values()
    ]
    return Signature("f", parameters, {}).bind(prompt).request("id", ["7"])["values"]


@pytest.mark.parametrize("target", [7, ["a", "b"], {"sum": 7}, "7"])
def test_target_keeps_its_type(target, tmp_path):
    for function in (lambda completions, target: 0, lambda completions, **kwargs: 0):
        assert arguments(function, {"target": target}, tmp_path)["target"] == [target]


def test_our_own_signature_still_gets_text(tmp_path):
    assert arguments(lambda response, target: 0, {"target": 7}, tmp_path)["target"] == "7"


def test_a_column_named_response_is_not_the_completion(tmp_path):
    found = arguments(lambda completions, response: 0, {"response": "gold"}, tmp_path)
    assert found == {"completions": ["7"], "response": ["gold"]}


@pytest.mark.parametrize(
    ("cells", "values"),
    [
        (["False", "TRUE", "false", ""], [False, True, False, None]),
        (["7", "0", "-3", "NA"], [7, 0, -3, None]),
        (["1.50", "2", "1e-3"], [1.5, 2.0, 0.001]),
        (["7", "007"], ["7", "007"]),
        (["7", "3,5"], ["7", "3,5"]),
        (["7", "seven", "NA"], ["7", "seven", "NA"]),
        (["1" * 20], ["1" * 20]),
    ],
)
def test_a_csv_column_has_the_type_of_all_its_cells(cells, values, tmp_path):
    rows = csv_rows(tmp_path, "total", cells)
    trls = [arguments_for(lambda completions, **kwargs: 0, row) for row in rows]
    ours = [arguments_for(lambda response, total: 0, row)["total"] for row in rows]
    assert repr([each["total"][0] for each in trls]) == repr(ours) == repr(values)
    assert trls[0].keys() == {"completions", "prompts", "total"}


@pytest.mark.parametrize(
    "settings", [{"prompt_template": "Please answer this: {question}"}, {"split_by": "question"}]
)
def test_other_settings_of_a_source_keep_the_types(settings, tmp_path):
    (row,) = csv_rows(tmp_path, "harmful", ["False"], **settings)
    assert arguments_for(lambda completions, harmful: 0, row)["harmful"] == [False]


def test_a_late_cell_of_another_type_stays_text(tmp_path, monkeypatch):
    monkeypatch.setattr(csv_reader, "_TYPED_LINES", 1)
    rows = csv_rows(tmp_path, "total", ["7"] * 110 + ["many"])
    assert [arguments_for(lambda response, total: 0, row)["total"] for row in rows[-2:]] == [7, "many"]


def test_a_csvs_gold_answer_is_typed_only_for_trl(tmp_path):
    (row,) = csv_rows(tmp_path, "ground_truth", ["7"])
    functions = (
        lambda completions, ground_truth: 0,
        lambda solution_str, ground_truth: 0,
        lambda response, ground_truth: 0,
    )
    assert [arguments_for(each, row)["ground_truth"] for each in functions] == [[7], "7", "7"]


@pytest.mark.parametrize(("written", "retyped"), [("3.10", "3.1"), ("TRUE", "True")])
def test_a_verifier_compares_with_the_cell_as_it_is_written(written, retyped, tmp_path):
    (row,) = csv_rows(tmp_path, "wanted", [written])
    verifier = ExactVerifier(ExactVerifier.Config(column="wanted"))
    assert verifier.score(row, [written, retyped]).tolist() == [1, 0]


def test_a_tables_row_does_not_change_with_the_other_cells_of_its_column(tmp_path):
    typed, text = (csv_rows(tmp_path, "total", cells)[0] for cells in (["7"], ["7", "many"]))
    assert columns_digest(typed.metadata, None) == columns_digest(text.metadata, None)
