"""Nothing that a run starts on its own machine listens on the network."""

import contextlib
import os
import subprocess
import sys
import time
from pathlib import Path

import psutil
import pytest
import yaml

from rayflow.runtime.cleartext import is_loopback


def listening(driver):
    """Each listening socket of a process and its descendants, with the process's name."""
    found = set()
    for process in (driver, *driver.children(recursive=True)):
        with contextlib.suppress(psutil.Error):
            sockets = (each for each in process.net_connections() if each.status == psutil.CONN_LISTEN)
            found |= {(process.name(), each.laddr.ip.removeprefix("::ffff:")) for each in sockets}
    return found


@pytest.mark.slow
@pytest.mark.parametrize("runner", ["ray", "local"])
def test_a_run_listens_on_loopback_only(runner, settings, tiny_model, tmp_path, ray_home):
    changes = {
        "model": tiny_model,
        "sample": {
            "engine": {"dtype": "float32", "max_model_len": 128},
            "num_candidates": 8,
            "max_tokens": 8,
        },
        "train": {"batch_size": 1, "precision": "float32"},
        "reference": {"precision": "float32"},
        "compute": {
            "runner": runner,
            "resident_workers": True,
            "score": {"num_cpus": 0.25},
            "train": {"num_workers": 1},
        },
    }
    (tmp_path / "run.yaml").write_text(yaml.safe_dump(settings | changes))
    environment = os.environ | {"PYTHONPATH": str(Path(__file__).parents[4]), "HOME": str(ray_home)}
    environment.pop("RAY_ADDRESS", None)
    command, seen = [sys.executable, "-m", "rayflow", "run", tmp_path / "run.yaml", "--until=train"], set()
    with subprocess.Popen(command, env=environment) as run:
        while run.poll() is None:
            with contextlib.suppress(psutil.NoSuchProcess):
                seen |= listening(psutil.Process(run.pid))
            time.sleep(0.5)
    assert run.returncode == 0 and seen
    assert ({"gcs_server", "raylet"} <= {name for name, _ in seen}) == (runner == "ray")
    assert not {each for each in seen if not is_loopback(f"[{each[1]}]" if ":" in each[1] else each[1])}
