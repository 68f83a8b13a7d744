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

_CGROUP, _OWN_CGROUPS = Path("/sys/fs/cgroup"), Path("/proc/self/cgroup")
_CGROUP_FILES = {
    "": ("memory.max", "memory.current", ""),
    "memory": ("memory.limit_in_bytes", "memory.usage_in_bytes", "total_"),
}
"""For cgroup v2 and v1: the limit, the usage, and the prefix of the statistics that include nested groups."""
_HUGE_PAGES = Path("/sys/kernel/mm/transparent_hugepage/enabled")
_RARE_THRESHOLD = 200_000


def memory_bytes() -> tuple[int, int]:
    """The total memory and what this process can still allocate, within the limits of its container or its job.

    The page cache counts as free. Saving a large model fills it, and the kernel gives it back on demand.
    """
    machine = psutil.virtual_memory()
    totals, free = zip((machine.total, machine.available), *_cgroup_limits(), strict=True)
    return min(totals), max(0, min(free))


def allocatable_bytes() -> int:
    """The second number of `memory_bytes`."""
    return memory_bytes()[1]


def _cgroup_limits() -> Iterator[tuple[int, int]]:
    """The limit and the free bytes of this process's cgroup, and of those above it. Slurm and systemd nest them."""
    own = _OWN_CGROUPS.read_text() if _OWN_CGROUPS.exists() else ""
    for controller, path in re.findall(r"^\d+:(memory|):/(.*)$", own, re.MULTILINE):
        limit_file, used_file, prefix = _CGROUP_FILES[controller]
        for group in (Path(path), *Path(path).parents):
            directory = _CGROUP / controller / group
            with contextlib.suppress(
                OSError, ValueError
            ):  # it is outside the container, or its limit is "max"
                limit, used = (int((directory / name).read_text()) for name in (limit_file, used_file))
                stat = (directory / "memory.stat").read_text()
                cache = re.findall(rf"^{prefix}(?:in)?active_file (\d+)$", stat, re.MULTILINE)
                yield limit, limit - used + sum(map(int, cache))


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
