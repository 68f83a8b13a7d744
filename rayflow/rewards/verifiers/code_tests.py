"""A row's tests, read from its columns: Python tests of functions, or cases of standard input and output.

- HumanEval: `test`, which defines `check(candidate)`, with `entry_point`, `canonical_solution` and the prompt's code.
- MBPP: `test_list`, with `test_setup_code`, `test_imports` and `code`.
- Python tests: a string or a list of strings in `tests`, `test` or `test_cases`, with `entry_point`.
- Standard input: the lists `inputs` and `outputs`, as two columns or one object; or a list of objects with `input`
  and `output`.
- Calls, as in APPS: `input_output` with `fn_name`, `inputs` and `outputs`.
- Calls, as in LiveCodeBench: a list of objects with `input` and `output`, and the function's name in `fn_name`,
  `func_name`, `metadata.func_name` or `entry_point`.
- verl: any of these in `reward_model.ground_truth`.

Without these columns, the tests are read from `ground_truth` or the target. A list or an object may be JSON text.

A call's input is a list of arguments, an object of keyword arguments, a line of JSON for each argument, or text such
as `nums = [1, 2], k = 3`. Each case gets a new `Solution()`. As on LeetCode, a solution for such cases, or for tests
of a class `Solution`, need not import `typing`, `collections`, `math`, `functools` and the like. A function that
takes a `ListNode` or a `TreeNode` needs Python tests that build them.
"""

from __future__ import annotations

import ast
import builtins
import importlib
import json
import re
import symtable
import sys
import warnings
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import cache
from typing import Any

from rayflow.core.rows import Prompt
from rayflow.errors import RewardError
from rayflow.rewards.verifiers.code_extraction import (
    DEFINITIONS,
    IMPORTS,
    defined_names,
    fenced_blocks,
    imported_names,
    parse,
)

TEST_COLUMNS = ("test_list", "tests", "test", "test_cases", "input_output")
ANSWER_COLUMNS = ("reward_model", "ground_truth", "target")
"""Tests are looked for here only where no column of `TEST_COLUMNS` has any."""
DEFAULT_COLUMNS = (
    *TEST_COLUMNS,
    *ANSWER_COLUMNS,
    *("inputs", "outputs", "fn_name", "func_name", "entry_point", "prompt", "metadata", "starter_code"),
    *("test_imports", "test_setup_code", "canonical_solution", "code"),
)
_CALL_TEST = """
import json as _json
from rayflow.rewards.verifiers.code_programs import values_match as _values_match
_is_method = "Solution" in globals() and {function!r} not in globals()
for _arguments, _keywords, _expected in _json.loads({cases!r}):
    _result = (Solution().{function} if _is_method else {function})(*_arguments, **_keywords)
    assert any(_values_match(_each, _expected, {tolerance!r}) for _each in (_result, [_result])[: 1 + {is_wrapped}])
"""
HARNESS_MODULES = (
    *("typing", "string", "re", "datetime", "collections", "heapq", "bisect", "copy", "math", "random"),
    *("statistics", "itertools", "functools", "operator", "io", "sys", "json"),
)
"""LeetCode and LiveCodeBench import these and all their names for a solution. Of equal names the later one wins."""


@dataclass(frozen=True)
class ColumnNames:
    """The columns that the settings name; None for the usual names."""

    tests: str | None = None
    setup: str | None = None
    entry_point: str | None = None
    solution: str | None = None
    inputs: str | None = None
    outputs: str | None = None


@dataclass(frozen=True)
class FunctionTests:
    """Python tests that use names which the response defines.

    Attributes:
        column: where they were found, for messages.
        names: what the tests take from the response.
        source: the tests, with their setup.
        prelude: what the tests' process runs first: the prompt's code, and imports that the tests take for granted.
        response_prelude: what the response's process runs first: the prompt's code, the setup's imports and classes.
        stub: the prompt's code, if it ends with a function that has no body.
        classes: the classes that both processes define.
    """

    column: str
    names: tuple[str, ...]
    source: str
    prelude: str
    response_prelude: str
    stub: str
    classes: tuple[str, ...]


@dataclass(frozen=True)
class StdioTests:
    """Pairs of standard input and expected standard output."""

    column: str
    cases: tuple[tuple[str, str], ...]


def reference_solution(prompt: Prompt, names: ColumnNames) -> str | None:
    """The row's own solution. `code` counts only beside MBPP's `test_list`: elsewhere it may be code to repair."""
    columns = prompt.columns
    usual = ("canonical_solution", "code") if "test_list" in columns else ("canonical_solution",)
    for column in (names.solution,) if names.solution else usual:
        value = columns.get(column)
        value = _from_json(value) if isinstance(_from_json(value), list) else value
        value = value[0] if isinstance(value, list) and value else value
        if isinstance(value, str) and value.strip():
            return value
    return None


def read_tests(prompt: Prompt, names: ColumnNames, tolerance: float = 0.0) -> FunctionTests | StdioTests:
    """The tests of a row.

    Raises:
        RewardError: the row has none, or they cannot be read.
    """
    columns = prompt.columns
    if _is_empty(columns.get("target")):
        columns["target"] = prompt.target
    for column in (names.tests, names.inputs, names.outputs, names.setup, names.entry_point, names.solution):
        if column and column not in columns:
            raise RewardError(f"the row has no column '{column}'; it has: {_listed(prompt)}")
    column, value = _find_tests(prompt, columns, names)
    value = _from_json(value)
    if isinstance(value, dict) and "ground_truth" in value:
        column, value = f"{column}.ground_truth", _from_json(value["ground_truth"])
    if isinstance(value, list) and value and all(isinstance(case, dict) for case in value):
        inputs = [case.get("input", case.get("stdin")) for case in value]
        outputs = [case.get("output", case.get("expected_output", case.get("stdout"))) for case in value]
        value = value[0] | {"inputs": inputs, "outputs": outputs}
    if isinstance(value, dict) and "inputs" in value:
        cases = _cases(column, value)
        if not (function := _function_name(column, value, columns, names)):
            return StdioTests(column, tuple((_stream(column, a), _stream(column, b)) for a, b in cases))
        signature = f"{prompt.question}\n{columns.get('starter_code')}"
        if re.search(rf"def {re.escape(str(function))}\(.*\b(?:List|Tree)Node\b", signature):
            raise RewardError(
                f"column '{column}': {function} uses linked nodes, which its cases hold as lists"
            )
        return _call_tests(column, function, cases, tolerance)
    return _function_tests(prompt, columns, names, column, _source(column, value))


def harness_imports(tests: FunctionTests, code: str) -> str:
    """The imports that a contest's harness would supply for `code`. Only the names in it: each import takes time."""
    if "Solution" not in tests.names:
        return ""
    known, used = _harness_names(), set(re.findall(r"(?<![\w.])\w+", f"{tests.response_prelude}\n{code}"))
    return "\n".join(known[name] for name in sorted(known.keys() & used - set(tests.names)))


@cache
def _harness_names() -> dict[str, str]:
    """An import statement by name."""
    found: dict[str, str] = {}
    for module in map(importlib.import_module, HARNESS_MODULES):
        public = getattr(module, "__all__", None) or [
            name for name in vars(module) if not name.startswith("_")
        ]
        found |= {
            name: f"from {module.__name__} import {name}" for name in public if not hasattr(builtins, name)
        }
    return found | {name: f"import {name}" for name in HARNESS_MODULES}


def _function_name(
    column: str, tests: Mapping[str, Any], columns: Mapping[str, Any], names: ColumnNames
) -> Any:
    """The function that cases of inputs and outputs call; None where they are standard input and output."""
    kind = tests.get("testtype") or tests.get("type")
    if kind in ("stdin", "stdin_stdout"):
        return None
    for place in (tests, _from_json(tests.get("metadata")), columns, _from_json(columns.get("metadata"))):
        if isinstance(place, Mapping) and (name := place.get("fn_name") or place.get("func_name")):
            return name
    entry = columns.get(names.entry_point or "entry_point")
    if isinstance(entry, str) and entry.strip() not in ("", "main"):
        return entry.strip().rpartition(".")[2]  # LeetCode's is "Solution().name"
    if kind in ("functional", "function_call") or "class Solution" in str(columns.get("starter_code")):
        raise RewardError(
            f"column '{column}' has functional tests, and the row has no fn_name, func_name or entry_point"
        )
    return None


def _find_tests(prompt: Prompt, columns: Mapping[str, Any], names: ColumnNames) -> tuple[str, Any]:
    if names.tests:
        return names.tests, columns[names.tests]
    inputs, outputs = names.inputs or "inputs", names.outputs or "outputs"
    stdio = {
        "inputs": columns.get(inputs),
        "outputs": columns.get(outputs),
        "fn_name": columns.get("fn_name"),
    }
    if names.inputs or names.outputs:
        return inputs, stdio
    found = {name: columns[name] for name in TEST_COLUMNS if not _is_empty(columns.get(name))}
    if not _is_empty(stdio["inputs"]) and not _is_empty(stdio["outputs"]):
        found[inputs] = stdio
    if len(found) > 1:
        raise RewardError(f"the columns {' and '.join(map(repr, found))} both hold tests; set tests_column")
    answers = ((name, columns[name]) for name in ANSWER_COLUMNS if not _is_empty(columns.get(name)))
    if first := next(iter(found.items()), None) or next(answers, None):
        return first
    raise RewardError(
        f"the row has no tests in {', '.join(TEST_COLUMNS)}, inputs and outputs, or its target; "
        f"it has: {_listed(prompt)}. Set tests_column to the column that holds them"
    )


def _listed(prompt: Prompt) -> str:
    return ", ".join(prompt.columns) or "no other columns"


def _is_empty(value: Any) -> bool:
    return value is None or value in ([], {}) or (isinstance(value, str) and not value.strip())


def _from_json(value: Any) -> Any:
    """The list or object that a text holds; any other value as it is."""
    if isinstance(value, str) and value.lstrip()[:1] in ("[", "{"):
        with suppress(ValueError, RecursionError):
            return json.loads(value)
        with suppress(ValueError, SyntaxError, TypeError, RecursionError):
            return ast.literal_eval(parse(value.strip()).body[0].value)  # type: ignore[attr-defined]
    return value


def _source(column: str, value: Any) -> str:
    """Python source from a text or a list of texts."""
    parts = [value] if isinstance(value, str) else value
    if not isinstance(parts, list) or not all(isinstance(part, str) for part in parts):
        raise RewardError(
            f"column '{column}' must hold Python code as a string or a list of strings, or an object with "
            f"'inputs' and 'outputs'; it holds {str(value)[:80]}"
        )
    return "\n".join(part.replace("\r\n", "\n").strip() for part in parts)


def _parsed(column: str, source: str) -> ast.Module:
    try:
        tree = parse(source)
        with warnings.catch_warnings(action="ignore"):
            compile(tree, column, "exec", dont_inherit=True)  # finds a `return` outside a function
    except (SyntaxError, RecursionError) as error:
        raise RewardError(f"column '{column}' is not valid Python: {error}") from None
    return tree


def _cases(column: str, value: Mapping[str, Any]) -> list[tuple[Any, Any]]:
    inputs, outputs = _from_json(value["inputs"]), _from_json(value.get("outputs"))
    if not isinstance(inputs, list) or not isinstance(outputs, list):
        raise RewardError(
            f"column '{column}': the inputs and the outputs must be lists, with one entry per test"
        )
    if not inputs or len(inputs) != len(outputs):
        raise RewardError(f"column '{column}' has {len(inputs)} inputs and {len(outputs)} outputs")
    return list(zip(inputs, outputs, strict=True))


def _stream(column: str, value: Any) -> str:
    """The text of an input or an output, which may be a number or a list of lines."""
    lines = value if isinstance(value, list) else [value]
    if not all(isinstance(line, str | int | float) for line in lines):
        raise RewardError(f"column '{column}': an input or output must be a string, got {str(value)[:80]}")
    return "\n".join(map(str, lines)).replace("\r\n", "\n")


def _call_tests(column: str, function: Any, cases: list[tuple[Any, Any]], tolerance: float) -> FunctionTests:
    """Cases with `fn_name`: lists of arguments as in APPS and TACO, or lines of JSON as in LiveCodeBench."""
    if not isinstance(function, str) or not function.isidentifier():
        raise RewardError(f"column '{column}': fn_name must be a function name, got {function!r}")
    try:
        calls = [_call(given, expected) for given, expected in cases]
        encoded = json.dumps(calls)
    except (ValueError, TypeError, SyntaxError, RecursionError) as error:
        raise RewardError(f"column '{column}': a case of {function} cannot be read: {error}") from None
    is_wrapped = all(isinstance(expected, list) and len(expected) == 1 for *_, expected in calls)
    source = _CALL_TEST.format(function=function, cases=encoded, is_wrapped=is_wrapped, tolerance=tolerance)
    return FunctionTests(column, (function, "Solution"), source, "", "", "", ())


def _call(given: Any, expected: Any) -> tuple[list[Any], dict[str, Any], Any]:
    """A case's arguments, keyword arguments and expected value."""
    if isinstance(given, dict):
        return [], given, expected
    if not isinstance(given, str):
        return given if isinstance(given, list) else [given], {}, expected
    expected = _literal(expected) if isinstance(expected, str) else expected
    with suppress(ValueError):
        return [json.loads(line) for line in given.splitlines()], {}, expected
    # As Python writes a call: "[1, 2], 3" or "nums = [1, 2], k = 3".
    call: Any = ast.parse(f"f({','.join(given.splitlines())})", mode="eval").body
    if not isinstance(call, ast.Call):
        raise ValueError(f"{given[:80]!r} is no list of arguments")
    keywords = {str(each.arg): _literal(ast.unparse(each.value)) for each in call.keywords}
    return [_literal(ast.unparse(each)) for each in call.args], keywords, expected


def _literal(text: str) -> Any:
    try:
        return json.loads(text)
    except ValueError:
        return ast.literal_eval(text.strip())


def _function_tests(
    prompt: Prompt, columns: Mapping[str, Any], names: ColumnNames, column: str, source: str
) -> FunctionTests:
    entry_column = names.entry_point or "entry_point"
    entry = _source(entry_column, columns.get(entry_column) or "")
    entry_names = {node.id for node in ast.walk(_parsed(entry_column, entry)) if isinstance(node, ast.Name)}
    starter_source, starter = _starter(prompt, columns, has_entry=bool(entry))
    stubs = {node.name for node in starter if isinstance(node, DEFINITIONS) and _is_stub(node)}
    entry = entry or (next(iter(stubs)) if len(stubs) == 1 else "")

    setup_columns = (names.setup,) if names.setup else ("test_imports", "test_setup_code")
    setup_source = "\n".join(_source(name, columns.get(name) or "") for name in setup_columns).strip()
    setup = _parsed(" or ".join(setup_columns), setup_source).body
    tests = _parsed(column, source)
    calls = _test_calls(column, tests, entry)
    if not any(map(_is_assertion, ast.walk(tests))):
        raise RewardError(f"column '{column}' contains no assertion: {source[:80]!r}. Set tests_column")
    source = "\n".join(filter(None, (setup_source, _without_solution_imports(source, tests), *calls)))

    reference = []
    with suppress(SyntaxError):
        reference = parse(reference_solution(prompt, names) or "").body
    targets = entry_names | stubs
    free = _free_names(source)
    given = defined_names(starter).union(*(imported_names(n) for n in starter if isinstance(n, IMPORTS)))
    imports = _implied_imports(tests, reference, free - given - targets - defined_names(reference))
    # A response must not replace what the tests rely on, such as `abs` or `math`.
    trusted = (set(vars(builtins)) - defined_names(reference)) | given | set(imports)
    wanted = free - (trusted - targets)
    if not wanted:  # the function has a built-in's name
        wanted = _innermost_calls(tests) & free - given
    if not wanted:
        raise RewardError(f"the tests in column '{column}' use nothing that a response would define")

    shared = [node for node in setup if isinstance(node, (*IMPORTS, ast.ClassDef))]
    classes = {node.name for node in (*starter, *shared) if isinstance(node, ast.ClassDef)} - targets
    return FunctionTests(
        column=column,
        names=tuple(sorted(wanted)),
        source=source,
        prelude="\n".join([*map(ast.unparse, starter), *(imports[name] for name in imports.keys() - wanted)]),
        response_prelude="\n".join(
            ast.unparse(node) for node in (*starter, *shared) if not defined_names([node]) & targets
        ),
        stub=starter_source if starter and defined_names(starter[-1:]) & stubs else "",
        classes=tuple(sorted(classes)),
    )


def _starter(prompt: Prompt, columns: Mapping[str, Any], has_entry: bool) -> tuple[str, list[ast.stmt]]:
    """The code that the prompt gives, such as imports, helpers and a signature, with its statements."""
    raw = columns.get("prompt")
    texts = [text for text in (raw, prompt.question) if isinstance(text, str)]
    for number, text in enumerate([*texts, *reversed(fenced_blocks(prompt.question))]):
        for ending in ("", "\n        pass"):  # a signature may have no docstring
            with suppress(SyntaxError):
                body = parse(text.rstrip() + ending).body
                is_code = any(isinstance(node, (*DEFINITIONS, *IMPORTS)) for node in body)
                if is_code and (_is_stub(body[-1]) or (has_entry and number < len(texts))):
                    return text, body
    return "", []


def _is_stub(node: ast.stmt) -> bool:
    """Whether a function has no body yet, or a class has such a method."""
    if isinstance(node, ast.ClassDef):
        return any(map(_is_stub, node.body))
    return isinstance(node, DEFINITIONS) and all(
        isinstance(each, (ast.Pass, *IMPORTS))
        or (isinstance(each, ast.Expr) and isinstance(each.value, ast.Constant))
        for each in node.body
    )


def _is_assertion(node: ast.AST) -> bool:
    is_method = isinstance(node, ast.Attribute) and node.attr.startswith(("assert", "raises", "fail"))
    is_function = isinstance(node, ast.Name) and node.id.startswith("assert")
    return is_method or is_function or isinstance(node, ast.Assert | ast.Raise)


def _is_main_block(node: ast.stmt) -> bool:
    return isinstance(node, ast.If) and ast.unparse(node.test) == "__name__ == '__main__'"


def _test_calls(column: str, tests: ast.Module, entry: str) -> list[str]:
    """Calls of the test functions that the tests define and never call: HumanEval's `check`, and pytest's tests."""
    used = {node.id for node in ast.walk(tests) if isinstance(node, ast.Name)}
    calls = []
    for node in tests.body:
        if isinstance(node, ast.ClassDef) and node.name.startswith("Test") and not node.bases:
            methods = sorted(name for name in defined_names(node.body) if name.startswith("test"))
            calls += [f"{node.name}().{name}()" for name in methods]
        if not isinstance(node, DEFINITIONS) or isinstance(node, ast.ClassDef) or node.name in used:
            continue
        if not node.name.startswith(("test", "check")):
            if any(isinstance(each, ast.Assert) for each in ast.walk(node)) and len(tests.body) == 1:
                raise RewardError(f"column '{column}' defines {node.name}() and never calls it")
            continue
        num_required = len(node.args.args) - len(node.args.defaults)
        takes_function = num_required == 1 and (node.name == "check" or node.args.args[0].arg == "candidate")
        if takes_function and not entry:
            raise RewardError(
                f"column '{column}' defines {node.name}(candidate), and the row has no entry_point"
            )
        if takes_function or (not num_required and isinstance(node, ast.FunctionDef)):
            calls.append(f"{node.name}({entry if takes_function else ''})")
        elif node.name.startswith("test"):
            raise RewardError(f"column '{column}': {node.name} needs a fixture, parameters or an event loop")
    return calls


def _without_solution_imports(source: str, tests: ast.Module) -> str:
    """The tests without `from solution import ...` and without a test runner, and with their main block run."""
    lines = source.split("\n")
    for node in tests.body:
        is_import = isinstance(node, ast.ImportFrom) and node.module == "solution"
        is_runner = (_is_main_block(node) or isinstance(node, ast.Expr)) and any(
            runner in ast.unparse(node) for runner in ("unittest.main(", "pytest.main(")
        )
        if is_import or is_runner:
            for number in range(node.lineno - 1, node.end_lineno or node.lineno):
                lines[number] = ""
        elif _is_main_block(node):
            lines[node.lineno - 1] = lines[node.lineno - 1].replace("__name__", "'__main__'", 1)
    return "\n".join(lines)


def _free_names(source: str) -> set[str]:
    """The global names that a source reads and does not bind."""
    with warnings.catch_warnings(action="ignore"):
        tables = [symtable.symtable(source, "<tests>", "exec")]
    bound = {each.get_name() for each in tables[0].get_symbols() if each.is_assigned() or each.is_imported()}
    read: set[str] = set()
    for table in tables:  # the list grows meanwhile
        tables.extend(table.get_children())
        read.update(
            each.get_name() for each in table.get_symbols() if each.is_referenced() and each.is_global()
        )
    return {name for name in read - bound if not name.startswith("__")}


def _implied_imports(tests: ast.Module, reference: Sequence[ast.stmt], free: set[str]) -> dict[str, str]:
    """Import statements by name, for modules that the tests use and expect the solution to have imported."""
    attributes = (node.value for node in ast.walk(tests) if isinstance(node, ast.Attribute))
    modules = {node.id for node in attributes if isinstance(node, ast.Name)} & free
    called = {
        node.func.id for node in ast.walk(tests) if isinstance(node, ast.Call) and type(node.func) is ast.Name
    }
    imports = {name: f"import {name}" for name in modules - called if name in sys.stdlib_module_names}
    imports.update({name: f"import numpy as {name}" for name in modules & {"np", "numpy"}})
    for node in reference:
        if isinstance(node, IMPORTS):
            imports.update(dict.fromkeys(imported_names(node) & free, ast.unparse(node)))
    return imports


def _innermost_calls(tests: ast.Module) -> set[str]:
    """The functions that the left side of each assertion calls first."""
    found = set()
    for node in ast.walk(tests):
        if isinstance(node, ast.Assert):
            left = node.test.left if isinstance(node.test, ast.Compare) else node.test
            calls = [each.func for each in ast.walk(left) if isinstance(each, ast.Call)]
            found.update([each.id for each in calls if isinstance(each, ast.Name)][-1:])
    return found
