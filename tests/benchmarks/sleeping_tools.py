"""A tool that only waits, as an ordinary function and as a coroutine."""

import asyncio
import time


def wait(seconds: float) -> str:
    """Waits.

    Args:
        seconds: How long.
    """
    time.sleep(seconds)
    return "over"


async def pause(seconds: float) -> str:
    """Waits.

    Args:
        seconds: How long.
    """
    await asyncio.sleep(seconds)
    return "over"


def answered(completions, **columns):
    return [float(turns[-1]["content"] == "done") for turns in completions]
