"""A notebook without Jupyter: cells run in `__main__`, and `linecache` keeps their source, as in IPython."""

from __future__ import annotations

import ast
import itertools
import linecache
import sys
import textwrap
from collections.abc import Callable
from types import ModuleType
from typing import Any

import pytest

Cell = Callable[[str], dict[str, Any]]
_numbers = itertools.count(1)


@pytest.fixture
def cell(monkeypatch: pytest.MonkeyPatch) -> Cell:
    """Runs a cell, and returns the notebook's variables."""
    monkeypatch.setitem(sys.modules, "__main__", main := ModuleType("__main__"))

    def run(source: str) -> dict[str, Any]:
        name, text = f"<cell-{next(_numbers)}>", textwrap.dedent(source)
        monkeypatch.setitem(linecache.cache, name, (len(text), None, text.splitlines(True), name))
        for statement in ast.parse(text).body:  # IPython compiles each by itself
            exec(compile(ast.Module([statement], []), name, "exec", dont_inherit=True), vars(main))
        return vars(main)

    return run
