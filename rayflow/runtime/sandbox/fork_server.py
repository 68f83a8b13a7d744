"""The sandbox's worker process: it forks a confined process for each program, and enforces the limits.

A fork inherits its parent's memory. So this process never reads a job: it only opens the files that hold them.
"""

from __future__ import annotations

import gc
import importlib
import importlib.machinery
import json
import math
import os
import random
import resource
import select
import signal
import sys
import sysconfig
import time
import traceback
import warnings
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, suppress
from typing import IO, Any, NoReturn

from rayflow.runtime.sandbox.confinement import Confinement

_JOB, _SETUP_ERRORS = 3, 4
FIRST_PIPE = 5
"""A program reads from its checker on this descriptor, and writes to it on the next.

A checker has such a pair for each program, and after them the descriptor on which it reports one byte a program.
"""
MAX_PROGRAMS = 16
POLL_SECONDS = 0.05
TICKS_PER_SECOND = os.sysconf("SC_CLK_TCK")

COMMON_MODULES = "bisect collections copy functools heapq itertools math operator re string typing"
FURTHER_MODULES = (
    "array bz2 cmath datetime decimal fractions gzip hashlib hmac lzma sqlite3 xml.etree.ElementTree zlib "
    "__future__ _strptime abc argparse ast base64 binascii calendar codecs colorsys contextlib csv dataclasses difflib "
    "doctest encodings.ascii encodings.latin_1 encodings.unicode_escape encodings.utf_16 encodings.utf_32 enum "
    "fileinput fnmatch graphlib html inspect io ipaddress json keyword logging numbers pathlib pprint queue secrets "
    "shlex statistics struct textwrap threading timeit unicodedata unittest urllib.parse uuid weakref"
)
"""Imported beforehand only where a confined process cannot import them: each module makes a fork slower."""
SYSTEM_LIBRARIES = ("bz2", "crypto", "expat", "ffi", "lzma", "mpdec", "sqlite3", "ssl", "uuid", "z")
"""What the standard library's extension modules link to."""

Files = dict[str, str]
"""A program's `entry`, and the paths of its `job`, `stdin`, `stdout` and `stderr`."""
Result = tuple[int, bool]
"""An exit code or a checker's report, and whether the time limit was exceeded."""


class _Server:
    def __init__(
        self, entries: Sequence[str], packages: Sequence[str], use_landlock: bool, filters: dict[str, str]
    ) -> None:
        warnings.simplefilter("ignore")
        self.entries: dict[str, Callable[[Any], int]] = {}
        for entry in entries:
            module, _, name = entry.partition(":")
            self.entries[entry] = vars(importlib.import_module(module))[name]
        library = sorted({sysconfig.get_path("stdlib"), sysconfig.get_config_var("DESTSHARED") or ""} - {""})
        library += [path for path in sys.path if os.path.basename(path) == "lib-dynload"]
        readable = [*_library_files(library), *_system_libraries(), *_import_packages(packages)]
        self.confinement = Confinement(readable if use_landlock else None, filters)
        for name in f"{COMMON_MODULES} {'' if self.confinement.has_landlock else FURTHER_MODULES}".split():
            with suppress(ImportError):  # a build of Python may lack an extension
                importlib.import_module(name)
        sys.path[:] = library
        for directory in library:  # a confined process cannot list them, so their listings are cached now
            importlib.machinery.PathFinder.find_spec("_", [directory])
        sys.dont_write_bytecode = True
        sys.set_int_max_str_digits(0)
        os.environ.clear()
        os.putenv(
            "OPENBLAS_NUM_THREADS", "1"
        )  # SciPy loads its own copy late, and exits if it gets no threads
        os.chdir("/")
        signal.signal(signal.SIGXFSZ, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGCHLD])
        compile("pass", "", "exec")  # the first call builds the types of `ast`, which no fork should repeat
        gc.freeze()  # a collection in a fork would copy every page
        # A run opens four pipe ends for each program, and a few files.
        self.highest_descriptor = max(map(int, os.listdir("/proc/self/fd"))) + 4 * MAX_PROGRAMS + 16
        with open("/proc/self/statm", encoding="ascii") as sizes:
            self.address_space = int(sizes.read().split()[0]) * resource.getpagesize()

    def run(
        self, programs: Sequence[Files], checker: Files | None, limits: dict[str, Any]
    ) -> list[list[Result]]:
        """Run programs one after the other. For each: its result, and the checker's if there is one.

        The list ends with the program during which the checker ended.
        """
        with ExitStack() as stack:
            errors, error_sink = (stack.enter_context(end) for end in _pipe(os.O_NONBLOCK))

            def fork(files: Files, pipes: Sequence[IO[bytes]], num_rounds: int = 1) -> _Process:
                with ExitStack() as opened:
                    streams = (("stdin", "rb"), ("stdout", "r+b"), ("stderr", "r+b"), ("job", "rb"))
                    own = [opened.enter_context(open(files[name], mode, 0)) for name, mode in streams]
                    inherited = [*own, error_sink, *map(opened.enter_context, pipes)]
                    if not (pid := os.fork()):
                        self._become(
                            files["entry"], [each.fileno() for each in inherited], limits, num_rounds
                        )
                process = _Process(pid)
                stack.callback(process.kill)
                return process

            seconds, results = limits["cpu_seconds"], []
            if checker is None:
                results = [_supervise([fork(files, ())], None, seconds) for files in programs]
            else:
                pipes = [[stack.enter_context(end) for end in (*_pipe(), *_pipe())] for _ in programs]
                reports, report_sink = map(stack.enter_context, _pipe())
                ends = [end for _, request_sink, replies, _ in pipes for end in (replies, request_sink)]
                lasting = fork(checker, [*ends, report_sink], len(programs))
                for files, (requests, _, _, reply_sink) in zip(programs, pipes, strict=True):
                    results.append(
                        _supervise([fork(files, (requests, reply_sink)), lasting], reports, seconds)
                    )
                    if lasting.returncode is not None:
                        break
            if message := errors.read(1000):
                raise OSError(f"a process could not be sandboxed: {message.decode()}")
        return results

    def _become(
        self, entry: str, descriptors: list[int], limits: dict[str, Any], num_rounds: int
    ) -> NoReturn:
        """In a fork: confine the process, run the program, and exit with its code."""
        code, error_sink = 1, descriptors[_SETUP_ERRORS]
        try:
            try:
                # The copies lie above all open descriptors, so that none is overwritten or left open.
                first_free = max(self.highest_descriptor, *descriptors) + 1
                copies = [os.dup2(each, first_free + number) for number, each in enumerate(descriptors)]
                error_sink = copies[_SETUP_ERRORS]
                self.confinement.apply(
                    num_rounds * (math.ceil(limits["cpu_seconds"]) + 1),  # in case the server is stuck
                    self.address_space + limits["memory_bytes"],
                    limits["output_bytes"] + 1,
                )
                for number, copy in enumerate(copies):
                    os.dup2(copy, number)
                os.closerange(len(descriptors), copies[-1] + 1)
            except BaseException as error:
                os.write(error_sink, str(error).encode())
                raise
            os.close(_SETUP_ERRORS)
            with open(_JOB, "rb") as file:
                job = json.loads(file.read())
            sys.stdin, sys.stdout, sys.stderr = (
                open(number, mode, encoding="utf-8", errors="surrogateescape", closefd=False)  # noqa: SIM115
                for number, mode in enumerate("rww")
            )
            sys.__stdin__, sys.__stdout__, sys.__stderr__ = sys.stdin, sys.stdout, sys.stderr  # type: ignore[misc,assignment]
            random.seed(0)
            code = self.entries[entry](job)
        except BaseException:
            os.write(2, traceback.format_exc(limit=0).encode(errors="replace"))
        finally:
            os._exit(code)


def _library_files(directories: Sequence[str]) -> Iterator[str]:
    """The standard library without the installed packages, which some installations keep inside it."""
    for directory in filter(os.path.isdir, directories):
        for name in os.listdir(directory):
            if name not in ("site-packages", "dist-packages") and not name.startswith("sitecustomize"):
                yield os.path.join(directory, name)


def _system_libraries() -> Iterator[str]:
    """The files of `SYSTEM_LIBRARIES`, beside the C library or in the interpreter's own installation."""
    with open("/proc/self/maps", encoding="utf-8", errors="replace") as mappings:
        directories = {
            os.path.dirname(line.split()[-1]) for line in mappings if "/libc." in line or "/libc-" in line
        }
    prefixes = tuple(f"lib{name}.so" for name in SYSTEM_LIBRARIES)
    for directory in filter(os.path.isdir, (*directories, os.path.join(sys.base_prefix, "lib"))):
        yield from (
            os.path.join(directory, name) for name in os.listdir(directory) if name.startswith(prefixes)
        )


def _import_packages(packages: Sequence[str]) -> list[str]:
    """Import packages, and return their directories and those of their dependencies."""
    before = set(sys.modules)
    for name in packages:
        importlib.import_module(name)
    if "numpy" in sys.modules:  # it imports these late, which needs Landlock
        for name in ("fft", "linalg", "ma", "polynomial", "random"):
            importlib.import_module(f"numpy.{name}")
        sys.modules["numpy.random"].seed(0)
    added = {name for name in sys.modules.keys() - before if "." not in name} | set(packages)
    specs = (vars(sys.modules[name]).get("__spec__") for name in added)
    directories = [path for spec in specs if spec for path in spec.submodule_search_locations or ()]
    return [*directories, *(f"{path}.libs" for path in directories)]  # a wheel's bundled shared libraries


def _pipe(flags: int = 0) -> tuple[IO[bytes], IO[bytes]]:
    reader, writer = os.pipe2(flags)
    return open(reader, "rb", 0), open(writer, "wb", 0)


class _Process:
    """A child. `returncode` and `cpu_seconds` are set when it has ended."""

    def __init__(self, pid: int) -> None:
        self.pid = pid
        self.returncode: int | None = None
        self.cpu_seconds = 0.0

    def poll(self, flags: int = os.WNOHANG) -> int | None:
        if self.returncode is None:
            found, status, usage = os.wait4(self.pid, flags)
            if found:
                self.returncode = os.waitstatus_to_exitcode(status)
                self.cpu_seconds = usage.ru_utime + usage.ru_stime
        return self.returncode

    def kill(self) -> int:
        """End it unless it has ended, and return its exit code."""
        if self.returncode is None:
            os.kill(self.pid, signal.SIGKILL)
        return self.poll(0) or 0

    def state(self) -> tuple[bool, float]:
        """Whether it sleeps or has ended, and its processor time in seconds."""
        with open(f"/proc/{self.pid}/stat", "rb") as file:
            fields = file.read().rpartition(b")")[2].split()
        return fields[0] in (b"S", b"Z"), (int(fields[11]) + int(fields[12])) / TICKS_PER_SECOND


def _supervise(processes: Sequence[_Process], reports: IO[bytes] | None, cpu_seconds: float) -> list[Result]:
    """Wait for a program's end, or for the report of its checker, which is the second process.

    Each process may compute for `cpu_seconds`, and both may sleep for as long. Waiting for a busy processor is neither.
    """
    program, last = processes[0], processes[-1]
    idle_seconds, last_poll, is_too_slow, report = 0.0, time.monotonic(), False, b""
    last_states: list[tuple[bool, float]] = []
    earlier_seconds = 0.0
    while not is_too_slow:
        if reports is None:
            signal.sigtimedwait([signal.SIGCHLD], POLL_SECONDS)
            if program.poll() is not None:
                break
        elif select.select([reports], [], [], POLL_SECONDS)[0]:
            report = reports.read(1)
            break
        if time.monotonic() - last_poll < POLL_SECONDS:
            continue
        states = [process.state() for process in processes]
        if not last_states and reports is not None:  # what the checker has spent on earlier programs
            earlier_seconds = states[-1][1]
        if states == last_states and all(is_asleep for is_asleep, _ in states):
            idle_seconds += POLL_SECONDS
        is_too_slow = max(states[0][1], states[-1][1] - earlier_seconds, idle_seconds) > cpu_seconds
        last_poll, last_states = time.monotonic(), states
    results = [(program.kill(), is_too_slow or program.cpu_seconds > cpu_seconds)]
    if reports is not None:
        results.append((report[0] if report else last.kill(), is_too_slow))
    return results


_server: _Server | None = None


def serve(
    settings: dict[str, Any], programs: Sequence[Files], checker: Files | None, limits: dict[str, Any]
) -> dict[str, Any]:
    """The target of the `WorkerProcess`. Every call brings the settings, because the worker may have been replaced."""
    global _server
    if _server is None:
        _server = _Server(**settings)
    return {
        "has_landlock": _server.confinement.has_landlock,
        "results": _server.run(programs, checker, limits),
    }
