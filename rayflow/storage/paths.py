"""Where something is stored: on a disk or in a bucket, and the verbs that make both look alike.

A `Place` is read and listed with the methods of `Path`. What a disk does by links and renames, a bucket does by
conditional writes and by the order of its writes: the functions here, and `files.replacing`, know both ways.
"""

from __future__ import annotations

import contextlib
import json
import os
import secrets
import shutil
import tempfile
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import TypeAlias

from rayflow.runtime.processes import is_gone, this_process
from rayflow.runtime.threads import for_all
from rayflow.storage import overlay
from rayflow.storage.bucket import cache as bucket_cache
from rayflow.storage.bucket.path import URL, WIDTH, Bucket

Place: TypeAlias = Path | Bucket


def as_place(given: str | os.PathLike[str] | Bucket) -> Place:
    """What a path or a URL names.

    Raises:
        ConfigError: a URL, and no bucket's.
    """
    if isinstance(given, Bucket):
        return given
    text = os.fspath(given)
    return Bucket.of(text) if is_url(text) else Path(text)


def is_url(text: str) -> bool:
    """Whether a text is not meant as a path of this machine."""
    return "://" in text or URL.fullmatch(text) is not None


def width_of(place: Place) -> int:
    """How many small files are best read or written at a time (see `ahead`)."""
    return WIDTH if isinstance(place, Bucket) else 1


def poll_seconds(place: Place, on_disk: float) -> float:
    """How long to wait between two looks at a place: a bucket charges for each."""
    return 10 * on_disk if isinstance(place, Bucket) else on_disk


def names_in(folder: Place) -> list[str]:
    """What lies right in a folder, in no order; nothing where there is no folder."""
    if isinstance(folder, Bucket):
        names = [each.name for each in folder.iterdir()]
    else:
        names = os.listdir(folder) if folder.is_dir() else []
    return [*names, *overlay.names_in(folder).difference(names)]


def write_new(file: Place, data: bytes) -> None:
    """Write a file that nobody looks for yet, so that it is there also after the machine was cut off."""
    if isinstance(file, Bucket):
        file.write_bytes(data)
        return
    with open(file, "wb") as sink:
        sink.write(data)
        sink.flush()
        os.fsync(sink.fileno())


def create(file: Place, data: bytes) -> bool:
    """Write a file, whole and only if there is none; returns whether this call did. `data` is this writer's alone."""
    if isinstance(file, Bucket):
        file.check_fences()
        return file.swap(data, None) is not None
    pending = file.with_name(f".{file.name}.{secrets.token_hex(4)}.tmp")
    try:
        write_new(pending, data)
        os.link(pending, file)  # fails if it exists: the first writer wins
    except FileExistsError:
        return pending.stat().st_nlink == 2  # 2: it was this call, and a network file system lost the answer
    finally:
        pending.unlink(missing_ok=True)
    return True


def delete(folder: Place, first: Sequence[str] = ()) -> None:
    """Delete a folder, if there is one, beginning with the files `first`, which say that it is whole."""
    for name in first:
        (folder / name).unlink(missing_ok=True)
    if isinstance(folder, Path):
        shutil.rmtree(folder, ignore_errors=True)
        return
    for_all(lambda entry: (folder / entry.name).unlink(), folder.entries(), WIDTH)
    bucket_cache.forget(folder)


def delete_remains(folder: Place, first: Sequence[str] = ()) -> None:
    """Delete what a killed writer has left of a folder in a bucket; on a disk a folder appears by one rename."""
    if isinstance(folder, Bucket):
        delete(folder, first)


@contextlib.contextmanager
def new_folder(folder: Place, last: Sequence[str]) -> Iterator[Path]:
    """A local path to write a folder at, which appears as `folder` when the block ends; in a bucket `last` last."""
    if isinstance(folder, Bucket):
        with scratch() as own:
            yield own / folder.name
            copy(own / folder.name, folder, last)
        return
    pending = folder.with_name(f".{folder.name}.{secrets.token_hex(4)}")
    try:
        yield pending
        pending.replace(folder)  # an empty folder may be there
    finally:
        shutil.rmtree(pending, ignore_errors=True)


def copy(
    source: Place, target: Place, last: Sequence[str] = (), wanted: Callable[[str], bool] | None = None
) -> None:
    """Copy a folder's files, and those in `last`, which say that it is whole, behind the others and in this order.

    Between disks they are hard links where the file system has them. `wanted` selects files by their names.
    """
    if isinstance(source, Bucket):
        entries = {entry.name: entry for entry in source.entries()}
        sizes = {name: entry.st_size for name, entry in entries.items()}
    else:
        files = (path for path in source.rglob("*") if path.is_file())
        sizes = {path.relative_to(source).as_posix(): path.stat().st_size for path in files}
    sizes = {name: size for name, size in sizes.items() if wanted is None or wanted(name)}

    def one(name: str) -> None:
        old, new = source / name, target / name
        new.parent.mkdir(parents=True, exist_ok=True)
        if (text := overlay.text_of(old)) is not None:
            write_new(new, text.encode())
        elif isinstance(new, Bucket):
            new.copy_of(old, entries[name]) if isinstance(old, Bucket) else new.upload(old)
        elif isinstance(old, Bucket):
            with new.open("wb") as sink:
                sink.writelines(old.parts(entries[name]))
        else:
            _link(old, new)

    for_all(one, sorted(sizes.keys() - set(last)), _width(source, target, sizes.values()))
    for_all(one, (name for name in last if name in sizes), 1)


def _width(source: Place, target: Place, sizes: Iterable[int]) -> int:
    """Large files travel in many parts at a time, which memory must hold."""
    width = max(width_of(source), width_of(target))
    return min(width, 4) if max(sizes, default=0) > 16 << 20 else width


def _link(old: Path, new: Path) -> None:
    try:
        new.hardlink_to(old)
    except OSError:
        shutil.copy2(old, new)


def move(source: Place, target: Place, last: Sequence[str] = ()) -> None:
    """Move a folder to where none is. In a bucket it is whole in one place or both at any moment, by `last`."""
    if isinstance(source, Path) and isinstance(target, Path):
        shutil.move(source, target)
        return
    copy(source, target, last)
    delete(source, first=last[::-1])


def local(place: Place, wanted: Callable[[str], bool] | None = None) -> Path:
    """A file or folder for a library to read: itself, or this machine's copy (see `bucket_cache.fetch`)."""
    return bucket_cache.fetch(place, wanted) if isinstance(place, Bucket) else place


def forget_local(place: Place) -> None:
    """Delete the copy that `local` has made, if it has made one."""
    if isinstance(place, Bucket):
        bucket_cache.forget(place)


@contextlib.contextmanager
def scratch() -> Iterator[Path]:
    """A folder for what is on its way into a bucket; beside the copies, since /tmp is often small or memory."""
    above = bucket_cache.cache_folder() / "scratch"
    above.mkdir(parents=True, exist_ok=True)
    _clear_abandoned(above)
    with tempfile.TemporaryDirectory(dir=above, ignore_cleanup_errors=True) as name:
        Path(name, _OWNER).write_text(json.dumps(this_process()))
        Path(name, "files").mkdir()
        yield Path(name, "files")


_OWNER = "owner.json"


def _clear_abandoned(above: Path) -> None:
    """A process that was killed may have left a checkpoint there."""
    for folder in above.iterdir():
        with contextlib.suppress(OSError, ValueError):
            if is_gone(json.loads((folder / _OWNER).read_text())):
                shutil.rmtree(folder, ignore_errors=True)
