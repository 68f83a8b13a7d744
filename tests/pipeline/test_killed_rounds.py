"""`rayflow run` with rounds in the one process that it chooses itself, killed and resumed."""

from __future__ import annotations

import os
import subprocess
import sys
import time
from pathlib import Path

import pytest
import yaml

from rayflow.pipeline.runners.executors import LOCAL, read_executors

pytestmark = [pytest.mark.chaos, pytest.mark.trainer]


def test_a_killed_run_resumes_to_the_weights_of_an_uninterrupted_one(settings, tiny_model, tmp_path):
    train = {"batch_size": 1, "num_epochs": 8, "learning_rate": 1e-3, "checkpoint_every_steps": 2}
    changes = {
        "model": tiny_model,
        "sample": {
            "engine": {"kind": "transformers", "dtype": "float32"},
            "num_candidates": 8,
            "max_tokens": 8,
        },
        "train": train | {"precision": "float32"},
        "reference": {"precision": "float32"},
        "rounds": {"num": 3, "prompts_per_round": 3},
        "compute": {"shard_size": 2, "score": {"num_cpus": 1}},
    }
    (tmp_path / "run.yaml").write_text(yaml.safe_dump(settings | changes))
    runs = Path(settings["runs_dir"])
    environment = os.environ | {"PYTHONPATH": str(Path(__file__).parents[2])}
    environment.pop("RAY_ADDRESS", None)

    def start(name):
        command = [sys.executable, "-m", "rayflow", "run", str(tmp_path / "run.yaml"), f"--set=name={name}"]
        with (tmp_path / f"{name}.txt").open("a") as output:
            return subprocess.Popen(command, stdout=output, stderr=output, env=environment)

    def weights(name):
        code, said = start(name).wait(), (tmp_path / f"{name}.txt").read_text()
        assert code == 0 and "Warning" not in said, said
        return [
            path.read_bytes() for path in sorted(runs.glob(f"{name}/round-*/*-train/model/*.safetensors"))
        ]

    killed = start("killed")
    while not any(runs.glob("killed/round-2/*-train/checkpoints/step-*[0-9]")):
        assert killed.poll() is None, (tmp_path / "killed.txt").read_text()
        time.sleep(0.02)
    killed.kill()
    killed.wait()
    assert not any(runs.glob("killed/round-2/*-train/manifest.json"))
    expected = weights("uninterrupted")
    assert len(set(expected)) == 3 and read_executors(runs / "uninterrupted/round-3/logs") == [LOCAL]
    assert weights("killed") == expected
