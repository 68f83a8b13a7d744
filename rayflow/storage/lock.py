"""The lock on a job's directory: one process works in it, and another one is told which.

The owner writes its record to `.lock` and renews it as a heartbeat, each time only over the version that it wrote
last. Another process watches the record, and takes over if it stands still. No clocks are compared.

On a disk the owner also holds a file lock, which the kernel releases even after `kill -9`. The heartbeat then decides
only between nodes, since some shared file systems keep file locks local to each node. For buckets, see `bucket_lock`.
"""

from __future__ import annotations

import contextlib
import errno
import getpass
import json
import os
import secrets
import socket
import threading
import time
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import IO, Any

from rayflow.errors import STORAGE_ERRORS, ArtifactError, LeaseError, LockedError
from rayflow.runtime.processes import boot_id, is_alive, this_process
from rayflow.runtime.threads import every
from rayflow.runtime.waiting import notify
from rayflow.storage.bucket.path import Bucket, Version
from rayflow.storage.files import storage_error, writing
from rayflow.storage.paths import Place

Record = dict[str, Any]

BEAT_S = 5.0
_RECORD_BYTES = 1024


@contextlib.contextmanager
def folder_lock(folder: Path, beat_s: float = BEAT_S, doing: str = "") -> Iterator[Claim]:
    """Hold the lock of `folder` while the block runs.

    Args:
        folder: exists already.
        beat_s: seconds between two heartbeats; every process that uses the folder must have the same.
        doing: the work in a few words, where several commands share the lock. It stays in the released record.

    Raises:
        LockedError: another process holds it: on which machine, its id, since when.
    """
    path = folder / ".lock"
    with writing(path):
        stream, is_new = _open(path)

    def has_ended(owner: Record) -> bool:
        """An owner on this machine would still hold the file lock. An empty record may be another node's new one."""
        return owner.get("machine") == _machine() if owner else is_new

    with stream, _file_lock(path):
        claim = Claim(_RecordFile(path, stream), folder, beat_s, doing)
        with writing(path):
            if claim.acquire(has_ended):
                time.sleep(beat_s)  # if two nodes take over at once, the later writer has the directory
                claim.confirm()
        with claim.held():
            yield claim


class Claim:
    """This process's record in the `.lock` file of a directory."""

    def __init__(self, file: Bucket | _RecordFile, folder: Place, beat_s: float, doing: str = "") -> None:
        self._file, self._folder, self._beat_s = file, folder, beat_s
        self._record = own_record() | {"claim": secrets.token_hex(8)}
        self._work = {"doing": doing, "since": self._record["since"]} if doing else {}
        self._record |= self._work
        self._version: Version | None = None
        self._last_beat = 0.0
        self._is_lost = False
        self._mutex = threading.Lock()  # the heartbeat's thread and any writer may renew the record

    def acquire(self, has_ended: Callable[[Record], bool]) -> bool:
        """Write the first record. Returns whether it replaces that of an owner whose heartbeat has stopped.

        Args:
            has_ended: whether a record's owner is known to be dead, so that its heartbeat need not be awaited.

        Raises:
            LockedError: another process holds the lock, or was faster.
        """
        owner, self._version = self._read()
        is_held = self._version is not None and "released" not in owner and not has_ended(owner)
        if is_held:
            self._wait_for_silence(owner)
        self.confirm()
        return is_held

    def confirm(self) -> None:
        """Renew the record, or raise `LockedError` with the owner that has replaced it."""
        if not self._beat():
            raise _busy(self._folder, self._read()[0])

    @contextlib.contextmanager
    def held(self) -> Iterator[None]:
        """Send heartbeats while the block runs, and then release the lock."""
        try:
            # A full disk or an outage must not end a run because of a heartbeat.
            with every(self._beat_s, self._beat, "run-lock", forgive=STORAGE_ERRORS):
                yield
        finally:
            with contextlib.suppress(*STORAGE_ERRORS):  # a silent record is taken over anyway
                self._write(self._work | {"released": time.time()})

    def check(self) -> None:
        """Raise `LeaseError` once another process has taken over, which it can only after three missed heartbeats."""
        if self._is_lost or (abs(time.time() - self._last_beat) > 2 * self._beat_s and not self._beat()):
            raise LeaseError(
                f"This process missed its heartbeats, and another process has taken over {self._folder}. Finished "
                "work is kept."
            )

    def _wait_for_silence(self, owner: Record) -> None:
        if is_alive(owner):
            raise _busy(self._folder, owner)
        who = f"Process {owner.get('pid')} on {owner.get('host')}" if owner else "An unknown process"
        notify(
            f"{who} holds the lock on {self._folder}. Waiting for its heartbeat for at most "
            f"{3 * self._beat_s:.0f} s."
        )
        for _ in range(15):
            time.sleep(self._beat_s / 5)
            latest, version = self._read()
            if version != self._version:
                raise _busy(self._folder, owner or latest)

    def _beat(self) -> bool:
        now = time.time()  # unlike the monotonic clock, this one counts a machine's sleep
        if is_written := self._write(self._record | {"beat": now}):
            self._last_beat = now
        return is_written

    def _write(self, record: Record) -> bool:
        """Replace this process's record; False once another process has taken over."""
        with self._mutex:
            while not self._is_lost:
                if version := self._file.swap(json.dumps(record).encode(), self._version):
                    self._version = version
                    return True
                # A heartbeat that seemed to fail may have arrived; then its version is the one to replace.
                owner, self._version = self._read()
                self._is_lost = owner.get("claim") != self._record["claim"]
            return False

    def _read(self) -> tuple[Record, Version | None]:
        try:
            content, version = self._file.read_version()
        except FileNotFoundError:
            return {}, None
        return owner_in(content), version


class _RecordFile:
    """A `.lock` file on a disk, with the conditional write of a `Bucket`. The write is atomic only by the file lock."""

    def __init__(self, path: Path, stream: IO[bytes]) -> None:
        self._path, self._descriptor = path, stream.fileno()

    def read_version(self) -> tuple[bytes, Version]:
        content = self._path.read_bytes()  # opening the file again makes NFS revalidate its cache
        return content, {"content": content.hex()}

    def swap(self, data: bytes, before: Version | None) -> Version | None:
        if self.read_version()[1] != before:
            return None
        content = data.ljust(_RECORD_BYTES)  # overwritten in place, so that nobody reads an empty file
        os.pwrite(self._descriptor, content, 0)
        os.fsync(self._descriptor)
        return {"content": content.hex()}


def _open(path: Path) -> tuple[IO[bytes], bool]:
    """The lock's file, and whether this call has created it."""
    try:
        return open(path, "xb", buffering=0), True
    except FileExistsError:
        return open(path, "r+b", buffering=0), False


def _file_lock(path: Path) -> contextlib.AbstractContextManager[object]:
    """Take the kernel's lock. Forked children, such as a reward's workers, do not inherit it."""
    from filelock import FileLock, Timeout

    try:
        return FileLock(path, thread_local=False, fallback_to_soft=False).acquire(blocking=False)
    except Timeout:
        raise _busy(path.parent, owner_in(path.read_bytes())) from None
    except OSError as error:
        if error.errno not in (errno.ENOSYS, errno.ENOLCK, errno.EOPNOTSUPP):
            raise storage_error(error, path) from error
        raise ArtifactError(
            f"{path.parent} cannot be locked ({error.strerror}). Its file system does not support file locks: put "
            "runs_dir on another file system."
        ) from error


def own_record() -> Record:
    """Who holds a lock that this process takes now."""
    return {**this_process(), "machine": _machine(), "user": _user(), "since": time.time()}


def owner_in(content: bytes) -> Record:
    """What a record says; nothing where it is being written just now."""
    try:
        record = json.loads(content)
    except ValueError:
        return {}
    return record if isinstance(record, dict) else {}


def _busy(folder: Place, owner: Record) -> LockedError:
    """What a process is told that finds this record."""
    who = ""
    if "pid" in owner:
        since = datetime.fromtimestamp(float(owner.get("since", 0)), tz=UTC)
        who = (
            f": process {owner['pid']} of {owner.get('user')} on {owner.get('host')}, "
            f"since {since:%Y-%m-%d %H:%M:%S} UTC"
        )
    if doing := owner.get("doing"):
        return LockedError(f"Another process is working in {folder} ({doing}){who}. Wait for it.")
    return LockedError(
        f"Another process is working in {folder}{who}. Wait for it, or give this run another name."
    )


def _machine() -> str:
    """What is the same for all processes of one kernel: containers, too, share its locks."""
    return boot_id() or socket.gethostname()


def _user() -> str:
    try:
        return getpass.getuser()
    except (KeyError, OSError):  # a container's user need not have a name
        return str(os.getuid())
