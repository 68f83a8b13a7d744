"""A directory of the user's modules."""

from __future__ import annotations

import importlib
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest


class Project:
    """Python files on `sys.path`."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory

    def write(self, name: str, source: str) -> None:
        path = self.directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(source)
        importlib.invalidate_caches()

    def edit(self, name: str, old: str, new: str) -> None:
        source = (self.directory / name).read_text()
        assert old in source
        self.write(name, source.replace(old, new))

    def restart(self) -> None:
        """Forget the imported modules, as a new process would."""
        for name, module in list(sys.modules.items()):
            # None hides a package, as `hide_gpus` does in the process of an earlier test.
            if module is not None and str(vars(module).get("__file__")).startswith(str(self.directory)):
                del sys.modules[name]


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Project]:
    made = Project(tmp_path / "project")
    made.directory.mkdir()
    monkeypatch.syspath_prepend(made.directory)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    yield made
    made.restart()
