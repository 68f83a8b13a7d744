"""A notebook's function as a module: it computes the same, holds no secret, and changes only with an edit."""

from __future__ import annotations

import inspect
import linecache
from pathlib import Path
from typing import Any

import pytest

from rayflow.errors import ConfigError
from rayflow.pipeline.user_code.digests import read_user_code
from rayflow.pipeline.user_code.standalone import standalone
from rayflow.storage.code_file import import_code_file
from tests.cells import Cell, cell

__all__ = ["cell"]  # a fixture

NOTEBOOKS = {
    "helpers": r"""
        import re, urllib.parse, numpy as np
        from collections import Counter, defaultdict
        from math import log as ln
        from os import environ
        from pathlib import Path
        WORD, STOP, max = re.compile(r"\w+", re.I), {"a", "the"}, 3
        TABLE = {"x": (1, float("inf")), "y": [np.float32(0.5), Path("a/b")], "z": defaultdict(int, a=2)}
        WEIGHTS = np.arange(4).reshape(2, 2)
        def words(text): return [w for w in WORD.findall(urllib.parse.unquote(text)) if w not in STOP]
        def depth(n): return 0 if n < 1 else 1 + depth(n - 1)
        def f(response: "Unknown") -> float:
            extra = WEIGHTS.sum() + TABLE["y"][0] + TABLE["z"]["q"] + len(environ.get("NOT_SET", ""))
            return ln(len(Counter(words(response)))) + depth(max) + extra
    """,
    "defaults are those of the definition": """
        W = 2
        def f(response, weight=W, *, shift=W + 1): return len(response) * weight + shift + W
        W = 10
    """,
    "one of two lambdas": "g, f = (lambda response: len(response) + 1), (lambda response: len(response) * 3)",
    "closures of one factory": """
        weight = 100
        def scaled(weight):
            calls = 0
            def reward(response):
                nonlocal calls
                calls += 1
                return weight * len(response)
            return reward
        parts = [scaled(2), scaled(5)]
        def f(response): return sum(part(response) for part in parts) + weight
    """,
    "decorators": """
        import contextlib, functools
        @contextlib.contextmanager
        def guarded(): yield 3
        def doubled(inner):
            @functools.wraps(inner)
            def wrapper(*args, **kwargs): return 2 * inner(*args, **kwargs)
            return wrapper
        @functools.cache
        def get_model(): return {"bias": 7}
        size = functools.lru_cache(maxsize=2)(lambda text: len(text))
        @doubled
        def f(response):
            with guarded() as three: return size(response) + get_model()["bias"] + three
    """,
    "a partial": """
        from functools import partial
        def near(response, goal): return -abs(len(response) - goal)
        f = partial(near, goal=4)
    """,
    "classes": """
        import enum
        from dataclasses import dataclass
        from typing import NamedTuple
        def default(): return BASE
        BASE = 4
        class Mode(enum.Enum):
            LONG = 1
            SHORT = -1
        class Range(NamedTuple):
            low: int
        @dataclass(frozen=True)
        class Options:
            mode: Mode
            limits: Range
        class Base:
            bias = default()
            scale = 1
            def size(self, text): return len(text) * self.scale + self.bias
        class Scorer(Base):
            def __init__(self, options): self.options, self.__own = options, 2
            def __call__(self, response):
                return super().size(response) * self.options.mode.value + self.options.limits.low + self.__own
        Base.scale = 3
        f = Scorer(Options(Mode.SHORT, Range(9)))
    """,
    "a method": """
        W = 2
        class Lexicon:
            def __init__(self, words): self.words = words
            def score(self, response, weight=W): return weight * sum(word in response for word in self.words)
        W = 10
        f = Lexicon(["cat", "dog"]).score
    """,
    "methods that were assigned later": """
        class Judge:
            def size(self, text): return len(text)
            def __call__(self, response): return self.size(response) + self.bias()
        def count_words(self, text): return len(text.split())
        Judge.size, Judge.bias = count_words, lambda self: 0.5
        f = Judge()
    """,
    "texts that only look secret": """
        ANSWER_KEY, THINK_TOKEN, MODEL = "final_answer", "</think>", "HuggingFaceTB/SmolLM2-135M-Instruct"
        LETTERS = "abcdefghijklmnopqrstuvwxyz0123456789"
        def f(response): return len(ANSWER_KEY + THINK_TOKEN + MODEL + LETTERS)
    """,
}


def stored(function: Any, folder: Path) -> tuple[Path, str]:
    module = standalone(function)
    (path := folder / "reward.py").write_text(module.source)
    return path, module.name


@pytest.mark.parametrize("name", NOTEBOOKS)
def test_the_module_computes_what_the_notebook_does(name: str, cell: Cell, tmp_path: Path) -> None:
    variables = cell(NOTEBOOKS[name])
    function, text = variables["f"], "the cat%20sat on a mat"
    expected, parameters = function(text), [*inspect.signature(function).parameters]
    path, attribute = stored(function, tmp_path)
    variables.clear()
    loaded = getattr(import_code_file(str(path)), attribute)
    assert loaded(text) == expected and [*inspect.signature(loaded).parameters] == parameters


def test_a_closure_of_a_module_leaves_that_modules_variables_there(tmp_path: Path) -> None:
    weight = 3
    path, name = stored(lambda response: weight * len(NOTEBOOKS), tmp_path)
    assert f"from {__name__} import NOTEBOOKS" in path.read_text()
    assert getattr(import_code_file(str(path)), name)("") == 3 * len(NOTEBOOKS)


def test_only_an_edit_changes_the_digest(cell: Cell, tmp_path: Path) -> None:
    source = """
        LIMIT, seen, unused = 5, {}, 1
        def size(text): return len(text)
        def f(response):
            seen[response] = size(response)
            return seen[response] < LIMIT
    """

    def digest(text: str, is_called: bool = False) -> dict[str, str]:
        function = cell(text)["f"]
        if is_called:
            function("fills the cache")
        return read_user_code("reward.py:f", path=str(stored(function, tmp_path)[0])).digests

    before = digest(source)
    assert digest(source.replace("{}, 1", "{}, 2  # a comment"), is_called=True) == before
    assert digest(source.replace("= 5", "= 6")) != before
    assert digest(source.replace("len(text)", "len(text.split())")) != before


@pytest.mark.parametrize(
    "source",
    [
        'api_key = "letmein-please"\ndef f(response): return api_key',
        'x = "sk-" + "abc123" * 5\ndef f(response): return x',
        'x = "9f86d081884c" + "7d659a2feaa0c55ad015"\ndef f(response): return x',
        'import os\nx = ["Token " + os.environ["SERVICE_TOKEN"]]\ndef f(response): return x',
        'x = {"db": {"password": "letmein"}}\ndef f(response): return x',
        'x = "postgres://me:letmein@db/x"\ndef f(response): return x',
        'def f(response, token="letmein-please"): return token',
        'def f(response): return dict(api_key="letmein-please")',
        'def make(password): return lambda response: password\nf = make("letmein")',
        'from functools import partial\nf = partial(lambda response, secret: 0, secret="letmein")',
        'class C:\n def __call__(self, response): return 0\nf = C()\nf.api_key = "letmein-please"',
    ],
)
def test_a_secret_is_not_written(source: str, cell: Cell, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SERVICE_TOKEN", "letmein-from-the-shell")
    with pytest.raises(ConfigError, match=r"looks like a secret.*os\.environ") as raised:
        standalone(cell(source)["f"])
    assert "letmein" not in str(raised.value)


def test_comments_and_unused_variables_are_not_written(cell: Cell) -> None:
    module = standalone(cell('password, word = "letmein", "cat"\ndef f(r):\n  # letmein\n  return word')["f"])
    assert "letmein" not in module.source and module.texts == ["word"]


@pytest.mark.parametrize(
    ("source", "message"),
    [
        (
            "import threading\nx = [threading.Lock()]",
            r"(?s)'x' holds an object of type lock.*functools.cache.*get_x\(\)",
        ),
        ("import argparse\nx = argparse.ArgumentParser()", "'x' holds an object of type ArgumentParser"),
        ("x = []\nx.append(x)", "contains itself"),
        ("x = 'word ' * 2**20", "'x' is too large.*a column of the prompts"),
        ("x = eval('lambda: 1')", "has not kept the source"),
    ],
)
def test_an_error_says_what_to_write(source: str, message: str, cell: Cell, monkeypatch) -> None:
    monkeypatch.setattr("sys.orig_argv", ["python"])  # pytest-xdist starts its workers with -c
    with pytest.raises(ConfigError, match=message):
        standalone(cell(f"{source}\ndef f(response): return x")["f"])


def test_a_script_that_was_edited_since_its_start_is_not_stored(cell: Cell) -> None:
    function = cell("def f(response): return len(response) + 1")["f"]
    linecache.cache[function.__code__.co_filename][2][0] = "def f(response): return len(response) - 1"
    with pytest.raises(ConfigError, match="Run its cell or its script again"):
        standalone(function)
