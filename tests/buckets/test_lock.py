"""One run at a time in a bucket's folder, and no run in a store that cannot promise that."""

from __future__ import annotations

import json
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from rayflow.errors import ConfigError, LeaseError, LockedError
from rayflow.runtime.processes import is_gone
from rayflow.storage.bucket_lock import bucket_lock
from rayflow.storage.lock import Claim
from tests.pipeline.helpers import run_data, with_settings


@pytest.mark.parametrize("scheme", ["s3", "gs"])
def test_a_second_run_is_refused_until_the_first_has_ended(bucket, settings):
    config = with_settings(settings, runs_dir=str(bucket))
    with (
        bucket_lock(config.root),
        pytest.raises(LockedError, match="Another process is working in .*process"),
    ):
        run_data(config)
    assert run_data(config)[0].artifacts["pair"].committed


def test_an_owner_elsewhere_is_known_by_its_beat(bucket, monkeypatch):
    monkeypatch.setattr("rayflow.storage.lock.is_alive", lambda owner: False)
    with bucket_lock(bucket / "run", 0.05), pytest.raises(LockedError), bucket_lock(bucket / "run", 2):
        pass


def test_of_two_heirs_of_a_silent_owner_one_takes_over(bucket):
    (bucket / "run/.lock").write_text(json.dumps({"host": "elsewhere", "pid": 1}))
    with ThreadPoolExecutor(2) as pool:
        claims = [Claim(bucket / "run/.lock", bucket / "run", 0.1) for _ in range(2)]
        heirs = [pool.submit(claim.acquire, is_gone) for claim in claims]
    assert {type(heir.exception()) for heir in heirs} == {LockedError, type(None)}


def test_an_owner_that_wakes_up_writes_nothing_more(bucket, monkeypatch):
    with bucket_lock(bucket / "run", 600):
        assert (bucket / "run/.lock").swap(b"heir", (bucket / "run/.lock").read_version()[1])
        later = time.time() + 1800
        monkeypatch.setattr(time, "time", lambda: later)
        with pytest.raises(LeaseError, match="taken over"):
            (bucket / "run/config.yaml").write_text("late")
    assert (bucket / "run/.lock").read_text() == "heir" and not (bucket / "run/config.yaml").exists()


@pytest.mark.parametrize("ignored", ["if-match", "if-none-match"])
def test_a_store_that_ignores_a_condition_is_refused(bucket, proxy, settings, ignored):
    proxy.fault = lambda method, path: ignored
    with pytest.raises(ConfigError, match="ignores conditional writes"):
        run_data(with_settings(settings, runs_dir=str(bucket)))
    assert bucket.entries() == []


def test_the_probe_of_a_killed_process_is_deleted(bucket):
    (bucket / "run/.probe-0123").write_text("first")
    with bucket_lock(bucket / "run"):
        assert [each.name for each in (bucket / "run").iterdir()] == [".lock"]
