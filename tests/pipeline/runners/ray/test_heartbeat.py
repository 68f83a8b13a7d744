"""Tokens and checkpoint I/O are signs of life, failed starts are counted by the pool, and lost nodes are reported."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace

import pytest
import ray.data

from rayflow.config import PoolOptions
from rayflow.errors import StageError
from rayflow.pipeline.execute import Pipeline
from rayflow.pipeline.placement import machine, shortages
from rayflow.pipeline.progress.status_file import read_lost_nodes
from rayflow.pipeline.progress.workers import HEARTBEATS
from rayflow.pipeline.runners import stalls
from rayflow.pipeline.runners.ray import lost_nodes
from rayflow.pipeline.runners.ray.heartbeat import TRAINING, heartbeats, listening
from rayflow.pipeline.runners.ray.runner import _training_progress
from rayflow.pipeline.stages.score import ScoreStage
from rayflow.runtime.activity import count_tokens
from tests.pipeline.conftest import NUM_PROMPTS, prompt_file, settings  # noqa: F401
from tests.pipeline.helpers import data_plan, with_settings
from tests.pipeline.runners.ray.test_stream import from_score, ray_runner


def wait_until(holds: Callable[[], object]) -> None:
    until = time.monotonic() + 60
    while not holds():
        assert time.monotonic() < until
        time.sleep(0.02)


@pytest.mark.slow
@pytest.mark.usefixtures("ray_cluster")
def test_a_shard_may_take_longer_than_the_stall_limit(
    settings: dict,  # noqa: F811
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The watch begins with the first token, since the start of an actor takes as long as the machine likes."""
    monkeypatch.setattr(ray.data.DataContext.get_current(), "execution_no_progress_timeout_s", 9)
    watch = stalls._watch
    monkeypatch.setattr(
        stalls, "_watch", lambda *given: (wait_until(HEARTBEATS.signs_of_life), watch(*given))
    )
    sample = settings["sample"] | {"engine": {"kind": "fake", "latency_seconds": 20}}
    config = with_settings(
        settings, sample=sample, compute={"shard_size": NUM_PROMPTS, "stall_minutes": 0.15}
    )
    plan = data_plan(config)
    Pipeline(plan, ray_runner(config)).run(only=("prompts", "sample"))
    assert plan.artifacts["sample"].shards.marker(0).seconds > 2 * 60 * config.compute.stall_minutes


@pytest.mark.usefixtures("ray_cluster")
def test_a_training_worker_shows_life_by_its_passes_checkpoints_and_validation(tmp_path: Path) -> None:
    paths = {
        name: tmp_path / name
        for name in ("converted_dir", "metrics_path", "saving_progress_path", "time_left_path")
    }
    job, elsewhere = SimpleNamespace(output_dir=tmp_path, **paths), tmp_path / "to-load"
    elsewhere.write_bytes(bytes(8 << 20))
    HEARTBEATS.clear()

    def write() -> None:
        (tmp_path / "checkpoints" / "step-1").mkdir(parents=True)
        (tmp_path / "checkpoints" / "step-1" / "weights").write_bytes(bytes(10))

    def end_a_pass():
        job.time_left_path.write_text('{"steps": 0.1, "seconds_left": 9000}')

    with listening(TRAINING), heartbeats(TRAINING, 0.05, with_io=True):
        wait_until(lambda: HEARTBEATS._latest)
        for act in (elsewhere.read_bytes, lambda: count_tokens(5), write, end_a_pass):
            before = _training_progress(job)
            act()
            wait_until(lambda before=before: _training_progress(job) != before)
        ((beat, _),) = HEARTBEATS._latest.values()
        before = _training_progress(job)
        wait_until(lambda: next(iter(HEARTBEATS._latest.values()))[0].number > beat.number + 5)
        assert _training_progress(job) == before  # a heartbeat alone is no progress


@dataclass(kw_only=True)
class FailsToStart(ScoreStage):
    """Its first `failures` starts fail, each of which leaves a directory."""

    folder: str = ""
    failures: int = 0

    def setup(self) -> None:
        for number in range(self.failures):
            with contextlib.suppress(FileExistsError):
                Path(self.folder, str(number)).mkdir()
                raise StageError("the Hub is down")
        super().setup()


@pytest.mark.slow
@pytest.mark.usefixtures("ray_cluster")
def test_all_workers_of_a_pool_may_fail_to_start_together(settings: dict, tmp_path: Path) -> None:  # noqa: F811
    compute = settings["compute"] | {"max_restarts": 1, "score": {"num_workers": 2, "num_cpus": 1}}
    config = with_settings(settings, compute=compute)
    (tmp_path / "tries").mkdir()
    plan, workers = from_score(config, FailsToStart, folder=str(tmp_path / "tries"), failures=2)
    ray_runner(config).run_shards(workers[:1], range(workers[0].target.num_shards), lambda: None)
    assert len(plan.artifacts["score"].shards.committed()) == 3


@pytest.mark.usefixtures("terminal")
def test_a_lost_node_is_reported_once_and_an_idle_one_is_not(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture
) -> None:
    def node(name: str, reason: int = 0) -> dict:
        return {"NodeID": name, "NodeManagerAddress": "10.0.0.7", "Alive": not reason, "DeathReason": reason}

    nodes, looks = [node("head"), node("earlier", 2)], []
    monkeypatch.setattr("ray.nodes", lambda: looks.append(1) or list(nodes))
    monkeypatch.setattr(lost_nodes, "LOOK_S", 0.01)
    with lost_nodes.reporting_lost_nodes(tmp_path):
        nodes += [node("idle", 4), node("spot", 3)]
        seen = len(looks)
        wait_until(lambda: len(looks) > seen + 1)
    (note,) = read_lost_nodes(tmp_path)
    assert note["text"].startswith("Node spot (10.0.0.7) was preempted; nodes left: 1.")
    assert capsys.readouterr().out == f"Warning: {note['text']}\n"


def test_a_pool_that_fits_in_part_is_not_said_to_wait(settings: dict) -> None:  # noqa: F811
    pool = PoolOptions(num_workers=2, num_cpus=2)
    stage = data_plan(with_settings(settings, compute={"sample": pool})).stages["sample"]
    (fewer,), (none,) = (shortages([stage], [machine("node 1", {"CPU": cpus}, [pool])]) for cpus in (3, 1))
    assert "resources for at most 1 of the 2 workers of 'sample'. The stage starts with those" in fewer
    assert "'sample' will wait until the cluster has more nodes" in none
