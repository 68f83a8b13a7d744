"""A stored directory while it is migrated. Steps change it in memory, and `commit` stores all changes or none.

The changes go to a journal first, and then to their files. The next opener finishes the journal of a killed one.
"""

from __future__ import annotations

import hashlib
import json
import os
from collections.abc import Collection
from pathlib import Path
from typing import Any

import yaml

from rayflow.storage.files import read_json, replacing, write_json
from rayflow.storage.paths import Place

WORK = ".migration"
"""The directory of the journal and of the migration's own lock."""
_JOURNAL = f"{WORK}/journal.json"


class Directory:
    """A job's directory, or that of a run inside the job.

    A missing or corrupt file reads as empty. Steps skip it, and the command that needs the file reports it.

    Attributes:
        job: the directory of the outermost job.
        changes: the new text of each file, by its path below `job`. None deletes the file.
    """

    def __init__(self, job: Place, prefix: str = "", changes: dict[str, str | None] | None = None) -> None:
        self.job, self._prefix = job, prefix
        self.root = job / prefix.rstrip("/") if prefix else job
        self.changes = {} if changes is None else changes

    def inner(self, name: str) -> Directory:
        return Directory(self.job, f"{self._prefix}{name}/", self.changes)

    def glob(self, pattern: str) -> list[str]:
        """The relative paths of stored files, sorted."""
        return sorted(str(path).removeprefix(f"{self.root}/") for path in self.root.glob(pattern))

    def text(self, name: str) -> str | None:
        if self._prefix + name in self.changes:
            return self.changes[self._prefix + name]
        return _stored_text(self.root / name)

    def json(self, name: str) -> dict[str, Any]:
        try:
            data = json.loads(self.text(name) or "{}")
        except ValueError:
            return {}
        return data if isinstance(data, dict) else {}

    def settings(self, name: str = "config.yaml") -> dict[str, Any]:
        from rayflow.config.yaml_reader import parse_yaml

        try:
            data = parse_yaml(self.text(name) or "{}")
        except yaml.YAMLError:
            return {}
        return data if isinstance(data, dict) else {}

    def write_json(self, name: str, data: dict[str, Any]) -> None:
        if data != self.json(name):
            self.changes[self._prefix + name] = json.dumps(data, ensure_ascii=False, indent=2)

    def write_settings(self, settings: dict[str, Any], name: str = "config.yaml") -> None:
        from rayflow.config.interpret import settings_yaml

        if settings != self.settings(name):
            self.changes[self._prefix + name] = settings_yaml(settings)

    def delete(self, name: str) -> None:
        self.changes[self._prefix + name] = None


def unfinished(job: Place) -> Directory:
    """A job's directory with the changes that a killed migration has yet to make.

    A file that has changed since the journal was written stays as it is.
    """
    journal = read_json(job / _JOURNAL) if (job / _JOURNAL).is_file() else {}
    changes = {name: text for name, (before, text) in journal.items() if _digest(job / name) == before}
    return Directory(job, changes=changes)


def commit(directory: Directory, marks: Collection[str]) -> None:
    """Store the changes. Call it with the lock of `WORK`.

    Args:
        directory: the job's.
        marks: the names of the files that tell readers that a directory is migrated. They are written last.
    """
    job = directory.job
    names = sorted(directory.changes, key=lambda name: name.rpartition("/")[2] in marks)
    write_json(job / _JOURNAL, {name: [_digest(job / name), directory.changes[name]] for name in names})
    for name in names:
        _store(job / name, directory.changes[name])
    (job / _JOURNAL).unlink()


def _store(path: Place, text: str | None) -> None:
    if text is None:
        path.unlink(missing_ok=True)
        return
    path.parent.mkdir(parents=True, exist_ok=True)
    with replacing(path) as pending:
        pending.write_text(text, encoding="utf-8")
        # Attempts and stages are ordered by these times. Whoever migrates, the file's readers stay the same.
        if isinstance(path, Path) and path.exists():
            stat = path.stat()
            os.utime(pending, ns=(stat.st_atime_ns, stat.st_mtime_ns))
            pending.chmod(stat.st_mode)


def _stored_text(path: Place) -> str | None:
    try:
        return path.read_bytes().decode(errors="replace")
    except (FileNotFoundError, NotADirectoryError, IsADirectoryError):
        return None


def _digest(path: Place) -> str | None:
    text = _stored_text(path)
    return None if text is None else hashlib.sha256(text.encode()).hexdigest()
