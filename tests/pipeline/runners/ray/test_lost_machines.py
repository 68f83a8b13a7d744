"""Machines that are taken away cost what was in work on them, and nothing else."""

from __future__ import annotations

import time
from pathlib import Path
from types import SimpleNamespace

import pytest

from rayflow.pipeline.runners.ray import restarts as ray_restarts
from rayflow.runtime.signals import stoppable
from tests.pipeline.runners.ray.test_pinning import on_a_cluster


@pytest.mark.slow
def test_machines_that_are_taken_away_cost_no_restart_and_no_row(tmp_path: Path) -> None:
    found = on_a_cluster("lost_machines", tmp_path)
    assert found["lost"] == 2
    assert len(found["prompts"]) == len(set(found["prompts"])) == 16


@pytest.mark.chaos
def test_what_a_lost_machine_had_in_work_goes_to_those_that_are_left(tmp_path: Path) -> None:
    """Ray would keep it for the lost actor, which finds no room."""
    found = on_a_cluster("lost_machines", tmp_path, "alone")
    assert found["lost"] == 1
    assert len(found["prompts"]) == len(set(found["prompts"])) == 16


@pytest.mark.parametrize("gone", ["idle", "host"])
def test_a_machine_that_ran_nothing_of_a_stream_may_go(
    gone: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An autoscaler gives back what idles; only what a lost actor had in work is waited for."""
    alive = {"idle", "host", "old"}
    monkeypatch.setattr(ray_restarts, "machines", lambda: set(alive))
    monkeypatch.setattr(ray_restarts, "PATIENCE_S", 0.1)
    monkeypatch.setattr(ray_restarts, "LOOK_S", 0.02)
    target = SimpleNamespace(shards=SimpleNamespace(committed=list, markers=list))
    worker = SimpleNamespace(stage=SimpleNamespace(name="sample"), target=target)
    worker.all = [worker]
    folder = tmp_path / ray_restarts.FOLDER
    folder.mkdir()
    (folder / "sample-1").write_text("idle")  # of an earlier stream

    def wait() -> None:
        with ray_restarts.without_lost_machines([worker], tmp_path):
            (folder / "sample-2").write_text("old host")
            alive.difference_update({gone, "old"})
            time.sleep(0.6 if gone == "idle" else 30)  # until it is ended

    if gone == "idle":
        wait()
    else:
        with (
            stoppable(),
            pytest.raises(ray_restarts.MachineLostError),
        ):  # as a command, whose Ctrl-C may be ignored
            wait()
