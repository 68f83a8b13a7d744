"""A real Ray head with its job server, in a process group, folder and ports of its own."""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import psutil
import requests

from rayflow.pipeline.runners.ray.cloud_metadata import write_bootstrap_config

ROOT = Path(__file__).parents[2]
NO_REPORT = {"RAY_USAGE_STATS_REPORT_URL": ""}
"""A head that `ray.init` has not started would report to Ray's server that statistics are off."""
_SERVED = {"RAY_agent_register_timeout_ms": "300000", "RAY_worker_niceness": "0", "PYTHONUNBUFFERED": "1"}


@dataclass(frozen=True)
class Head:
    """A running head.

    Attributes:
        url: of its job server.
        metrics: of its Prometheus endpoint.
        folder: its temporary folder, with all its logs.
        env: environment of a client: home, and the token if there is one.
        address: that nodes join.
    """

    url: str
    metrics: str
    folder: Path
    env: dict[str, str]
    address: str = ""

    def rayflow(self, *arguments: object, **env: str) -> subprocess.CompletedProcess:
        """Run a command of rayflow as a person would, in a process of its own."""
        command = [sys.executable, "-m", "rayflow", *map(str, arguments), "--address", self.url]
        return subprocess.run(command, capture_output=True, text=True, env={**self.env, **env}, timeout=1800)


def _free_ports(number: int) -> list[int]:
    with contextlib.ExitStack() as stack:
        sockets = [stack.enter_context(socket.socket()) for _ in range(number)]
        for each in sockets:
            each.bind(("127.0.0.1", 0))
        return [each.getsockname()[1] for each in sockets]


@contextlib.contextmanager
def ray_head(
    token: str | None,
    num_cpus: int = 3,
    python: str = sys.executable,
    metrics_ms: int = 500,
    autoscaling: dict | None = None,
) -> Iterator[Head]:
    """Start a head, with token authentication or without, and end it with everything that it started."""
    folder = Path(
        tempfile.mkdtemp(prefix="rf-", dir="/tmp")
    )  # short: a socket's path has 107 characters at most
    home = folder / "home"
    write_bootstrap_config(home)
    dropped = ("RAY_", "RAYFLOW_")
    env = {key: value for key, value in os.environ.items() if not key.startswith(dropped)}
    env |= {"HOME": str(home), "PYTHONPATH": str(ROOT), "RAY_USAGE_STATS_ENABLED": "0"}
    env |= NO_REPORT
    env |= {"RAY_AUTH_MODE": "token", "RAY_AUTH_TOKEN": token} if token else {"RAY_AUTH_MODE": "disabled"}
    gcs, dashboard, client, agent, grpc, metrics = _free_ports(6)
    options = {
        "port": gcs,
        "dashboard-port": dashboard,
        "ray-client-server-port": client,
        "dashboard-agent-listen-port": agent,
        "dashboard-agent-grpc-port": grpc,
        "metrics-export-port": metrics,
        "dashboard-host": "127.0.0.1",
        "node-ip-address": "127.0.0.1",
        "num-cpus": num_cpus,
        "object-store-memory": 100_000_000,
        "temp-dir": folder / "ray",
    }
    command = [
        *(python, "-m", "ray.scripts.scripts"),
        "start",
        "--head",
        "--block",
        "--include-dashboard=true",
    ]
    command += [f"--{key}={value}" for key, value in options.items()]
    # The cluster must run what is sent to it, not what this machine's repository holds.
    served = {key: value for key, value in env.items() if key != "PYTHONPATH"} | _SERVED
    served["RAY_metrics_report_interval_ms"] = str(metrics_ms)
    if autoscaling is not None:
        env["RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER"] = (
            "0"  # on any system, all nodes then take the loopback address
        )
        served |= {"RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER": "0"}
        served |= _write_autoscaling(folder / "autoscaling.yaml", autoscaling, num_cpus, f"127.0.0.1:{gcs}")
        command.append(f"--autoscaling-config={folder / 'autoscaling.yaml'}")
    with open(folder / "head.log", "w") as log:
        process = subprocess.Popen(command, env=served, stdout=log, stderr=log, start_new_session=True)
    head = Head(
        f"http://127.0.0.1:{dashboard}",
        f"http://127.0.0.1:{metrics}/metrics",
        folder,
        env,
        f"127.0.0.1:{gcs}",
    )
    try:
        _wait(head, token, process)
        yield head
    finally:
        _end(process, folder)


def _write_autoscaling(path: Path, settings: dict, num_cpus: int, address: str) -> dict[str, str]:
    """Configure the autoscaler and the node provider of `ray.cluster_utils.AutoscalingCluster`; returns variables.

    That class itself calls `ray stop --force`, which ends every Ray on the machine.
    """
    from ray.autoscaler._private.fake_multi_node.node_provider import FAKE_HEAD_NODE_ID, FAKE_HEAD_NODE_TYPE

    head = {FAKE_HEAD_NODE_TYPE: {"resources": {"CPU": num_cpus}, "node_config": {}, "max_workers": 0}}
    flags = ("use_node_id_as_ip", "disable_node_updaters", "disable_launch_config_check", "launch_multiple")
    # As an external provider, because Ray's wheel lacks the file with the defaults of `fake_multinode`.
    provider = {
        "type": "external",
        "module": "ray.autoscaler._private.fake_multi_node.node_provider.FakeMultiNodeProvider",
        "head_node_id": FAKE_HEAD_NODE_ID,
        "gcs_address": address,
    }
    commands = ("initialization", "setup", "head_setup", "worker_setup", "head_start_ray", "worker_start_ray")
    config = settings | {
        "cluster_name": "test",
        "max_workers": 8,
        "provider": provider | dict.fromkeys(flags, True),
        "available_node_types": settings["available_node_types"] | head,
        "head_node_type": FAKE_HEAD_NODE_TYPE,
        "auth": {},
        "file_mounts": {},
        "cluster_synced_files": [],
        **{f"{name}_commands": [] for name in commands},
    }
    path.write_text(json.dumps(config))
    return {
        **dict.fromkeys(
            ("AUTOSCALER_UPDATE_INTERVAL_S", "RAY_FAKE_CLUSTER", "RAY_enable_autoscaler_v2"), "1"
        ),
        **dict.fromkeys(("RAY_CLOUD_INSTANCE_ID", "RAY_OVERRIDE_NODE_ID_FOR_TESTING"), FAKE_HEAD_NODE_ID),
    }


@contextlib.contextmanager
def ray_worker(head: Head, number: int, num_cpus: float, resources: dict, hidden: Path) -> Iterator[None]:
    """A further node, with a loopback address and a disk of its own. The block's end kills it, as a preemption does.

    Where mount namespaces are allowed, it sees neither the head's files nor the directory `hidden`.
    """
    folder = Path(tempfile.mkdtemp(prefix="rf-", dir="/tmp"))
    env = {key: value for key, value in head.env.items() if key != "PYTHONPATH"} | _SERVED
    env |= dict.fromkeys(("HOME", "TMPDIR", "XDG_CACHE_HOME"), str(folder))
    options = {
        "address": head.address,
        "node-ip-address": f"127.0.0.{number + 1}",
        "num-cpus": int(num_cpus),
        "resources": json.dumps(resources),
        "object-store-memory": 100_000_000,
        "dashboard-agent-listen-port": 0,
        "min-worker-port": 0,
        "max-worker-port": 0,
    }
    command = [sys.executable, "-m", "ray.scripts.scripts", "start", "--block"]
    command += [f"--{key}={value}" for key, value in options.items()]
    if subprocess.run(["unshare", "-rm", "true"], capture_output=True).returncode == 0:
        mounts = 'mount --bind "$HOME" "$1" && mount -t tmpfs none "$2" && shift 2 && exec "$@"'
        command = ["unshare", "-rm", "sh", "-c", mounts, "sh", head.folder, hidden, *command]
    with open(folder / "node.log", "w") as log:
        process = subprocess.Popen(
            command, env=env, cwd=folder, stdout=log, stderr=log, start_new_session=True
        )
    try:
        deadline = time.monotonic() + 300
        while "Ray runtime started" not in (said := (folder / "node.log").read_text()):
            assert time.monotonic() < deadline and process.poll() is None, said[-2000:]
            time.sleep(0.5)
        yield
    finally:
        _end(process, folder)


def _wait(head: Head, token: str | None, process: subprocess.Popen) -> None:
    headers = {"Authorization": f"Bearer {token}"} if token else {}
    deadline = time.monotonic() + 300
    while time.monotonic() < deadline and process.poll() is None:
        # The dashboard answers before the node is up, and `ray start` may still fail then.
        started = "Ray runtime started" in (head.folder / "head.log").read_text()
        with contextlib.suppress(requests.RequestException):
            if (
                started
                and requests.get(f"{head.url}/api/jobs/", headers=headers, timeout=5).status_code == 200
            ):
                return
        time.sleep(0.5)
    raise RuntimeError(f"Ray did not start: {(head.folder / 'head.log').read_text()[-2000:]}")


def _end(process: subprocess.Popen, folder: Path) -> None:
    """Only what this head started: its children, and what carries its folder in its command line."""
    family = {process.pid: psutil.Process(process.pid)} if process.poll() is None else {}
    for each in list(family.values()):
        family |= {child.pid: child for child in each.children(recursive=True)}
    for each in psutil.process_iter(["cmdline"]):
        if any(str(folder) in word for word in each.info["cmdline"] or ()):
            family[each.pid] = each
    for each in family.values():
        with contextlib.suppress(psutil.NoSuchProcess):
            each.kill()
    process.wait(timeout=30)
    shutil.rmtree(folder, ignore_errors=True)
