"""The child's side of `WorkerProcess`: import the target, then answer one line of JSON with another.

It runs as a script and imports only the standard library, so the child loads nothing but what its target needs.
"""

from __future__ import annotations

import fcntl
import importlib
import json
import os
import resource
import select
import signal
import sys
import traceback
from collections.abc import Callable
from contextlib import suppress
from functools import reduce
from pathlib import Path
from typing import Any

MAX_MESSAGE_CHARACTERS = 4000


def serve(channel: int, lifeline: int) -> None:
    """Answer requests until the parent closes the channel."""
    os.set_inheritable(channel, False)
    os.set_inheritable(lifeline, False)
    _die_with_parent(lifeline)
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    # A parent that ignores SIGCHLD passes that on, and every command that the target runs would seem to succeed.
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    with open(channel, "rb", closefd=False) as requests, open(channel, "wb", closefd=False) as replies:

        def reply(line: str) -> None:
            replies.write(line.encode("ascii") + b"\n")
            replies.flush()

        settings = json.loads(requests.readline())
        try:
            module, _, name = settings["target"].partition(":")
            target: Any = reduce(getattr, name.split("."), importlib.import_module(module))
            if not callable(target):
                raise TypeError(f"'{name}' is not callable")
            _limit_memory(settings["memory_bytes"])
        except BaseException as error:  # a module may even call sys.exit while it is imported
            reply(_described(error))
            return
        reply('{"value": null}')
        for line in requests:
            reply(_call(target, line))


def _call(target: Callable[..., Any], line: bytes) -> str:
    pid = os.getpid()
    try:
        request = json.loads(line)
        # The default action of SIGPROF ends the process, so the limit also holds inside C code.
        signal.signal(signal.SIGPROF, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGPROF])
        signal.setitimer(signal.ITIMER_PROF, request["cpu_seconds"] or 0)
        return json.dumps({"value": target(*request["arguments"])})
    except MemoryError:
        return '{"memory": true}'
    except SystemExit as error:
        os._exit(error.code if isinstance(error.code, int) else int(error.code is not None))
    except BaseException as error:
        return _described(error)
    finally:
        if os.getpid() != pid:  # the target forked, and a second reply would answer the next call
            os._exit(0)
        signal.setitimer(signal.ITIMER_PROF, 0)


def _described(error: BaseException) -> str:
    return json.dumps(
        {
            "type": type(error).__name__,
            "message": str(error)[:MAX_MESSAGE_CHARACTERS],
            "traceback": "".join(traceback.format_exception(error))[-MAX_MESSAGE_CHARACTERS:],
        }
    )


def _die_with_parent(lifeline: int) -> None:
    """Have Linux kill this process group when the parent's end of the pipe closes.

    PR_SET_PDEATHSIG would fire when the parent's *thread* ends, and a watching thread would starve behind the GIL.
    On other systems the child ends when it next reads the channel.
    """
    if sys.platform == "linux":
        fcntl.fcntl(lifeline, fcntl.F_SETOWN, -os.getpid())
        fcntl.fcntl(lifeline, fcntl.F_SETSIG, signal.SIGKILL)
        fcntl.fcntl(lifeline, fcntl.F_SETFL, os.O_ASYNC)
    closed = select.poll()
    closed.register(lifeline)
    if closed.poll(0):
        os._exit(1)


def _limit_memory(memory_bytes: int | None) -> None:
    """Allow this much address space beyond the imports', whose size depends on the machine's number of cores."""
    if memory_bytes is None:
        return
    with suppress(FileNotFoundError):  # only Linux has the file, and only Linux enforces the limit
        pages = int(Path("/proc/self/statm").read_text(encoding="ascii").split()[0])
        limit = pages * resource.getpagesize() + memory_bytes
        hard = resource.getrlimit(resource.RLIMIT_AS)[1]
        resource.setrlimit(
            resource.RLIMIT_AS, (limit if hard == resource.RLIM_INFINITY else min(limit, hard), hard)
        )


if __name__ == "__main__":
    descriptors = int(sys.argv[1]), int(sys.argv[2])
    del sys.argv[1:]
    serve(*descriptors)
