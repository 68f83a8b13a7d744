"""Everything that a released version stored is opened, gone on with and added to by today's commands."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any

import pytest

import rayflow
from rayflow.workflows.refresh.folder import RefreshFolder
from rayflow.workflows.refresh.table.delta import PreferenceTable
from tests.stored.conftest import User
from tests.trained import stage_model

JOBS = ("finished", "finished-evaluation", "killed-sampling", "killed-training", "killed-on-ray", "reward")
ROUNDS = ("rounds/round-1", "rounds/round-2")
DATA = ("prompts", "sample", "score", "select", "pair", "reference")
ADVICE = re.compile(r" (Add evaluation prompts to confirm it, .*? it|A gain of this size .*? to confirm)\.")
"""What follows a gain that may be chance, in stored verdicts and today."""
BOUND = re.compile(r"\.(gains|second_opinions)\b.*\.(low|high)")
"""A report computes these intervals anew. Before 0.6.0 they were too narrow on few prompts."""


def holds(old: Any, new: Any, path: str = "") -> None:
    """All that was said is said still; more may be."""
    if isinstance(old, dict):
        assert old.keys() <= new.keys(), path
        reworded = {"notes", "cause", "rayflow_version"}  # notes and advice are for a person
        if path.endswith(".choice") and "truncation" in new["faults"].get("max_fault_rise", ()):
            # Before 0.8.0, truncation broke no limit. Some of the tiny models never stop.
            assert new["verdict"] == "worse" and "are truncated" in new["broken"]["max_fault_rise"]
            reworded.add("verdict")
        for key, value in old.items():
            if key not in reworded:
                holds(value, new[key], f"{path}.{key}")
    elif isinstance(old, list):  # a cost among its entries is summed in the order in which answers arrive
        for place, (before, after) in enumerate(zip(old, new, strict=True)):
            holds(before, after, f"{path}[{place}]")
    elif isinstance(old, str):
        assert ADVICE.sub("", new) == ADVICE.sub("", old), path
    elif BOUND.fullmatch(path) and old is not None:
        assert new <= old + 1e-9 if path.endswith("low") else new >= old - 1e-9, path
    else:
        assert new == (pytest.approx(old) if isinstance(old, float) else old), path


def history(folder: Path) -> list[dict[str, float]]:
    """A training's metrics that do not depend on the machine's pace."""
    (path,) = folder.glob("[0-9][0-9]-train/metrics.jsonl")
    lines = [json.loads(line) for line in path.read_text().splitlines()]
    return [{key: line[key] for key in ("step", "loss", "grad_norm", "learning_rate")} for line in lines]


def assert_all_stored(said: str, folder: Path) -> None:
    """Every stage was there; none was made."""
    stages = [line for line in said.splitlines() if line.startswith("✓")]
    assert len(stages) >= len(list(folder.glob("[0-9][0-9]-*"))) > 0
    assert all(line.endswith("stored") for line in stages), said


def test_what_was_reported_is_reported_still(user: User) -> None:
    for name in (*JOBS, *ROUNDS):
        path = f"runs/{name}/summary.json"
        before = user.json(path) if Path(path).exists() else {}
        user.calls("report", f"runs/{name}")
        holds(before, user.json(path))


def test_every_folder_is_whole(user: User) -> None:
    for name in (*JOBS, *ROUNDS):
        user.calls("verify", f"runs/{name}")


def test_a_finished_job_is_run_again_and_nothing_is_made(user: User) -> None:
    for command, config, folder in (
        ("run", "run.yaml", "finished"),
        ("run", "runs/finished", "finished"),
        ("train-reward", "reward.yaml", "reward"),
        ("evaluate", "runs/finished-evaluation", "finished-evaluation"),
    ):
        assert_all_stored(user.calls(command, config), Path("runs", folder))
    evaluation = ("--set", "interval.num_resamples=100")
    assert_all_stored(user.calls("evaluate", "runs/finished", *evaluation), Path("runs/finished-evaluation"))


def test_rounds_are_run_again_and_nothing_is_made(user: User) -> None:
    def finished():
        return {path: path.read_bytes() for path in Path("runs/rounds").glob("round-*/*/manifest.json")}

    before, model = finished(), stage_model(rayflow.open("runs/rounds"))
    user.calls("report", "runs/rounds")
    user.calls("run", "rounds.yaml")
    user.calls("run", "runs/rounds")
    assert finished() == before != {} and stage_model(rayflow.open("runs/rounds")) == model
    assert user.json("runs/rounds/summary.json")["stop"]["reason"] == "num"


def test_a_run_is_looked_into(user: User) -> None:
    user.calls("export", "runs/finished", "--output", "pairs.jsonl")
    pair = json.loads(Path("pairs.jsonl").read_text().splitlines()[0])
    found = json.loads(user.calls("lineage", "runs/finished", pair["pair_id"], "--json"))
    assert found["pair"] and {"sample", "score", "select", "pair", "train"} <= found["stages"].keys()
    user.calls("diagnose", "runs/finished")
    said = user.calls("select", "runs/finished", "--beta", "0.5", "--name", "softer")
    assert "stored" in said and Path("runs/softer/summary.json").exists()


@pytest.mark.long
def test_a_run_that_was_killed_while_sampling_comes_to_the_same_rows(user: User) -> None:
    begun = sorted(Path("runs/killed-sampling").glob("02-sample/shards/*.json"))
    markers = [path.read_bytes() for path in begun]
    assert len(markers) == 1
    user.calls("run", "run.yaml", "--set", "name=killed-sampling", "--until", "select")
    assert [path.read_bytes() for path in begun] == markers
    whole = user.rows("runs/finished")
    user.calls("run", "runs/killed-sampling")
    resumed = user.rows("runs/killed-sampling")
    assert [resumed[name] for name in DATA[:-1]] == [whole[name] for name in DATA[:-1]]


@pytest.mark.long
def test_a_run_that_was_killed_while_training_goes_on_from_its_checkpoint(user: User) -> None:
    folder = Path("runs/killed-training")
    (metrics,) = folder.glob("[0-9][0-9]-train/metrics.jsonl")
    before = metrics.read_text().splitlines()
    assert len(before) == 5
    user.calls("run", "run.yaml", "--set", "name=killed-training")
    assert metrics.read_text().splitlines()[:4] == before[:4]  # the checkpoint is that of the fourth step
    for line, expected in zip(history(folder), history(Path("runs/finished")), strict=True):
        assert line == pytest.approx(expected, rel=1e-3, abs=1e-5)


@pytest.mark.long
def test_a_table_is_read_gone_on_with_and_added_to(user: User) -> None:
    assert "2026-11-02" in user.calls("table", "runs/nightly")
    folder = RefreshFolder.open(Path("runs/nightly"))
    table = PreferenceTable(folder.table)
    old = {row["prompt_id"]: row for batch in table.batches(folder.latest) for row in batch.to_pylist()}
    user.calls("table", "runs/nightly", "--export", "exported")
    user.calls("lineage", "runs/nightly", next(iter(old)), "--json")
    assert "Already done" in user.calls("refresh", "nightly.yaml", "--date", "2026-11-02")
    assert "Resuming 2026-11-03-1" in user.calls("refresh", "nightly.yaml", "--date", "2026-11-03")
    Path("2026-11-04.jsonl").write_text('{"prompt": "a new story"}\n')
    said = user.calls("refresh", "nightly.yaml", "--date", "2026-11-04")
    assert "1 prompt to compute (1 new); 12 carried over" in said
    new = {row["prompt_id"]: row for batch in table.batches(folder.latest) for row in batch.to_pylist()}
    assert len(old) == 8 and len(new) == 13 and all(new[key] == row for key, row in old.items())


def test_a_study_is_finished_and_reported(user: User) -> None:
    before = user.json("runs/study/study.json")
    said = user.calls("study", "run", "study.yaml")
    assert "rows done" not in said and "to do" not in said
    after = user.json("runs/study/study.json")
    assert after["results"] == before["results"]
    user.calls("study", "report", "runs/study")


def test_schedules_and_their_history_are_there(user: User) -> None:
    (nightly,) = json.loads(user.calls("schedule", "list", "--state", "schedules", "--json"))
    assert nightly["name"] == "nightly"
    assert "2026-11-01" in user.calls("schedule", "history", "nightly", "--state", "schedules", "--json")
    user.calls("schedule", "pause", "nightly", "--state", "schedules")
    user.calls("schedule", "resume", "nightly", "--state", "schedules")


def test_ratings_are_read(user: User) -> None:
    before = user.json("ratings/summary.json")
    user.calls("human", "import", "ratings")
    holds(before, user.json("ratings/summary.json"))


def test_a_summary_names_the_versions_that_computed_the_run(user: User) -> None:
    released = user.json("runs/finished/run.json")["version"]
    user.calls("report", "runs/finished")
    assert user.json("runs/finished/summary.json")["versions"]["rayflow"] == released != rayflow.__version__
    user.calls("run", "run.yaml", "--force-stage", "evaluate")
    assert user.json("runs/finished/summary.json")["versions"]["rayflow"] == rayflow.__version__
