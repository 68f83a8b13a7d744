"""The status of a run in a bucket."""

from __future__ import annotations

import json
import time

from rayflow.core.events import emit
from rayflow.pipeline.progress import status_file
from rayflow.pipeline.progress.events import Progress
from rayflow.pipeline.run_dir import open_run
from rayflow.results.status import read_status
from tests.pipeline.helpers import with_settings
from tests.results.test_status import SAMPLING, half_sampled, status


def test_a_run_in_a_bucket_is_stopped_running_and_killed(settings, bucket, monkeypatch):
    config = with_settings(settings, runs_dir=f"{bucket}/runs")
    root = half_sampled(config)
    assert "stopped at" in (said := status(root)) and "1/3 shards" in said
    monkeypatch.setattr(status_file, "WRITE_S", 0.01)
    with open_run(config), status_file.published(root):
        emit(Progress([SAMPLING], {}, 0.0))
        while not (root / status_file.PROGRESS).is_file():
            time.sleep(0.05)
        found, lock = read_status(str(root)), json.loads((root / ".lock").read_text())
    assert (found.state, found.stage, found.seconds_left) == ("running", "sample", 10)
    assert not (root / status_file.PROGRESS).is_file()
    (root / ".lock").write_bytes(json.dumps(lock | {"started": "0"}).encode())
    assert read_status(root).state == "killed"
