"""Files that are always whole, what is said when there is no room for them, and their checksums.

Large files are read once for their SHA-256: a cache knows them by path, size and time of their last change.
"""

from __future__ import annotations

import contextlib
import errno
import hashlib
import json
import os
import secrets
import tempfile
from collections.abc import Iterator
from pathlib import Path
from types import TracebackType
from typing import Any

from rayflow.errors import ArtifactError
from rayflow.storage import overlay
from rayflow.storage.bucket.cache import cache_folder
from rayflow.storage.bucket.path import Bucket
from rayflow.storage.paths import Place, create, names_in, scratch

FULL = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EFBIG})
"""What the system says when a disk, a quota or a file's largest size is used up."""

_NO_FOLDERS = frozenset({errno.EINVAL, errno.ENOTSUP, errno.ENOSYS})
"""What file systems say that cannot do this for a folder."""


def read_json(path: Place) -> dict[str, Any]:
    """A JSON object from a file.

    Raises:
        ArtifactError: missing or not a JSON object.
    """
    try:
        found = json.loads(overlay.text_of(path) or path.read_text(encoding="utf-8"))
    except (OSError, json.JSONDecodeError, UnicodeDecodeError) as error:
        raise ArtifactError(f"{path} cannot be read ({error}).") from error
    if not isinstance(found, dict):
        raise ArtifactError(f"{path} cannot be read (it is not a JSON object).")
    return found


def write_json(path: Place, data: dict[str, Any]) -> None:
    """Write a JSON file so that readers see the old one or the whole new one.

    Raises:
        ArtifactError: it cannot be written; the old one is as it was.
    """
    with replacing(path) as pending, open(pending, "w", encoding="utf-8") as sink:
        json.dump(data, sink, ensure_ascii=False, indent=2)


@contextlib.contextmanager
def replacing(path: Place) -> Iterator[Path]:
    """Where to write instead of `path`: it takes its place when the block has ended without an error.

    Raises:
        ArtifactError: it cannot be written; the old one is as it was.
    """
    if isinstance(path, Bucket):
        with writing(path), scratch() as folder:
            yield folder / path.name
            path.upload(folder / path.name)
        return
    pending = path.with_name(f".{path.name}.{secrets.token_hex(4)}")
    with writing(path), contextlib.ExitStack() as undo:
        undo.callback(pending.unlink, missing_ok=True)
        yield pending
        sync(pending)
        os.replace(pending, path)
        undo.pop_all()


def sha256_of(path: Place) -> str:
    """SHA-256 of a file's content, 64 hexadecimal digits."""
    if isinstance(path, Bucket):
        digest = hashlib.sha256()
        for part in path.parts(path.stat()):
            digest.update(part)
        return digest.hexdigest()
    with open(path, "rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def sync(path: Path) -> None:
    """Have a file's content, or a folder's list of names, on the disk before anything that follows.

    Else a machine that is cut off may keep a later commit, and lose what it commits.
    """
    opened = os.open(path, os.O_RDONLY)
    try:
        os.fsync(opened)
    except OSError as error:
        if not (path.is_dir() and error.errno in _NO_FOLDERS):
            raise
    finally:
        os.close(opened)


def sync_tree(folder: Path) -> None:
    """`sync` of a folder and of all that is in it."""
    for path in (*folder.rglob("*"), folder):
        sync(path)


@contextlib.contextmanager
def writing(path: Place) -> Iterator[None]:
    """Around what writes `path`: the system's refusal becomes a sentence.

    Raises:
        ArtifactError: no room, or no permission, or a disk that fails.
    """
    try:
        yield
    except OSError as error:
        raise storage_error(error, path) from error


def storage_error(error: OSError, path: Place) -> ArtifactError:
    """What the system said, with what to do."""
    if error.errno in FULL:
        return ArtifactError(
            f"There is not enough disk space to write {path} ({error.strerror}). No partial file is kept. Free up "
            "space, and run again to resume."
        )
    if isinstance(error, IsADirectoryError):
        return ArtifactError(
            f"{path} is a directory, but a file is needed there. Move it, or give another path."
        )
    return ArtifactError(f"{path} cannot be written ({error}). Fix that, and run again to resume.")


class FileDigests:
    """Digests of files; a context manager, which keeps what was read for the next time.

    Args:
        remembered: a file whose size and time are those of an earlier reading is not read again, which finds an
            exchanged file in no time, but no bit that flipped on the disk.
    """

    def __init__(self, remembered: bool = True) -> None:
        self._known = _load() if remembered else {}
        self._fresh: dict[str, list[Any]] = {}

    def __enter__(self) -> FileDigests:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._fresh:
            _store(self._fresh)

    def of(self, path: Place) -> str:
        """64 hexadecimal digits: SHA-256 of a file's content."""
        if isinstance(path, Bucket):
            return sha256_of(path)
        real = path.resolve()
        stat = real.stat()
        entry = self._known.get(str(real))
        if entry is not None and entry[:2] == [stat.st_size, stat.st_mtime_ns]:
            return entry[2]
        with real.open("rb") as file:
            digest = hashlib.file_digest(file, "sha256").hexdigest()
        self._fresh[str(real)] = [stat.st_size, stat.st_mtime_ns, digest]
        return digest


def _load() -> dict[str, list[Any]]:
    """The cache {real path: [size, mtime_ns, sha256]}; empty where it is missing or unreadable."""
    try:
        cached = json.loads((cache_folder() / "digests.json").read_text())
    except (OSError, ValueError):
        return {}
    return cached if isinstance(cached, dict) else {}


def _store(fresh: dict[str, list[Any]]) -> None:
    """Merge `fresh` into the cache by rename. It only saves time, so a read-only home is not an error."""
    folder = cache_folder()
    with contextlib.suppress(OSError):
        folder.mkdir(parents=True, exist_ok=True)
        with tempfile.NamedTemporaryFile("w", dir=folder, prefix="digests.", delete=False) as file:
            json.dump(_load() | fresh, file)
        os.replace(file.name, folder / "digests.json")


def create_json(path: Place, data: dict[str, Any]) -> bool:
    """Create a JSON file, whole and only if there is none; returns whether this call did."""
    return create(path, json.dumps(data, ensure_ascii=False, indent=2).encode())


def numbers(folder: Place) -> Iterator[int]:
    """The numbers of the records in a folder, in no order."""
    return (int(name[:-5]) for name in names_in(folder) if name[:-5].isdigit())
