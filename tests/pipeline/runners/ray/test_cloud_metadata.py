"""A head that rayflow starts asks no cloud for its metadata. A stand-in replaces Ray's function that would ask."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

STAND_IN = """
import os, sys

def note(text):
    with open(os.environ["NOTES"], "a") as file:
        file.write(text + "\\n")
    return "unknown"

if any(each.endswith("dashboard.py") for each in sys.orig_argv):
    try:
        from ray._common.usage import usage_lib

        read, _ = usage_lib.get_cluster_config_to_report, usage_lib.get_cloud_from_metadata_requests
        usage_lib.get_cloud_from_metadata_requests = lambda: note("asked")
        usage_lib.get_cluster_config_to_report = lambda path: (read(path), note("done"))[0]
    except BaseException:
        os._exit(1)  # the server must never run without the stand-in
"""
DRIVER = """
import os, time
from pathlib import Path
from rayflow.config import ComputeOptions
from rayflow.pipeline.runners.ray.runner import RayRunner
import ray

RayRunner(ComputeOptions(), Path("logs").absolute()).start([])
print(ray.get(ray.remote(lambda: os.environ["HOME"]).remote()))
deadline = time.monotonic() + 120
while "done" not in Path(os.environ["NOTES"]).read_text() and time.monotonic() < deadline:
    time.sleep(0.1)
ray.shutdown()
"""


@pytest.mark.long
def test_a_local_head_asks_no_cloud_and_its_workers_keep_the_users_home(tmp_path):
    home, notes = tmp_path / "home", tmp_path / "notes"
    home.mkdir()
    notes.touch()
    (tmp_path / "sitecustomize.py").write_text(STAND_IN)
    environment = {name: value for name, value in os.environ.items() if not name.startswith("RAY_")}
    environment |= {
        "HOME": str(home),
        "NOTES": str(notes),
        "PYTHONPATH": f"{tmp_path}:{Path(__file__).parents[4]}",
    }
    done = subprocess.run(
        [sys.executable, "-c", DRIVER], cwd=tmp_path, env=environment, capture_output=True, text=True
    )
    assert done.returncode == 0, done.stderr
    assert notes.read_text().split() == ["done"]
    assert done.stdout.split() == [str(home)]
    assert [path.name for path in home.iterdir()] == [".ray"]
