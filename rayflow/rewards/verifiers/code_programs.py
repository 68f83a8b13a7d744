"""What runs inside the sandbox for `code`: a row's tests, the response that they call, or a response as a script."""

from __future__ import annotations

import atexit
import builtins
import math
import os
import random
import sys
import traceback
import types
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from enum import IntEnum
from typing import Any, NoReturn

from rayflow.rewards.verifiers.code_remote import Connection, Remote
from rayflow.runtime.sandbox.fork_server import FIRST_PIPE

RECURSION_LIMIT = 10_000


class Exit(IntEnum):
    """Exit codes. A response can forge its own, so they only choose the reason for a reward of 0."""

    PASSED = 100
    WRONG = 101
    ERROR = 102
    MEMORY = 103
    FORBIDDEN = 104
    IMPORT = 105
    MISSING = 106
    SYNTAX = 107
    DISCONNECTED = 108
    BROKEN_TESTS = 109


def values_match(found: Any, expected: Any, tolerance: float) -> bool:
    """Whether a value equals a JSON value. Two numbers of which one is no integer may differ by the tolerance."""
    if isinstance(found, dict) and isinstance(expected, dict):
        found = {str(key): each for key, each in found.items()}
        return found.keys() == expected.keys() and all(
            values_match(found[key], expected[key], tolerance) for key in found
        )
    if isinstance(found, list | tuple) and isinstance(expected, list):
        pairs = zip(found, expected, strict=False)
        return len(found) == len(expected) and all(values_match(*pair, tolerance) for pair in pairs)
    are_numbers = all(
        isinstance(each, int | float) and not isinstance(each, bool) for each in (found, expected)
    )
    if tolerance and are_numbers and (isinstance(found, float) or isinstance(expected, float)):
        return math.isclose(found, expected, rel_tol=tolerance, abs_tol=tolerance)
    return bool(found == expected)


def run_script(job: dict[str, Any]) -> int:
    """Run `code` as the main module, on standard input and output."""
    if "threading" in job["code"]:
        _run_threads_in_place()
    sys.argv[:] = ["solution.py"]
    atexit._clear()
    code, namespace = 0, _new_module("__main__")
    try:
        exec(compile(job["code"], "<response>", "exec", dont_inherit=True), namespace)
    except SystemExit as error:
        code = Exit.ERROR if error.code else 0
    except BaseException as error:
        return _report(error)
    atexit._run_exitfuncs()
    _flush()
    namespace.clear()  # closes, and so flushes, a file that the script opened on descriptor 1
    return code


def _run_threads_in_place() -> None:
    """Contest solutions run `main` in a thread to get a larger stack. The sandbox has a large stack and no threads."""
    import threading

    threading.Thread.start = lambda self: self.run()  # type: ignore[method-assign]
    threading.Thread.join = lambda self, timeout=None: None  # type: ignore[method-assign]


def run_response(job: dict[str, Any]) -> int:
    """Run `sources` as a module, send the values of `names` to the tests, and answer their calls."""
    namespace = _new_module("solution")

    def on_lost(_: bool) -> NoReturn:
        os._exit(Exit.DISCONNECTED)

    connection = _connect(FIRST_PIPE, _Classes(namespace, job["classes"]), on_lost, guarded=False)
    try:
        for source in job["sources"]:
            exec(compile(source, "<response>", "exec", dont_inherit=True), namespace)
        connection.send_value({name: namespace[name] for name in job["names"] if name in namespace})
        connection.receive_value()
    except SystemExit:
        pass
    except BaseException as error:
        return _report(error)
    return Exit.DISCONNECTED


def run_tests(job: dict[str, Any]) -> int:
    """Run the tests once for each response, and report each result. Only this process can say `PASSED`."""

    def on_lost(is_malformed: bool) -> NoReturn:
        os._exit(Exit.ERROR if is_malformed else Exit.DISCONNECTED)

    prelude, tests = (
        compile(job[name], f"<{name}>", "exec", dont_inherit=True) for name in ("prelude", "tests")
    )
    reports = FIRST_PIPE + 2 * job["num_programs"]
    code = Exit.DISCONNECTED
    for pipe in range(FIRST_PIPE, reports, 2):
        random.seed(0)
        if "numpy.random" in sys.modules:
            sys.modules["numpy.random"].seed(0)
        namespace = _new_module("tests")
        connection = _connect(pipe, _Classes(namespace, job["classes"]), on_lost, guarded=True)
        code = _test_response(connection, namespace, prelude, tests, job["names"])
        # One response must not affect the verdict of the next, so a process that it may have changed is not reused.
        if connection.has_exported or code in (Exit.MEMORY, Exit.BROKEN_TESTS):
            break
        _flush()
        os.write(reports, bytes([code]))
        for descriptor in (1, 2):  # each response's tests have the whole output limit
            os.lseek(descriptor, 0, os.SEEK_SET)
    return code


def _test_response(
    connection: Connection,
    namespace: dict[str, Any],
    prelude: types.CodeType,
    tests: types.CodeType,
    names: list[str],
) -> Exit:
    """Run `prelude`, fetch `names` from the response, and run `tests`."""
    try:
        exec(prelude, namespace)
    except BaseException as error:
        _report(error)
        return Exit.BROKEN_TESTS
    try:
        offered = dict(connection.receive_value())
    except Exception as error:
        return _report(error)
    for name in names:
        if name in offered:
            namespace[name] = offered[name]
        elif name in vars(builtins):  # the tests must not pass on the built-in function of that name
            return Exit.MISSING
        else:
            namespace.pop(name, None)
    try:
        exec(tests, namespace)
        _run_test_cases(namespace)
    except BaseException as error:
        code = _report(error)
        if isinstance(error, NameError) and error.name in names:
            return Exit.MISSING
        # The tests are broken if they fail before anything of the response can have influenced them.
        is_untouched = (
            all(type(value) is Remote for value in offered.values()) and not connection.num_requests
        )
        if is_untouched and not isinstance(error, AssertionError):
            return Exit.BROKEN_TESTS
        return Exit.WRONG if isinstance(error, AssertionError) else code
    return Exit.PASSED


def _run_test_cases(namespace: dict[str, Any]) -> None:
    """Run the tests' subclasses of `unittest.TestCase`."""
    if (unittest := sys.modules.get("unittest")) is None:
        return
    errors: list[BaseException] = []
    result = unittest.TestResult()
    result.addError = result.addFailure = lambda test, info: errors.append(info[1])
    result.addSubTest = lambda test, subtest, info: errors.extend(info[1:2] if info else ())
    for value in list(namespace.values()):
        if type(value) is type and issubclass(value, unittest.TestCase):
            unittest.defaultTestLoader.loadTestsFromTestCase(value).run(result)
            if errors:
                raise errors[0]


class _Classes(Mapping[str, Any]):
    """The classes that the row defines, as a module has them now: a response may define them again."""

    def __init__(self, namespace: dict[str, Any], names: list[str]) -> None:
        self._namespace = namespace
        self._names = names

    def __getitem__(self, name: str) -> Any:
        if name not in self._names:
            raise KeyError(name)
        return self._namespace[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self._names)

    def __len__(self) -> int:
        return len(self._names)


def _connect(
    pipe: int, classes: Mapping[str, Any], on_lost: Callable[[bool], NoReturn], guarded: bool
) -> Connection:
    # The pipes stay open: the process at the other end must not end before the server has stopped it.
    reader, writer = open(pipe, "rb", closefd=False), open(pipe + 1, "wb", closefd=False)  # noqa: SIM115
    return Connection(reader, writer, classes, on_lost, guarded)


def _new_module(name: str) -> dict[str, Any]:
    sys.setrecursionlimit(RECURSION_LIMIT)
    module = sys.modules[name] = types.ModuleType(name)
    return vars(module)


def _flush() -> None:
    for stream in (sys.stdout, sys.__stdout__):
        with suppress(Exception):
            stream.flush()  # type: ignore[union-attr]


def _report(error: BaseException) -> Exit:
    """Write an exception's last line to standard error, and return the exit code of its kind."""
    if isinstance(error, MemoryError):
        return Exit.MEMORY
    frames = traceback.walk_tb(error.__traceback__)
    lines = [line for frame, line in frames if frame.f_code.co_filename == "<tests>"]
    place = f" (line {lines[-1]} of the tests)" if lines else ""
    with suppress(Exception):
        os.write(2, f"\n{type(error).__name__}: {str(error)[-300:]}{place}".encode(errors="replace"))
    kinds = ((SyntaxError, Exit.SYNTAX), (PermissionError, Exit.FORBIDDEN), (ImportError, Exit.IMPORT))
    return next((code for kind, code in kinds if isinstance(error, kind)), Exit.ERROR)
