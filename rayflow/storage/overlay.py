"""Small text files that this process sees in place of the stored ones, in a directory that it must not write to.

`read_json`, `read_settings` and `names_in` look here first. Use `is_file` for a file that may exist only here.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

from rayflow.storage.bucket.path import Bucket

_trees: dict[str, dict[str, str]] = {}


def put(root: Path | Bucket, files: Mapping[str, str]) -> None:
    """Replace all that this process sees below a directory. The names are relative to it."""
    top = str(root.resolve())
    _trees[top] = {f"{top}/{name}": text for name, text in files.items()}


def forget(path: Path | Bucket) -> None:
    """Show the stored files again, in every directory that has replaced this file."""
    for top, files in _trees.copy().items():
        if str(path.resolve()) in files:
            _trees.pop(top, None)


def text_of(path: Path | Bucket) -> str | None:
    """None if the stored file applies."""
    texts = (files.get(str(path.resolve())) for files in _trees.copy().values())
    return next((text for text in texts if text is not None), None)


def is_file(path: Path | Bucket) -> bool:
    return text_of(path) is not None or path.is_file()


def names_in(folder: Path | Bucket) -> set[str]:
    """The files right in a directory."""
    paths = [path.rpartition("/") for files in _trees.copy().values() for path in files]
    top = str(folder.resolve()) if paths else ""
    return {name for parent, _, name in paths if parent == top}
