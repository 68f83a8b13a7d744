"""Whole runs on one GPU: shared by all stages, by two engines, killed and resumed."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from rayflow.config import RunConfig
from rayflow.plans.run import build_run_plan
from rayflow.training.metrics import PEAK_GPU, read_metrics
from tests.gpu.conftest import REHEARSED

pytestmark = pytest.mark.gpu

Command = Callable[..., subprocess.Popen[str]]


def finish(command: Command, folder: Path, *arguments: str) -> str:
    """Wait for the command's good end; returns what it printed."""
    code = command(*arguments).wait(timeout=400)
    said = (folder / "output.txt").read_text()
    assert code == 0, said[-3000:]
    return said


def sampled(settings: dict[str, Any]) -> list[dict[str, Any]]:
    """The stored rows of the first sampling, of which each prompt must have one."""
    artifact = build_run_plan(RunConfig.model_validate(settings)).artifacts["sample"]
    rows = [row for i in range(artifact.num_shards) for row in artifact.shards.read(i).to_pylist()]
    count = settings["sample"]["num_candidates"]
    assert len({row["prompt_id"] for row in rows}) == len(rows) == (8 if REHEARSED else 64)
    assert all(len(row["responses"]) == count for row in rows)
    return rows


def test_all_stages_of_a_run_share_one_gpu(
    settings: dict[str, Any], command: Command, tmp_path: Path
) -> None:
    """vLLM beside a reward model, then the reference, DeepSpeed, and both policies on held-out prompts."""
    said = finish(command, tmp_path, "--dry-run")
    assert REHEARSED or "memory per GPU" in said
    finish(command, tmp_path)
    sampled(settings)
    folder = tmp_path / "runs" / "gpu"
    summary = json.loads((folder / "summary.json").read_text())
    assert summary["missing"] == [] and summary["evaluation"]["num_prompts"] == (1 if REHEARSED else 8)
    assert (folder / "report.html").stat().st_size > 10_000
    if not REHEARSED:
        (metrics,) = folder.glob("*-train/metrics.jsonl")
        measured = max(step[PEAK_GPU] for step in read_metrics(metrics))
        assert measured <= json.loads(metrics.with_name("memory.json").read_text())["estimated_bytes"]


def test_an_engine_starts_without_a_cuda_toolkit(
    settings: dict[str, Any], command: Command, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As on most machines that have a driver: what would be built with nvcc is not asked for."""
    for name in ("CUDA_HOME", "CUDA_PATH"):
        monkeypatch.setenv(name, str(tmp_path / "no-toolkit"))
    folders = os.environ["PATH"].split(os.pathsep)
    monkeypatch.setenv("PATH", os.pathsep.join(each for each in folders if not Path(each, "nvcc").exists()))
    monkeypatch.setenv("FLASHINFER_WORKSPACE_BASE", str(tmp_path))  # nothing that was built before
    settings["sample"] |= {"num_candidates": 8 if REHEARSED else 64, "max_tokens": 8}
    finish(command, tmp_path, "--until", "sample")
    sampled(settings)


@pytest.mark.parametrize("runner", ["ray", "local"])
def test_a_run_that_is_killed_while_it_samples_goes_on(
    runner: str, settings: dict[str, Any], command: Command, tmp_path: Path
) -> None:
    """Its engine must be gone, too: it holds most of the GPU."""
    settings["compute"]["runner"] = runner
    if runner == "local":  # the engine is alone there
        settings["sample"]["engine"].pop("gpu_memory_utilization", None)
    first = command("--until", "select")
    shards = tmp_path / "runs" / "gpu" / "02-sample" / "shards"
    until = time.monotonic() + 240
    while not (before := sorted(shards.glob("*.json"))):
        assert first.poll() is None and time.monotonic() < until, (tmp_path / "output.txt").read_text()[
            -3000:
        ]
        time.sleep(0.05)
    first.send_signal(signal.SIGKILL)
    first.wait()
    stored = {path.name: path.read_bytes() for path in before}
    finish(command, tmp_path, "--until", "select")
    sampled(settings)
    assert {name: (shards / name).read_bytes() for name in stored} == stored


def test_two_engines_sample_on_one_gpu(settings: dict[str, Any], command: Command, tmp_path: Path) -> None:
    settings["sample"]["engine"] |= {} if REHEARSED else {"gpu_memory_utilization": 0.45}
    settings["compute"]["sample"] |= {"num_workers": 2, "in_flight": 1}
    finish(command, tmp_path, "--until", "sample")
    sampled(settings)
    assert len(list((tmp_path / "runs" / "gpu" / "logs").glob("sample-*.log"))) == 2


def test_transformers_samples_where_there_is_no_vllm(
    settings: dict[str, Any], command: Command, tmp_path: Path
) -> None:
    settings["sample"] |= {"engine": {"kind": "transformers"}, "num_candidates": 8, "max_tokens": 16}
    finish(command, tmp_path, "--until", "sample")
    sampled(settings)


@pytest.mark.parametrize("adapter", [None, {"kind": "lora"}], ids=["full", "lora"])
def test_the_local_runner_trains_without_ray_or_vllm(
    settings: dict[str, Any], command: Command, tmp_path: Path, policy: str, adapter: Any
) -> None:
    from tests.gpu.test_one_process import BRANCHES, plain_logprobs

    settings["sample"] |= {"engine": {"kind": "transformers"}, "num_candidates": 16, "max_tokens": 16}
    settings["train"]["adapter"] = adapter
    settings["compute"] = {"runner": "local"}
    print(finish(command, tmp_path))
    sampled(settings)
    folder = tmp_path / "runs" / "gpu"
    summary = json.loads((folder / "summary.json").read_text())
    assert summary["missing"] == [] and summary["evaluation"]["num_prompts"] == (1 if REHEARSED else 8)
    (metrics,) = folder.glob("*-train/metrics.jsonl")
    assert REHEARSED or all(step[PEAK_GPU] > 0 for step in read_metrics(metrics))
    start, trained = (plain_logprobs(each, BRANCHES[:1]) for each in (policy, metrics.with_name("model")))
    assert 0 < abs(trained - start).max() < 5
