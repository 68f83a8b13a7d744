"""In a job with GPUs, no large model is left on a CPU by default."""

import pytest
import yaml
from rich.console import Console

from rayflow.config import RunConfig
from rayflow.core.events import emit_all
from rayflow.errors import ConfigError
from rayflow.pipeline.checks.devices import check_devices
from rayflow.pipeline.checks.dry_run import plan_findings
from rayflow.plans.run import build_run_plan
from rayflow.terminal.listener import printing_to
from tests.pipeline.checks.test_capacity import on_gpus  # noqa: F401


def plan_of(settings, reward=None, **pools):
    """By way of YAML, as a submitted or resumed job."""
    gpus = {"sample": {"num_workers": 16, "num_gpus": 1}, "train": {"num_workers": 8, "num_gpus": 1}}
    config = RunConfig.model_validate(
        settings | {"reward": reward or settings["reward"], "compute": {"address": "auto"} | gpus | pools}
    )
    plan = build_run_plan(RunConfig.model_validate(yaml.safe_load(config.to_yaml())))
    check_devices(plan, plan.left())
    return plan


@pytest.mark.parametrize(
    ("reference", "shown"),
    [
        ({}, "GPU 8 1 CPU, 1 GPU"),
        ({"num_workers": 2}, "GPU 2 1 CPU, 1 GPU"),
        ({"num_gpus": 0}, "CPU 1 1 CPU"),
    ],
)
def test_the_reference_pass_takes_the_trainers_gpus_unless_it_is_set(reference, shown, on_gpus, capsys):  # noqa: F811
    with printing_to(Console(width=200)):
        emit_all(plan_findings(plan_of(on_gpus, reference=reference)))
    (line,) = (each for each in capsys.readouterr().out.splitlines() if "-reference " in each)
    assert shown in " ".join(line.split())


@pytest.mark.parametrize(
    ("kind", "pool"),
    [("classifier", "score"), ("judge", "score"), ("ranker", "label"), ("classifier", "train")],
)
def test_another_large_model_needs_its_device_named(kind, pool, on_gpus):  # noqa: F811
    reward = {"kind": kind, "model": on_gpus["model"]}
    if kind == "judge":
        reward = {
            "kind": kind,
            "judge": {"kind": "engine", "model": on_gpus["model"]},
            "rubric": ["It is polite."],
        }
    pools = {"score": {"num_gpus": 1}}
    with pytest.raises(ConfigError, match=rf"8.0B parameters\) on a CPU.* Set compute.{pool}.num_gpus=1"):
        plan_of(on_gpus, reward, **pools | {pool: {"num_cpus": 2}})
    plan_of(on_gpus, reward, **pools | {pool: {"num_gpus": 0}})
    plan_of(on_gpus, reward, sample={}, train={})
