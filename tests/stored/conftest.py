"""A user's folder, as a released version left it, with today's commands in it."""

from __future__ import annotations

import hashlib
import json
import os
import sqlite3
import subprocess
import sys
import tarfile
from collections.abc import Iterator
from functools import cache, partial
from pathlib import Path
from tempfile import TemporaryDirectory
from types import SimpleNamespace
from typing import Any

import pytest
from typer.testing import CliRunner

from rayflow.cli.app import app
from rayflow.plans.stored import open_any
from rayflow.storage.lock import folder_lock
from tests.pipeline.helpers import tables
from tests.stored.make import MADE_IN

HERE = Path(__file__).parent
VERSIONS = sorted(path.stem for path in HERE.glob("*.json"))
"""The released versions, by their commits."""
NEWEST = "11a1fc11"
_TEXTS = {".json", ".jsonl", ".yaml", ".txt", ".log"}


def since(*earlier: str) -> list[Any]:
    """The versions but these, as parameters. The quick tests take the newest, and CI takes all."""
    later = [each for each in VERSIONS if each not in earlier]
    return [pytest.param(each, marks=() if each == NEWEST else pytest.mark.long) for each in later]


newest_only = pytest.mark.parametrize("user", [NEWEST], indirect=True)
"""For a test that needs some stored directory, and checks nothing that depends on its version."""


class User:
    """Somebody who has a folder of an earlier version, and calls commands in it."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder

    def calls(self, *arguments: str, code: int = 0) -> str:
        """One command, as on the command line; returns what it said, its error included."""
        done = CliRunner().invoke(app, list(arguments), env={"COLUMNS": "200"})
        assert done.exit_code == code, f"{arguments}: {done.output}\n{done.exception!r}"
        return f"{done.output}{done.exception or ''}"

    def json(self, path: str) -> dict[str, Any]:
        """A file of the folder."""
        return json.loads((self.folder / path).read_text(encoding="utf-8"))

    def rows(self, run: str) -> dict[str, list[dict[str, Any]]]:
        """What each finished stage of a run holds."""
        plan = open_any(self.folder / run)
        finished = {name: artifact for name, artifact in plan.artifacts.items() if artifact.committed}
        return tables(SimpleNamespace(artifacts=finished))


@cache
def _extracted(version: str) -> tuple[TemporaryDirectory[str], list[Path]]:
    """The archive's files, and those of them that name the directory in which they were written."""
    directory = TemporaryDirectory()
    root = Path(directory.name)
    with tarfile.open(HERE / f"{version}.tar.xz") as archive:
        archive.extractall(root, filter="tar")
    made_in = (root / MADE_IN).read_bytes()
    texts = (path for path in root.rglob("*") if path.suffix in _TEXTS and path.is_file())
    return directory, [path.relative_to(root) for path in texts if made_in in path.read_bytes()]


def unpack(version: str, folder: Path) -> None:
    """A stored folder, in a place of its own: as if everything had been made there."""
    source, with_paths = _extracted(version)
    subprocess.run(["cp", "-a", f"{source.name}/.", folder], check=True)  # copytree would split hard links
    made_in, here = (folder / MADE_IN).read_text(), str(folder)
    for path in map(folder.joinpath, with_paths):
        if made_in in (text := path.read_text(encoding="utf-8")):
            times = path.stat()
            path.write_text(text.replace(made_in, here), encoding="utf-8")
            os.utime(path, ns=(times.st_atime_ns, times.st_mtime_ns))
            if (
                checksums := path.with_name("checksums.json")
            ).exists():  # an adapter names its base model's path
                old, new = (hashlib.sha256(each).hexdigest() for each in (text.encode(), path.read_bytes()))
                checksums.write_text(checksums.read_text().replace(old, new))
    with sqlite3.connect(folder / "schedules" / "ledger.sqlite") as ledger:
        for table, column in (("schedules", "config"), ("schedules", "folder"), ("runs", "log")):
            ledger.execute(f"UPDATE {table} SET {column} = replace({column}, ?, ?)", (made_in, here))


@pytest.fixture(params=since())
def user(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[User]:
    """Each version's user, in the folder."""
    unpack(request.param, tmp_path)
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    # A killed run's lock is another machine's, which is watched for four heartbeats.
    monkeypatch.setattr("rayflow.pipeline.run_dir.folder_lock", partial(folder_lock, beat_s=0.1))
    yield User(tmp_path)
    for module in ("parts", "thinker", "guesser", "letters"):
        sys.modules.pop(module, None)
