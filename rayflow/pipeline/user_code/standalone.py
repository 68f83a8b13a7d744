"""A function in memory as a module of plain Python, which any process can import. Nothing is pickled.

| the function uses | the module has |
|---|---|
| a module, or anything that a module defines | an import |
| a function, lambda, closure or class of the notebook | its source, without comments |
| numbers, texts, containers, patterns, paths, dates, NumPy arrays | their current values |
| an instance of a plain class of the notebook, a method, `functools.partial` | the values of its parts |

Any other object, such as a model, a client or a DataFrame, fails with an error. So does what looks like a secret.
"""

from __future__ import annotations

import ast
import builtins
import collections
import contextlib
import datetime
import decimal
import enum
import fractions
import functools
import itertools
import keyword
import logging
import math
import pathlib
import re
import sys
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from types import BuiltinMethodType, CellType, FunctionType, MethodType, ModuleType
from typing import Any

import numpy as np

from rayflow.errors import ConfigError
from rayflow.pipeline.user_code.definitions import (
    class_node,
    first_line,
    function_node,
    names_read,
    own_methods,
)
from rayflow.pipeline.user_code.object_digest import changed_variables
from rayflow.pipeline.user_code.secret_values import holds_secret, named_texts
from rayflow.pipeline.user_code.source_digest import STATE

MAX_CHARACTERS = 4 << 20
"""Of one value. Every start of a job or a worker parses the module."""
_HEADER = '"""Written by rayflow from a function in memory."""\n\nfrom __future__ import annotations\n'
_CACHED = type(functools.cache(len))


@dataclass(frozen=True)
class Standalone:
    """A module's source, the function's name in it, and the variables whose texts were copied into it."""

    source: str
    name: str
    texts: list[str]


def standalone(function: object) -> Standalone:
    """The module for a function or another callable object.

    Raises:
        ConfigError: it uses an object that cannot be written as source, or a secret.
    """
    writer = _Writer(changed_variables(function, getattr(function, "__module__", "__main__")))
    try:
        name = writer.reserve("root", name_of(function), function)
        while writer.pending:
            writer.define(next(iter(writer.pending)))
    except RecursionError:
        raise ConfigError(
            f"A value that '{name_of(function)}' uses contains itself. Build it in a function."
        ) from None
    source = "\n".join([_HEADER, *sorted(writer.imports), "", *writer.statements]).rstrip() + "\n"
    return Standalone(source, name, list(dict.fromkeys(writer.texts)))


def name_of(function: Any) -> str:
    """What to call a function, a lambda or another callable object."""
    name = getattr(function.func if isinstance(function, functools.partial) else function, "__name__", "")
    return name if name.isidentifier() else "reward"


def import_path(value: object) -> tuple[str, str] | None:
    """The module and the qualified name under which another process finds an object."""
    module, name = getattr(value, "__module__", None), getattr(value, "__qualname__", None)
    if not isinstance(module, str) or not isinstance(name, str) or not _is_importable(module):
        return None
    found = _attribute(sys.modules[module], name.split("."))
    return (module, name) if found is value else None


def _attribute(value: object, names: list[str]) -> object:
    for name in names:
        value = getattr(value, name, None)
    return value


def _is_importable(module: str) -> bool:
    return module not in ("__main__", "__mp_main__") and bool(
        getattr(sys.modules.get(module), "__spec__", None)
    )


def _module_of(namespace: Mapping[str, Any]) -> str | None:
    """The importable module whose globals these are."""
    name = str(namespace.get("__name__"))
    return name if _is_importable(name) and vars(sys.modules[name]) is namespace else None


class _UnstorableError(Exception):
    """An object has no source. Its argument is that object."""


@dataclass(frozen=True)
class _Imported:
    """A global variable of a module, which stays there."""

    module: str
    name: str


class _Writer:
    """All variables become globals of one module, also those of closures. A name that is taken gets a number."""

    def __init__(self, changed: frozenset[str]) -> None:
        self.imports: set[str] = set()
        self.statements: list[str] = []
        self.texts: list[str] = []
        self.pending: dict[str, object] = {}
        self._changed = changed
        self._names: dict[object, str] = {}
        self._called: dict[str, str] = {}  # by the user
        self._defined: dict[int, tuple[str, object]] = {}  # holds the objects, so that no id is used twice
        self._uses: dict[str, list[str]] = {}

    def reserve(self, key: object, wanted: str, value: object) -> str:
        """The name of a variable, which is defined later."""
        if key not in self._names:
            known = self._defined.get(id(value))
            if known is not None and known[0] == wanted and wanted not in self._changed:
                return wanted
            self._names[key] = name = self._free(wanted)
            self.pending[name] = value
        return self._names[key]

    def define(self, name: str) -> None:
        """Write a reserved variable."""
        value = self.pending.pop(name)
        if isinstance(value, ModuleType) and _is_importable(value.__name__):
            self.imports.add(f"import {value.__name__}" + (f" as {name}" if name != value.__name__ else ""))
        elif isinstance(value, _Imported):
            self._import(name, value.module, value.name)
        elif (path := import_path(value)) is not None and "." not in path[1]:
            self._import(name, *path)
        else:
            try:
                self._define_value(name, value)
            except _UnstorableError as error:
                if (module := _library_with(self._called[name], value)) is None:
                    raise _advice(self._called[name], error.args[0]) from None
                self._import(name, module, self._called[name])

    def _free(self, wanted: str) -> str:
        numbered = (f"{wanted}_{number}" for number in itertools.count(2))
        taken = self._called.keys() | vars(builtins).keys() | {*keyword.kwlist, "annotations"}
        name = next(each for each in itertools.chain([wanted], numbered) if each not in taken)
        self._called[name] = wanted
        return name

    def _import(self, name: str, module: str, attribute: str) -> None:
        self.imports.add(f"from {module} import {attribute}" + (f" as {name}" if name != attribute else ""))

    def _define_value(self, name: str, value: Any) -> None:
        if id(value) not in self._defined and self._define_object(name, value):
            return
        if (text := self._expression(value)) != name:
            self._assign(name, text, self._called[name])
        if isinstance(value, list | dict | set):  # a second name for it must see the code's changes
            self._defined.setdefault(id(value), (name, value))

    def _define_object(self, name: str, value: Any) -> bool:
        """Write an object that needs statements of its own; returns whether it is one."""
        if not _needs_statements(value):
            return False
        self._defined[id(value)] = name, value
        if isinstance(value, type):
            self._define_class(name, value)
        elif decorated := _decorated_by_library(value):
            self._define_function(name, *decorated)
        elif isinstance(value, FunctionType):
            self._define_function(name, value, [])
            for key, each in vars(value).items():
                self._assign(f"{name}.{key}", self._expression(each), key)
        else:
            self._assign(name, f"object.__new__({self._expression(type(value))})", "")
            for key, each in vars(value).items():
                self._assign(f"{name}.__dict__[{key!r}]", self._expression(each), key)
        return True

    def _define_function(self, name: str, function: FunctionType, decorators: list[ast.expr]) -> None:
        node, _ = function_node(function)
        node.decorator_list = decorators
        self._link(name, node, function.__globals__, _cells(function))
        self._set_defaults(node, function)
        self._write(node, self._called[name])

    def _set_defaults(self, node: ast.FunctionDef | ast.AsyncFunctionDef, function: FunctionType) -> None:
        """The expressions in the source may have other values by now."""
        named = function.__kwdefaults__ or {}
        node.args.defaults = [self._node(each) for each in function.__defaults__ or ()]
        node.args.kw_defaults = [
            self._node(named[each.arg]) if each.arg in named else None for each in node.args.kwonlyargs
        ]
        self.texts += [key or node.name for key, _ in named_texts(node.args)]

    def _define_class(self, name: str, kind: type) -> None:
        node, methods = class_node(kind), own_methods(kind)
        namespace = methods[0].__globals__ if methods else vars(sys.modules[kind.__module__])
        by_line = {each.__code__.co_firstlineno: each for each in methods}
        written = [each for each in node.body if isinstance(each, ast.FunctionDef | ast.AsyncFunctionDef)]
        known = [(each, by_line[first_line(each)]) for each in written if first_line(each) in by_line]
        for each, _ in known:
            each.args.defaults, each.args.kw_defaults = [], [None] * len(each.args.kwonlyargs)
        self._link(
            name, node, namespace, {key: cell for each in methods for key, cell in _cells(each).items()}
        )
        for each, method in known:
            self._set_defaults(each, method)
        self._write(node, self._called[name])
        for key, value in vars(kind).items() if _is_plain(kind) else ():
            if not key.startswith("__") and not callable(value) and not hasattr(value, "__get__"):
                with contextlib.suppress(_UnstorableError):  # the class's own body builds it again
                    self._assign(f"{name}.{key}", self._expression(value), key)
        for key, function in _added_methods(kind, node, namespace):
            self._assign(f"{name}.{key}", self._expression(function), key)

    def _link(
        self, name: str, node: Any, namespace: Mapping[str, Any], cells: Mapping[str, CellType]
    ) -> None:
        """Reserve what a definition reads, write what it needs at once, and give it the module's names."""
        node.name, module, renamed = name, _module_of(namespace), {}
        _nonlocals_to_globals(node, cells)
        read = names_read(node)
        for used in read:
            if used in cells:
                renamed[used] = self.reserve(id(cells[used]), used, cells[used].cell_contents)
            elif used in namespace:
                value = namespace[used]
                stays = module is not None and not isinstance(value, ModuleType)
                renamed[used] = self.reserve(
                    (id(namespace), used), used, _Imported(str(module), used) if stays else value
                )
        values = {key: cell.cell_contents for key, cell in cells.items()}
        for each in _submodules(node, collections.ChainMap(values, dict(namespace)), renamed):
            self._module(each)
        _rename(node, renamed)
        self._uses[name] = list(renamed.values())
        needed = [new for used, new in renamed.items() if read[used]]
        for (
            each
        ) in needed:  # the list grows: a class's body may call a function, which then needs its globals
            if each in self.pending:
                self.define(each)
            needed += [further for further in self._uses.get(each, ()) if further not in needed]

    def _assign(self, target: str, text: str, called: str) -> None:
        if len(text) > MAX_CHARACTERS:
            raise ConfigError(
                f"'{called}' is too large to store with the function. Make it a column of the prompts, which a "
                "parameter of that name receives, or read it from a file in the function."
            )
        statement = f"{target} = {text}"
        _check_for_secrets(node := ast.parse(statement).body[0], called)
        assert isinstance(node, ast.Assign)
        self.texts += [called] if any(named_texts(node.value)) else []
        self.statements.append(statement + (STATE if called in self._changed else ""))

    def _write(self, node: ast.stmt, called: str) -> None:
        _check_for_secrets(node, called)
        self.statements += ["", ast.unparse(node), ""]

    def _node(self, value: object) -> ast.expr:
        return ast.parse(self._expression(value), mode="eval").body

    def _module(self, module: str) -> str:
        """A name for a module that no variable of the user hides."""
        name = self.reserve(("module", module), f"_{module.replace('.', '_')}", sys.modules[module])
        if name in self.pending:
            self.define(name)
        return name

    def _call(self, function: object, *arguments: object) -> str:
        return f"{self._expression(function)}({', '.join(map(self._expression, arguments))})"

    def _expression(self, value: Any) -> str:
        """One line that evaluates to an equal value."""
        kind, write = type(value), self._expression
        if kind in (bool, int, str, bytes, complex, range, type(None)):
            return repr(value)
        if kind is float:
            return repr(value) if math.isfinite(value) else f"float('{value}')"
        if id(value) in self._defined:
            return self._defined[id(value)][0]
        if kind is list:
            return f"[{', '.join(map(write, value))}]"
        if kind is tuple:
            return f"({''.join(f'{write(each)}, ' for each in value).rstrip()})"
        if kind is dict:
            return f"{{{', '.join(f'{write(key)}: {write(each)}' for key, each in value.items())}}}"
        if kind in (set, frozenset):  # their order differs between processes
            text = f"{{{', '.join(sorted(map(write, value)))}}}" if value else ""
            return text if value and kind is set else f"{kind.__name__}({text})"
        if isinstance(value, ModuleType) and _is_importable(value.__name__):
            return self._module(value.__name__)
        if (path := import_path(value)) is not None:
            return path[1] if path[0] == "builtins" else f"{self._module(path[0])}.{path[1]}"
        if _needs_statements(value):
            self._define_object(name := self._free(name_of(value) if callable(value) else "instance"), value)
            return name
        return self._constructed(value)

    def _constructed(self, value: Any) -> str:
        """The call that builds an object of the standard library or of NumPy."""
        kind, write = type(value), self._expression
        if isinstance(value, enum.Enum):
            return self._call(kind, value.value)
        if kind is functools.partial:
            arguments = ", ".join(map(write, (value.func, *value.args)))
            return f"{write(kind)}({arguments}, **{write(value.keywords)})"
        if kind is _CACHED:
            return f"{write(functools.lru_cache)}(**{value.cache_parameters()})({write(value.__wrapped__)})"
        if kind in (MethodType, BuiltinMethodType):
            return f"{write(value.__self__)}.{value.__name__}"
        if kind is re.Pattern:
            return self._call(re.compile, value.pattern, value.flags)
        if isinstance(value, tuple) and hasattr(value, "_fields"):
            return self._call(kind, *value)
        if kind is collections.defaultdict:
            return self._call(kind, value.default_factory, dict(value))
        if kind in (collections.Counter, collections.OrderedDict):
            return self._call(kind, dict(value))
        if kind is collections.deque:
            return self._call(kind, list(value), value.maxlen)
        if kind in (decimal.Decimal, fractions.Fraction) or isinstance(value, pathlib.PurePath):
            return self._call(kind, str(value))
        if kind in (datetime.date, datetime.time, datetime.datetime):
            return f"{write(kind)}.fromisoformat({value.isoformat()!r})"
        if kind is datetime.timedelta:
            return self._call(kind, value.days, value.seconds, value.microseconds)
        if isinstance(value, logging.Logger):
            return self._call(logging.getLogger, value.name)
        if (kind is np.ndarray or isinstance(value, np.generic)) and value.dtype.kind in "biufUO":
            array = f"{self._module('numpy')}.array({write(value.tolist())}, {value.dtype.str!r})"
            return f"{array}.reshape({value.shape})" if kind is np.ndarray else f"{array}[()]"
        raise _UnstorableError(value)


def _needs_statements(value: object) -> bool:
    if import_path(value) is not None:
        return False
    if isinstance(value, type):
        return value.__module__ != "builtins"
    if isinstance(value, FunctionType) or _decorated_by_library(value):
        return True
    # An instance of a module's class is copied only if it is a record: a client or a model has state of its own.
    kind = type(value)
    is_record = hasattr(kind, "__dataclass_fields__")
    return (
        (is_record or not import_path(kind))
        and _is_plain(kind)
        and hasattr(value, "__dict__")
        and not isinstance(value, ModuleType)
    )


def _is_plain(kind: type) -> bool:
    """Whether a class's instances are nothing but their attributes."""
    bases = [each for each in kind.__mro__ if each.__module__ not in ("abc", "typing") and each is not object]
    own = (hasattr(each, "__dataclass_fields__") or not _is_library_class(each) for each in bases)
    return all(own) and not any(vars(each).get("__slots__") for each in bases)


def _is_library_class(kind: type) -> bool:
    return _is_importable(kind.__module__) and "<locals>" not in kind.__qualname__


def _added_methods(
    kind: type, node: ast.ClassDef, namespace: Mapping[str, Any]
) -> Iterator[tuple[str, FunctionType]]:
    """Those that the class's source lacks, because a later cell has assigned them: `Judge.size = count_words`."""
    in_body = {ast.unparse(each.targets[0]) for each in node.body if isinstance(each, ast.Assign)}
    for key, value in vars(kind).items():
        is_own = isinstance(value, FunctionType) and value.__globals__ is namespace
        if is_own and "." not in value.__code__.co_qualname and key not in in_body:
            yield key, value


def _decorated_by_library(value: Any) -> tuple[FunctionType, list[ast.expr]] | None:
    """The function under a wrapper that a module has made, with the decorators that make this wrapper again."""
    if isinstance(value, FunctionType) and _module_of(value.__globals__) is None:
        return None
    depth = 0
    while "__wrapped__" in getattr(value, "__dict__", ()) and not isinstance(value, MethodType):
        value, depth = value.__wrapped__, depth + 1
    if not depth or not isinstance(value, FunctionType) or import_path(value) is not None:
        return None
    decorators = function_node(value)[1]
    return (value, decorators[-depth:]) if len(decorators) >= depth else None


def _cells(function: FunctionType) -> dict[str, CellType]:
    cells = {}
    for name, cell in zip(function.__code__.co_freevars, function.__closure__ or (), strict=True):
        with contextlib.suppress(ValueError):  # not assigned yet
            _ = cell.cell_contents
            cells[name] = cell
    return cells


def _nonlocals_to_globals(definition: ast.AST, cells: Mapping[str, CellType]) -> None:
    for node in ast.walk(definition):
        for _, inside in ast.iter_fields(node):
            for index, each in enumerate(inside) if isinstance(inside, list) else ():
                if isinstance(each, ast.Nonlocal) and cells.keys() >= set(each.names):
                    inside[index] = ast.Global(each.names)


def _rename(definition: ast.AST, names: Mapping[str, str]) -> None:
    for node in ast.walk(definition):
        if isinstance(node, ast.Name):
            node.id = names.get(node.id, node.id)
        elif isinstance(node, ast.arg):
            node.arg = names.get(node.arg, node.arg)
        elif isinstance(node, ast.Global | ast.Nonlocal):
            node.names = [names.get(each, each) for each in node.names]


def _submodules(definition: ast.AST, values: Mapping[str, Any], used: Mapping[str, str]) -> Iterator[str]:
    """Those that the code reads as attributes: `import urllib` alone does not give `urllib.parse`."""
    for node in ast.walk(definition):
        top, *parts = ast.unparse(node).split(".") if isinstance(node, ast.Attribute) else [""]
        if top in used and isinstance(module := values[top], ModuleType):
            inner = _attribute(module, parts)
            if isinstance(inner, ModuleType) and inner.__name__ == ".".join([module.__name__, *parts]):
                yield inner.__name__


def _library_with(name: str, value: object) -> str | None:
    """The module from which an object without a name of its own was imported, as in `from os import environ`."""
    modules = list(sys.modules.items())
    found = [key for key, each in modules if _is_importable(key) and vars(each).get(name) is value]
    return min(found, key=lambda key: (key not in sys.stdlib_module_names, len(key), key), default=None)


def _check_for_secrets(node: ast.AST, called: str) -> None:
    if holds_secret(list(named_texts(node))):
        raise ConfigError(
            f"'{called}' holds what looks like a secret, and a reward function is stored as a file. Put the secret "
            'into an environment variable, and read os.environ["NAME"] inside the function. If it is no secret, '
            "define it in a module, and write that_module.NAME."
        )


def _advice(name: str, value: object) -> ConfigError:
    kind = type(value).__name__
    if kind in ("DataFrame", "Series", "Dataset"):
        return ConfigError(
            f"'{name}' holds a {kind}, which cannot be stored with the function. Make the values a column of the "
            "prompts, which a parameter of that name receives, or convert them to a dict."
        )
    return ConfigError(
        f"'{name}' holds an object of type {kind}, which cannot be stored. Build it in a function, which each "
        f"worker then calls once:\n\n    @functools.cache\n    def get_{name}():\n        return ...\n\n"
        f"and write get_{name}() in place of {name}."
    )
