"""The first commands on a machine with a GPU, which stand-ins for torch's and NVIDIA's answers describe."""

import json
import os
import re
import shutil
import subprocess
import sys
from types import SimpleNamespace

import pytest
from typer.testing import CliRunner

from rayflow.cli.app import app
from rayflow.errors import ConfigError
from rayflow.pipeline import residency
from rayflow.runtime import doctor, nvidia
from tests.readme import ROOT

SMOKE = "jobs/configs/gpu/smoke.yaml"


@pytest.fixture
def machine(tmp_path, monkeypatch):
    """With vLLM's build for GPUs, and one GPU."""
    gpu = SimpleNamespace(name="NVIDIA L4", major=8, total_memory=22 * 2**30, driver="580.95.05")

    def properties(index):
        if gpu.driver < "580":
            raise RuntimeError("The NVIDIA driver on your system is too old")
        return gpu

    for module in ("quickstart", "pipeline.stages.sample", "runtime.doctor"):
        monkeypatch.setattr(f"rayflow.{module}.is_installed", lambda name: name == "vllm")
    for module in (nvidia, doctor, residency):
        monkeypatch.setattr(module, "find_driver", lambda: nvidia.Driver(gpu.driver, (gpu.name,)))
    monkeypatch.setattr("torch.version.cuda", "13.0")
    monkeypatch.setattr("torch.cuda.device_count", lambda: 1)  # NVML answers under any driver
    monkeypatch.setattr("torch.cuda.is_available", lambda: gpu.driver >= "580")
    monkeypatch.setattr("torch.cuda.get_device_properties", properties)
    monkeypatch.setattr("os.cpu_count", lambda: 8)
    monkeypatch.chdir(tmp_path)
    return gpu


def dry_run(tiny_model, *arguments):
    command = [*arguments, "--dry-run", f"--set=model={tiny_model}"]
    return CliRunner().invoke(app, command, catch_exceptions=False, env={"COLUMNS": "200"}).output


def test_the_quickstart_uses_the_gpu(machine, tiny_model):
    lines = [line for line in dry_run(tiny_model, "quickstart").splitlines() if "to do" in line]
    lines = [line for line in lines if re.search(r"-(sample|train)\b", line)]
    assert all("1 GPU" in line for line in lines) and lines


def test_an_engine_without_a_gpu_is_refused_with_the_setting(machine, tiny_model):
    with pytest.raises(ConfigError, match=r"--set compute\.sample\.num_gpus=1"):
        dry_run(tiny_model, "run", "jobs/configs/instructions.yaml")


def test_an_old_driver_is_named_and_fails_the_doctor(machine, tiny_model):
    machine.driver = "570.124.06"
    with pytest.raises(ConfigError, match=r"570\.124\.06.*580 or newer"):
        dry_run(tiny_model, "quickstart")
    assert [finding.level for finding in doctor._gpus()] == ["error"]


def test_a_gpu_without_bfloat16_is_refused(machine, tiny_model):
    machine.name, machine.major = "Tesla T4", 7
    with pytest.raises(ConfigError, match="Tesla T4 has no bfloat16.*Ampere"):
        dry_run(tiny_model, "quickstart", "--set=sample.engine.dtype=bfloat16")


@pytest.mark.parametrize(
    ("gpus", "installed", "expected"),
    [
        (None, "", "cpu .venv"),
        ("580.95.05, 9.0", "", "gpu .venv"),
        ("570.124.06, 9.0", "", "cpu .venv"),
        ("580.95.05, 7.5", "", "cpu .venv"),
        ("580.95.05, 9.0", ".venv/.rayflow-cpu", "cpu .venv"),
        ("580.95.05, 9.0", ".venv/.rayflow-gpu", "gpu .venv"),
        ("580.95.05, 9.0", ".venv-gpu/.rayflow-gpu", "gpu .venv-gpu"),
    ],
)
def test_the_script_takes_the_build_that_the_machine_can_run(gpus, installed, expected, tmp_path):
    scripts = {"nvidia-smi": f"echo '{gpus}'" if gpus else "exit 9", "cluster/install.sh": 'echo "$@"'}
    scripts |= {f"{venv}/bin/rayflow": "" for venv in (".venv", ".venv-gpu")} | {"jobs/quickstart.sh": ""}
    for name, text in (scripts | ({installed: ""} if installed else {})).items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"#!/bin/sh\n{text}\n")
        (tmp_path / name).chmod(0o755)
    script = shutil.copy(ROOT / "jobs/quickstart.sh", tmp_path / "jobs")
    path = {"PATH": f"{tmp_path}:{os.environ['PATH']}"}
    assert subprocess.check_output(["bash", script], env=path, text=True).strip() == f"{expected} --no-tests"


def test_the_smoke_job_takes_the_real_jobs_path_on_one_gpu(machine, tiny_model):
    output = dry_run(tiny_model, "run", SMOKE)
    assert "Executor: Ray Data and Ray Train." in output and "Learning rate search: 2 trainings" in output
    assert "run on the CPU" not in output and "may wait" not in output


@pytest.mark.slow
@pytest.mark.engine
@pytest.mark.trainer
def test_the_second_smoke_job_samples_from_reloaded_weights(tmp_path, ray_home):
    settings = [f"compute.{pool}.num_gpus=0" for pool in ("sample", "score", "reference", "train")]
    settings += [f"compute.{pool}.num_cpus=0.5" for pool in ("sample", "reference", "train")]
    settings += [
        "prompts.train.limit=4",
        "prompts.evaluation.limit=2",
        "train.batch_size=2",
        "evaluate.drift=null",
    ]
    settings += ["sample.num_candidates=8", "sample.max_tokens=8", "rounds.on_harm=continue"]
    settings += [
        f"{key}=float32" for key in ("sample.engine.dtype", "reference.precision", "train.precision")
    ]
    job = "jobs/configs/gpu/smoke-rounds.yaml"
    command = [sys.executable, "-m", "rayflow", "run", job, *(f"--set={each}" for each in settings)]
    cache = os.environ.get("HF_HOME", os.path.expanduser("~/.cache/huggingface"))
    environment = os.environ | {"HOME": str(ray_home), "HF_HOME": cache, "HF_HUB_OFFLINE": "0"}
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True)
    assert done.returncode == 0 and not done.stderr, done.stdout + done.stderr
    check = json.loads((tmp_path / "runs/smoke-rounds/round-2/summary.json").read_text())["reference"]
    assert check["num_compared"] > 0 and check["max_difference"] < 0.01
    logs = "".join(path.read_text() for path in tmp_path.glob("runs/smoke-rounds/logs/pool-*.log"))
    assert logs.count("init_cpu_memory_env") == 1  # vLLM prints that when it starts


@pytest.mark.slow
@pytest.mark.engine
@pytest.mark.trainer
def test_the_smoke_job_runs_on_two_cpu_workers(tmp_path, ray_home):
    settings = [f"compute.{pool}.num_gpus=0" for pool in ("sample", "score", "reference", "train")]
    settings.append("compute.resident_workers=false")  # as with its GPUs
    settings += ["compute.train.num_workers=2", "compute.train.num_cpus=0.5", "compute.sample.num_cpus=0.5"]
    # Less of everything, for two cores.
    settings += ["prompts.train.limit=6", "prompts.evaluation.limit=2", "train.batch_size=2"]
    settings += ["sample.num_candidates=8", "sample.max_tokens=8"]
    settings += ["evaluate.drift=null", "train.choose.limits.max_drift=null"]
    command = [sys.executable, "-m", "rayflow", "run", SMOKE, *(f"--set={each}" for each in settings)]
    cache = os.environ.get("HF_HOME", os.path.expanduser("~/.cache/huggingface"))
    environment = os.environ | {"HOME": str(ray_home), "HF_HOME": cache, "HF_HUB_OFFLINE": "0"}
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "Set chat: true" not in done.stdout + done.stderr
    summary = json.loads((tmp_path / "runs/smoke/summary.json").read_text())
    assert len(summary["choice"]["candidates"]) >= 3 and {"torch", "deepspeed"} <= summary["versions"].keys()
    for rate in ("1e-05", "3e-05"):
        (result,) = tmp_path.glob(f"runs/smoke/*-train/search/{rate}/trained.json")
        assert "zero_stage=2" in result.read_text() and "Attention kernel: tiled" in result.read_text()
