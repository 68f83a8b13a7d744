"""What a reward function may read, found in its source file. Planning a run imports no user code."""

from __future__ import annotations

import ast
import importlib.util
import re
from collections.abc import Mapping
from functools import lru_cache
from pathlib import Path

from rayflow.rewards.functions.parameters import COLUMN, ROW_NAMES, VERL_COLUMNS, VERL_NAMES
from rayflow.storage.code_file import is_code_file, local_code_file

_READS_REASONING = re.compile(r"think>|^\s*(?:from|import) trl\b", re.M)
_TRANSPARENT = ("cache", "lru_cache", "no_grad", "inference_mode")
"""Decorators that are known to keep a function's parameters."""


def columns_read(function: str, arguments: Mapping[str, str | None]) -> tuple[str, ...] | None:
    """The names of the columns; None for all, as with `**kwargs` or where the source does not show the parameters."""
    module, _, name = function.rpartition(":")
    path = source_file(module)
    names = None if path is None else _parameter_names(path, path.stat().st_mtime_ns, name)
    if names is None:
        return None
    columns = [each for each in names if each not in (*ROW_NAMES, "response", *arguments)]
    if any(each.removesuffix("s") in VERL_NAMES for each in columns):
        columns += VERL_COLUMNS
    columns += [each.removeprefix(COLUMN) for each in arguments.values() if each and each.startswith(COLUMN)]
    return tuple(dict.fromkeys(columns))


def expects_reasoning(function: str) -> bool:
    """Whether a function is TRL's own, or its module imports TRL or looks for <think> tags. It is not imported."""
    module = function.rpartition(":")[0]
    path = source_file(module)
    return module.split(".")[0] == "trl" or bool(
        path and _READS_REASONING.search(path.read_text(errors="replace"))
    )


def source_file(module: str) -> Path | None:
    """The Python file of a module, found without importing it."""
    if is_code_file(module):
        return local_code_file(module)
    top, *inner = module.split(".")
    try:
        spec = importlib.util.find_spec(top)  # with a dotted name it would import the packages
    except (ImportError, ValueError):
        return None
    if spec is None:
        return None
    bases = [Path(folder, *inner) for folder in spec.submodule_search_locations or ()]
    paths = [path for base in bases for path in (base / "__init__.py", base.with_suffix(".py"))]
    if not inner:
        paths = [Path(spec.origin or "")]
    return next((path for path in paths if path.suffix == ".py" and path.is_file()), None)


@lru_cache(maxsize=64)
def _parameter_names(path: Path, modified: int, name: str) -> tuple[str, ...] | None:
    """The parameters of a plain `def` at the top of a file, if nothing else there binds its name."""
    try:
        statements = ast.parse(path.read_bytes()).body
    except (OSError, SyntaxError, ValueError):
        return None
    found = None
    for statement in statements:
        if isinstance(statement, ast.FunctionDef | ast.AsyncFunctionDef):
            found = statement if statement.name == name else found
        elif any(_binds(node, name) for node in ast.walk(statement)):
            found = None
    if found is None or found.args.kwarg is not None:
        return None
    decorators = (ast.unparse(each).partition("(")[0].rpartition(".")[2] for each in found.decorator_list)
    if any(each not in _TRANSPARENT for each in decorators):
        return None
    return tuple(each.arg for each in (*found.args.posonlyargs, *found.args.args, *found.args.kwonlyargs))


def _binds(node: ast.AST, name: str) -> bool:
    if isinstance(node, ast.Name):
        return node.id == name and isinstance(node.ctx, ast.Store)
    if isinstance(node, ast.alias):
        return (node.asname or node.name) in (name, "*")
    return isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef) and node.name == name
