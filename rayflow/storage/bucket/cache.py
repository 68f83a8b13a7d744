"""This machine's copies of what lies in buckets, for libraries that read files: each version is fetched once.

    ~/.cache/rayflow/buckets/s3/NAME/KEY          the copy
    ~/.cache/rayflow/buckets/notes/DIGEST         which version it is; locked while it is fetched, touched when used

A newer version takes the place of an older one. Where the disk has no room, what was unused for longest goes.

Unused copies are evicted when the disk is 80% full.
"""

from __future__ import annotations

import contextlib
import fcntl
import hashlib
import json
import os
import shutil
import time
from collections.abc import Callable, Iterator
from pathlib import Path

from rayflow.core.formatting import duration, memory
from rayflow.errors import STORAGE_ERRORS, ArtifactError
from rayflow.runtime.threads import for_all
from rayflow.runtime.waiting import notify
from rayflow.storage.bucket.path import Bucket, Entry

IN_USE_S = 3600.0
"""What was asked for so recently is not removed to make room."""
_SPARE = 0.2
"""Of the disk: Kubernetes evicts pods, and Ray refuses objects, before a disk is full."""
_LINE_S = 15.0


def cache_folder() -> Path:
    """Where rayflow keeps what it can make or fetch again."""
    return Path(os.environ.get("XDG_CACHE_HOME") or "~/.cache").expanduser() / "rayflow"


def copy_path(source: Bucket) -> Path:
    """Where the copy lies, or would."""
    return cache_folder() / "buckets" / source.top.replace("://", "/") / source.key


def fetch(source: Bucket, wanted: Callable[[str], bool] | None = None) -> Path:
    """The copy of an object or a folder, brought up to date; of nothing, a path where nothing is.

    Args:
        source: what is copied.
        wanted: which files of a folder, by their paths in it; all if None. Others may be there, and old.
    """
    target, entries = copy_path(source), source.entries()
    if not entries:
        try:
            _fetch_file(source, source.stat())
        except FileNotFoundError:
            forget(source)
        return target
    target.mkdir(parents=True, exist_ok=True)
    for gone in set(target.rglob("*")) - {target / entry.name for entry in entries}:
        if gone.is_file():
            gone.unlink(missing_ok=True)
    chosen = [entry for entry in entries if wanted is None or wanted(entry.name)]
    for_all(lambda entry: _fetch_file(source / entry.name, entry), chosen, 4)
    return target


def forget(source: Bucket) -> None:
    """Delete the copy."""
    path = copy_path(source)
    if path.is_file():
        path.unlink(missing_ok=True)
    shutil.rmtree(path, ignore_errors=True)


def forget_deleted_models(model: Bucket) -> None:
    """Before a model's first fetch, delete the copies of models that its bucket no longer has.

    Kubernetes evicts a pod at its own limit, long before the node's disk looks full.
    """
    if any(copy_path(model).glob("*.safetensors")):
        return
    top = Bucket.of(model.top)
    for folder, _, names in os.walk(copy_path(top)):
        weights = [name for name in names if name.endswith(".safetensors")]
        source = top / str(Path(folder).relative_to(copy_path(top)))
        # Another job may have fetched it, with credentials that this one lacks.
        with contextlib.suppress(*STORAGE_ERRORS):
            if weights and Path(folder).name == "model" and not (source / weights[0]).is_file():
                forget(source)


@contextlib.contextmanager
def one_at_a_time(source: Bucket) -> Iterator[Path]:
    """Keep this machine's other processes from a copy while the block runs; gives the path of its note."""
    note = cache_folder() / "buckets" / "notes" / hashlib.sha256(str(source).encode()).hexdigest()[:32]
    note.parent.mkdir(parents=True, exist_ok=True)
    with note.open("a") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield note


def _fetch_file(source: Bucket, entry: Entry) -> None:
    target, version = copy_path(source), json.dumps([str(source), entry.e_tag, entry.st_size])
    with one_at_a_time(source) as note:
        if note.read_text() == version and target.is_file() and target.stat().st_size == entry.st_size:
            note.touch()
            return
        note.write_text("")
        _make_room(note.parent, source, entry.st_size)
        part = note.with_suffix(".part")
        try:
            with part.open("wb") as sink:
                sink.writelines(_with_progress(source, entry))
                sink.flush()
                os.fsync(sink.fileno())
            target.parent.mkdir(parents=True, exist_ok=True)
            part.replace(target)
        finally:
            part.unlink(missing_ok=True)
        note.write_text(version)


def _with_progress(source: Bucket, entry: Entry) -> Iterator[bytes]:
    begin = last = time.monotonic()
    done = 0
    for part in source.parts(entry):
        yield part
        done += len(part)
        if (now := time.monotonic()) - last > _LINE_S:
            last, rate = now, done / (now - begin)
            left = duration((entry.st_size - done) / rate)
            told = f"{memory(done)} of {memory(entry.st_size)} ({memory(rate)}/s, {left} left)"
            notify(f"  fetching {source}: {told}")


def _make_room(notes: Path, source: Bucket, size: int) -> None:
    def is_tight() -> bool:
        disk = shutil.disk_usage(notes)
        return disk.free - size < _SPARE * disk.total

    if not is_tight():
        return
    for used, note in sorted((note.stat().st_mtime, note) for note in notes.iterdir() if not note.suffix):
        if time.time() - used < IN_USE_S or not is_tight():
            break
        with contextlib.suppress(ValueError):  # the note of a fetch that was killed is empty
            forget(Bucket.of(json.loads(note.read_text())[0]))
    if (free := shutil.disk_usage(notes).free) < size:
        raise ArtifactError(
            f"{source} needs {memory(size)}, but {notes.parent} has only {memory(free)} free for the local copy. "
            "Free up disk space, or set XDG_CACHE_HOME to a larger disk."
        )
