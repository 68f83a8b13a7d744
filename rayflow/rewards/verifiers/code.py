"""The verifier `code`: a response's Python against the row's tests, in a sandbox.

The tests and the response run in two confined processes. The tests call the response through a pipe and compare the
data that comes back, so the response sees no expected value and cannot report its own success.

Data is numbers, strings, containers, dates, NumPy arrays, and instances of classes from the prompt or the setup code.
Exceptions and in-place changes to arguments come back too. A generator, or an instance of the response's own class,
stays in the response's process, and a list that the tests read from it is a copy.

The hash seed and the seeds of `random` and `numpy.random` are fixed. A script that reads standard input gets a new
process for each case. It may start a thread, which then runs synchronously. Checking a row's tests costs up to three
more runs for each prompt.

The reasons for a reward of 0:

- `wrong answer`: a failed assertion, or unexpected output.
- `no code found`, `empty`, `truncated`, `too long` (over 200,000 characters): nothing was run.
- `syntax error`, `import error`, `runtime error`: an exception or a crash.
- `function not defined`: a name that the tests use is missing.
- `time limit`, `memory limit`, `output limit`: see the settings.
- `early exit`: the process ended before the tests did.
- `forbidden operation`: the sandbox blocked a file, socket, signal or process operation.
"""

from __future__ import annotations

import importlib.util
import re
import signal
from collections.abc import Sequence
from typing import NamedTuple

import numpy as np
from pydantic import Field

from rayflow.core.rows import Prompt
from rayflow.errors import ConfigError, RewardError
from rayflow.rewards.base import Explained
from rayflow.rewards.verifiers.base import RIGHT, WRONG, ConclusiveOptions, Verdict, Verifier
from rayflow.rewards.verifiers.code_extraction import NoCodeError, extract_module, extract_script
from rayflow.rewards.verifiers.code_programs import Exit, values_match
from rayflow.rewards.verifiers.code_tests import (
    DEFAULT_COLUMNS,
    ColumnNames,
    FunctionTests,
    StdioTests,
    harness_imports,
    read_tests,
    reference_solution,
)
from rayflow.runtime.sandbox.client import Limits, Outcome, Program, Sandbox

MIB = 2**20
MAX_RESPONSE_CHARACTERS = 200_000
MAX_CHECKED_ROWS = 10_000
"""Valid rows that a worker remembers, so that scoring a row again does not check it again."""
TESTS, RESPONSE, SCRIPT = (
    f"rayflow.rewards.verifiers.code_programs:run_{name}" for name in ("tests", "response", "script")
)

_INTEGER, _NUMBER = r"[-+]?\d+", r"[-+]?(?:\d+\.?\d*|\.\d+)(?:[eE][-+]?\d+)?"

NO_CODE = Verdict(0.0, "no code found")
TOO_LONG = Verdict(0.0, "too long")
SYNTAX_ERROR = Verdict(0.0, "syntax error")
RUNTIME_ERROR = Verdict(0.0, "runtime error")
TIME_LIMIT = Verdict(0.0, "time limit")
MEMORY_LIMIT = Verdict(0.0, "memory limit")
OUTPUT_LIMIT = Verdict(0.0, "output limit")
EARLY_EXIT = Verdict(0.0, "early exit")
FAILURES: dict[int, Verdict] = {
    Exit.WRONG: WRONG,
    Exit.ERROR: RUNTIME_ERROR,
    Exit.MEMORY: MEMORY_LIMIT,
    Exit.SYNTAX: SYNTAX_ERROR,
    Exit.FORBIDDEN: Verdict(0.0, "forbidden operation"),
    Exit.IMPORT: Verdict(0.0, "import error"),
    Exit.MISSING: Verdict(0.0, "function not defined"),
    -signal.SIGSEGV: RUNTIME_ERROR,
}
"""The verdicts of exit codes. None of them is a success."""


class _Result(NamedTuple):
    """A verdict, and the error message behind it."""

    verdict: Verdict
    detail: str = ""


class CodeVerifier(Verifier[FunctionTests | StdioTests]):
    """1 where a response's code passes all of the row's tests, else 0."""

    class Config(ConclusiveOptions):
        """Verifier for Python code: 1 if the response passes all of the row's tests in a sandbox, else 0.

        Attributes:
            cpu_seconds: CPU time limit for all function tests together, or for one standard input case. A response
                may also sleep that long. Each infinite loop uses the full limit.
            memory_mb: memory limit in MiB, in addition to the interpreter's own memory. It limits address space.
            output_mb: output limit in MiB, in addition to the expected output.
            packages: installed packages that the code may import in addition to the standard library. Add `pytest`
                for tests that import it.
            float_tolerance: the relative or absolute error allowed where an output or a returned value, or the
                expected one, is no integer.
            tests_column: the column with the tests. If unset, the column names of common datasets are tried.
            setup_column: the column with setup code for the tests. If unset, the column names of common datasets
                are tried.
            entry_point_column: the column with the name of the tested function. If unset, `entry_point`.
            solution_column: the column with the reference solution. If unset, the column names of common datasets
                are tried.
            inputs_column: the column with the standard input of each test case. If unset, `inputs`.
            outputs_column: the column with the expected output of each test case. If unset, `outputs`.
        """

        kind: str = "code"
        cpu_seconds: float = Field(default=3.0, gt=0, le=3600)
        memory_mb: int = Field(default=512, ge=16, le=2**20)
        output_mb: float = Field(default=1.0, gt=0, le=1024)
        packages: tuple[str, ...] = ("numpy",)
        float_tolerance: float = Field(default=0.0, ge=0)
        tests_column: str | None = Field(default=None, min_length=1)
        setup_column: str | None = Field(default=None, min_length=1)
        entry_point_column: str | None = Field(default=None, min_length=1)
        solution_column: str | None = Field(default=None, min_length=1)
        inputs_column: str | None = Field(default=None, min_length=1)
        outputs_column: str | None = Field(default=None, min_length=1)

    options: Config

    def __init__(self, options: Config) -> None:
        super().__init__(options)
        named = (
            *(options.tests_column, options.setup_column, options.entry_point_column),
            *(options.solution_column, options.inputs_column, options.outputs_column),
        )
        self._column_names = ColumnNames(*named)
        self.columns = tuple(dict.fromkeys((*filter(None, named), *DEFAULT_COLUMNS)))
        self._sandboxes: dict[tuple[str, ...], Sandbox] = {}
        self._checked: set[int] = set()

    def setup(self) -> None:
        """Start the sandbox and probe it.

        Raises:
            ConfigError: one of `packages` is not installed.
            MissingPackageError, SandboxError: code cannot be confined here.
        """
        for package in self.options.packages:
            if not package.isidentifier() or importlib.util.find_spec(package) is None:
                raise ConfigError(
                    f"Reward 'code': packages names '{package}', which cannot be imported. Install it, or give the "
                    "name by which it is imported."
                )
        self._sandbox().start()

    def close(self) -> None:
        """End the sandbox's processes."""
        while self._sandboxes:
            self._sandboxes.popitem()[1].close()

    def gold(self, prompt: Prompt) -> FunctionTests | StdioTests:
        return read_tests(prompt, self._column_names, self.options.float_tolerance)

    def gold_column(self, prompt: Prompt) -> str:
        """See `RewardNeeds`."""
        return self.gold(prompt).column

    def gold_response(self, prompt: Prompt) -> str | None:
        """The row's reference solution as a response; None where it has none."""
        return reference_solution(prompt, self._column_names)

    def check_row(self, prompt: Prompt) -> None:
        """Raise `RewardError` unless the tests fail for code that does nothing, and pass for the reference solution."""
        tests, reference = self.gold(prompt), self.gold_response(prompt)
        if (key := hash((tests, reference))) in self._checked:
            return
        if reference is not None:
            ((verdict, detail),) = self._results(tests, [reference])
            if verdict != RIGHT:
                setting = {TIME_LIMIT: "cpu_seconds", MEMORY_LIMIT: "memory_mb", OUTPUT_LIMIT: "output_mb"}
                detail = f"raise {setting[verdict]}" if verdict in setting else detail
                raise RewardError(
                    f"the reference solution fails the tests in column '{tests.column}': {verdict.reason}"
                    + (f" ({detail})" if detail else "")
                )
        if isinstance(tests, StdioTests):
            is_vacuous = not any(expected.strip() for _, expected in tests.cases)
        else:
            # With every name defined, tests that never call the response pass, and so do those that swallow errors.
            # Others, such as "assert not f(4)", pass for a function that does nothing.
            stubs = [
                "".join(f"def {name}(*args, **kwargs): {body}\n" for name in tests.names)
                for body in ("raise NotImplementedError", "pass")
            ]
            is_vacuous = any(each.verdict == RIGHT for each in self._run_functions(tests, stubs).values())
        if is_vacuous:
            raise RewardError(f"the tests in column '{tests.column}' pass without any code that works")
        if len(self._checked) >= MAX_CHECKED_ROWS:
            self._checked.clear()
        self._checked.add(key)

    def explain(self, prompt: Prompt, responses: Sequence[str], cut: np.ndarray | None = None) -> Explained:
        """An invalid row is never scored: a run checks only the first rows before it samples."""
        self.check_row(prompt)
        return super().explain(prompt, responses, cut)

    def verify(self, gold: FunctionTests | StdioTests, responses: Sequence[str]) -> list[Verdict]:
        return [result.verdict for result in self._results(gold, responses)]

    def _results(self, tests: FunctionTests | StdioTests, responses: Sequence[str]) -> list[_Result]:
        """Each response's result. Code that several responses share runs once."""
        extracted = [_extract(tests, response) for response in responses]
        codes = list(dict.fromkeys(code for code in extracted if isinstance(code, str)))
        if isinstance(tests, StdioTests):
            results = {code: self._run_script(tests, code) for code in codes}
        else:
            results = self._run_functions(tests, codes)
        return [results[code] if isinstance(code, str) else code for code in extracted]

    def _run_functions(self, tests: FunctionTests, codes: Sequence[str]) -> dict[str, _Result]:
        shared = {"names": tests.names, "classes": tests.classes}
        checker = Program(TESTS, {**shared, "prelude": tests.prelude, "tests": tests.source})
        groups: dict[Sandbox, list[str]] = {}
        for code in codes:
            groups.setdefault(self._sandbox(tests.prelude, tests.source, code), []).append(code)
        results = {}
        for sandbox, group in groups.items():
            programs = [
                Program(
                    RESPONSE,
                    {**shared, "sources": [harness_imports(tests, code), tests.response_prelude, code]},
                )
                for code in group
            ]
            outcomes = sandbox.run_checked(checker, programs, self._limits())
            for code, (response, checked) in zip(group, outcomes, strict=True):
                if checked.returncode == Exit.BROKEN_TESTS:
                    raise RewardError(
                        f"the tests in column '{tests.column}' fail before they call the response: "
                        f"{_last_line(checked)}"
                    )
                results[code] = _function_result(response, checked)
        return results

    def _run_script(self, tests: StdioTests, code: str) -> _Result:
        sandbox = self._sandbox(code)
        for number, (given, expected) in enumerate(tests.cases, 1):
            stdin = given if given.endswith("\n") else given + "\n"
            outcome = sandbox.run(Program(SCRIPT, {"code": code}, stdin), self._limits(4 * len(expected)))
            if exceeded := _exceeded_limit(outcome):
                return _Result(exceeded)
            if outcome.returncode:
                return _Result(FAILURES.get(outcome.returncode, RUNTIME_ERROR), _last_line(outcome))
            if not outputs_match(outcome.stdout, expected, self.options.float_tolerance):
                return _Result(WRONG, f"case {number}")
        return _Result(RIGHT)

    def _limits(self, expected_bytes: int = 0) -> Limits:
        output_bytes = int(self.options.output_mb * MIB) + expected_bytes
        return Limits(self.options.cpu_seconds, self.options.memory_mb * MIB, output_bytes)

    def _sandbox(self, *sources: str) -> Sandbox:
        """The sandbox for these sources. Packages slow every fork down, so only code that names one gets them."""
        packages = self.options.packages
        if not any(package in source for package in packages for source in sources):
            packages = ()
        if packages not in self._sandboxes:
            self._sandboxes.setdefault(packages, Sandbox((TESTS, RESPONSE, SCRIPT), packages))
        return self._sandboxes[packages]


def _extract(tests: FunctionTests | StdioTests, response: str) -> str | _Result:
    """A response's code, or its result where it has none that can run."""
    if len(response) > MAX_RESPONSE_CHARACTERS:
        return _Result(TOO_LONG)
    try:
        if isinstance(tests, StdioTests):
            return extract_script(response)
        return extract_module(response, tests.names, tests.stub)
    except NoCodeError:
        return _Result(NO_CODE)
    except SyntaxError as error:
        return _Result(SYNTAX_ERROR, str(error))


def _function_result(response: Outcome, checker: Outcome) -> _Result:
    if exceeded := _exceeded_limit(response) or _exceeded_limit(checker):
        return _Result(exceeded)
    if checker.returncode == Exit.PASSED:
        return _Result(RIGHT)
    if checker.returncode == Exit.DISCONNECTED:
        return _Result(FAILURES.get(response.returncode, EARLY_EXIT), _last_line(response))
    return _Result(FAILURES.get(checker.returncode, RUNTIME_ERROR), _last_line(checker))


def _exceeded_limit(outcome: Outcome) -> Verdict | None:
    if outcome.exceeded_output:
        return OUTPUT_LIMIT
    return TIME_LIMIT if outcome.exceeded_time else None


def _last_line(outcome: Outcome) -> str:
    return outcome.stderr.strip().rpartition("\n")[2]


def outputs_match(output: str, expected: str, tolerance: float = 0.0) -> bool:
    """Whether two outputs have the same tokens on the same lines. Blank lines and the width of spaces do not count."""
    found, wanted = (
        [line.split() for line in text.splitlines() if line.strip()] for text in (output, expected)
    )
    if found == wanted or not tolerance:
        return found == wanted
    if list(map(len, found)) != list(map(len, wanted)):
        return False
    pairs = (pair for lines in zip(found, wanted, strict=True) for pair in zip(*lines, strict=True))
    return all(token == other or _is_close(token, other, tolerance) for token, other in pairs)


def _is_close(token: str, expected: str, tolerance: float) -> bool:
    is_integer, is_number = (
        all(re.fullmatch(form, each) for each in (token, expected)) for form in (_INTEGER, _NUMBER)
    )
    return is_number and not is_integer and values_match(float(token), float(expected), tolerance)
