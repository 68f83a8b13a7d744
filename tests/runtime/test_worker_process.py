"""The lasting child process: its limits, its failures, and its end."""

import os
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from rayflow.runtime.processes import _started
from rayflow.runtime.worker_process import (
    WorkerExitError,
    WorkerMemoryError,
    WorkerProcess,
    WorkerStartError,
    WorkerTargetError,
    WorkerTimeoutError,
)

TARGET = "worker_targets:act"


@pytest.fixture
def worker(monkeypatch):
    monkeypatch.syspath_prepend(Path(__file__).parent)
    made = WorkerProcess(TARGET, cpu_seconds=20, wall_seconds=120, memory_bytes=2**27)
    yield made
    made.close()


def ends(pid):
    deadline = time.monotonic() + 30
    while _started(pid) is not None and time.monotonic() < deadline:
        time.sleep(0.02)
    return _started(pid) is None


def test_values_travel_whole_and_prints_go_to_standard_error(worker, capfd):
    value = {"text": "é\n\ud800" * 200_000, "list": [1, None, float("inf")]}
    assert worker.call("print", value) == value
    assert worker.call("fork", 1) == 1
    assert worker.call("echo", 2) == 2
    printed = capfd.readouterr()
    assert (printed.out, printed.err) == ("", '{"value": "printed"}\nraw\n')


def test_the_target_runs_in_a_main_thread_with_only_the_given_environment(worker, monkeypatch):
    monkeypatch.setenv("A_SECRET", "1")
    is_main, environment = worker.call("where")
    assert is_main
    assert "A_SECRET" not in environment
    with WorkerProcess(TARGET, environment={"GIVEN": "2"}) as other:
        assert other.call("where")[1] == {**environment, "GIVEN": "2"}


@pytest.mark.parametrize(
    ("arguments", "limits", "error", "message"),
    [
        (["spin in C"], {"cpu_seconds": 0.1}, WorkerTimeoutError, "0.1 s of CPU time"),
        (["sleep", 100], {"wall_seconds": 0.1}, WorkerTimeoutError, "did not return within 0.1 s"),
        (["allocate", 2**28], {}, WorkerMemoryError, "128 MiB"),
        (["exit", 3], {}, WorkerExitError, "code 3"),
        (["crash"], {}, WorkerExitError, "signal 11"),
    ],
)
def test_a_failed_child_is_replaced_and_leaves_no_process(worker, arguments, limits, error, message):
    grandchild, first = worker.call("spawn"), worker.pid
    with pytest.raises(error, match=message):
        worker.call(*arguments, **limits)
    assert ends(first)
    assert ends(grandchild)
    assert worker.call("allocate", 2**26) == 2**26


def test_processor_time_counts_per_call_and_waiting_is_free(worker):
    for _ in range(4):
        worker.call("burn", 0.1, cpu_seconds=0.3)
    assert worker.call("sleep", 0.4, cpu_seconds=0.2) == 0.4


def test_an_exception_keeps_the_child(worker):
    worker.start()
    first = worker.pid
    with pytest.raises(WorkerTargetError, match="KeyError: 'key'") as caught:
        worker.call("raise", "key")
    assert "worker_targets.py" in caught.value.traceback
    with pytest.raises(WorkerTargetError, match="not JSON serializable"):
        worker.call("set")
    assert worker.pid == first


@pytest.mark.parametrize("target", ["no_such_module:f", "math:no_such_name", "math:pi"])
def test_failing_to_start_is_no_failure_of_a_call(target):
    with pytest.raises(WorkerStartError, match=target):
        WorkerProcess(target).call()


def test_a_child_that_died_between_calls_costs_no_call(worker):
    worker.start()
    os.kill(worker.pid, signal.SIGKILL)
    assert ends(worker.pid)
    assert worker.call("echo", 1) == 1


def test_threads_get_their_own_results_and_the_child_outlives_them(worker):
    with ThreadPoolExecutor(4) as pool:
        assert list(pool.map(lambda i: worker.call("echo", i), range(200))) == list(range(200))
    first = worker.pid
    assert worker.call("sleep", 0.1) == 0.1
    assert worker.pid == first


def test_close_interrupts_a_call(worker):
    worker.start()
    with ThreadPoolExecutor(1) as pool:
        call = pool.submit(worker.call, "sleep", 100)
        while not worker._lock.locked():
            time.sleep(0.01)
        worker.close()
        assert isinstance(call.exception(), WorkerExitError)
    assert worker.pid is None


def test_a_child_stuck_in_c_dies_with_its_parent():
    code = (
        f"import sys; sys.path.append({str(Path(__file__).parent)!r})\n"
        "from rayflow.runtime.worker_process import WorkerProcess\n"
        f"WorkerProcess({TARGET!r}, cpu_seconds=60).call('announce and spin')"
    )
    with subprocess.Popen([sys.executable, "-c", code], stderr=subprocess.PIPE) as parent:
        child = int(parent.stderr.readline())
        parent.kill()
    assert ends(child)


def test_a_commands_failure_is_seen_although_the_parent_ignores_its_children():
    before = signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    try:
        with WorkerProcess("subprocess:call") as worker:
            assert worker.call(["/bin/sh", "-c", "exit 3"]) == 3
    finally:
        signal.signal(signal.SIGCHLD, before)
