"""The sandbox, tried on files, sockets and processes that each test makes for itself."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from rayflow.runtime import doctor
from rayflow.runtime.sandbox import client
from rayflow.runtime.sandbox.client import Limits, Outcome, Program, Sandbox, SandboxError

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the sandbox needs Linux")
seccomp = pytest.importorskip("pyseccomp")

SCRIPT = "rayflow.rewards.verifiers.code_programs:run_script"
LIMITS = Limits(cpu_seconds=5, memory_bytes=2**27, output_bytes=2**16)


@pytest.fixture(scope="module", params=[True, False], ids=["landlock", "no-landlock"])
def sandbox(request: pytest.FixtureRequest) -> Iterator[Sandbox]:
    made = Sandbox([SCRIPT], use_landlock=request.param)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TEST_TOKEN", "not-for-responses")
        made.start()
    yield made
    made.close()


def run(sandbox: Sandbox, code: str, limits: Limits = LIMITS) -> Outcome:
    return sandbox.run(Program(SCRIPT, {"code": code}), limits)


def is_refused(sandbox: Sandbox, code: str) -> bool:
    return "PermissionError" in run(sandbox, "import os\n" + code).stderr


def test_the_standard_library_works(sandbox: Sandbox) -> None:
    code = (
        "import dataclasses, datetime, hashlib, statistics, zlib\n"
        "print(statistics.median([1, 5, 9]), hashlib.md5(b'').hexdigest()[:4], zlib.crc32(b''),"
        " datetime.datetime.strptime('2020', '%Y').year)"
    )
    assert run(sandbox, code) == Outcome(0, False, False, "5 d41d 0 2020\n", "")


@pytest.mark.parametrize(
    "attempt",
    [
        "open(file).read()",
        "open(file, 'a').write('x')",
        "os.open(file, os.O_RDONLY | os.O_TRUNC)",
        "os.truncate(file, 0)",
        "os.unlink(file)",
        "os.rename(file, file + '2')",
        "os.chmod(file, 0o777)",
        "os.mkdir(file + '2')",
        "os.symlink(file, file + '2')",
        "os.listdir(os.path.dirname(file))",
    ],
)
def test_files_are_out_of_reach(sandbox: Sandbox, tmp_path: Path, attempt: str) -> None:
    file = tmp_path / "file"
    file.write_text("content")
    assert is_refused(sandbox, f"file = {str(file)!r}\n{attempt}")
    assert list(tmp_path.iterdir()) == [file] and file.read_text() == "content"


@pytest.mark.parametrize(
    ("family", "kind"),
    [
        (socket.AF_INET, socket.SOCK_STREAM),
        (socket.AF_INET, socket.SOCK_DGRAM),
        (socket.AF_UNIX, socket.SOCK_STREAM),
    ],
)
def test_sockets_are_out_of_reach(
    sandbox: Sandbox, tmp_path_factory: pytest.TempPathFactory, family, kind
) -> None:
    with socket.socket(family, kind) as server:
        server.bind(("127.0.0.1", 0) if family == socket.AF_INET else str(tmp_path_factory.mktemp("s") / "s"))
        if kind == socket.SOCK_STREAM:
            server.listen()
        code = f"import _socket\n_socket.socket({int(family)}, {int(kind)}).connect({server.getsockname()!r})"
        assert is_refused(sandbox, code)


def test_other_processes_are_out_of_reach(sandbox: Sandbox) -> None:
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, env={"PATH": os.defpath}) as other:
        assert is_refused(sandbox, f"os.kill({other.pid}, 9)")
        assert is_refused(sandbox, f"import fcntl; fcntl.fcntl(0, fcntl.F_SETOWN, {other.pid})")
        assert is_refused(
            sandbox, f"import resource; resource.prlimit({other.pid}, resource.RLIMIT_CPU, (0, 0))"
        )
        for name in ("environ", "mem", "fd/0"):
            assert is_refused(sandbox, f"open('/proc/{other.pid}/{name}')")
        assert other.poll() is None
    assert is_refused(sandbox, "os.fork()")


def test_a_program_has_no_secret_and_only_its_own_streams(sandbox: Sandbox) -> None:
    code = """
import ctypes, os
getenv = ctypes.CDLL(None).getenv
print(dict(os.environ), getenv(b"TEST_TOKEN"))
for descriptor in range(1024):
    try:
        os.fstat(descriptor)
        print(descriptor)
    except OSError:
        pass
"""
    assert run(sandbox, code).stdout.split() == ["{}", "0", "0", "1", "2"]


@pytest.mark.parametrize("code", ["while True: pass", "import time; time.sleep(1000)"])
def test_computing_and_sleeping_are_limited(sandbox: Sandbox, code: str) -> None:
    assert run(sandbox, code, LIMITS._replace(cpu_seconds=0.1)).exceeded_time


def test_a_program_cannot_raise_its_limits(sandbox: Sandbox) -> None:
    code = "import resource; resource.setrlimit(resource.RLIMIT_AS, (-1, -1)); bytes(2**28); print('got it')"
    outcome = run(sandbox, code)
    assert outcome.returncode and not outcome.stdout


def test_a_server_that_was_killed_is_replaced() -> None:
    sandbox = Sandbox([SCRIPT])
    sandbox.start()
    pid = sandbox._worker.pid
    os.kill(pid, signal.SIGKILL)
    os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)
    assert run(sandbox, "print(1)").stdout == "1\n"
    sandbox.close()


def test_a_filter_that_does_not_hold_is_refused(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    with open(tmp_path / "filter", "wb") as file:
        seccomp.SyscallFilter(seccomp.ALLOW).export_bpf(file)
    allow_all = (tmp_path / "filter").read_bytes().hex()
    monkeypatch.setattr(client, "seccomp_filters", lambda: {"read": allow_all, "closed": allow_all})
    with pytest.raises(SandboxError, match="no code is run.*read a file.*TCP socket.*send a signal"):
        run(Sandbox([SCRIPT], use_landlock=False), f"open({str(tmp_path / 'ran')!r}, 'w')")
    assert not (tmp_path / "ran").exists()
    (finding,) = doctor._code_sandbox()
    assert finding.level == "warning" and "TCP socket" in finding.remedy


def test_doctor_reports_a_sandbox_that_holds() -> None:
    assert [(each.level, each.subject) for each in doctor._code_sandbox()] == [("ok", "code sandbox")]


RESTRICTED = """
import errno, sys, pyseccomp as seccomp
rules = seccomp.SyscallFilter(seccomp.ALLOW)
for name in sys.argv[1:]:
    rules.add_rule(seccomp.ERRNO(errno.ENOSYS), name)
rules.load()
from rayflow.runtime.sandbox.client import Sandbox
sandbox = Sandbox()
sandbox.start()
print(sandbox.has_landlock)
"""


@pytest.mark.parametrize(
    ("missing", "expected"),
    [
        ("unshare setns mount pidfd_getfd ptrace landlock_create_ruleset", "False"),
        ("prctl", "could not be sandboxed"),
    ],
)
def test_a_restricted_container(missing: str, expected: str) -> None:
    done = subprocess.run(
        [sys.executable, "-c", RESTRICTED, *missing.split()], capture_output=True, text=True
    )
    assert expected in (done.stdout if expected == "False" else done.stderr), done.stderr
