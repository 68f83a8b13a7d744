"""The README's three uses of a cluster, with its own commands and YAML on a real Ray head."""

import shlex
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from rayflow import demo_tickets
from tests.cluster.head import ray_head
from tests.jobs.test_guides import shrink
from tests.readme import block

pytestmark = [pytest.mark.slow, pytest.mark.cluster]

# Read on import, so that the quick tests notice when the README no longer has them.
_, INIT, _, _ = block("bash", "# or bring your own table").splitlines()
SUBMIT = block("bash", "submit run.yaml --address")
POOLS = block("yaml", "one vLLM engine each").replace("num_gpus: 1", "num_gpus: 0")
DEPLOY = block("yaml", "# deploy.yaml")
REFRESH, SCHEDULE = block("bash", "refresh deploy.yaml").splitlines()


def test_a_job_is_submitted_with_more_samplers_and_then_refreshed(tiny_model, tmp_path, monkeypatch):
    (tmp_path / "tickets").mkdir()
    monkeypatch.chdir(tmp_path / "tickets")
    demo_tickets.main()
    Path("deploy.yaml").write_text(DEPLOY)

    with ray_head(token=None, num_cpus=5) as head:

        def typed(line, *more):
            line = line.replace("http://127.0.0.1:8265", head.url).replace("/shared", str(tmp_path))
            command = [sys.executable, "-m", *shlex.split(line, comments=True), *more]
            done = subprocess.run(command, capture_output=True, text=True, env=head.env, timeout=900)
            assert done.returncode == 0, done.stdout + done.stderr
            return done.stdout

        typed(INIT)
        job = Path("run.yaml")
        shrink(job, tiny_model, {})
        settings = yaml.safe_load(job.read_text())
        settings |= yaml.safe_load(POOLS.replace(": 16", ": 2").replace(": 8", ": 1"))
        settings["compute"]["shard_size"] = 8
        job.write_text(yaml.safe_dump(settings))

        typed(SUBMIT, "--python", sys.executable)
        run = tmp_path / "runs/tickets"
        assert list(run.glob("*-train/model/*.safetensors"))
        assert len(list(run.glob("logs/eval-sample-policy-*.log"))) == 2, "one for each sampler"

        typed(REFRESH, "--set", f"runs_dir={run.parent}", "--set", "compute.runner=local")
        assert Path(Path("deployed.txt").read_text().strip(), "config.json").exists()
        typed(SCHEDULE)
        assert "0 2 * * *" in typed("rayflow schedule list --json")
