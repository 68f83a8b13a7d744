"""Pools stay on the machines whose custom resource they ask for."""

from __future__ import annotations

import json
import os
import secrets
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from rayflow.config import ComputeOptions, PoolOptions, RunConfig
from rayflow.errors import ConfigError
from rayflow.pipeline.runners.ray.cloud_metadata import write_bootstrap_config
from rayflow.pipeline.runners.ray.runner import RayRunner
from tests.cluster.head import NO_REPORT
from tests.pipeline.conftest import prompt_file, settings  # noqa: F401
from tests.pipeline.helpers import run_data


def on_a_cluster(program: str, folder: Path, *arguments: str, timeout: int = 300) -> dict[str, Any]:
    """What a program beside this file prints last, and under `printed` all of it."""
    # Another test of this process may have asked for tokens, and the program's home holds none.
    token = {"RAY_AUTH_MODE": "token", "RAY_AUTH_TOKEN": secrets.token_hex(32)}
    write_bootstrap_config(folder)
    environment = {**os.environ, **token, **NO_REPORT, "HOME": str(folder)}
    environment.pop("RAY_ADDRESS", None)
    done = subprocess.run(
        [sys.executable, "-m", f"tests.pipeline.runners.ray.{program}", str(folder), *arguments],
        capture_output=True,
        text=True,
        timeout=timeout,
        env=environment,
        cwd=Path(__file__).parents[4],
    )
    assert done.returncode == 0, done.stderr[-3000:]
    return {**json.loads(done.stdout.strip().splitlines()[-1]), "printed": done.stdout}


@pytest.mark.slow
def test_pools_run_in_the_group_that_offers_their_resource(tmp_path: Path) -> None:
    found = on_a_cluster("two_groups", tmp_path)
    nodes = found["nodes"]
    assert nodes["sampler"] != nodes["reward"]
    assert found["seen"] == [["sample", nodes["sampler"]], ["score", nodes["reward"]]]


@pytest.mark.usefixtures("ray_cluster")
def test_a_resource_that_this_machine_does_not_offer_is_refused_before_anything_starts(
    settings: dict,  # noqa: F811
) -> None:
    compute = {"runner": "ray", "sample": {"resources": {"sampler": 1}}}
    config = RunConfig.model_validate({**settings, "compute": compute})
    with pytest.raises(ConfigError, match="1 sampler, and no node is that large .*set compute.address"):
        run_data(config, runner=RayRunner(config.compute, config.root / "logs"))


def test_training_workers_ask_for_their_resource(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    from types import SimpleNamespace

    from rayflow.pipeline.runners.ray import train as ray_train

    asked = []

    def remember(job, compute, *_):  # noqa: ANN001, ANN202
        asked.append(compute)
        return SimpleNamespace(metrics_history=[])

    monkeypatch.setattr(ray_train, "train_with_ray", remember)
    pool = PoolOptions(num_workers=8, num_cpus=4, num_gpus=1, resources={"trainer": 1})
    job = SimpleNamespace(output_dir=tmp_path, metrics_path=tmp_path / "metrics.jsonl", judge=None)
    RayRunner(ComputeOptions(), tmp_path).train(job, pool, 3, lambda _: None)
    (compute,) = asked
    assert compute.resources_per_worker == {"CPU": 4, "GPU": 1, "trainer": 1}
    assert compute.use_gpu and compute.num_workers == 8
