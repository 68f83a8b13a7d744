"""A function that is named by its file, as "path/rewards.py:name". The file may be in a bucket."""

from __future__ import annotations

import importlib.util
import sys
from pathlib import Path
from types import ModuleType

from rayflow.errors import ConfigError


def is_code_file(module: str) -> bool:
    """Whether the part before the colon is a path, and not a module's name."""
    return "/" in module and module.endswith(".py")


def without_directory(target: str) -> str:
    """What a fingerprint has of such a name. The file's content counts as the user's code, and its place does not."""
    return target.rpartition("/")[2]


def local_code_file(path: str) -> Path | None:
    """The file on this machine; None if it does not exist."""
    from rayflow.storage.paths import as_place, local  # a function's own process starts faster without them

    place = as_place(path).expanduser()
    return local(place) if place.is_file() else None


def import_code_file(path: str) -> ModuleType:
    """Run the file as a module. Its directory stays off `sys.path`.

    Raises:
        ConfigError: it does not exist, or fails.
    """
    if (file := local_code_file(path)) is None:
        raise ConfigError(
            f"The reward's file {path} does not exist. Every node must be able to read it. If it was stored from a "
            "notebook, pass the function to rayflow.run again."
        )
    spec = importlib.util.spec_from_file_location(f"_rayflow_{file.parent.name}_{file.stem}", file)
    assert spec is not None
    module = sys.modules[spec.name] = importlib.util.module_from_spec(spec)  # dataclasses look it up there
    try:
        exec(compile(file.read_bytes(), file, "exec", dont_inherit=True), vars(module))
    except Exception as error:  # the user's code may fail in any way
        raise ConfigError(f"{path} fails on import with {type(error).__name__}: {error}") from error
    return module
