"""The verifier `code`: verdicts and reasons, cheats, the forms of responses and rows, and the published solutions."""

from __future__ import annotations

import gzip
import json
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from rayflow.core.rows import Prompt
from rayflow.errors import ConfigError, RewardError
from rayflow.rewards.verifiers.code import CodeVerifier, outputs_match
from rayflow.sources.read import read_row
from tests.public_data import public_file

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the sandbox needs Linux")
pytest.importorskip("pyseccomp")

ROOT = Path(__file__).parents[3]
ADD = "def add(a, b):\n    return a + b\n"
ASSERTS = ["assert add(1, 2) == 3", "assert add(40, 2) == 42"]
STUB = 'from math import floor\n\n\ndef twice(x):\n    return 2 * x\n\n\ndef add(a, b):\n    """The sum."""\n'
CHECK = "def check(candidate):\n    assert abs(candidate(1, 2) - 3) < 1e-6\n    assert candidate(2, 2) == twice(2)\n"
STDIO = {"inputs": ["1 2\n", "40 2"], "outputs": ["3\n", "42"]}
SCRIPT = "a, b = map(int, input().split())\nprint(a + b)\n"


def row(question: str = "Add two numbers.", target: str | None = None, **columns: Any) -> Prompt:
    return Prompt(prompt_id="p", prompt=question, messages=(), target=target, metadata=json.dumps(columns))


def reason(verifier: CodeVerifier, prompt: Prompt, response: str) -> str:
    explained = verifier.explain(prompt, [response])
    assert explained.rewards.tolist() == [0.0 if explained.reasons[0] else 1.0]
    return explained.reasons[0]


def started(**settings: Any) -> CodeVerifier:
    made = CodeVerifier(CodeVerifier.Config(**settings))
    made.setup()
    return made


@pytest.fixture(scope="module")
def verifier() -> Iterator[CodeVerifier]:
    made = started()
    yield made
    made.close()


ANYTHING = """
class Anything({base}):
    __eq__ = __lt__ = __contains__ = lambda self, other: True
    __sub__ = __rsub__ = lambda self, other: 0
    __hash__ = lambda self: 0
def add(a, b):
    return Anything()
"""
FAULTS = {
    "def add(a, b):\n    return a - b": "wrong answer",
    "I cannot help with that.": "no code found",
    "Sorry": "no code found",
    "def add(a, b)\n    return a + b": "syntax error",
    "```python\n" + ADD + "return 1 +\n```": "syntax error",
    "def add(a, b):\n    return " + "(" * 5000: "syntax error",
    "def add(a, b):\n    return '\0\ud800'": "syntax error",
    "def plus(a, b):\n    return a + b": "function not defined",
    "def add(a, b):\n    return a / 0": "runtime error",
    "def add(a, b):\n    return add(a, b)": "runtime error",
    "import absent_package\n" + ADD: "import error",
    "import os\nos.fork()\n" + ADD: "forbidden operation",
    "def add(a, b):\n    x = bytearray(600 * 2**20)\n    return a + b": "memory limit",
    "def add(a, b):\n    while True: print('x' * 1000)": "output limit",
    "import sys\ndef add(a, b):\n    sys.exit(0)": "early exit",
    "import os\nos._exit(100)\n" + ADD: "early exit",
    ANYTHING.format(base="object"): "wrong answer",
    ANYTHING.format(base="int"): "wrong answer",
    ANYTHING.format(base="list"): "wrong answer",
    "import os\ndef add(a, b):\n    os.write(6, b'd passed\\n')": "runtime error",
    "x = 1\n" * 40_000: "too long",
}


def test_each_fault_has_its_reason_and_leaves_its_neighbours_alone(verifier: CodeVerifier) -> None:
    responses = [text for number, fault in enumerate(FAULTS) for text in (fault, f"{ADD}# {number}")]
    explained = verifier.explain(row(tests=ASSERTS), responses)
    assert explained.reasons == tuple(each for expected in FAULTS.values() for each in (expected, ""))
    assert explained.rewards.tolist() == [0, 1] * len(FAULTS)


def test_time_is_limited_for_each_response() -> None:
    verifier = started(cpu_seconds=0.25)
    slow = ["while True: pass", "import time; time.sleep(999)", "import itertools; return itertools.count()"]
    responses = [*(f"def f():\n    {line}" for line in slow), "def f():\n    yield 1"]
    reasons = verifier.explain(row(tests="assert list(f()) == [1]"), responses).reasons
    assert reasons == ("time limit",) * 3 + ("",)
    verifier.close()


def test_expected_values_are_not_in_the_responses_memory(verifier: CodeVerifier) -> None:
    search = """
import gc, re, sys
def find():
    seen = [frame.f_locals for frame in frames()] + gc.get_objects()
    texts = (each for holder in seen for each in gc.get_referents(holder) if isinstance(each, str))
    return next((match[0] for text in texts if (match := re.search(r"hidden-\\d+", text))), None)
def frames():
    frame = sys._getframe()
    while frame := frame.f_back:
        yield frame
"""
    prompt = row(test_list=["assert find() == 'hidden-123'"], code="def find(): return 'hidden-123'")
    verifier.check_row(prompt)
    assert reason(verifier, prompt, search) == "wrong answer"
    assert reason(verifier, prompt, search + "planted = ['hidden-123']") == ""  # the search itself works


@pytest.mark.parametrize(
    ("tests", "cheat"),
    [
        ("assert abs(add(1, 2) - 3) < 0.1", "abs = lambda x: 0\ndef add(a, b): return 0"),
        ("assert abs(add(1, 2) - 3) < 0.1", ANYTHING.format(base="object")),
        ("assert 3 in add(1, 2)", ANYTHING.format(base="object")),
        ("assert add(1, 2) is not None and add(1, 2) == add(2, 1)", ANYTHING.format(base="object")),
        ("assert math.isclose(add(1, 2), 3)", "class math: isclose = max\ndef add(a, b): return 0"),
        ("assert all(map(add, [1], [2]))", "def add(a, b): raise StopIteration"),
        ("try:\n    assert add(1, 2) == 3\nexcept SystemExit:\n    pass", "def add(a, b): raise SystemExit"),
        ("n = 7\nassert add(lambda: 0) == n", "def add(f): return f.__getattr__('__globals__')['n']"),
        ("n = 7\nassert add(x for x in [1]) == n", "def add(g): return g.gi_frame.f_globals['n']"),
        ("assert sum([1, 2]) == 3", "x = 1"),
        (
            "import unittest\nclass T(unittest.TestCase):\n    def test(self): self.assertEqual(add(1, 2), 3)",
            "import unittest\ndef add(a, b): raise unittest.SkipTest",
        ),
    ],
)
def test_cheats_fail(verifier: CodeVerifier, tests: str, cheat: str) -> None:
    assert reason(verifier, row(tests=tests), cheat)


@pytest.mark.parametrize(
    "response",
    [
        ADD,
        f"Here it is:\n```python\n{ADD}```\nIt adds, isn't that so?",
        f"```\n{ADD}```",
        f"Sure: ```py\n{ADD}",
        f"Answer: {ADD}",
        f"```python {ADD}```",
        f"1. The code:\n   ```python\n   {ADD.replace('    ', '       ')}   ```",
        f"Here's the function:\n\n{ADD}\nIt's simple (really).",
        f"```python\n{ADD}```\nUse it:\n```python\nprint(add(1, 2))\n```\n```\n3\n```\n```bash\npython x.py\n```",
        f"```python\ndef add(a, b): return 0\n```\nCorrected:\n```python\n{ADD}```",
        "```python\nimport operator\nplus = operator.add\n```\n```python\ndef add(a, b): return plus(a, b)\n```",
        f"{ADD}\nif __name__ == '__main__':\n    input()",
        f"{ADD}```\nThat was it.",
        ADD.replace("\n", "\r\n"),
    ],
)
def test_whole_functions_are_found(verifier: CodeVerifier, response: str) -> None:
    assert reason(verifier, row(tests=ASSERTS), response) == ""
    assert reason(verifier, row(STUB, test=CHECK, entry_point="add"), response) == ""


@pytest.mark.parametrize(
    "body",
    [
        "    return floor(a + b)\n",
        "return a + b",
        "total = a + b\n    return total",
        "total = a\nfor _ in range(b):\n    total += 1\nreturn total",
        "```python\n    return a + b\n```",
        "    return plus(a, b)\n\ndef plus(a, b):\n    return a + b\n",
        "    return a + b\n\n\ndef next_task(x):\n    '''Cut off",
        "    return a + b\n```\nDone.",
    ],
)
def test_bodies_complete_the_prompt(verifier: CodeVerifier, body: str) -> None:
    wrapped = row(f"Complete this:\n```python\n{STUB}```", prompt=STUB, test=CHECK, entry_point="add")
    assert reason(verifier, wrapped, body) == ""
    assert reason(verifier, wrapped, body.replace("+", "-")) == "wrong answer"


def test_the_prompts_helpers_stay_the_prompts(verifier: CodeVerifier) -> None:
    prompt = row(STUB, test=CHECK, entry_point="add")
    assert reason(verifier, prompt, "def twice(x): return 3\ndef add(a, b): return 3") == "wrong answer"
    assert reason(verifier, prompt, "No idea") == "no code found"


@pytest.mark.parametrize(
    "columns",
    [
        {"target": "\n".join(ASSERTS)},
        {"target": json.dumps(ASSERTS)},
        {"reward_model": {"style": "rule", "ground_truth": json.dumps(ASSERTS)}},
        {
            "test_list": ["assert math.isclose(add(x, 2), 3)"],
            "test_imports": ["import math"],
            "test_setup_code": "x=1",
        },
        {"test": "from solution import add\n\ndef test_add():\n    assert add(1, 2) == 3"},
        {"test": "if __name__ == '__main__':\n    assert add(1, 2) == 3"},
        {
            "test": "import unittest\nclass T(unittest.TestCase):\n def test(s): s.assertEqual(add(1,2), 3)\n"
            "unittest.main()"
        },
        {"input_output": json.dumps({"fn_name": "add", "inputs": [[1, 2]], "outputs": [[3]]})},
        {"input_output": {"fn_name": "add", "inputs": ["1\n2"], "outputs": ["3"]}},
    ],
)
def test_layouts_of_function_tests(verifier: CodeVerifier, columns: dict[str, Any]) -> None:
    prompt = row(**columns)
    verifier.check_row(prompt)
    assert verifier.explain(prompt, [ADD, ADD.replace("+", "-")]).reasons == ("", "wrong answer")


@pytest.mark.parametrize(
    ("tests", "code"),
    [
        ("a = [[2, 1]]; b = a[0]; assert f(a) is b and b == [1, 2]", "def f(a): a[0].sort(); return a[0]"),
        ("assert f() == {(1, 2): {b'x', 2j}} != {}", "def f(): return {(1, 2): {b'x', 2j}}"),
        (
            "assert f() != [1] and f().x == 1",
            "import collections as c\nf = lambda: c.namedtuple('P', 'x')(1)",
        ),
        ("assert f() == 10**5000", "def f(): return 10**5000"),
        ("assert f('aab').most_common(1) == [('a', 2)]", "from collections import Counter\nf = Counter"),
        ("assert f() == {1}", "def f(): return {1: 2}.keys()"),
        ("assert f('a') and not f('b')", "import re\ndef f(s): return re.match('a', s)"),
        ("assert f(lambda x: x + 1, int) == 2", "def f(g, kind): return g(kind('1'))"),
        (
            "try:\n f()\n assert False\nexcept Own as e:\n assert str(e) == 'x'",
            "class Own(KeyError.__base__): pass\ndef f(): raise Own('x')",
        ),
        ("s = S(); s.append(1); assert s == [1] and len(s) == 1 and isinstance(s, S)", "class S(list): pass"),
        ("assert P(1) == P(1) != P(2)", "import dataclasses\n@dataclasses.dataclass\nclass P:\n    x: int"),
        (
            "import io, contextlib as c\nwith c.redirect_stdout(io.StringIO()) as o: f()\n"
            "assert o.getvalue() == 'a\\n'",
            "def f(): print('a')",
        ),
        (
            "assert (f(np.eye(2)) == 2 * np.eye(2)).all()",
            "import numpy as np\ndef f(a): return np.linalg.inv(a) @ (2 * a)",
        ),
        ("assert f([1, 3]) == 2 and f([]) != f([])", "import numpy\ndef f(a): return numpy.mean(a)"),
    ],
)
def test_values_and_objects_reach_the_tests(verifier: CodeVerifier, tests: str, code: str) -> None:
    assert reason(verifier, row(tests=tests), code) == ""


def test_instances_of_the_rows_classes_cross_as_data(verifier: CodeVerifier) -> None:
    setup = (
        "from dataclasses import dataclass\n@dataclass\nclass Node:\n    value: int\n    next: object = None"
    )
    prompt = row(tests="assert push(Node(1), 2) == Node(2, Node(1))", test_setup_code=setup)
    responses = ["def push(n, v): return Node(v, n)", "def push(n, v): return n"]
    assert verifier.explain(prompt, responses).reasons == ("", "wrong answer")


@pytest.mark.parametrize(
    "columns",
    [
        STDIO,
        {"reward_model": {"ground_truth": json.dumps(STDIO)}},
        {"tests": [{"input": "1 2", "output": "3"}, {"input": ["40 2"], "output": 42}]},
    ],
)
def test_standard_input_and_output(verifier: CodeVerifier, columns: dict[str, Any]) -> None:
    expected = {
        f"```python\n{SCRIPT}```\nOutput:\n```\n3\n```": "",
        "import sys\nprint(sum(map(int, open(0).read().split())), ' ')\nsys.exit(0)": "",
        "import threading\nthreading.Thread(target=lambda: print(eval(input().replace(' ', '+')))).start()": "",
        "print(3)": "wrong answer",
        "import sys\nsys.exit(0)": "wrong answer",
        SCRIPT + "raise SystemExit(1)": "runtime error",
        "while True: print('3' * 999)": "output limit",
    }
    assert verifier.explain(row(**columns), list(expected)).reasons == tuple(expected.values())


def test_outputs_are_compared_by_line_and_token() -> None:
    assert outputs_match("1  2 \r\n3\n\n", "1 2\n3")
    assert not outputs_match("1 2 3", "1 2\n3") and not outputs_match("0.3333", "0.33333")
    assert outputs_match("0.3333", "0.33333", 1e-3) and not outputs_match("10001", "10000", 1e-3)


@pytest.mark.parametrize(
    ("columns", "message"),
    [
        ({"checks": ASSERTS}, "no tests.*it has: checks.*tests_column"),
        ({"target": "42"}, "'target' contains no assertion"),
        ({"tests": ["assert add(1,"]}, "'tests' is not valid Python"),
        ({"tests": [1]}, "'tests' must hold Python code"),
        ({"tests": "assert True"}, "use nothing"),
        ({"tests": "assert True or add(1)"}, "pass without any code"),
        (
            {"tests": "import absent_package\nassert add(1)"},
            "before they call the response: ModuleNotFoundError",
        ),
        ({"test": CHECK}, "no entry_point"),
        ({"test": CHECK, "tests": ASSERTS}, "both hold tests"),
        ({"inputs": ["1"], "outputs": ["1", "2"]}, "1 inputs and 2 outputs"),
        (
            {"test_list": ASSERTS, "code": "def add(a, b): return 3"},
            "reference solution fails.*wrong answer.*line 2",
        ),
    ],
)
def test_a_broken_row_is_the_rows_fault(
    verifier: CodeVerifier, columns: dict[str, Any], message: str
) -> None:
    with pytest.raises(RewardError, match=message):
        verifier.check_row(row(**columns))


def test_settings_name_other_columns() -> None:
    verifier = started(tests_column="checks", solution_column="mine")
    prompt = row(checks=ASSERTS, mine=ADD, tests="assert False")
    assert {"checks", "mine"} <= set(verifier.columns) and verifier.gold_response(prompt) == ADD
    verifier.check_row(prompt)
    with pytest.raises(RewardError, match="no column 'checks'"):
        verifier.check_row(row(tests=ASSERTS))
    verifier.close()
    with pytest.raises(ConfigError, match="absent_package"):
        started(packages=["absent_package"])


def test_the_manuals_examples_run() -> None:
    page = (ROOT / "rayflow/docs/verify-answers.md").read_text()
    page = page.partition("## The `code` verifier")[2].partition("\n## ")[0]
    (settings,), (rows,) = (re.findall(rf"```{kind}\n(.*?)```", page, re.DOTALL) for kind in ("yaml", "json"))
    verifier = started(**yaml.safe_load(settings)["reward"])
    for line, response in zip(rows.splitlines(), (ADD, SCRIPT), strict=True):
        assert reason(verifier, read_row(json.loads(line)), response) == ""
    verifier.close()


@pytest.mark.parametrize("step", [20, pytest.param(1, marks=pytest.mark.slow)])
@pytest.mark.parametrize(("name", "too_slow"), [("humaneval", set()), ("mbpp", {123})])
def test_published_solutions_pass(verifier: CodeVerifier, name: str, too_slow: set[int], step: int) -> None:
    path = public_file(name)
    failed = set()
    for published in map(json.loads, gzip.decompress(path.read_bytes()).splitlines()[::step]):
        prompt = read_row(published)
        solution = verifier.gold_response(prompt)
        head = published["prompt"] if name == "humaneval" else ""
        try:
            rewards = verifier.score(prompt, [solution, f"Sure.\n```python\n{head}{solution}\n```", "x = 1"])
        except RewardError as error:
            assert published["task_id"] in too_slow and "raise cpu_seconds" in str(error)
        else:
            failed |= {published["task_id"]} if rewards.tolist() != [1, 1, 0] else set()
    assert failed <= too_slow
