"""Engine starts and model loads in rounds on two Ray nodes."""

import os
import subprocess
import sys
from collections import Counter

import pyarrow.parquet as pq
import pytest

from rayflow.pipeline.runners.executors import read_executors
from rayflow.rounds.history import read_history
from tests.readme import ROOT

pytestmark = [pytest.mark.long, pytest.mark.trainer]


def run_jobs(directory, tiny_model, ray_home, *which):
    environment = os.environ | {"HOME": str(ray_home), "PYTHONPATH": str(ROOT)}
    environment.pop("RAY_ADDRESS", None)
    command = [sys.executable, "-m", "tests.pipeline.runners.ray.two_nodes", directory, tiny_model, *which]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=1200)
    assert done.returncode == 0, done.stdout[-3000:] + done.stderr[-3000:]
    return directory


@pytest.fixture(scope="module")
def jobs(tmp_path_factory, tiny_model, ray_home):
    return run_jobs(tmp_path_factory.mktemp("two-nodes"), tiny_model, ray_home)


def events(jobs, name):
    return [line.split() for line in (jobs / f"{name}.txt").read_text().splitlines()]


def writers(stage):
    rows = (
        row
        for shard in stage.glob("shards/*.parquet")
        for row in pq.read_table(shard)["responses"].to_pylist()
    )
    return {text.split()[0] for row in rows for text in row}


def test_only_a_killed_engine_starts_after_round_1(jobs):
    seen = events(jobs, "separate")
    starts = [(node, model) for event, model, node in seen if event == "start"]
    assert sorted(Counter(node for node, _ in starts).values()) == [1, 2]
    assert (jobs / "killed").exists() and starts[-1][1] == "round-2"
    # An engine loads a model with its first shard, so one that gets no shard skips it.
    loads = Counter((node, model) for event, model, node in seen if event == "load")
    assert set(loads.values()) == {1} and {"round-1", "round-3"} <= {model for _, model in loads}
    assert read_executors(jobs / "runs/separate/round-3/logs") == ["Ray Data", "Ray Train"]


@pytest.mark.parametrize(("name", "num_rounds"), [("separate", 3), ("shared", 2)])
def test_no_response_comes_from_other_weights(jobs, name, num_rounds):
    for number in range(1, num_rounds + 1):
        run = jobs / "runs" / name / f"round-{number}"
        assert writers(*run.glob("??-sample")) == {f"round-{number - 1}" if number > 1 else "start"}
        assert writers(*run.glob("*-valid-sample-trained")) == {f"round-{number}"}
        assert writers(*run.glob("*-valid-sample-start")) == {"start"}


def test_engines_that_share_their_devices_with_the_trainers_start_once_a_round(jobs):
    seen = events(jobs, "shared")
    assert set(Counter(map(tuple, seen)).values()) == {1}
    assert {(event, model) for event, model, _ in seen} == {
        ("start", model) for model in ("start", "round-1", "round-2")
    }


@pytest.mark.slow
def test_rounds_go_on_without_a_node_and_are_scaled_back_on_a_trainers(tmp_path, tiny_model, ray_home):
    history = read_history(run_jobs(tmp_path, tiny_model, ray_home, "short") / "runs/short")
    assert len(history.results) == 2 and history.results[1].scale < 1
