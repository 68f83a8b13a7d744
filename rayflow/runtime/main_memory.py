"""Main memory: how much is left, the size of its pages, and when freed memory and garbage are given back."""

from __future__ import annotations

import contextlib
import ctypes
import gc
import os
import re
from collections.abc import Iterator
from pathlib import Path

import psutil

_CGROUP = Path("/sys/fs/cgroup")
_HUGE_PAGES = Path("/sys/kernel/mm/transparent_hugepage/enabled")
_RARE_THRESHOLD = 200_000


def allocatable_bytes() -> int:
    """Memory that this process can still allocate, within its container's limit.

    The page cache counts as free. Saving a large model fills it, and the kernel gives it back on demand.
    """
    available = int(psutil.virtual_memory().available)
    with contextlib.suppress(OSError, ValueError):  # no cgroup v2, or the limit is "max"
        limit, used = (int((_CGROUP / name).read_text()) for name in ("memory.max", "memory.current"))
        cache = re.findall(r"^(?:in)?active_file (\d+)$", (_CGROUP / "memory.stat").read_text(), re.MULTILINE)
        available = min(available, limit - used + sum(map(int, cache)))
    return available


def request_huge_pages() -> None:
    """Let PyTorch ask for transparent huge pages, where Linux gives them only on request. The user's setting wins.

    Page faults are a large part of loading and saving a model on CPU. PyTorch reads the variable at its first
    allocation, and child processes inherit it, such as those of a local Ray.
    """
    with contextlib.suppress(OSError):
        if "[madvise]" in _HUGE_PAGES.read_text():
            os.environ.setdefault("THP_MEM_ALLOC_ENABLE", "1")


def release_freed_memory() -> None:
    """Return to the system, once, the memory that `hardware.keep_freed_memory` holds. Does nothing without glibc.

    It is kept while twice this process's size is still free: the page faults of getting it back take seconds.
    """
    if allocatable_bytes() < 2 * psutil.Process().memory_info().rss:
        with contextlib.suppress(AttributeError):
            ctypes.CDLL(None).malloc_trim(0)


@contextlib.contextmanager
def rare_garbage_collection() -> Iterator[None]:
    """Around large imports and loads, which otherwise spend much of their time in collections that find nothing."""
    thresholds = gc.get_threshold()
    gc.set_threshold(_RARE_THRESHOLD, *thresholds[1:])
    try:
        yield
    finally:
        if thresholds[0] != _RARE_THRESHOLD:  # else another block, perhaps in another thread, restores it
            gc.set_threshold(*thresholds)
