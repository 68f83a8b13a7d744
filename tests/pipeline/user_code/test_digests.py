"""Which edits of the user's code change its digest."""

from __future__ import annotations

import importlib
import shutil
import sys
from pathlib import Path
from types import ModuleType

import pytest

from rayflow.errors import ConfigError
from rayflow.pipeline.user_code.digests import changed_modules, read_user_code, targets_in
from tests.pipeline.user_code.conftest import Project

FILES = {
    "mine.py": '''"""Rewards."""
import json
import numpy as np
import my_tools.text
from my_tools import bonus
from my_checks import CHECKS

WEIGHT = 2

def score(prompt, response):
    """Longer is better."""
    from my_late import factor
    return WEIGHT * len(my_tools.text.clean(response)) + bonus() * factor + len(CHECKS)  # so far

def other_reward(prompt, response):
    return 10

if __name__ == "__main__":
    print("a trial")
''',
    "my_tools/__init__.py": "from .numbers import *\n",
    "my_tools/numbers.py": "def bonus():\n    return 3\n\ndef unused():\n    return 4\n",
    "my_tools/text.py": "def clean(text):\n    return text.strip()\n\ndef shout(text):\n    return text.upper()\n",
    "my_late.py": "factor = 5\n",
    "my_checks.py": "CHECKS = {}\nCHECKS['a'] = 6\n\ndef register(f):\n    CHECKS[f] = f\n\n"
    "@register\ndef b():\n    return 7\n",
}


def module_digests(target: str) -> dict[str, str]:
    return read_user_code(target).digests


@pytest.fixture(autouse=True)
def files(project: Project) -> None:
    for name, source in FILES.items():
        project.write(name, source)


@pytest.mark.parametrize(
    "file, old, new, module",
    [
        ("mine.py", "WEIGHT = 2", "WEIGHT = 2.0", "mine"),
        ("mine.py", "+ bonus()", "- bonus()", "mine"),
        ("mine.py", "from my_tools import bonus", "from my_tools import unused as bonus", "mine"),
        ("my_tools/numbers.py", "3", "0", "my_tools.numbers"),
        ("my_tools/text.py", "strip", "lower", "my_tools.text"),
        ("my_late.py", "5", "0", "my_late"),
        ("my_checks.py", "6", "0", "my_checks"),
        ("my_checks.py", "7", "0", "my_checks"),
        ("mine.py", "so far", "for now\n\n", None),
        ("mine.py", "Longer is", "Long is", None),
        ("mine.py", '(prompt, response):\n    "', '(\n    prompt,\n    response,\n):\n    "', None),
        ("mine.py", "import json\nimport numpy as np", "import numpy as np", None),
        ("mine.py", "return 10", "return 0", None),
        ("mine.py", "a trial", "another", None),
        ("my_tools/numbers.py", "4", "0", None),
        ("my_tools/text.py", "upper", "title", None),
    ],
)
def test_an_edit_counts_where_the_function_uses_it(
    project: Project, file: str, old: str, new: str, module: str | None
) -> None:
    before = {"mine:score": module_digests("mine:score")}
    project.edit(file, old, new)
    changed = changed_modules(before, {"mine:score": module_digests("mine:score")})
    assert changed.get("mine:score", [None])[0] == module
    assert "mine" not in sys.modules


def test_the_digests_are_those_that_releases_have_stored(monkeypatch: pytest.MonkeyPatch) -> None:
    """Release 0.7.0 computed these. Any other digest would stop a stored run, and recompute a stored table."""
    assert module_digests("mine:score") == {
        "mine": "ad2dd94529a89e5d",
        "my_checks": "5b6f96d3cd53bb6a",
        "my_late": "6c8b82ac3c3a2b5e",
        "my_tools": "7916e228d4ebdea0",
        "my_tools.numbers": "9d06b9503ced7a84",
        "my_tools.text": "2010fa28870ffcb4",
    }
    importlib.import_module("mine").WEIGHT = 3
    assert module_digests("mine:score")["mine"] == "b67d0c69802deaf4"
    if sys.version_info[:2] == (3, 11):  # every version has its own bytecode
        assert in_a_notebook(CELL, monkeypatch)["__main__"] == "bcf67b61f22df08f"


def test_another_path_gives_the_same_digest(
    project: Project, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    before = module_digests("mine:score")
    shutil.move(project.directory, tmp_path / "uploaded")
    monkeypatch.syspath_prepend(tmp_path / "uploaded")
    assert module_digests("mine:score") == before
    assert not {"numpy", "json"} & before.keys() and len(before) == 6


@pytest.mark.parametrize(
    "target", ["rayflow.rewards.sentiment:score", "numpy:mean", "json:dumps", "llama3:latest"]
)
def test_libraries_and_other_texts_have_none(target: str) -> None:
    assert module_digests(target) == {}


def test_names_are_found_at_any_depth() -> None:
    settings = {
        "members": [{"reward": {"function": "a:f"}}],
        "tasks": {"x": {"kind": "b.c:D", "url": "http://e"}},
    }
    assert targets_in(settings) == ["a:f", "b.c:D"]


@pytest.mark.parametrize(
    "source",
    [
        "def score(p, r):\n    return globals()[p]()\n\ndef a():\n    return 1\n",
        "def score(p, r):\n    '1'\n    return len(score.__doc__)\n",
    ],
)
def test_what_is_looked_up_at_run_time_counts(project: Project, source: str) -> None:
    project.write("dynamic.py", source)
    before = module_digests("dynamic:score")
    project.edit("dynamic.py", "1", "22")
    assert module_digests("dynamic:score") != before


@pytest.mark.parametrize("was_seen", [False, True])
def test_a_module_that_was_edited_after_its_import_is_refused(project: Project, was_seen: bool) -> None:
    module = importlib.import_module("mine")
    if was_seen:
        module_digests("mine:score")
    project.edit("mine.py", "so far", "a comment\n")
    before = module_digests("mine:score") if was_seen else None
    project.edit("mine.py", "+ bonus()", "- bonus()")
    with pytest.raises(
        ConfigError, match=r"mine\.py was edited after this process imported it.*reload\(mine\)"
    ):
        module_digests("mine:score")
    importlib.reload(module)
    assert module_digests("mine:score") != before


def test_a_constant_that_a_script_sets_counts(project: Project) -> None:
    before = module_digests("mine:score")
    module = importlib.import_module("mine")
    assert module_digests("mine:score") == before
    module.WEIGHT = 3
    assert module_digests("mine:score") != before


CELL = """
import functools
from my_tools.text import clean
WORDS, cache, seen, calls = {"good": 1}, {}, [], 0
settings = {"name": "first"}

def length(text, scale=2):
    return scale * len(text)

class Judge:
    def __init__(self, bias):
        self.bias, self.count = bias, 0
    def __call__(self, text):
        self.count += 1
        return self.bias

judge = Judge(4)

def weighted(prompt, response, weight):
    'Text.'
    global calls
    calls += 1
    cache[response] = 1
    seen.append(response)
    return weight * length(clean(response)) + sum(WORDS.get(w, 0) for w in response.split()) + judge(response)

score = functools.partial(weighted, weight=3)
"""


def in_a_notebook(cell: str, monkeypatch: pytest.MonkeyPatch, is_called: bool = False) -> dict[str, str]:
    main = ModuleType("__main__")
    exec(compile(cell, "<cell>", "exec", dont_inherit=True), vars(main))
    if is_called:
        main.score("a", "good")
    with monkeypatch.context() as patch:
        patch.setitem(sys.modules, "__main__", main)
        return module_digests("__main__:score")


def test_a_function_of_a_notebook_counts_with_what_it_uses(
    project: Project, monkeypatch: pytest.MonkeyPatch
) -> None:
    before = in_a_notebook(CELL, monkeypatch)
    for old, new in [
        ("good", "fine"),
        ("scale=2", "scale=1"),
        ("Judge(4)", "Judge(1)"),
        ("weight=3", "weight=1"),
        ("scale *", "scale +"),
    ]:
        assert in_a_notebook(CELL.replace(old, new), monkeypatch) != before, old
    for old, new in [("first", "second"), ("'Text.'", "# a comment\n")]:
        assert in_a_notebook(CELL.replace(old, new), monkeypatch, is_called=True) == before, old
    project.edit("my_tools/text.py", "strip", "lower")
    project.restart()
    assert in_a_notebook(CELL, monkeypatch) != before
