"""The source of a function or class in memory, from its notebook cell or its file."""

from __future__ import annotations
import __future__

import ast
import copy
import dis
import inspect
import linecache
import sys
from collections.abc import Iterator, Sequence
from functools import lru_cache
from types import CodeType, FunctionType
from typing import Any

from rayflow.errors import ConfigError
from rayflow.pipeline.user_code.object_digest import nested_code

Function = ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda
_COMPREHENSIONS = ("<listcomp>", "<setcomp>", "<dictcomp>", "<genexpr>")
_ANNOTATIONS = __future__.annotations.compiler_flag


def function_node(function: FunctionType) -> tuple[ast.FunctionDef | ast.AsyncFunctionDef, list[ast.expr]]:
    """A function as a `def` without annotations, defaults and decorators; and its decorators.

    Raises:
        ConfigError: Python has not kept its source, or the file has been edited since.
    """
    code = function.__code__
    for node in ast.walk(_tree(code.co_filename, code.co_name)):
        if not isinstance(node, Function) or first_line(node) != code.co_firstlineno:
            continue
        bare = _bare(node)
        if _is_source_of(bare, [code], code.co_name):  # a line may have several lambdas
            return bare, copy.deepcopy(getattr(node, "decorator_list", []))
    raise _edited(code.co_filename, code.co_name)


def class_node(kind: type) -> ast.ClassDef:
    """A class's statement. A class without methods is taken to be the last one of its name.

    Raises:
        ConfigError: as `function_node`.
    """
    methods = [each.__code__ for each in own_methods(kind)]
    files = [methods[0].co_filename] if methods else [*_cells(), *_file_of(kind.__module__)]
    nodes = [
        node
        for file in files
        if methods or f"class {kind.__name__}" in _text(file)
        for node in ast.walk(_tree(file, kind.__name__))
        if isinstance(node, ast.ClassDef) and node.name == kind.__name__
    ]
    if found := [node for node in nodes if _is_source_of(node, methods)]:
        return copy.deepcopy(found[-1])
    if methods:
        raise _edited(files[0], kind.__name__)
    raise ConfigError(f"The source of '{kind.__name__}' is not found. Define it with a `class` statement.")


def own_methods(kind: type) -> list[FunctionType]:
    """The functions that are written in a class's body."""
    members = (getattr(each, "__func__", getattr(each, "fget", each)) for each in vars(kind).values())
    functions = (inspect.unwrap(each) for each in members if isinstance(each, FunctionType))
    prefix = f"{kind.__qualname__}."
    return [each for each in functions if each.__code__.co_qualname.startswith(prefix)]


def names_read(node: ast.stmt) -> dict[str, bool]:
    """The names that a definition takes from outside, each with whether it is needed while the definition runs."""
    names: dict[str, bool] = {}

    def collect(code: CodeType, is_immediate: bool) -> None:
        own = set()
        for step in dis.get_instructions(code):
            if step.opname == "STORE_NAME":
                own.add(step.argval)
            elif step.opname in ("LOAD_GLOBAL", "STORE_GLOBAL", "LOAD_NAME") and step.argval not in own:
                names[step.argval] = is_immediate or names.get(step.argval, False)
            elif isinstance(inner := step.argval, CodeType):
                runs_now = not inner.co_flags & inspect.CO_NEWLOCALS or inner.co_name in _COMPREHENSIONS
                collect(inner, is_immediate and runs_now)

    collect(compile(ast.unparse(node), "<definition>", "exec", dont_inherit=True), True)
    return {name: is_immediate for name, is_immediate in names.items() if not name.startswith("__")}


def _bare(node: Function) -> ast.FunctionDef | ast.AsyncFunctionDef:
    bare: Any = copy.deepcopy(node)
    if isinstance(node, ast.Lambda):
        arguments, result, bare = bare.args, bare.body, ast.parse("def function(): return").body[0]
        bare.args, bare.body[0].value = arguments, result
    bare.decorator_list, bare.returns = [], None
    bare.args.defaults, bare.args.kw_defaults = [], [None] * len(bare.args.kwonlyargs)
    for argument in ast.walk(bare.args):
        if isinstance(argument, ast.arg):
            argument.annotation = None
    return bare


def _is_source_of(node: ast.stmt, codes: Sequence[CodeType], name: str = "") -> bool:
    """Whether a statement compiles to these functions. `name` is for a statement that is itself the function."""
    if not codes:
        return True
    free = sorted({each for code in codes for each in code.co_freevars} - {"__class__"})
    outer: Any = ast.parse(f"def outer({', '.join(free)}): pass")
    # The definition's own name would otherwise be a local variable of `outer`.
    own = getattr(node, "name", "")
    outer.body[0].body = [node] if own in free else [ast.Global([own]), node]
    try:
        text = ast.unparse(outer)
        compiled = compile(text, name, "exec", flags=codes[0].co_flags & _ANNOTATIONS, dont_inherit=True)
    except SyntaxError:  # another function on the same line, with a `nonlocal` of its own
        return False
    candidates = list(nested_code(compiled))[2:]
    known = [list(_operands(each)) for each in (candidates[:1] if name else candidates)]
    return all(list(_operands(code)) in known for code in codes)


def _operands(code: CodeType) -> Iterator[object]:
    """Bytecode without what depends on the surrounding cell: a module's function is called by other instructions."""
    for step in dis.get_instructions(code):
        if isinstance(step.argval, CodeType):
            yield from _operands(step.argval)
        elif step.arg is not None and step.opcode not in dis.hasjrel and step.opname != "EXTENDED_ARG":
            is_local_name = isinstance(step.argval, str) and ".<locals>." in step.argval
            yield None if is_local_name else step.argval


def first_line(node: Function) -> int:
    """As in its code object, where decorators count."""
    return min(each.lineno for each in (node, *getattr(node, "decorator_list", ())))


def _cells() -> list[str]:
    """A notebook's cells in the order of their execution. They are the sources without a time of modification."""
    return [name for name, entry in list(linecache.cache.items()) if len(entry) == 4 and entry[1] is None]


def _file_of(module: str) -> list[str]:
    return [vars(sys.modules[module]).get("__file__") or "<string>"] if module in sys.modules else []


def _text(file: str) -> str:
    if file == "<string>" and "-c" in sys.orig_argv[:-1]:
        return sys.orig_argv[sys.orig_argv.index("-c") + 1]
    return "".join(linecache.getlines(file))


def _tree(file: str, name: str) -> ast.AST:
    if not (text := _text(file)):
        raise ConfigError(
            f"Python has not kept the source of '{name}', which was defined in {file}. Define it in an ordinary "
            "notebook cell, a script or a module."
        )
    try:
        return _parsed(text)
    except SyntaxError:
        raise _edited(file, name) from None


_parsed = lru_cache(maxsize=16)(ast.parse)


def _edited(file: str, name: str) -> ConfigError:
    return ConfigError(
        f"'{name}' is not the code that {file} has now. Run its cell or its script again, or reload its module."
    )
