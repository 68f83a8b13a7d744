"""The lock on a job in a bucket, and the probe of what it counts on: writes that happen only on a condition.

The record and its heartbeat are those of `lock`. The store's conditions make a takeover atomic, and every write below
the directory is fenced: an owner that was only asleep finds out before its next write.
"""

from __future__ import annotations

import contextlib
import secrets
from collections.abc import Iterator

from rayflow.errors import ConfigError
from rayflow.runtime.processes import is_gone
from rayflow.storage.bucket.path import FENCES, Bucket
from rayflow.storage.lock import Claim

BEAT_S = 15.0
"""Longer than on a disk: in a bucket with versions, each beat leaves one."""
PROBE = ".probe-"
_PROBED: set[str] = set()


def probe(folder: Bucket) -> None:
    """Try a store's conditional writes, once in a process: some accept the conditions, and ignore them.

    Raises:
        ConfigError: two writers could both think that they were first.
    """
    if folder.top in _PROBED:
        return
    # Twice: the process that gets the lock deletes all probes that it finds, also one that is under way.
    holds = _heeds_conditions(folder) or _heeds_conditions(folder)
    if not holds:
        raise ConfigError(
            f"{folder.top} ignores conditional writes (If-None-Match, If-Match), without which rows could be lost "
            "or duplicated: upgrade that store, or put runs_dir on another store."
        )
    _PROBED.add(folder.top)


def _heeds_conditions(folder: Bucket) -> bool:
    trial = folder / f"{PROBE}{secrets.token_hex(8)}"
    try:
        first = trial.swap(b"first", None)
        return bool(
            not trial.swap(b"again", None) and trial.swap(b"next", first) and not trial.swap(b"stale", first)
        )
    finally:
        trial.unlink()


def delete_probes(folder: Bucket) -> None:
    """Delete what processes have left that were killed in `probe`; for the process that owns the folder."""
    for left in folder.glob(f"{PROBE}*"):
        left.unlink()


@contextlib.contextmanager
def bucket_lock(folder: Bucket, beat_s: float = BEAT_S, doing: str = "") -> Iterator[Claim]:
    """Hold the lock of `folder` while the block runs; as `lock.folder_lock`.

    Raises:
        LockedError: another process holds it.
        LeaseError: from a write of this process below `folder`, after another one has taken over.
    """
    probe(folder)
    claim = Claim(folder / ".lock", folder, beat_s, doing)
    claim.acquire(has_ended=is_gone)
    with claim.held():
        FENCES[str(folder)] = claim.check
        try:
            delete_probes(folder)
            yield claim
        finally:
            del FENCES[str(folder)]
