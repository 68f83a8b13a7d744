"""A function for TRL or verl gets the columns as those libraries pass them, whatever they are called."""

import inspect
import json

import pytest

from rayflow.config import PromptSource
from rayflow.core.rows import Prompt
from rayflow.rewards.functions.parameters import Parameter, Signature
from rayflow.sources.read import read


def arguments(function, row, folder):
    (folder / "rows.jsonl").write_text(json.dumps({"prompt": "3+4"} | row) + "\n")
    (prompt,) = read(PromptSource(path=str(folder / "rows.jsonl")), Prompt)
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
