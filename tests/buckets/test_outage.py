"""An outage of minutes costs time, not the run. The clock is the test's: a pause only moves it on."""

from __future__ import annotations

import pickle
import socket
from types import SimpleNamespace

import pyarrow as pa
import pytest

from rayflow.errors import BucketError, LeaseError
from rayflow.storage.bucket import client, outage
from rayflow.storage.bucket.credentials import Access
from rayflow.storage.bucket.path import FENCES
from rayflow.workflows.refresh.table.delta import SCHEMA, PreferenceTable


@pytest.fixture(autouse=True)
def clock(monkeypatch, no_credentials):
    clock = SimpleNamespace(now=0.0)
    monkeypatch.delenv(outage.WAIT_VARIABLE)
    monkeypatch.setattr(client, "RETRIES", 0)
    monkeypatch.setattr(outage, "_REPORTED", set())
    monkeypatch.setattr(outage, "monotonic", lambda: clock.now)
    monkeypatch.setattr(outage, "pause", lambda seconds: setattr(clock, "now", clock.now + seconds))
    return clock


@pytest.fixture
def closed_port():
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        yield f"http://127.0.0.1:{closed.getsockname()[1]}"


@pytest.mark.parametrize("fault", [503, 429, "cut"])
def test_five_minutes_are_waited_out(bucket, proxy, clock, capsys, fault):
    (bucket / "before").write_text("x")
    proxy.fault = lambda method, path: fault if clock.now < 300 else None
    (bucket / "x").write_text("there")
    assert (bucket / "x").read_text() == "there" and 300 <= clock.now < 316
    assert capsys.readouterr().err.count("is unavailable") == 1


def test_the_wait_has_an_end_and_is_not_repeated_by_the_next_request(bucket, proxy, clock):
    proxy.fault = lambda method, path: 503
    for _ in range(2):
        with pytest.raises(BucketError, match=f"cannot be reached.*{outage.WAIT_VARIABLE}"):
            (bucket / "x").read_text()
    assert clock.now == pytest.approx(outage.DEFAULT_WAIT_S)


def test_a_bad_request_and_a_mistyped_address_are_not_waited_for(
    bucket, proxy, clock, closed_port, monkeypatch
):
    proxy.fault = lambda method, path: 400
    with pytest.raises(BucketError, match="400"):
        (bucket / "x").read_text()
    monkeypatch.setenv("AWS_ENDPOINT_URL", closed_port)
    client.client.cache_clear()
    with pytest.raises(BucketError, match="cannot be reached"):
        (bucket / "x").read_text()
    assert clock.now == 0


def test_a_worker_knows_that_the_store_has_answered_its_driver(bucket):
    bucket.exists()
    sent = pickle.dumps(bucket)
    outage.ANSWERED.remove(bucket.top)
    assert pickle.loads(sent) == bucket and bucket.top in outage.ANSWERED


def test_a_writer_that_lost_the_lock_during_an_outage_does_not_write(bucket, proxy, clock, monkeypatch):
    def check():
        if clock.now >= 60:
            raise LeaseError("taken over")

    monkeypatch.setitem(FENCES, str(bucket), check)
    proxy.fault = lambda method, path: 503 if clock.now < 60 else None
    with pytest.raises(LeaseError):
        (bucket / "x").write_text("late")
    assert not (bucket / "x").is_file()


def test_a_delta_table_waits_too(bucket, s3_port, clock, closed_port, monkeypatch):
    """Without the proxy, a thread of this process: deltalake holds the GIL."""
    monkeypatch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{s3_port}")
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "dummy\n")
    table, back = PreferenceTable(bucket / "table"), SimpleNamespace(at=0.0)
    options = Access.storage_options

    def during_outage(access):
        return (
            options(access)
            | {"max_retries": "0"}
            | ({"endpoint": closed_port} if clock.now < back.at else {})
        )

    monkeypatch.setattr(Access, "storage_options", during_outage)
    table.create()

    def rows():
        yield pa.Table.from_pylist([{"prompt_id": "p", "date": "2026-01-31", "policy": "a"}], SCHEMA)
        back.at = 120.0  # just before the commit

    assert table.replace([], rows(), "first") == 1 and clock.now >= 120
    back.at = clock.now + 60
    assert [batch["prompt_id"].to_pylist() for batch in table.batches(1)] == [["p"]]
    back.at = float("inf")
    with pytest.raises(BucketError, match="cannot be reached") as caught:
        table.num_rows(1)
    assert "\x1b" not in str(caught.value)
