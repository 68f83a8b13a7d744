"""What a function or class in memory consists of, for code without a module file: a script's or a notebook's.

The rest of a script, such as the settings with which it starts a run, is no part of it.
"""

from __future__ import annotations

import argparse
import bisect
import dis
import functools
import re
from collections import deque
from collections.abc import Iterator
from types import CodeType, FunctionType, MethodType, ModuleType, SimpleNamespace

import numpy as np

from rayflow.pipeline.user_code.source_digest import user_file
from rayflow.pipeline.user_code.syntax import Chain

_SCALARS = (bool, int, float, complex, str, bytes, type(None))
_PADDING = ("NOP", "EXTENDED_ARG", "RESUME", "CACHE")
_MUTATORS = frozenset(
    [
        "append",
        "appendleft",
        "extend",
        "insert",
        "add",
        "update",
        "setdefault",
        "pop",
        "remove",
        "discard",
        "clear",
    ]
)
_CLASS_METADATA = ("__doc__", "__module__", "__firstlineno__", "__static_attributes__", "model_config")
_MAX_LINES = 100_000
"""A global variable may hold a whole dataset. Its beginning counts."""


def instructions(code: CodeType) -> list[str]:
    """Bytecode without line numbers and docstrings."""
    kept = [each for each in dis.get_instructions(code) if each.opname not in _PADDING]
    offsets = [each.offset for each in kept]
    arguments = code.co_varnames[: code.co_argcount + code.co_kwonlyargcount]
    lines = [f"({', '.join(arguments)})"]
    for each in kept:
        if isinstance(each.argval, CodeType):
            lines += instructions(each.argval)
        elif each.opcode in dis.hasjrel:
            lines.append(f"{each.opname} {bisect.bisect_left(offsets, each.argval)}")
        elif isinstance(each.argval, frozenset):  # its order differs between processes
            lines.append(f"{each.opname} {sorted(map(ascii, each.argval))}")
        else:
            lines.append(f"{each.opname} {each.argval!a}")
    return lines


def nested_code(code: CodeType) -> Iterator[CodeType]:
    """This code, and that of all functions, classes and comprehensions in it."""
    yield code
    for each in code.co_consts:
        if isinstance(each, CodeType):
            yield from nested_code(each)


def describe(root: object, module: str) -> tuple[list[str], list[tuple[str, Chain]]]:
    """An object of a module in canonical form, and what it uses of the user's module files.

    Variables that the code itself changes, such as counters and caches, are left out.
    """
    description = _Description(module, changed_variables(root, module) | {"__file__"})
    description.run(root)
    return description.lines, description.roots


def changed_variables(root: object, module: str = "__main__") -> frozenset[str]:
    """The names of the variables and attributes that an object's code changes."""
    description = _Description(module, frozenset())
    description.run(root)
    return frozenset(description.mutated)


def arguments_read(root: object, module: str) -> list[str]:
    """The script's parsed arguments that an object's code reads, as in `args.weight`, in canonical form."""
    description = _Description(module, frozenset())
    description.run(root)
    fixed = [(name, value) for name, value in description.arguments if name not in description.mutated]
    return describe(fixed, module)[0] if fixed else []


class _Description:
    def __init__(self, module: str, skipped: frozenset[str]) -> None:
        self.lines: list[str] = []
        self.roots: list[tuple[str, Chain]] = []
        self.mutated: set[str] = set()
        self.arguments: list[tuple[str, object]] = []
        self._in_memory = (module, "__main__")
        self._skipped = skipped
        self._waiting: deque[tuple[str, object]] = deque()
        self._seen: dict[int, object] = {}  # holds the objects, so that no id is used twice

    def run(self, root: object) -> None:
        self._waiting.append(("", root))
        while self._waiting and len(self.lines) < _MAX_LINES:
            name, value = self._waiting.popleft()
            if name in self._skipped:
                continue
            if type(value) in _SCALARS or isinstance(value, re.Pattern):
                shown = (value.pattern, value.flags) if isinstance(value, re.Pattern) else value
                self.lines.append(f"{name}={shown!a}")
            elif id(value) not in self._seen:
                self._seen[id(value)] = value
                self.lines.append(f"{name}:{type(value).__name__}")
                self._waiting += self._parts(value)

    def _parts(self, value: object) -> list[tuple[str, object]]:
        if isinstance(value, tuple | list):
            return [("", each) for each in value]
        if isinstance(value, set | frozenset):
            return [("", sorted(ascii(each) for each in value if type(each) in _SCALARS))]
        if isinstance(value, dict):
            # One that was built from a set has another order in every process.
            items = sorted(
                value.items(), key=lambda item: ascii(item[0]) if type(item[0]) in _SCALARS else ""
            )
            return [("", each) for item in items for each in item]
        if isinstance(value, np.ndarray | np.generic):
            return [("", value.ravel()[:_MAX_LINES].tolist())]
        if isinstance(value, functools.partial):
            return [("", value.func), ("", value.args), ("", value.keywords)]
        if isinstance(value, MethodType):
            return [("", value.__func__), ("", value.__self__)]
        if isinstance(value, staticmethod | classmethod):
            return [("", value.__func__)]
        if isinstance(value, property):
            return [("", value.fget)]
        if isinstance(value, functools.cached_property):
            return [("", value.func)]
        if isinstance(value, ModuleType):
            return [("", value.__name__)]
        if isinstance(value, FunctionType):
            return self._function(value)
        if isinstance(value, type):
            return self._class(value)
        return self._instance(value)

    def _function(self, function: FunctionType) -> list[tuple[str, object]]:
        code, module = function.__code__, str(function.__globals__.get("__name__"))
        cells = []
        for name, cell in zip(code.co_freevars, function.__closure__ or (), strict=True):
            try:
                cells.append((name, cell.cell_contents))
            except ValueError:  # not assigned yet
                continue
        if module not in self._in_memory:
            is_users = self._refer(module, code.co_qualname)
            return cells if is_users else [("", vars(function).get("__wrapped__", code.co_qualname))]
        self.lines += instructions(code)
        used = dict.fromkeys(name for each in nested_code(code) for name in self._globals(each, function))
        defaults = [("", function.__defaults__), ("", function.__kwdefaults__)]
        return [*defaults, *cells, *((name, function.__globals__[name]) for name in used)]

    def _globals(self, code: CodeType, function: FunctionType) -> Iterator[str]:
        """The global names that it reads. Those that it changes are noted."""
        steps = list(dis.get_instructions(code))
        for place, step in enumerate(steps):
            name = step.argval
            is_setup = step.opname == "STORE_ATTR" and code.co_name in ("__init__", "__post_init__")
            is_assigned = step.opname in ("STORE_GLOBAL", "STORE_ATTR") and not is_setup
            is_nonlocal = step.opname == "STORE_DEREF" and name in code.co_freevars
            is_loaded = step.opname in ("LOAD_GLOBAL", "LOAD_DEREF", "LOAD_ATTR")
            if is_assigned or is_nonlocal or (is_loaded and _is_mutated(steps, place)):
                self.mutated.add(name)
            if step.opname in ("LOAD_GLOBAL", "LOAD_NAME") and name in function.__globals__:
                if isinstance(value := function.__globals__[name], ModuleType):
                    self.roots.append((value.__name__, _attributes(steps[place + 1 :])))
                elif isinstance(value, argparse.Namespace | SimpleNamespace):
                    read = _attributes(steps[place + 1 : place + 2])
                    self.arguments += [(key, vars(value).get(key)) for key in read]
                yield name
            elif step.opname == "IMPORT_NAME":
                self.roots.append((name, ()))

    def _class(self, kind: type) -> list[tuple[str, object]]:
        if kind.__module__ not in self._in_memory:
            self._refer(kind.__module__, kind.__qualname__)
            return [("", kind.__qualname__)]
        generated = ("__pydantic", "__dataclass", "_abc", "__abstract", "__signature")
        own = [
            (name, value)
            for name, value in vars(kind).items()
            if name not in _CLASS_METADATA and not name.startswith(generated)
        ]
        return [("", kind.__bases__), *own]

    def _instance(self, value: object) -> list[tuple[str, object]]:
        """Of a library's object, such as a model or a client, only the class counts."""
        try:
            attributes = vars(value)
        except TypeError:
            attributes = {}
        if "__wrapped__" in attributes:
            return [("", attributes["__wrapped__"])]
        is_own = type(value).__module__ in self._in_memory
        return [("", type(value)), *(attributes.items() if is_own else ())]

    def _refer(self, module: str, qualified_name: str) -> bool:
        """Note a definition in another module; returns whether that is one of the user's files."""
        name = qualified_name.partition(".")[0]
        self.roots.append((module, (name,) if name.isidentifier() else ()))
        return user_file(module) is not None


def _attributes(steps: list[dis.Instruction]) -> Chain:
    """The attributes that these instructions begin by reading."""
    names = []
    for step in steps:
        if step.opname not in ("LOAD_ATTR", "LOAD_METHOD"):
            break
        names.append(step.argval)
    return tuple(names)


def _is_mutated(steps: list[dis.Instruction], place: int) -> bool:
    """Whether the value that an instruction loads is changed in place: `seen.add(x)`, `cache[key] = x`."""
    if _MUTATORS.intersection(_attributes(steps[place + 1 : place + 2])):
        return True
    loaded = steps[place].positions
    if loaded is None or loaded.col_offset is None:
        return False
    # A subscript begins where its container does.
    return any(
        step.opname in ("STORE_SUBSCR", "DELETE_SUBSCR")
        and step.positions is not None
        and (step.positions.lineno, step.positions.col_offset) == (loaded.lineno, loaded.col_offset)
        for step in steps[place + 1 :]
    )
