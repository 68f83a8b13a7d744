"""The digests of the user's code that settings name as "module:name".

That is a reward (also inside `ensemble` or `by_task`), loss, selection, pairing, judge, layout or engine. A digest has:

- the named function or class, and the definitions that it uses, in any of the user's modules;
- statements with side effects on import, such as a decorator that registers a function;
- the entire module, if it looks up names at run time (`globals()`, `eval`);
- editable installs, up to 300 modules;
- for `path/file.py:name`, the same of that file, wherever it is stored;
- for `__main__:name` in a script or notebook, its bytecode and the functions and plain values that it uses, also
  those that it reads from a global `argparse.Namespace` as `args.weight`.

It omits other definitions in the same files, `if __name__ == "__main__":`, comments, docstrings, formatting and file
locations. It also omits rayflow, the standard library, installed packages, and a script's variables that the code
itself changes, such as a cache.

The policy reads a tool's docstring, so "module:name.__doc__" has a digest of its own for the settings of `environment`.
"""

from __future__ import annotations

import contextlib
import re
import sys
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from importlib.machinery import ModuleSpec, SourceFileLoader
from pathlib import Path
from types import FunctionType, ModuleType
from typing import Any

from rayflow.errors import ConfigError
from rayflow.pipeline.user_code.object_digest import arguments_read, describe, instructions, nested_code
from rayflow.pipeline.user_code.source_digest import (
    UsedModule,
    digest_of,
    tool_docstrings,
    used_modules,
    user_file,
)
from rayflow.pipeline.user_code.syntax import Chain
from rayflow.storage.artifact import CodeDigests
from rayflow.storage.code_file import is_code_file, local_code_file, without_directory

_TARGET = re.compile(r"[A-Za-z_][\w.]*:[A-Za-z_]\w*(\.__doc__)?")
_DOCSTRINGS = ".__doc__"
_FILE = "_file_"
"""Before the name of a file's module, which must not hide a module that the file imports."""

_imported: dict[str, tuple[ModuleSpec | None, bytes]] = {}
"""The source of each imported module when it was first looked at. `importlib.reload` makes a new spec."""


def targets_in(settings: Any) -> list[str]:
    """Every "module:name" among JSON values, at any depth: the members of an ensemble, a plugin's own settings."""
    if isinstance(settings, str):
        return [settings] if _TARGET.fullmatch(settings) else []
    if isinstance(settings, Mapping):
        tools = targets_in(settings.get("environment"))
        settings = [*settings.values(), *(each + _DOCSTRINGS for each in tools)]
    inner = settings if isinstance(settings, list | tuple) else ()
    return list(dict.fromkeys(target for each in inner for target in targets_in(each)))


def files_in(settings: Any) -> dict[str, str]:
    """The path of every function among JSON values that is named by its file, by its name in a fingerprint.

    Raises:
        ConfigError: two files have the same name there.
    """
    if isinstance(settings, str):
        path = settings.rpartition(":")[0]
        return {without_directory(settings): path} if is_code_file(path) else {}
    if isinstance(settings, Mapping):
        settings = list(settings.values())
    found: dict[str, str] = {}
    for each in settings if isinstance(settings, list | tuple) else ():
        for target, path in files_in(each).items():
            if found.setdefault(target, path) != path:
                raise ConfigError(
                    f"{found[target]} and {path} both define {target}. Rename one of the files."
                )
    return found


def names_a_file(target: str) -> bool:
    """Whether a name in a fingerprint is "file.py:name"."""
    return target.partition(":")[0].endswith(".py")


@dataclass(frozen=True)
class UserCode:
    """The code that one "module:name" uses.

    Attributes:
        digests: by module. Empty if it is not the user's, or not found on this machine.
        roots, used, files: see `used_modules`.
    """

    digests: dict[str, str]
    roots: list[tuple[str, Chain]]
    used: dict[str, UsedModule]
    files: dict[str, Path] = field(default_factory=dict)

    def edited_modules(self) -> list[str]:
        """The modules whose files have been edited since, in a part that is used."""
        with contextlib.suppress(OSError):
            if all(each.path.read_bytes() == each.source for each in self.used.values()):
                return []
        now = used_modules(self.roots, files=self.files)
        return [name for name, each in self.used.items() if name in now and now[name].lines() != each.lines()]


def read_user_code(target: str, check_imported: bool = True, path: str | None = None) -> UserCode:
    """Find and digest the code of "module:name", or that of "file.py:name" at `path`. Nothing is imported.

    Raises:
        ConfigError: with `check_imported`, this process has imported an earlier version of that code.
    """
    if names_a_file(target):
        return _read_file(target, check_imported, path)
    module_name, _, name = target.removesuffix(_DOCSTRINGS).partition(":")
    roots: list[tuple[str, Chain]] = [(module_name, (name,))]
    if target.endswith(_DOCSTRINGS):
        texts = {each.name: tool_docstrings(each, name) for each in used_modules(roots).values()}
        return UserCode({module: digest_of(found) for module, found in texts.items() if found}, [], {})
    lines: dict[str, list[str]] = {}
    module = sys.modules.get(module_name)
    if module is not None and name in vars(module) and _has_no_source(module, name):
        lines[module_name], roots = describe(vars(module)[name], module_name)
        if arguments := arguments_read(vars(module)[name], module_name):
            lines["the script's arguments"] = arguments  # apart, so that a digest without them stays valid
    used = used_modules(roots)
    if check_imported:
        _check_imported(target, roots, used)
    for each in used.values():
        lines.setdefault(each.name, []).extend([*each.lines(), *_assigned_from_outside(each)])
    return UserCode({each: digest_of(lines[each]) for each in sorted(lines)}, roots, used)


def _read_file(target: str, check_imported: bool, path: str | None) -> UserCode:
    file_name, _, name = target.partition(":")
    if path is None:
        raise ConfigError(
            f"This kind of job cannot take a function by its file. Copy {file_name} into your project, and write "
            f'function: "{file_name.removesuffix(".py")}:{name}".'
        )
    module, file = _FILE + file_name.removesuffix(".py"), local_code_file(path)
    roots: list[tuple[str, Chain]] = [(module, (name,))]
    files = {} if file is None else {module: file}
    used = used_modules(roots, files=files)
    if check_imported:
        _check_imported(target, roots, used, files)
        if changed := [each.name for each in used.values() if any(_assigned_from_outside(each))]:
            raise ConfigError(
                f"This process has replaced a value of the module {changed[0]}, which {target} uses. Workers "
                f"import {changed[0]} from its file, so make the change there, or pass the value as an argument."
            )
    digests = {file_name if key == module else key: digest_of(used[key].lines()) for key in sorted(used)}
    return UserCode(digests, roots, used, files)


def changed_modules(stored: CodeDigests, current: CodeDigests) -> dict[str, list[str]]:
    """By "module:name", the modules whose digests differ.

    A module that only one side has is no change: it may be installed on one machine and editable on another. An
    added or removed import shows in the digest of the importing module.
    """
    found = {
        target: [
            name for name, digest in modules.items() if stored.get(target, {}).get(name, digest) != digest
        ]
        for target, modules in current.items()
    }
    return {target: modules for target, modules in found.items() if modules}


def _has_no_source(module: ModuleType, name: str) -> bool:
    """Whether a name was defined by a script or a notebook, in its own module or in another one."""
    if module.__name__ == "__main__" or "__file__" not in vars(module):
        return True
    return _is_from_script(vars(module)[name]) and user_file(module.__name__) is not None


def _assigned_from_outside(used: UsedModule) -> Iterator[str]:
    """Constants and functions that a script has replaced in an imported module: `my_rewards.WEIGHT = 2`."""
    namespace = vars(sys.modules[used.name]) if used.name in sys.modules else {}
    for name in sorted(used.names & namespace.keys()):
        value = namespace[name]
        if name in used.syntax.constants:
            is_replaced = ascii(value) != ascii(used.syntax.constants[name])
        else:
            is_replaced = name in used.syntax.functions and _is_from_script(value)
        if is_replaced:
            yield from (name, *describe(value, "__main__")[0])


def _is_from_script(value: object) -> bool:
    return isinstance(value, FunctionType | type) and value.__module__ == "__main__"


def _check_imported(
    target: str,
    roots: list[tuple[str, Chain]],
    used: dict[str, UsedModule],
    files: Mapping[str, Path] | None = None,
) -> None:
    """Refuse a file that was edited after its import: the old code would run under the digest of the new one."""
    earlier: dict[str, bytes] = {}
    edited = []
    for name, each in used.items():
        if (module := sys.modules.get(name)) is None or vars(module).get("__file__") != str(each.path):
            continue
        if name in _imported and _imported[name][0] is module.__spec__:
            earlier |= {name: _imported[name][1]} if _imported[name][1] != each.source else {}
        elif _runs_other_code(module, each):
            edited.append(name)
        else:
            _imported[name] = module.__spec__, each.source
    if earlier:
        before = used_modules(roots, earlier, files)
        edited += [
            name for name in earlier if name not in before or before[name].lines() != used[name].lines()
        ]
    if edited:
        raise ConfigError(
            f"{used[edited[0]].path} was edited after this process imported it, so {target} would run the old "
            f"code. Restart the command or the notebook's kernel, or call importlib.reload({edited[0]})."
        )


def _runs_other_code(module: ModuleType, used: UsedModule) -> bool:
    """Whether a used function of an imported module is not the one that its file now defines."""
    if type(module.__loader__) is not SourceFileLoader:  # an import hook may rewrite the code
        return False
    try:
        compiled = list(nested_code(compile(used.source, used.path, "exec", dont_inherit=True)))
    except (SyntaxError, ValueError):
        return True
    values = [vars(module).get(name) for name in used.names]
    values += [member for each in values if isinstance(each, type) for member in vars(each).values()]
    loaded = [each.__code__ for each in values if isinstance(each, FunctionType)]
    return any(
        instructions(code)
        not in (instructions(each) for each in compiled if each.co_qualname == code.co_qualname)
        for code in loaded
        if code.co_filename == str(used.path) and any(code.co_qualname == e.co_qualname for e in compiled)
    )
