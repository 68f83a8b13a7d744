"""Replacing a private function of a library, with a warning where a new version no longer has it."""

from __future__ import annotations

import importlib
import pkgutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from rayflow.runtime.waiting import notify

Function = Callable[..., Any]


@contextmanager
def patched(target: str, wrap: Callable[[Function], Function], consequence: str) -> Iterator[None]:
    """Within the block, the method `module:Class.name` is `wrap(method)`. `consequence` is that of a missing one."""
    owner_name, _, name = target.rpartition(".")
    try:
        owner = pkgutil.resolve_name(owner_name)
        original = getattr(owner, name)
    except (ImportError, AttributeError):
        original = None
    if original is None:
        notify(f"Warning: {misfit(target, consequence)}")
        yield
        return
    setattr(owner, name, wrap(original))
    try:
        yield
    finally:
        setattr(owner, name, original)


def misfit(target: str, consequence: str) -> str:
    """The sentences for a private name that the installed library lacks."""
    package = target.partition(":")[0].partition(".")[0]
    installed = importlib.import_module(package).__version__
    return (
        f"{package} {installed} has no {target.rpartition(':')[2]}, which rayflow patches. {consequence} "
        f"Update rayflow, or install an earlier {package}."
    )
