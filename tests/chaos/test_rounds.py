"""kill -9 of a job of rounds at each step of a round: it ends with the same model and the same reason."""

import shutil
import tempfile
import time
from pathlib import Path

import pytest

import rayflow
from tests.chaos.job import Job
from tests.rounds.scripted import scripted_job

STEPS = (
    "round-2/*-sample/stage.json",
    "round-2/*-train/checkpoints/*",
    "round-2/*-train/manifest.json",
    "round-2/*-train/scaled-model*",
    "round-2/.replaced/*-drift-kl-*",
    "round-2/*-valid-sample-trained/stage.json",
    "round-2/summary.json",
    "round-2/*-eval-sample-policy/stage.json",
)
"""What appears as round 2 samples, trains, is scaled back, is measured, is kept, and is evaluated."""


@pytest.mark.chaos
@pytest.mark.parametrize("runner", ["local", pytest.param("ray", marks=pytest.mark.trainer)])
def test_a_killed_job_ends_with_the_same_model_and_reason(runner, tmp_path, tiny_model):
    settings = scripted_job(tmp_path, tiny_model, 0.2, 0.5, 0.8)
    settings["train"] |= {"learning_rate": 3e-3, "batch_size": 2, "checkpoint_every_steps": 1}
    settings["evaluate"] |= {"drift": {"max_tokens": 48}, "limits": {"max_drift": 0.002}}
    settings["rounds"]["patience"] = 1
    settings["compute"] |= {"runner": runner, "train": {"num_workers": 1}}
    home = Path(tempfile.mkdtemp(prefix="rf-", dir="/tmp"))  # short, for Ray keeps sockets in it
    whole, killed = (Job.of(settings | {"name": name}, home, whole=True) for name in ("whole", "killed"))
    try:
        assert whole.start().wait() == 0, whole.output.read_text()
        for step in STEPS:
            process = killed.start()
            while not any(killed.config.root.glob(step)):
                assert process.poll() is None, killed.output.read_text()
                time.sleep(0.002)
            process.kill()
            assert process.wait() == -9
            killed.end()
        assert killed.start().wait() == 0, killed.output.read_text()
    finally:
        whole.end()
        killed.end()
        shutil.rmtree(home, ignore_errors=True)
    expected, run = rayflow.open(whole.config.root), rayflow.open(killed.config.root)
    assert run.summary["stop"] == expected.summary["stop"] and run.summary["stop"]["reason"] == "drift"
    assert run.summary["best_round"] == expected.summary["best_round"] == 2
    assert (run.model / "model.safetensors").read_bytes() == (
        expected.model / "model.safetensors"
    ).read_bytes()
