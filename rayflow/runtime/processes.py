"""This process: a name by which another one can tell whether it still runs, its environment, and its end."""

from __future__ import annotations

import multiprocessing
import os
import socket
import sys
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any


def this_process() -> dict[str, Any]:
    """This process, named so that another one on the same machine can tell whether it still runs."""
    return {"host": socket.gethostname(), "pid": os.getpid(), "started": _started(os.getpid()), **_machine()}


def is_gone(who: dict[str, Any]) -> bool:
    """Whether a process is known to be dead: of this machine, and not there any more.

    False where that cannot be known: another machine, or another container, which counts its own processes.
    """
    return _is_of_here(who) and _started(who["pid"]) != who["started"]


def is_alive(who: dict[str, Any]) -> bool:
    """Whether a process is known to run; False where that cannot be known."""
    return _is_of_here(who) and _started(who["pid"]) == who["started"]


def end_with_parent() -> None:
    """End this process, which `multiprocessing` has started, as soon as the one that started it has ended."""
    parent = multiprocessing.parent_process()
    if parent is None:
        return

    def wait() -> None:
        parent.join()
        os._exit(1)

    threading.Thread(target=wait, name="end-with-parent", daemon=True).start()


def boot_id() -> str:
    """This start of this machine: the same for all processes of one kernel, containers too; "" where it is not told."""
    with suppress(OSError):
        return Path("/proc/sys/kernel/random/boot_id").read_text(encoding="ascii").strip()
    return ""


def _is_of_here(who: dict[str, Any]) -> bool:
    here = _machine()
    known = bool(here["boot"] and here["namespace"])
    return known and all(who.get(key) == value for key, value in here.items())


def _machine() -> dict[str, str]:
    """This start of this machine, and the space in which its process numbers mean something."""
    namespace = ""
    with suppress(OSError):
        namespace = os.readlink("/proc/self/ns/pid")
    return {"boot": boot_id(), "namespace": namespace}


def _started(pid: int) -> str | None:
    """When a process started, in ticks since boot, so that a reused number is not taken for it; None if gone."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    except OSError:
        return None
    return None if fields[0] == "Z" else fields[19]


def loopback_variables() -> dict[str, str]:
    """The environment in which vLLM and PyTorch listen on the loopback interface only. The user's own values win."""
    interface = "lo" if sys.platform == "linux" else "lo0"
    variables = {
        "VLLM_HOST_IP": "127.0.0.1",
        "GLOO_SOCKET_IFNAME": interface,
        "NCCL_SOCKET_IFNAME": interface,
    }
    return {name: os.environ.get(name, value) for name, value in variables.items()}


@contextmanager
def environment(variables: Mapping[str, object]) -> Iterator[None]:
    """Set environment variables for the block, and for the processes that it starts."""
    before = {name: os.environ.get(name) for name in variables}
    os.environ.update({name: str(value) for name, value in variables.items()})
    try:
        yield
    finally:
        for name, value in before.items():
            if value is None:
                os.environ.pop(name, None)
            else:
                os.environ[name] = value
