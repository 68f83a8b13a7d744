"""One process works in a run's folder; the lock of a killed one is no obstacle; another machine's is seen."""

from __future__ import annotations

import errno
import json
import os
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path
from types import SimpleNamespace

import pytest

from rayflow.errors import ArtifactError
from rayflow.storage.lock import folder_lock

HOLDS = """
import os, sys, time
from pathlib import Path
from rayflow.storage.lock import folder_lock
with folder_lock(Path(sys.argv[1])):
    if len(sys.argv) == 2:
        print("held", flush=True)
    elif os.fork() == 0:  # a child that outlives its parent
        print("held", flush=True)
        time.sleep(float(sys.argv[2]))
        os._exit(0)
    time.sleep(60)
"""


def holder(folder: Path, *more: str) -> subprocess.Popen[str]:
    """A process that holds the lock."""
    process = subprocess.Popen(
        [sys.executable, "-c", HOLDS, str(folder), *more], stdout=subprocess.PIPE, text=True
    )
    assert process.stdout.readline() == "held\n"
    return process


def test_the_owner_is_named_by_machine_process_and_time(tmp_path: Path) -> None:
    process = holder(tmp_path)
    try:
        with pytest.raises(ArtifactError) as caught, folder_lock(tmp_path):
            pass
        said = str(caught.value)
        assert f"process {process.pid} of " in said and f"on {os.uname().nodename}, since 20" in said
    finally:
        process.kill()
        process.wait()


@pytest.fixture
def waits(monkeypatch):
    """The seconds for which the lock has slept."""
    slept = []
    clock = SimpleNamespace(time=time.time, sleep=slept.append)
    monkeypatch.setattr("rayflow.storage.lock.time", clock)
    return slept


def test_the_lock_of_a_killed_process_is_taken_at_once(tmp_path: Path, waits) -> None:
    process = holder(tmp_path)
    process.send_signal(signal.SIGKILL)
    process.wait()
    assert json.loads((tmp_path / ".lock").read_text())["pid"] == process.pid
    with folder_lock(tmp_path):
        assert json.loads((tmp_path / ".lock").read_text())["pid"] == os.getpid()
    assert waits == []


def test_the_forked_child_of_a_killed_process_does_not_hold_the_lock(tmp_path: Path, waits) -> None:
    process = holder(tmp_path, "5")
    process.send_signal(signal.SIGKILL)
    process.wait()
    with folder_lock(tmp_path):
        assert waits == []


def test_a_file_system_without_locks_is_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def unsupported(*_: int) -> None:
        raise OSError(errno.ENOSYS, os.strerror(errno.ENOSYS))

    monkeypatch.setattr("fcntl.flock", unsupported)
    with pytest.raises(ArtifactError, match="does not support file locks"), folder_lock(tmp_path):
        pass


def test_an_orderly_end_leaves_no_record(tmp_path: Path, waits) -> None:
    with folder_lock(tmp_path, beat_s=0.01):
        begin = time.time()
        time.sleep(0.1)
        assert json.loads((tmp_path / ".lock").read_text())["beat"] > begin
    assert list(json.loads((tmp_path / ".lock").read_text())) == ["released"]
    with folder_lock(tmp_path):
        assert waits == []


def test_a_reader_never_finds_the_record_empty(tmp_path: Path) -> None:
    with folder_lock(tmp_path, beat_s=0.0001):
        until = time.monotonic() + 0.5
        while time.monotonic() < until:
            assert json.loads((tmp_path / ".lock").read_text())["pid"] == os.getpid()


def elsewhere(beat: int) -> str:
    """The record of a process that this machine's kernel knows nothing of."""
    who = {"machine": "another", "host": "node-7", "pid": 1, "user": "ann", "since": 1.7e9, "beat": beat}
    return json.dumps(who)


def test_a_record_of_another_machine_that_changes_is_respected(tmp_path: Path) -> None:
    lock, stop = tmp_path / ".lock", threading.Event()

    def live() -> None:
        beat = 0
        while not stop.wait(0.05):
            lock.write_text(elsewhere(beat := beat + 1))

    lock.write_text(elsewhere(0))
    thread = threading.Thread(target=live)
    thread.start()
    try:
        with pytest.raises(ArtifactError, match="Another process is working"), folder_lock(tmp_path, 0.2):
            pass
    finally:
        stop.set()
        thread.join()


def test_an_empty_record_may_be_another_machine_s_that_has_just_been_made(tmp_path: Path) -> None:
    (tmp_path / ".lock").write_text("")
    writer = threading.Timer(0.1, lambda: (tmp_path / ".lock").write_text(elsewhere(1)))
    writer.start()
    with pytest.raises(ArtifactError, match="on node-7"), folder_lock(tmp_path, beat_s=0.2):
        pass
    writer.join()


def test_a_record_of_another_machine_that_stands_still_is_taken_over(tmp_path: Path, capsys) -> None:
    (tmp_path / ".lock").write_text(elsewhere(5))
    begin = time.monotonic()
    with folder_lock(tmp_path, beat_s=0.1):
        assert json.loads((tmp_path / ".lock").read_text())["pid"] == os.getpid()
    assert time.monotonic() - begin >= 0.3
    assert "Process 1 on node-7 holds the lock" in capsys.readouterr().err


def test_an_owner_that_was_replaced_leaves_the_new_record_alone(tmp_path: Path) -> None:
    with folder_lock(tmp_path):
        (tmp_path / ".lock").write_text(elsewhere(1))
    assert (tmp_path / ".lock").read_text() == elsewhere(1)


def test_of_two_machines_that_take_over_at_once_the_later_writer_has_the_folder(tmp_path: Path) -> None:
    """On storage whose flock is each machine's own."""
    lock = tmp_path / ".lock"
    lock.write_text(elsewhere(5))

    def take_over() -> None:
        while "claim" not in lock.read_text():
            time.sleep(0.005)
        lock.write_text(elsewhere(0))

    heir = threading.Thread(target=take_over, daemon=True)
    heir.start()
    with pytest.raises(ArtifactError, match="on node-7"), folder_lock(tmp_path, beat_s=0.2):
        pass
    heir.join()
    assert lock.read_text() == elsewhere(0)
