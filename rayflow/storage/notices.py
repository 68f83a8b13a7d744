"""Notices of remote workers (see `runtime.waiting.notify`), carried to the driver's terminal through the run's logs."""

from __future__ import annotations

import os
import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

from rayflow.errors import STORAGE_ERRORS
from rayflow.runtime import waiting
from rayflow.runtime.threads import every
from rayflow.storage.files import read_json, write_json
from rayflow.storage.paths import Place

POLL_S = 15.0
_DIRECTORY = "notices"


def publish_notices(logs: Place) -> None:
    """In a worker: keep this process's latest notice in a file under `logs`."""
    path = logs / _DIRECTORY / f"{socket.gethostname()}-{os.getpid()}.json"

    def publish(text: str) -> None:
        with suppress(*STORAGE_ERRORS):
            path.parent.mkdir(parents=True, exist_ok=True)
            write_json(path, {"text": text})

    waiting.listeners[:] = [publish]


@contextmanager
def relayed_notices(logs: Place, show: Callable[[str], object]) -> Iterator[None]:
    """On the driver: show the notices that workers publish during the block, equal ones once."""

    def take() -> list[str]:
        texts = []
        with suppress(*STORAGE_ERRORS):
            for path in (logs / _DIRECTORY).glob("*.json"):
                texts.append(read_json(path)["text"])
                path.unlink(missing_ok=True)
        return list(dict.fromkeys(texts))

    def relay() -> None:
        for text in take():
            show(text)

    take()  # those of an earlier start are out of date
    with every(POLL_S, relay, "notices", rest=20):
        yield
