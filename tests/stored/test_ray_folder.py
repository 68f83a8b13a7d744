"""A training on Ray that a released version began and that was killed is finished by today's code."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.stored.conftest import User
from tests.stored.test_folders import history


@pytest.mark.slow
def test_a_training_on_ray_that_was_killed_goes_on_from_its_checkpoint(
    user: User, ray_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HOME", str(ray_home))
    monkeypatch.setenv("PYTHONPATH", f"{user.folder}:{Path(__file__).parents[2]}")
    (metrics,) = Path("runs/killed-on-ray").glob("[0-9][0-9]-train/metrics.jsonl")
    before = metrics.read_text().splitlines()
    # The kill may come before Ray Train has registered the newest checkpoint.
    registered = (metrics.parent / "checkpoints" / "checkpoint_manager_snapshot.json").read_text()
    step = max(map(int, re.findall(r"step-(\d+)", registered)))
    user.calls("run", "ray.yaml")
    assert step >= 2 and metrics.read_text().splitlines()[:step] == before[:step]
    for line, expected in zip(
        history(Path("runs/killed-on-ray")), history(Path("runs/finished")), strict=True
    ):
        assert line == pytest.approx(expected, rel=1e-3, abs=1e-4)
