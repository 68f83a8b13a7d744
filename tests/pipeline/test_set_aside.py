"""The prompts that a run holds out, and those that a search sets aside."""

import io

import pytest
from rich.console import Console

from rayflow.config import RunConfig
from rayflow.core.rows import Prompt
from rayflow.pipeline.execute import Pipeline
from rayflow.pipeline.runners.local import LocalRunner
from rayflow.pipeline.stages.base import read_rows
from rayflow.plans.run import build_run_plan
from rayflow.terminal.listener import printing_to
from tests.sources.test_holdout import COPIES, chat, questions, written

pytestmark = pytest.mark.long


def set_aside(tmp_path, model, rows, **settings):
    config = RunConfig.model_validate(
        {
            "name": "search",
            "runs_dir": str(tmp_path),
            "model": model,
            "prompts": {"train": {"path": written(tmp_path / "all.jsonl", rows), **settings}},
            "sample": {"engine": {"kind": "fake"}, "max_tokens": 8},
            "reward": {"kind": "rule", "function": "tests.pipeline.conftest:cheerful"},
            "train": {"learning_rate": [1e-5, 1e-4]},
            "compute": {"runner": "local", "shard_size": 256},
        }
    )
    plan, said = build_run_plan(config), io.StringIO()
    with printing_to(Console(file=said, width=200)):
        Pipeline(plan, LocalRunner(config.compute)).run(only=["prompts", "valid-prompts"])
    return read_rows([plan.artifacts["valid-prompts"]], 0, Prompt), said.getvalue()


def test_a_greeting_does_not_set_most_prompts_aside(tmp_path, tiny_model):
    rows = [chat(*["hi"] * (i % 4 > 0), f"ticket {i}") for i in range(60)]
    assert len(set_aside(tmp_path, tiny_model, rows)[0]) == 12


def test_copies_are_set_aside_together(tmp_path, tiny_model):
    rows, _ = set_aside(tmp_path, tiny_model, COPIES)
    assert (len(rows), len(questions(rows))) == (24, 12)


@pytest.mark.parametrize("largest", range(3))
def test_the_largest_customer_stays_in_training(largest, tmp_path, tiny_model):
    rows = [{"question": f"q {i}", "who": i % 3 if i < 15 else largest} for i in range(60)]
    rows, _ = set_aside(tmp_path, tiny_model, rows, split_by="who")
    assert len(rows) == 10 and largest not in {row.columns["who"] for row in rows}


def test_held_out_rows_are_not_listed_as_failed(tmp_path, tiny_model):
    _, said = set_aside(tmp_path, tiny_model, [*COPIES, {"question": None}], hash_range=[0, 0.5])
    assert " 1 failed or dropped" in said
