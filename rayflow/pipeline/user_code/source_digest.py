"""The source that "module:name" depends on, found in the user's files without importing them.

A definition counts if the name reaches it, directly or through other definitions and imports. A statement with side
effects on import always counts. So an edit of a loss leaves the scores of a reward in the same file valid.
"""

from __future__ import annotations

import ast
import hashlib
import site
import sys
import sysconfig
from collections import deque
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path

from rayflow.pipeline.user_code.syntax import Chain, Import, ModuleSyntax, Statement, parse_module
from rayflow.rewards.functions.columns import source_file

MAX_MODULES = 300
"""An editable install of a large library looks like the user's code. The nearest modules are read."""
STATE = "  # The code changes this value, so another value here is no edit."
"""Ends a line that `standalone` writes for a cache or a counter."""


@dataclass
class UsedModule:
    """One of the user's modules, and the part of it that is used.

    Attributes:
        statements: indices into `syntax.statements`.
        names: the top-level names that are read.
    """

    name: str
    path: Path
    source: bytes
    syntax: ModuleSyntax
    statements: set[int] = field(default_factory=set)
    imports: set[Import] = field(default_factory=set)
    names: set[str] = field(default_factory=set)

    def lines(self) -> list[str]:
        """The used part in canonical form. The order of imports does not count."""
        imports = sorted(f"{each.name} {each.module} {each.target}" for each in self.imports)
        return [*imports, *(self.syntax.statements[index].text for index in sorted(self.statements))]


def digest_of(lines: Iterable[str]) -> str:
    """16 hexadecimal digits."""
    return hashlib.sha256("\n".join(lines).encode(errors="backslashreplace")).hexdigest()[:16]


def tool_docstrings(module: UsedModule, name: str) -> list[str]:
    """Those of the function `name`, and of the used classes' methods that can be an environment's tools."""
    try:
        used = [node for node in ast.parse(module.source).body if getattr(node, "name", "") in module.names]
    except (SyntaxError, ValueError, RecursionError):
        return []
    functions = (ast.FunctionDef, ast.AsyncFunctionDef)
    tools = [node for node in used if isinstance(node, functions) and node.name == name]
    for node in (each for parent in used if isinstance(parent, ast.ClassDef) for each in parent.body):
        if isinstance(node, functions) and node.name[0] != "_" and node.name not in ("reset", "get_reward"):
            tools.append(node)
    return [ast.get_docstring(each) or "" for each in tools]


def used_modules(
    roots: Iterable[tuple[str, Chain]],
    sources: Mapping[str, bytes] | None = None,
    files: Mapping[str, Path] | None = None,
) -> dict[str, UsedModule]:
    """The user's modules that these names depend on.

    Args:
        roots: modules, each with a name in it; an empty chain is the whole module.
        sources: contents to read instead of these modules' files.
        files: those of modules that cannot be imported by name.
    """
    walk = _Walk(sources or {}, files or {})
    walk.waiting += roots
    return walk.run()


def user_file(module: str) -> Path | None:
    """The source file of one of the user's modules; None for rayflow, the standard library and installed packages."""
    if _is_library(module):
        return None
    path = source_file(module)
    return None if path is None or _is_installed(path) else path


def _is_library(module: str) -> bool:
    top = module.partition(".")[0]
    return top in ("", "rayflow", "__main__") or top in sys.stdlib_module_names


@cache
def _install_directories() -> tuple[Path, ...]:
    paths = (sysconfig.get_path(name) for name in ("purelib", "platlib", "stdlib"))
    return tuple(
        Path(each).resolve() for each in (*paths, *site.getsitepackages(), site.getusersitepackages())
    )


def _is_installed(path: Path) -> bool:
    if {"site-packages", "dist-packages"}.intersection(path.parts):
        return True
    return any(path.resolve().is_relative_to(each) for each in _install_directories())


class _Walk:
    """Breadth first and in sorted order, so that `MAX_MODULES` leaves out the same modules on every machine."""

    def __init__(self, sources: Mapping[str, bytes], files: Mapping[str, Path]) -> None:
        self.waiting: deque[tuple[str, Chain | None]] = deque()  # None: only its side effects
        self._sources, self._files = sources, files
        self._modules: dict[str, UsedModule | None] = {}
        self._directories: dict[Path, None] = {}
        self._num_read = 0

    def run(self) -> dict[str, UsedModule]:
        seen = set()
        while self.waiting:
            name, chain = self.waiting.popleft()
            if (name, chain) in seen or _is_library(name):
                continue
            seen.add((name, chain))
            self.waiting.append((name.rpartition(".")[0], None))
            module = self._module(name)
            if chain:
                self.waiting.append((f"{name}.{chain[0]}", chain[1:]))  # it may be a submodule
            if module is not None:
                self._follow(module, chain)
                self.waiting.append((name, () if module.syntax.is_reflective else None))
        return {name: module for name, module in self._modules.items() if module is not None}

    def _module(self, name: str) -> UsedModule | None:
        if name not in self._modules:
            self._modules[name] = self._read(name) if self._num_read < MAX_MODULES else None
        return self._modules[name]

    def _read(self, name: str) -> UsedModule | None:
        path = None if _is_library(name) else self._files.get(name) or user_file(name) or self._neighbor(name)
        if path is None:
            return None
        try:
            source = self._sources[name] if name in self._sources else path.read_bytes()
        except OSError:
            return None
        self._num_read += 1
        package = name if path.name == "__init__.py" else name.rpartition(".")[0]
        code = b"\n".join(line for line in source.split(b"\n") if not line.endswith(STATE.encode()))
        module = UsedModule(name, path, source, parse_module(code, package))
        if any(chain[:2] == ("sys", "path") for each in module.syntax.statements for chain in each.uses):
            self._directories |= dict.fromkeys(list(path.absolute().parents)[:2])
        return module

    def _neighbor(self, name: str) -> Path | None:
        """A file that a module can import because it adds its own directory, or the parent, to `sys.path`."""
        if not self._directories or source_file(name) is not None:
            return None
        bases = (directory.joinpath(*name.split(".")) for directory in self._directories)
        paths = (path for base in bases for path in (base / "__init__.py", base.with_suffix(".py")))
        return next((path for path in paths if path.is_file()), None)

    def _follow(self, module: UsedModule, chain: Chain | None) -> None:
        syntax = module.syntax
        for index, statement in enumerate(syntax.statements):
            if chain is None:
                is_used = self._has_side_effects(syntax, statement)
            else:
                is_used = not chain or chain[0] in statement.binds
            if is_used and index not in module.statements:
                self._use(module, index)
        if chain is None:
            for each in syntax.top_imports:
                self._load(module, each)
        elif not chain:
            for imports in syntax.imports.values():
                for each in imports:
                    self._use_import(module, each, ())
        else:
            module.names.add(chain[0])
            for each in syntax.imports.get(chain[0], ()):
                self._use_import(module, each, chain[1:])
            for each in syntax.imports.get("*", ()):
                self._use_import(module, each, chain)

    def _use(self, module: UsedModule, index: int) -> None:
        statement = module.syntax.statements[index]
        module.statements.add(index)
        self.waiting += [(module.name, chain) for chain in sorted(statement.uses)]
        self.waiting += [(each, None) for each in sorted(statement.loads)]
        self.waiting += [(each, ()) for each in sorted(statement.loads_by_name)]

    def _use_import(self, module: UsedModule, used: Import, attributes: Chain) -> None:
        module.imports.add(used)
        target, chain = used.target
        self.waiting.append((target, (*chain, *attributes)))
        if not chain and not attributes:
            self.waiting.append((used.module, ()))

    def _load(self, module: UsedModule, imported: Import) -> None:
        """An import counts even if its name is unused, where it runs the user's code, such as a registration."""
        for name in (imported.module, ".".join((imported.target[0], *imported.target[1]))):
            self.waiting.append((name, None))
            other = self._module(name)
            if other and any(self._has_side_effects(other.syntax, each) for each in other.syntax.statements):
                module.imports.add(imported)

    def _has_side_effects(self, syntax: ModuleSyntax, statement: Statement) -> bool:
        """Whether it binds no name, or runs the user's code on import: a decorator may register a function."""
        return not statement.binds or any(self._is_users(syntax, name) for name in sorted(statement.calls))

    def _is_users(self, syntax: ModuleSyntax, name: str) -> bool:
        if any(name in each.binds for each in syntax.statements):
            return True
        return any(self._module(each.module) is not None for each in syntax.imports.get(name, ()))
