"""`rayflow status` on directories of every state, and on a job whose directory is out of reach."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest
from typer.testing import CliRunner

from rayflow.cli.app import app
from rayflow.cluster.job_server import Job
from rayflow.config import RunConfig
from rayflow.core.events import emit
from rayflow.errors import ArtifactError, JobError
from rayflow.pipeline.gpu_hours import gpu_hours
from rayflow.pipeline.progress import status_file
from rayflow.pipeline.progress.events import Progress, StageStatus
from rayflow.pipeline.progress.status_file import PROGRESS, note_lost_node, published
from rayflow.pipeline.progress.status_log import read_log
from rayflow.pipeline.run_dir import locked, open_run
from rayflow.plans.run import build_run_plan
from rayflow.results.status import read_status
from rayflow.runtime.processes import this_process
from tests.pipeline.helpers import run_data, with_settings

SAMPLING = StageStatus("sample", "running", 5, 10, rate=0.5, tokens_per_second=1200.0, seconds_left=10.0)


def status(*arguments: object) -> str:
    done = CliRunner().invoke(app, ["status", *map(str, arguments)], catch_exceptions=False)
    assert done.exit_code == 0
    return done.stdout


def half_sampled(config: RunConfig) -> Path:
    plan, _ = run_data(config)
    plan.artifacts["sample"].forget([1, 2])
    for name in ("score", "select", "pair"):
        plan.artifacts[name].set_aside()
    return config.root


def test_a_run_is_stopped_running_and_killed(config: RunConfig, monkeypatch: pytest.MonkeyPatch) -> None:
    root = half_sampled(config)
    said = status(root)
    assert (
        "stopped at" in said and "sample     unfinished  1/3 shards" in said and "train      pending" in said
    )
    monkeypatch.setattr(status_file, "WRITE_S", 0.01)
    with open_run(config), published(root):
        emit(Progress([SAMPLING], {}, 0.0))
        note_lost_node(root / "logs", "Node 1234 was lost.")
        while not (root / PROGRESS).exists():
            time.sleep(0.01)
        said, found = status(root), json.loads(status(root, "--json"))
        lock, progress = (root / ".lock").read_text(), (root / PROGRESS).read_text()
    assert (
        "5/10 prompts, 0.500 prompts/s, 1,200 tokens/s, 10 s left" in said and "Node 1234 was lost." in said
    )
    assert [found[key] for key in ("state", "stage", "rate", "seconds_left")] == [
        "running",
        "sample",
        0.5,
        10,
    ]
    assert not (root / PROGRESS).exists()

    (root / PROGRESS).write_text(progress)  # what a kill leaves
    (root / ".lock").write_text(json.dumps(json.loads(lock) | {"started": "0"}))
    killed = read_status(root)
    assert (killed.state, killed.stage, killed.seconds_left, killed.pid) == (
        "killed",
        "sample",
        None,
        os.getpid(),
    )
    with open_run(config):  # the next command has not written its own yet
        again = read_status(root)
    assert (again.state, again.seconds_left, again.notes) == ("running", None, ())


def test_a_process_of_another_machine_is_killed_once_it_is_silent(config: RunConfig) -> None:
    lock = half_sampled(config) / ".lock"
    lock.write_text(json.dumps(this_process() | {"boot": "another", "since": 1.0}))
    assert read_status(config.root).state == "running"
    os.utime(lock, (time.time() - 90,) * 2)
    assert read_status(config.root).state == "killed"


def test_a_run_whose_begun_stages_are_finished_may_have_more_to_do(config: RunConfig) -> None:
    run_data(config)
    assert read_status(config.root).state == "stopped"
    (config.root / "summary.json").write_text('{"missing": []}')
    assert read_status(config.root).state == "finished"


def test_rounds_and_tables_show_the_run_that_is_at_work(settings: dict, tmp_path: Path) -> None:
    for name in ("round-1", "round-2"):
        half_sampled(with_settings(settings, runs_dir=str(tmp_path / "rounds"), name=name))
    assert (read_status(tmp_path / "rounds").part, read_status(tmp_path / "rounds").state) == (
        "round-2",
        "stopped",
    )

    table = tmp_path / "table"
    (table / "locks").mkdir(parents=True)
    (table / "refresh.json").write_text("{}")
    with locked(table, "2026-11-20"):
        half_sampled(with_settings(settings, runs_dir=str(table / "attempts" / "2026-11-20-1"), name="run"))
        found = read_status(table)
    assert (found.state, found.part, found.stage) == ("running", "attempts/2026-11-20-1/run", "sample")
    assert read_status(table).state == "stopped"
    training = with_settings(settings, runs_dir=str(table / "trained"), name="version-1")
    with open_run(training):
        found = read_status(table)
    assert (found.state, found.part) == ("running", "trained/version-1")
    with pytest.raises(ArtifactError, match="is not a run directory"):
        read_status(table / "locks")


OUTPUT = """small  /shared/runs/small
✓ prompts              1,200 rows, 0.4 s
  sample 0/1200 (starting)
Warning: Node 1a2b3c4d (10.0.0.7) was preempted; nodes left: 3. Committed shards are kept.
  sample 640/1200 (2.50 prompts/s, 12,000 tokens/s, 3 min 44 s left); score 128/1200 (0.250 prompts/s, 1 h 11 min left)
"""


def test_a_job_on_a_cluster_is_read_from_its_output(monkeypatch: pytest.MonkeyPatch) -> None:
    job = Job("small-1", "RUNNING", "small", "/shared/runs/small", "Job is running.", 5.0, None, None)
    server = SimpleNamespace(job=lambda name: job, link=lambda name: "http://head", logs=lambda name: OUTPUT)
    monkeypatch.setattr("rayflow.cluster.job_server.JobServer", lambda address: server)
    found = json.loads(status("small", "--json"))
    wanted = {"id": "small-1", "state": "RUNNING", "stage": "sample", "rate": 2.5, "seconds_left": 4260}
    assert {key: found[key] for key in wanted} == wanted and "was preempted" in found["notes"][0]
    assert "640/1,200 prompts, 2.50 prompts/s, 12,000 tokens/s, 3 min 44 s left" in status("small")
    job = replace(job, state="FAILED", ended=9.0, exit_code=1)
    assert "exit code 1" in (said := status("small")) and " left\n" not in said


def test_a_stage_is_read_from_behind_the_name_of_its_step() -> None:
    output = "✓ select: pair 8 rows, 0.1 s\n  test baseline: eval-sample-sft 3/8; test baseline: eval-score-sft 1/8\n"
    stages, _ = read_log(output, is_running=True)
    assert [(each.name, each.done) for each in stages] == [
        ("pair", 8),
        ("eval-sample-sft", 3),
        ("eval-score-sft", 1),
    ]


def test_a_plain_name_is_a_directory_where_no_cluster_answers(
    config: RunConfig, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(address: str | None) -> None:
        raise JobError("No job server answers.")

    monkeypatch.setattr("rayflow.cluster.job_server.JobServer", refuse)
    monkeypatch.chdir(half_sampled(config).parent)
    assert "stopped at" in status("small")
    with pytest.raises(JobError):
        status("small", "--address", "http://127.0.0.1:1")


def test_reading_a_status_loads_no_configuration() -> None:
    code = "import sys, rayflow.results.status; assert 'rayflow.config' not in sys.modules"
    assert subprocess.run([sys.executable, "-c", code], check=False).returncode == 0


def test_gpu_hours_are_the_pools_times_the_hours_that_they_were_held(settings: dict) -> None:
    plan, _ = run_data(with_settings(settings))
    assert gpu_hours(plan) is None
    for name, seconds in (("sample", 3600), ("score", 1800)):
        path = plan.artifacts[name].folder / "manifest.json"
        path.write_text(json.dumps(json.loads(path.read_text()) | {"seconds": seconds}))
    pools = {"sample": {"num_workers": 5, "num_gpus": 1}, "score": {"num_workers": 4, "num_gpus": 0.5}}
    for runner, hours in (("ray", 5 * 1 + 2 * 1.5), ("local", 1.5)):
        assert (
            gpu_hours(build_run_plan(with_settings(settings, compute={"runner": runner, **pools}))) == hours
        )
