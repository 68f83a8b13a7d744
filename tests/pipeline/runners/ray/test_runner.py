"""What a runner says of its cluster: that there is none, or what it has."""

from __future__ import annotations

import os
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace

import pytest
import ray

from rayflow.config.run import ComputeOptions, NodeOptions, PoolOptions
from rayflow.errors import ConfigError, StageError
from rayflow.pipeline.runners.ray.nodes import machines_at
from rayflow.pipeline.runners.ray.runner import RayRunner, _grows_anywhere

CODE = """
import sys
from pathlib import Path
from rayflow.config.run import ComputeOptions
from rayflow.pipeline.runners.ray import runner
from rayflow.errors import StageError
runner.ANSWER_S = 1
try:
    runner.RayRunner(ComputeOptions(address=sys.argv[1]), Path(sys.argv[2])).start([])
except StageError as error:
    print(error)
"""

NOTEBOOK = """
import io, logging, sys
from pathlib import Path
from rayflow.runtime.stderr import stderr_to
sys.stderr = shown = io.StringIO()
logger = logging.getLogger("library")
logger.addHandler(logging.StreamHandler())
with stderr_to(Path(sys.argv[1])):
    logger.warning("logged")
    print("printed", file=sys.stderr)
logger.warning("after")
print(shown.getvalue())
"""


def test_what_libraries_write_in_a_notebook_goes_to_the_run_as_well(tmp_path: Path) -> None:
    """Its standard error is an object of Python's, not the process's."""
    command = [sys.executable, "-c", NOTEBOOK, str(tmp_path / "driver.log")]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=True)
    assert done.stdout.split() == ["after"]
    assert (tmp_path / "driver.log").read_text().split() == ["logged", "printed"]


def test_no_cluster_at_the_address_is_a_sentence(tmp_path: Path) -> None:
    """In a process of its own, for this one may have a Ray already."""
    command = [sys.executable, "-c", CODE, "127.0.0.1:9", str(tmp_path / "logs")]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=True)
    assert done.stdout.startswith("No Ray cluster responds at '127.0.0.1:9': ")
    assert "refused" in done.stdout  # from its port, not from Ray, which tries for minutes


@pytest.mark.parametrize(
    "error",
    [RuntimeError("Version mismatch: the cluster has 2.40"), ray.exceptions.AuthenticationError("No token")],
)
def test_a_cluster_that_cannot_be_joined_is_a_sentence(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, error: Exception
) -> None:
    def refuse(**_: object) -> None:
        raise error

    monkeypatch.setattr("ray.is_initialized", lambda: False)
    monkeypatch.setattr("ray.init", refuse)
    monkeypatch.setattr("rayflow.pipeline.runners.ray.runner._wait_for", lambda address: None)
    with pytest.raises(
        StageError, match="cannot be joined: it must have this environment's versions of Ray"
    ) as told:
        RayRunner(ComputeOptions(address="head:6379"), tmp_path).start([])
    assert str(error).splitlines()[0] in str(told.value)


def test_a_cluster_that_grows_is_counted_as_large_as_it_may_become(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ray.cluster_resources", lambda: {"CPU": 8.0})
    monkeypatch.setattr("ray.nodes", lambda: [{"Alive": True}])
    nodes = (NodeOptions(name="sampler", count=2, num_cpus=64, num_gpus=8),)
    grows = RayRunner(ComputeOptions(address="auto", nodes=nodes), tmp_path)
    assert (grows._have("CPU"), grows._have("GPU"), grows._num_nodes) == (128, 16, 2)
    stays = RayRunner(ComputeOptions(address="auto"), tmp_path)
    assert (stays._have("CPU"), stays._have("GPU"), stays._num_nodes) == (8, 0, 1)


@dataclass
class Stage:
    name: str
    pool: PoolOptions
    models = ()
    actor = True

    def resources(self) -> tuple:
        return ()


def started(runner: RayRunner, *stages: Stage) -> None:
    """`RayRunner.start` after Ray has answered."""
    runner._check_resources(stages)


def test_a_group_that_this_machine_never_holds_is_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Ray Train waits for the whole group: that a single worker has room does not help."""
    monkeypatch.delenv("RAY_ADDRESS", raising=False)
    monkeypatch.setattr("ray.cluster_resources", lambda: {"CPU": 16.0, "GPU": 4.0, "memory": 1e10})
    here = RayRunner(ComputeOptions(), tmp_path)
    started(here, Stage("train", PoolOptions(num_workers=4, num_gpus=1)))
    with pytest.raises(
        ConfigError, match="'train' cannot be placed: 8 workers of 1 CPU, 1 GPU, .* resources for 4"
    ):
        started(here, Stage("train", PoolOptions(num_workers=8, num_gpus=1)))
    grows = PoolOptions.model_validate({"num_workers": {"min": 4, "max": 8}, "num_gpus": 1})
    started(here, Stage("sample", grows))


@pytest.mark.usefixtures("terminal")
def test_of_a_cluster_that_may_grow_it_is_said(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture
) -> None:
    nodes = [{"Alive": alive, "Resources": {"CPU": 8.0, "trainer": 1.0}} for alive in (True, True, False)]
    monkeypatch.setattr("ray.nodes", lambda: nodes)
    monkeypatch.setattr("ray.cluster_resources", lambda: {"CPU": 16.0})
    joined = RayRunner(ComputeOptions(address="auto"), tmp_path)
    started(joined, Stage("train", PoolOptions(num_workers=2, num_cpus=8, resources={"trainer": 1})))
    assert capsys.readouterr().out == ""
    started(
        joined, Stage("train", PoolOptions(num_workers=3, num_cpus=6))
    )  # 18 CPUs, and one fits on each machine
    said = capsys.readouterr().out
    assert "'train' will wait until the cluster has more nodes" in said
    assert "resources for 2" in said and "list the nodes that it scales up to in compute.nodes" in said


@pytest.mark.usefixtures("ray_cluster")
def test_a_cluster_tells_its_machines_to_who_has_not_joined_it() -> None:
    address = ray.get_runtime_context().gcs_address
    (machine,) = machines_at(address)
    assert machine["CPU"] == 4
    assert machines_at("localhost:1") == []


def test_pools_that_grow_in_one_group_are_told_of() -> None:
    """Ray Data asks for their machines without the group's resource."""
    free = SimpleNamespace(name="score", pool=PoolOptions(num_workers={"min": 1, "max": 4}))
    fixed = SimpleNamespace(name="train", pool=PoolOptions(resources={"trainer": 1}))
    assert _grows_anywhere([free, fixed]) == ""
    pool = PoolOptions(num_workers={"min": 1, "max": 4}, resources={"sampler": 1})
    assert "one node group: sample." in _grows_anywhere([free, SimpleNamespace(name="sample", pool=pool)])


@pytest.mark.parametrize(("num_gpus", "task_events"), [(0, "0"), (1, None)])
def test_a_private_ray_on_cpus_polls_less_unless_the_user_says(monkeypatch, tmp_path, num_gpus, task_events):
    seen = {}

    def init(**options):
        seen.update(os.environ)
        raise RuntimeError

    monkeypatch.setattr("ray.init", init)
    monkeypatch.setattr("ray.is_initialized", lambda: False)
    monkeypatch.setattr("rayflow.pipeline.runners.ray.runner.make_private_token", lambda: None)
    monkeypatch.delenv("RAY_ADDRESS", raising=False)
    monkeypatch.setenv("REPORTER_UPDATE_INTERVAL_MS", "1000")
    runner = RayRunner(ComputeOptions(train={"num_gpus": num_gpus}), tmp_path)
    with pytest.raises(StageError):
        runner.start([])
    runner.stop()
    assert seen.get("RAY_task_events_report_interval_ms") == task_events
    assert seen["REPORTER_UPDATE_INTERVAL_MS"] == "1000"
    assert "RAY_task_events_report_interval_ms" not in os.environ
