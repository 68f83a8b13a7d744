"""What the tests on a GPU share. Where there is none they are skipped, with the reason.

With RAYFLOW_REHEARSE=1 they run on cores with tiny models: that tries the tests, not the GPU.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import yaml

from rayflow.cluster.sizing import ClusterOptions, compute_settings
from rayflow.runtime.nvidia import why_none
from tests.gpu.models import HALF_BILLION, SMALL, build_model

ROOT = Path(__file__).parents[2]
REHEARSED = os.environ.get("RAYFLOW_REHEARSE") == "1"


@pytest.fixture(scope="session", autouse=True)
def device() -> str:
    """The device that everything here computes on."""
    torch = pytest.importorskip("torch")
    if REHEARSED:
        return "cpu"
    if not torch.cuda.is_available():
        pytest.skip(why_none() or "this machine has no NVIDIA GPU, or its driver is not loaded")
    return "cuda"


@pytest.fixture(scope="session")
def policy(device: str, tmp_path_factory: pytest.TempPathFactory) -> str:
    """The folder of a policy of half a billion parameters."""
    folder = tmp_path_factory.mktemp("models") / "policy"
    return build_model(folder, "CausalLM", SMALL if REHEARSED else HALF_BILLION, device)


@pytest.fixture(scope="session")
def reward(device: str, tmp_path_factory: pytest.TempPathFactory) -> str:
    """The folder of a classifier that reads its responses."""
    folder = tmp_path_factory.mktemp("models") / "reward"
    sizes = SMALL if REHEARSED else HALF_BILLION | {"num_hidden_layers": 8}
    return build_model(folder, "SequenceClassification", sizes, device)


@pytest.fixture
def settings(policy: str, reward: str, tmp_path: Path) -> dict[str, Any]:
    """A run whose stages share one GPU, with the pools that `rayflow cluster render --gpus 1` gives them."""
    count = 8 if REHEARSED else 64
    for name, rows in {"train": range(count), "held-out": range(count, count + count // 8)}.items():
        lines = (json.dumps({"messages": [{"role": "user", "content": f"Tell me of {i}."}]}) for i in rows)
        (tmp_path / f"{name}.jsonl").write_text("\n".join(lines) + "\n")
    rendered = compute_settings(ClusterOptions(gpus=1, cpus_per_gpu=max(2, os.cpu_count() or 2)))
    compute = {name: value for name, value in rendered["compute"].items() if name not in ("address", "nodes")}
    engine = {"kind": "vllm", "max_model_len": 1024, "enforce_eager": True, **rendered["sample"]["engine"]}
    if REHEARSED:
        engine = {"kind": "vllm", "max_model_len": 512, "dtype": "float32", "kv_cache_gib": 0.25}
        for name, pool in compute.items():
            if isinstance(pool, dict):
                compute[name] = {**pool, "num_gpus": 0, "num_cpus": 0.5}
    return {
        "name": "gpu",
        "runs_dir": str(tmp_path / "runs"),
        "model": policy,
        "prompts": {
            "train": {"path": str(tmp_path / "train.jsonl")},
            "evaluation": {"path": str(tmp_path / "held-out.jsonl")},
        },
        "sample": {"engine": engine, "num_candidates": count, "max_tokens": 16 if REHEARSED else 256},
        "reward": {"kind": "classifier", "model": reward},
        "select": {"beta": 0.5, "num_accepted": 8},
        "train": {"batch_size": 8},
        "evaluate": {"num_samples": 4, "num_resamples": 100},
        "compute": {**compute, "shard_size": 2},
    }


@pytest.fixture
def command(settings: dict[str, Any], tmp_path: Path, ray_home: Path) -> Callable[..., subprocess.Popen[str]]:
    """Starts `rayflow run` with these settings, as a person would; its output goes to `output.txt`."""

    def start(*arguments: str) -> subprocess.Popen[str]:
        (tmp_path / "run.yaml").write_text(yaml.safe_dump(settings))
        line = [sys.executable, "-m", "rayflow", "run", str(tmp_path / "run.yaml"), *arguments]
        environment = {**os.environ, "PYTHONPATH": str(ROOT), "HOME": str(ray_home), "COLUMNS": "150"}
        environment.pop("RAY_ADDRESS", None)
        with (tmp_path / "output.txt").open("w") as output:
            return subprocess.Popen(line, stdout=output, stderr=subprocess.STDOUT, text=True, env=environment)

    return start
