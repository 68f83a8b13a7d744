"""The README's three uses, with its own commands and YAML on a real Ray head."""

import json
import shlex
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from tests.cluster.head import ray_head
from tests.readme import block

pytestmark = [pytest.mark.slow, pytest.mark.cluster]


def write_prompts(path, topic):
    Path(path).parent.mkdir(exist_ok=True)
    Path(path).write_text(
        "".join(json.dumps({"prompt": f"{topic} {i}: good great lovely film bad"}) + "\n" for i in range(8))
    )


def test_a_job_is_submitted_with_more_samplers_and_then_scheduled(tiny_model, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for path in ("prompts.jsonl", "held.jsonl", "days/2026-11-20.jsonl"):
        write_prompts(path, path)
    Path("mine.py").write_text(block("python", "# mine.py"))
    Path("deploy.sh").write_text("#!/bin/sh\ntouch deployed\n")
    Path("deploy.sh").chmod(0o755)
    Path("night.yaml").write_text(block("yaml", "# night.yaml"))
    pools = block("yaml", "one vLLM engine each").replace("num_gpus: 1", "num_gpus: 0")
    settings = yaml.safe_load(pools.replace(": 16", ": 2").replace(": 8", ": 1")) | {
        "name": "tickets",
        "model": tiny_model,
        "prompts": {"train": {"path": "prompts.jsonl"}, "evaluation": {"path": "held.jsonl"}},
        "sample": {"engine": "fake", "num_candidates": 16, "max_tokens": 64},
        "reward": yaml.safe_load(block("yaml", "mine:title"))["reward"],
        "evaluate": {"drift": None},
    }
    settings["compute"]["shard_size"] = 2
    Path("run.yaml").write_text(yaml.safe_dump(settings))

    with ray_head(token=None, num_cpus=5) as head:

        def typed(line, *more):
            line = line.replace("http://head:8265", head.url).replace("/shared", str(tmp_path))
            command = [sys.executable, "-m", *shlex.split(line, comments=True), *more]
            return subprocess.run(command, capture_output=True, text=True, env=head.env, timeout=900)

        done = typed(block("bash", "submit run.yaml --address"), "--python", sys.executable)
        assert done.returncode == 0, done.stdout + done.stderr
        assert list(Path("runs/tickets").glob("*-train/model/*.safetensors"))
        assert len(list(Path("runs/tickets/logs").glob("sample-*.log"))) == 2, "one for each sampler"

        refresh, schedule, _ = block("bash", "refresh night.yaml").splitlines()
        done = typed(refresh, "--set", "compute.runner=local")
        # The fake engine ignores the weights, so the model cannot be better.
        assert done.returncode == 3 and not Path("deployed").exists(), done.stdout + done.stderr
        assert list(Path("runs/assistant/trained").glob("*/summary.json"))
        assert typed(schedule).returncode == 0
        assert "0 2 * * *" in typed("rayflow schedule list --json").stdout
