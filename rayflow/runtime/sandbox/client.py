"""`Sandbox` runs Python programs without files, network, signals or secrets, and refuses where it cannot."""

from __future__ import annotations

import importlib.util
import json
import os
import sys
import tempfile
import threading
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any, NamedTuple

from rayflow.errors import MissingPackageError, StageError
from rayflow.runtime.sandbox.confinement import memfd_create, seccomp_filters
from rayflow.runtime.sandbox.fork_server import MAX_PROGRAMS
from rayflow.runtime.worker_process import WorkerCallError, WorkerProcess, WorkerStartError

PROBE = "rayflow.runtime.sandbox.probe:run_probe"
ENVIRONMENT = {
    "PYTHONPATH": str(Path(__file__).with_name("at_start")),
    "PYTHONHASHSEED": "0",  # the order of a set must not change a verdict from run to run
    "LC_ALL": "C.UTF-8",
    "TZ": "UTC0",
    **dict.fromkeys(("OPENBLAS_NUM_THREADS", "OMP_NUM_THREADS", "MKL_NUM_THREADS"), "1"),
}
REMEDY = (
    "It needs Linux with seccomp filters and /proc, and the library libseccomp (Debian: apt-get install "
    "libseccomp2). Elsewhere, run the code on a separate server and use a reward of kind 'http'."
)
STDERR_TAIL_BYTES = 2000
MIN_WALL_SECONDS, WALL_FACTOR = 300.0, 100
"""The server enforces the limits. A run that still takes this long is the machine's fault."""


class SandboxError(StageError):
    """The sandbox does not start, does not hold, or broke. No program is to blame."""


class Limits(NamedTuple):
    """The limits of each process. `memory_bytes` is address space beyond the interpreter's own."""

    cpu_seconds: float
    memory_bytes: int
    output_bytes: int


class Program(NamedTuple):
    """`entry` ("module:function") is called with `job` (JSON values), and returns the exit code."""

    entry: str
    job: Any
    stdin: str = ""


class Outcome(NamedTuple):
    """How a program ended. A negative `returncode` is a signal's number; `stderr` is only the end of that stream."""

    returncode: int
    exceeded_time: bool
    exceeded_output: bool
    stdout: str
    stderr: str


class Sandbox:
    """Forks a confined process for each program from a lasting server, which has neither secrets nor jobs in memory.

    Args:
        entries: the functions that programs may start with.
        packages: installed packages that programs may import besides the standard library.
        use_landlock: False confines as on a kernel without Landlock.

    Attributes:
        has_landlock: after `start`, whether programs can import all of the standard library.
    """

    def __init__(
        self, entries: Sequence[str] = (), packages: Sequence[str] = (), use_landlock: bool = True
    ) -> None:
        self.has_landlock = False
        self._settings: dict[str, Any] = {
            "entries": [PROBE, *entries],
            "packages": packages,
            "use_landlock": use_landlock,
        }
        self._worker = WorkerProcess("rayflow.runtime.sandbox.fork_server:serve", environment=ENVIRONMENT)
        self._lock = threading.Lock()
        self._run_lock = threading.Lock()  # bounds the open files of threads that wait for the server
        self._is_probed = False

    def start(self) -> None:
        """Start the server and probe the confinement, unless that is done. `run` does so too.

        Raises:
            MissingPackageError: the extra `verify` is not installed.
            SandboxError: programs cannot be confined on this machine.
        """
        with self._lock:
            if self._is_probed:
                return
            if sys.platform != "linux":
                raise SandboxError(f"The code sandbox does not run on {sys.platform}. {REMEDY}")
            for package in ("pyseccomp", "landlock"):
                if importlib.util.find_spec(package) is None:
                    raise MissingPackageError.of(package, "The code sandbox", "verify")
            try:
                self._probe()
            except BaseException:
                self._worker.close()
                raise
            self._is_probed = True

    def run(self, program: Program, limits: Limits) -> Outcome:
        """Run one program.

        Raises:
            MissingPackageError, SandboxError: see `start`; or the server died.
        """
        self.start()
        return self._run([program], None, limits)[0][0]

    def run_checked(
        self, checker: Program, programs: Sequence[Program], limits: Limits
    ) -> Iterator[list[Outcome]]:
        """Run each program connected by pipes to a checker, and yield the outcomes of both.

        A checker serves several programs, to save a fork for each. Its job gets the key `num_programs`. It reports a
        code for each program, which is then killed (see `fork_server.FIRST_PIPE`). If it ends instead, its exit code
        is the report, and a new checker takes the remaining programs.

        Raises:
            MissingPackageError, SandboxError: as `run`.
        """
        self.start()
        size = MAX_PROGRAMS
        while programs:
            batch = programs[:size]
            job = {**checker.job, "num_programs": len(batch)}
            outcomes = self._run(batch, checker._replace(job=job), limits)
            yield from outcomes
            programs = programs[len(outcomes) :]
            size = min(4 * len(outcomes), MAX_PROGRAMS)  # the files of programs that did not run were wasted

    def close(self) -> None:
        """End the server."""
        self._worker.close()

    def _probe(self) -> None:
        limits = Limits(cpu_seconds=10, memory_bytes=2**26, output_bytes=2**16)
        with ExitStack() as stack:
            try:
                self._settings["filters"] = seccomp_filters()
                self._worker.start()
                directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="rayflow-probe-"))
                file = Path(directory, "file.txt")
                file.write_text("probe", encoding="ascii")
                job = {"directory": directory, "file": str(file), "job_file": _memory_file(stack, b"")}
            except (OSError, RuntimeError, WorkerStartError) as error:  # RuntimeError: no libseccomp
                raise SandboxError(f"The code sandbox did not start: {error}. {REMEDY}") from error
            probe = Program(PROBE, {**job, "pid": self._worker.pid, "memory_bytes": limits.memory_bytes})
            outcome = self._run([probe], None, limits)[0][0]
        if outcome.returncode or not outcome.stdout:
            problem = f"its self-test exited with code {outcome.returncode} ({outcome.stderr.strip()})"
        elif allowed := json.loads(outcome.stdout):
            problem = f"a sandboxed process could {', '.join(allowed)}"
        else:
            return
        raise SandboxError(
            f"The code sandbox is not secure on this machine, so no code is run: {problem}. {REMEDY}"
        )

    def _run(
        self, programs: Sequence[Program], checker: Program | None, limits: Limits
    ) -> list[list[Outcome]]:
        with self._run_lock, ExitStack() as stack:
            try:
                files = [_files(stack, program) for program in programs]
                checker_files = None if checker is None else _files(stack, checker)
                wall_seconds = max(MIN_WALL_SECONDS, WALL_FACTOR * limits.cpu_seconds * len(programs))
                reply = self._worker.call(
                    self._settings, files, checker_files, limits._asdict(), wall_seconds=wall_seconds
                )
            except (OSError, WorkerCallError, WorkerStartError) as error:
                remedy = "" if self._is_probed else f" {REMEDY}"
                raise SandboxError(f"The code sandbox failed: {error}.{remedy}") from error
            self.has_landlock = reply["has_landlock"]
            outcomes = [
                [_outcome(paths, results[0], limits)]
                for paths, results in zip(files, reply["results"], strict=False)
            ]
            if checker_files is not None:
                for pair, results in zip(outcomes, reply["results"], strict=True):
                    is_last = pair is outcomes[-1]  # the checker's streams hold its last report's output
                    pair.append(_outcome(checker_files if is_last else None, results[1], limits))
            return outcomes


def _files(stack: ExitStack, program: Program) -> dict[str, str]:
    contents = {
        "job": json.dumps(program.job).encode(),
        "stdin": program.stdin.encode(errors="replace"),
        "stdout": b"",
        "stderr": b"",
    }
    return {"entry": program.entry, **{name: _memory_file(stack, each) for name, each in contents.items()}}


def _outcome(paths: dict[str, str] | None, result: tuple[int, bool], limits: Limits) -> Outcome:
    stdout, stderr = (_content(paths[name]) if paths else b"" for name in ("stdout", "stderr"))
    exceeded_output = max(len(stdout), len(stderr)) > limits.output_bytes
    texts = (each.decode(errors="replace") for each in (stdout, stderr[-STDERR_TAIL_BYTES:]))
    return Outcome(*result, exceeded_output, *texts)


def _memory_file(stack: ExitStack, content: bytes) -> str:
    """The path of a new in-memory file, which lasts as long as `stack`."""
    descriptor = memfd_create("rayflow-sandbox")
    stack.callback(os.close, descriptor)
    remaining = memoryview(content)
    while remaining:
        remaining = remaining[os.write(descriptor, remaining) :]
    return f"/proc/{os.getpid()}/fd/{descriptor}"


def _content(path: str) -> bytes:
    with open(path, "rb", buffering=0) as file:
        return file.read()
