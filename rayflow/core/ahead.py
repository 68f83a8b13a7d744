"""Calls that mostly wait for a network, made side by side and handed on in order."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from typing import TypeVar

Item = TypeVar("Item")
Result = TypeVar("Result")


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
