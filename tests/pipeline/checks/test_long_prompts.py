"""Held-out prompts that leave no room for a response are found before the training."""

import json

import pytest

import rayflow
from rayflow.config import RunConfig
from rayflow.errors import DataError
from rayflow.pipeline.checks.data import look_at
from rayflow.plans.run import build_run_plan


def settings(folder, model, num_long):
    for name, size in (("train", 0), ("test", num_long)):
        rows = (
            {"question": f"{name} {i} " + "7" * 150 * (i >= 200 - size), "target": "a"} for i in range(200)
        )
        (folder / f"{name}.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    return {
        "name": "a",
        "runs_dir": str(folder),
        "model": model,
        "source": "targets",
        "reward": {"kind": "exact"},
        "prompts": {
            "train": {"path": f"{folder}/train.jsonl"},
            "evaluation": {"path": f"{folder}/test.jsonl"},
        },
        "sample": {"engine": {"kind": "transformers", "max_model_len": 256}, "max_tokens": 128},
        "train": {"loss": "sft"},
        "compute": {"runner": "local"},
    }


def warnings_of(given):
    looked = look_at(build_run_plan(RunConfig.model_validate(given)))
    return [told for each in looked for told in each.warnings() if "context" in told]


def test_the_last_row_alone_is_a_warning(tiny_model, tmp_path):
    (told,) = warnings_of(settings(tmp_path, tiny_model, 1))
    assert "test.jsonl: 1 of 200 prompts cannot be answered" in told


def test_many_stop_the_run_before_it_trains_and_the_advice_works(tiny_model, tmp_path):
    given = settings(tmp_path, tiny_model, 100)
    with pytest.raises(DataError, match="100 of 200 prompts .* Lower sample.max_tokens"):
        rayflow.run(given, quiet=True)
    assert not list(tmp_path.glob("a/*-train"))
    given["sample"]["max_tokens"] = 32
    assert not warnings_of(given)
