"""Work beside the calling thread: concurrent network calls, periodic calls, and a notebook's running event loop."""

from __future__ import annotations

import asyncio
import contextlib
import os
import sys
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from typing import TypeVar

Item = TypeVar("Item")
Result = TypeVar("Result")
_MAX_NICENESS = 19


def ahead(call: Callable[[Item], Result], items: Iterable[Item], width: int) -> Iterator[Result]:
    """Like `map`, with up to `width` calls under way, and no more results waiting; 1 starts no thread."""
    if width == 1:
        yield from map(call, items)
        return
    waiting: deque[Future[Result]] = deque()
    with ThreadPoolExecutor(width, thread_name_prefix="ahead") as pool:
        for item in items:
            waiting.append(pool.submit(call, item))
            if len(waiting) == width:
                yield waiting.popleft().result()
        while waiting:
            yield waiting.popleft().result()


def for_all(call: Callable[[Item], object], items: Iterable[Item], width: int) -> None:
    """The same for calls without a result: returns when all have ended."""
    deque(ahead(call, items, width), maxlen=0)


@contextlib.contextmanager
def every(
    seconds: float,
    act: Callable[[], object],
    name: str,
    *,
    rest: float = 0.0,
    at_end: bool = False,
    forgive: tuple[type[Exception], ...] = (),
) -> Iterator[None]:
    """Call `act` in a thread while the block runs, the first time after `seconds`.

    Args:
        seconds: between the end of a call and the next one.
        act: ends the calls by returning False; an exception ends them too.
        name: of the thread.
        rest: at least so many times as long as a call has taken is waited for the next one.
        at_end: call it once more when the block has ended, however it did.
        forgive: exceptions that do not end the calls in the thread, such as those of storage that comes back.
    """
    stop = threading.Event()

    def beat() -> None:
        took = 0.0
        while not stop.wait(max(seconds, rest * took)):
            begin = time.monotonic()
            with contextlib.suppress(*forgive):
                if act() is False:
                    return
            took = time.monotonic() - begin

    thread = threading.Thread(target=beat, daemon=True, name=name)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()
        if at_end:
            act()


def lower_priority() -> None:
    """Give the calling thread, and those that it starts, the highest niceness. Only Linux keeps one for each thread."""
    if sys.platform == "linux":
        with contextlib.suppress(OSError):
            os.setpriority(os.PRIO_PROCESS, threading.get_native_id(), _MAX_NICENESS)


@contextmanager
def event_loop_hidden() -> Iterator[None]:
    """Let the block start event loops of its own, such as `asyncio.run`, which refuses where one is running.

    The running loop stands still until the block ends, as it does during any call that takes its time. The work stays
    in its thread, so that an interrupt reaches it.
    """
    loop = asyncio._get_running_loop()
    if loop is None:
        yield
        return
    task = asyncio.current_task(loop)
    if task is not None:
        asyncio._leave_task(loop, task)
    asyncio._set_running_loop(None)
    try:
        yield
    finally:
        asyncio._set_running_loop(loop)
        if task is not None:
            asyncio._enter_task(loop, task)
        asyncio.set_event_loop(loop)  # `asyncio.run` leaves the thread without one
