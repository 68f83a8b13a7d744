"""Carries the workers' counters (see `runtime.activity`) to the driver.

They go through the key-value store of Ray's head. Files would cost a bucket a request for every worker and beat, and
an actor that collects them would add a process to the start of every step.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import secrets
from collections.abc import Iterator
from pathlib import Path

import rayflow.pipeline.runners.ray.environment  # noqa: F401

import ray
from ray.experimental.internal_kv import internal_kv_get_gcs_client

from rayflow.pipeline.progress.workers import HEARTBEATS, Heartbeat
from rayflow.runtime.activity import COUNTERS, Activity
from rayflow.runtime.threads import every

TRAINING = "train"
"""The channel of training workers."""

_NAMESPACE = b"rayflow"
_TIMEOUT_S = 10
_BEATS_PER_SECOND = 100
"""That the head gets from one pool, at the most."""
_BULK_BYTES = 2**20
"""Less than this between two heartbeats is logs and Ray's own traffic."""
_ERRORS = (ray.exceptions.RayError, OSError, RuntimeError)
"""A head that does not answer must not end the work that only reports on itself."""


def interval_for(num_workers: int) -> float:
    """Seconds between two heartbeats of each worker of a pool."""
    return max(1.0, num_workers / _BEATS_PER_SECOND)


@contextlib.contextmanager
def heartbeats(channel: str, interval: float = 1.0, with_io: bool = False) -> Iterator[None]:
    """In a worker: send what this process's counters gain while the block runs.

    Args:
        channel: that the driver listens on.
        interval: seconds.
        with_io: count reading and writing as a sign of life, for checkpoints and models.
    """
    key, numbers = _key(channel, "beat", secrets.token_hex(8)), itertools.count()
    last, bulk, before = io_bytes(), 0, COUNTERS.snapshot()

    def beat() -> None:
        nonlocal last, bulk
        if with_io:
            now = io_bytes()
            bulk, last = bulk + (now - last if now - last >= _BULK_BYTES else 0), now
        stages = {
            name: list(vars(each - before.get(name, Activity())).values())
            for name, each in COUNTERS.snapshot().items()
            if each != before.get(name)
        }
        value = json.dumps([stages, next(numbers), interval, bulk]).encode()
        internal_kv_get_gcs_client().internal_kv_put(key, value, True, _NAMESPACE, _TIMEOUT_S)

    with every(interval, beat, "heartbeat", forgive=_ERRORS):
        yield


@contextlib.contextmanager
def listening(channel: str) -> Iterator[None]:
    """On the driver: put the heartbeats of a channel into `HEARTBEATS` while the block runs."""
    store, prefix = internal_kv_get_gcs_client(), _key(channel, "beat", "")

    def collect() -> None:
        keys = store.internal_kv_keys(prefix, _NAMESPACE, _TIMEOUT_S)
        for key, value in (store.internal_kv_multi_get(keys, _NAMESPACE, _TIMEOUT_S) if keys else {}).items():
            stages, *rest = json.loads(value)
            HEARTBEATS.note(key.decode(), Heartbeat({k: Activity(*v) for k, v in stages.items()}, *rest))

    if store is None:  # Ray Client has no connection to the head's store: commits are all that is seen
        yield
        return
    try:
        with every(0.5, collect, "heartbeats", rest=50, forgive=_ERRORS):
            yield
    finally:
        with contextlib.suppress(*_ERRORS):
            store.internal_kv_del(_key(channel, ""), True, _NAMESPACE, 1)


def count_failed_start(channel: str, stage: str) -> int:
    """In a worker that did not start: how many of its stage have failed since one last did."""
    store, prefix = internal_kv_get_gcs_client(), _key(channel, "failed", stage, "")
    store.internal_kv_put(prefix + secrets.token_hex(8).encode(), b"", True, _NAMESPACE, _TIMEOUT_S)
    return len(store.internal_kv_keys(prefix, _NAMESPACE, _TIMEOUT_S))


def forget_failed_starts(channel: str, stage: str) -> None:
    """In a worker that has started."""
    with contextlib.suppress(*_ERRORS):
        internal_kv_get_gcs_client().internal_kv_del(
            _key(channel, "failed", stage, ""), True, _NAMESPACE, _TIMEOUT_S
        )


def _key(*parts: str) -> bytes:
    return "/".join((ray.get_runtime_context().get_job_id(), *parts)).encode()


def io_bytes() -> int:
    """What this process has read and written, by system calls and through mapped files; 0 where Linux does not say."""
    try:
        counts = dict(line.split(": ") for line in Path("/proc/self/io").read_text().splitlines())
        return sum(int(counts[name]) for name in ("rchar", "wchar", "read_bytes"))
    except (OSError, KeyError, ValueError):
        return 0
