"""Ray Data's actors and DeepSpeed's workers on a run in a bucket."""

from __future__ import annotations

import subprocess
import sys

import pytest
import yaml

import rayflow
from rayflow.training.metrics import read_metrics
from tests.buckets.test_jobs import all_in
from tests.test_whole import small_settings

pytestmark = [pytest.mark.trainer, pytest.mark.slow]


def test_two_workers_are_killed_and_one_goes_on(
    bucket, proxy, prompt_file, tiny_model, tmp_path, ray_home, monkeypatch
):
    monkeypatch.setenv("HOME", str(ray_home))
    on_disk = rayflow.run(small_settings(tmp_path, prompt_file, tiny_model), until="train", quiet=True)
    settings = all_in(bucket, prompt_file, tiny_model)
    del settings["prompts"]["evaluation"]
    settings["train"]["checkpoint_every_steps"] = 2
    settings["compute"] |= {"runner": "ray", "train": {"num_workers": 2, "num_cpus": 0.5}}
    (tmp_path / "run.yaml").write_text(yaml.safe_dump(settings))
    command, read = [sys.executable, "-m", "rayflow", "run", tmp_path / "run.yaml"], []

    def kill_in_the_second_checkpoint(method, path):
        if method == "PUT" and "step-00000004" in path and "optim" in path:
            process.kill()
            return 403
        return None

    proxy.fault = kill_in_the_second_checkpoint
    process = subprocess.Popen(command)
    assert process.wait(900) == -9
    proxy.fault = lambda method, path: read.append(path) if method == "GET" else None
    subprocess.run([*command, "--set", "compute.train.num_workers=1"], check=True, timeout=900)
    run = bucket / "runs/small"
    got, expected = (
        [line["loss"] for line in read_metrics(each / "07-train/metrics.jsonl")]
        for each in (run, on_disk.folder)
    )
    assert len(got) == 5 and got == pytest.approx(expected, abs=1e-4)
    assert sum("step-00000002" in path and "optim" in path for path in read) == 2
    assert len(list(run.glob("07-train/checkpoints/*"))) == 2 and (run / "logs/driver.log").is_file()
