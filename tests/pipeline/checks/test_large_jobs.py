"""Shards grow with a job, and the checks parse its table once."""

import json

import pytest

import rayflow
from rayflow.config import PromptSource, RunConfig
from rayflow.pipeline.checks import row_counts, shard_size
from rayflow.plans.run import build_run_plan
from rayflow.sources.files import locate
from rayflow.storage.artifact import Artifact

REWARD = {"kind": "function", "function": "rayflow.rewards.length:num_words", "in_process": True}


def settings(tmp_path, num_rows, **compute):
    path = tmp_path / "prompts.jsonl"
    rows = ({"question": f"What is the number after {i}?", "answer": str(i + 1)} for i in range(num_rows))
    path.write_text("".join(json.dumps(row) + "\n" for row in rows))
    return {
        "name": "large",
        "runs_dir": str(tmp_path),
        "model": "fake",
        "prompts": {"train": {"path": str(path)}},
        "sample": {"engine": "fake", "num_candidates": 2, "max_tokens": 8},
        "select": {"num_accepted": 2},
        "reward": REWARD,
        "compute": {"runner": "local"} | compute,
    }


def gpus(number):
    return {"runner": "ray", "sample": {"num_gpus": 1, "num_workers": number}, "reference": {"num_gpus": 1}}


@pytest.mark.parametrize(
    ("rows", "candidates", "tokens", "compute", "expected"),
    [
        (280, 8, 32, {}, 8),
        (3200, 8, 32, {}, 100),
        (3200, 8, 32, {"shard_size": 4}, 4),
        (280, 8, 32, {"min_shard_size": 16}, 16),
        (3200, 64, 256, {}, 8),  # a CPU needs long for each prompt
        (10**6, 64, 256, {}, 976),
        (10**6, 8, 128, gpus(1), 2046),
        (10**6, 64, 4096, gpus(8), 8),  # a kill must lose minutes, whatever the number of files
        (10**5, 8, 128, gpus(100), 31),  # every engine gets 32 shards
    ],
)
def test_the_size_of_shards(tmp_path, tiny_model, monkeypatch, rows, candidates, tokens, compute, expected):
    given = settings(tmp_path, 3, **compute) | {"model": str(tiny_model)}
    given["sample"] |= {"num_candidates": candidates, "max_tokens": tokens}
    plan = build_run_plan(RunConfig.model_validate(given))
    monkeypatch.setattr(row_counts, "_source_rows", lambda *_: rows)
    size, is_stored = shard_size.shard_size_of(plan, plan.stages["sample"])
    assert size == pytest.approx(expected, rel=0.01) and not is_stored


@pytest.mark.long
def test_a_job_stores_grown_shards_and_keeps_them(tmp_path):
    given = settings(tmp_path, 640)
    run = rayflow.run(given, until="sample", quiet=True)
    (prompts,) = map(Artifact, run.folder.glob("*-prompts"))
    assert (prompts.shard_size, prompts.num_shards) == (20, 32)
    prompts.forget([31])
    rayflow.run(given, {"compute.min_shard_size": 64}, until="sample", quiet=True)
    assert (prompts.shard_size, prompts.num_shards) == (20, 32)
    assert len(set(run.candidates(["prompt_id"])["prompt_id"].to_pylist())) == 640


@pytest.mark.long
@pytest.mark.parametrize("rounds", [{}, {"num": 2, "prompts_per_round": 8}])
def test_a_dry_run_parses_its_table_once(tmp_path, tiny_model, monkeypatch, rounds):
    given = settings(tmp_path, 300) | {
        "model": str(tiny_model),
        "rounds": rounds,
        "reward": {"kind": "exact"},
    }
    given["prompts"]["evaluation_fraction"] = 0.1
    parsed, values_of = [], locate.values_of
    monkeypatch.setattr(
        locate, "values_of", lambda path, *rest: parsed.append(path) or values_of(path, *rest)
    )
    rayflow.run(given, dry_run=True, quiet=True)
    assert parsed.count(tmp_path / "prompts.jsonl") == 1


def test_line_breaks_in_the_cells_of_a_table_are_no_rows(tmp_path):
    (tmp_path / "rows.csv").write_text("prompt,id\n" + '"Say ""hi""\nto me",1\nHello,2\n' * 100_000)
    assert row_counts.num_rows(PromptSource(path=str(tmp_path / "rows.csv"))) == 200_000
