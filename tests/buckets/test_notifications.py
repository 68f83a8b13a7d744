"""The notification log, the table's page and its metrics in a bucket."""

from __future__ import annotations

from pathlib import Path

import pytest

from rayflow.storage.bucket.path import Bucket
from tests.buckets.conftest import command, command_apart
from tests.workflows.refresh.conftest import DAYS, Nightly


@pytest.mark.long
def test_a_night_in_a_bucket_is_told_once_and_checked_from_outside(bucket: Bucket, tmp_path: Path) -> None:
    nightly, told = Nightly(tmp_path), tmp_path / "told"
    settings = (f"runs_dir={bucket}/runs", f"notify.command='echo $RAYFLOW_EVENT >> {told}'")
    command_apart("refresh", nightly.path, "--date", DAYS[0], *(f"--set={each}" for each in settings))
    root = bucket / "runs" / "nightly"
    assert f'status="promoted",table="{root.name}"}} 1' in (root / "metrics.prom").read_text()
    assert 'id="nights"' in (root / "report.html").read_text()
    assert "OK." in command("notify", "check", root)
    for _ in range(2):
        command("notify", "check", root, "--max-age-hours", 0, code=5)
    assert told.read_text().split() == ["promoted", "overdue"]
    assert command("notify", "log", root).count("command: delivered") == 2
