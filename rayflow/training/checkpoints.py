"""Where checkpoints go: folders that appear complete or not at all.

The loop asks a store to save and to give back the newest checkpoint; it does not know whether that is a
folder on this machine (`FolderStore`) or a cluster's storage.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import time
import warnings
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from typing import Protocol

from rayflow.errors import StageError
from rayflow.models.resolve import CHECKSUMS
from rayflow.storage.bucket.path import Bucket
from rayflow.storage.files import FULL, sha256_of, storage_error, sync, sync_tree
from rayflow.storage.paths import Place, delete, new_folder

_ROOM = 1 << 20
"""Bytes. A write failed for lack of room if its file cannot grow by this much."""
_LONG_S = 60.0
"""A checkpoint that takes longer is saved less often."""
SHAPE = "shape.json"
"""What a checkpoint's files depend on: `num_workers`, `zero_stage`, `precision`. A single process writes none."""
_LISTS = CHECKSUMS.removesuffix(".json")
"""How the names of all lists of checksums begin, the only one's and each worker's."""
_STEP = re.compile(r"step-(\d{8})")


class CheckpointStore(Protocol):
    """What the loop needs of a place for checkpoints."""

    def save(self, step: int, write: Callable[[Path], None]) -> None:
        """Keep a checkpoint. Every worker calls it at the same step.

        Args:
            step: optimizer steps done.
            write: puts this worker's files into the folder that it is given.
        """

    def newest(self) -> AbstractContextManager[Path | None]:
        """The newest checkpoint that is intact, as a folder of this machine, or None if there is none.

        One that is damaged is passed over, with a warning.
        """

    def steps(self) -> list[int]:
        """After how many optimizer steps each checkpoint was saved that is there."""


class Pace:
    """Checkpoints that take minutes, as a large model's do, take a tenth of the time all together."""

    def __init__(self) -> None:
        self._seconds, self._since = 0.0, time.monotonic()

    def has_time(self) -> bool:
        """Whether enough has passed since the last one."""
        return time.monotonic() - self._since >= 9 * self._seconds

    @contextmanager
    def saving(self) -> Iterator[None]:
        """Around the saving of one."""
        begun = time.monotonic()
        yield
        self._since = time.monotonic()
        self._seconds = taken if (taken := self._since - begun) > _LONG_S else 0.0


class FolderStore:
    """Checkpoints of a single process in `folder`/step-00000050.

    Args:
        folder: created when the first checkpoint is saved.
        keep: how many of the newest stay.
    """

    def __init__(self, folder: str | Path, keep: int) -> None:
        self.folder = Path(folder)
        self.keep = keep

    def save(self, step: int, write: Callable[[Path], None]) -> None:
        """Write to a temporary folder, rename, then delete what is too old."""
        with committed_folder(self.folder / f"step-{step:08d}") as partial:
            write(partial)
            write_checksums(partial)
        for old in self._complete()[: -self.keep]:
            shutil.rmtree(old)

    @contextmanager
    def newest(self) -> Iterator[Path | None]:
        """See `CheckpointStore.newest`."""
        yield next((folder for folder in reversed(self._complete()) if is_intact(folder, str(folder))), None)

    def steps(self) -> list[int]:
        """See `CheckpointStore.steps`."""
        return [int(folder.name.removeprefix("step-")) for folder in self._complete()]

    def _complete(self) -> list[Path]:
        if not self.folder.is_dir():
            return []
        return sorted(path for path in self.folder.iterdir() if _STEP.fullmatch(path.name))


@contextmanager
def committed_folder(folder: Place) -> Iterator[Path]:
    """A temporary folder beside `folder` that takes its place when the block ends without an error.

    It is on the disk by then: what is committed next may name it, whatever happens to the machine. In a bucket it is
    whole once its list of checksums is there.
    """
    if isinstance(folder, Bucket):
        with new_folder(folder, last=(CHECKSUMS,)) as own:
            with committed_folder(own) as partial:
                yield partial
            delete(folder, first=(CHECKSUMS,))
        return
    partial = folder.with_name(folder.name + ".partial")
    shutil.rmtree(partial, ignore_errors=True)
    try:
        partial.mkdir(parents=True)
        yield partial
        sync_tree(partial)
        if folder.exists():
            shutil.rmtree(folder)
        os.replace(partial, folder)
        sync(folder.parent)
    except Exception as error:
        refusal = _system_error(error, partial)
        shutil.rmtree(partial, ignore_errors=True)
        if refusal is None or refusal.errno not in FULL:
            raise
        raise storage_error(refusal, folder) from error


def _system_error(error: Exception, partial: Path) -> OSError | None:
    """What the system said to a failed write. Free space does not tell, since a quota may be used up."""
    if isinstance(error, OSError) and error.errno is not None:
        return error
    if number := re.search(r"\(os error (\d+)\)", str(error)):  # safetensors and tokenizers
        return OSError(int(number[1]), os.strerror(int(number[1])))
    try:  # torch.save does not pass it on, so the write is tried again
        size = max(map(os.path.getsize, _files(partial)), default=0)
        with (partial / "probe").open("wb") as file:  # a file of its own: the others may be hard links
            file.seek(size)
            file.write(os.urandom(_ROOM))
    except OSError as refusal:
        return refusal
    return None


def write_checksums(folder: Path, name: str = CHECKSUMS) -> None:
    """Write SHA-256 of every file of `folder` to the file `name` in it: a flipped bit loads silently."""
    (folder / name).write_text(_checksum_list(folder))


@contextmanager
def checksummed(folder: Path) -> Iterator[None]:
    """Hash and sync the files while the block reads them. Their checksums are written if it succeeds."""
    with ThreadPoolExecutor(2, "checksums") as pool:
        checksums, synced = pool.submit(_checksum_list, folder), pool.submit(sync_tree, folder)
        yield
        synced.result()
        (folder / CHECKSUMS).write_text(checksums.result())


def _checksum_list(folder: Path) -> str:
    digests = {path.relative_to(folder).as_posix(): sha256_of(path) for path in _files(folder)}
    return json.dumps(digests, indent=2) + "\n"


def is_intact(folder: Path, name: str) -> bool:
    """Whether a checkpoint is what all of its workers saved; warns of one that is not, by its name for people."""
    wrong = wrong_files(folder)
    if wrong:
        warn_of_damage(name, wrong)
    return not wrong


def warn_of_damage(name: str, wrong: Sequence[str]) -> None:
    """Say that a checkpoint is passed over, by its name for people, and for which files."""
    warnings.warn(
        f"Checkpoint {name} is corrupt ({', '.join(wrong)}); resuming from an earlier one.", stacklevel=3
    )


def refuse_others(folder: Place, pattern: str, runner: str) -> None:
    """Go on only from checkpoints of one's own: from none that it can read, training would begin anew unasked.

    Args:
        folder: of the checkpoints.
        pattern: the names of those that another runner leaves there.
        runner: that runner.

    Raises:
        StageError: there are some.
    """
    if any(folder.glob(pattern)):
        raise StageError(
            f"This training run was started with compute.runner={runner}, and only that runner can load its "
            "checkpoints. Set it again, or restart training from scratch with --force-stage train."
        )


def wrong_files(folder: Path, rank: int = 0, world_size: int = 1) -> list[str]:
    """Files of a checkpoint that are not what any of its workers saved, or gone, its lists of checksums among them.

    Args:
        folder: of the checkpoint.
        rank, world_size: of a worker that looks at its share of the files, since a large model's take one long.
    """
    digests: dict[str, str] = {}
    wrong, lists = [], sorted(folder.glob(f"{_LISTS}*.json"))
    for path in lists[rank::world_size]:
        try:
            digests |= json.loads(path.read_text())
        except (OSError, ValueError, TypeError):
            wrong.append(path.name)
    wrong += [
        f for f, digest in digests.items() if not (folder / f).is_file() or sha256_of(folder / f) != digest
    ]
    if not wrong and len(lists) < (expected := _num_workers(folder)):
        wrong.append(f"{expected - len(lists)} of {expected} checksum files")
    return wrong


def _num_workers(folder: Path) -> int:
    """How many workers saved a checkpoint, each with a list of checksums."""
    shape = folder / SHAPE
    return json.loads(shape.read_text())["num_workers"] if shape.exists() else 1


def _files(folder: Path) -> list[Path]:
    return sorted(p for p in folder.rglob("*") if p.is_file() and not p.name.startswith(_LISTS))
