"""The process that imports the user's tools once, and forks for each connection. A connection is one episode.

So no episode sees what another has changed in memory, a blocking tool holds up no other, and a crash ends one episode.
The server is a fresh interpreter, and has nothing of the engine. Each line on a connection is one JSON message.
"""

from __future__ import annotations

import gc
import json
import os
import resource
import socketserver
import sys
import sysconfig
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

import psutil

from rayflow.environments.user_tools import UserTools
from rayflow.errors import RayflowError
from rayflow.redaction import hide, redact_streams

_LIBRARIES = tuple({sysconfig.get_path(name) for name in ("stdlib", "purelib", "platlib")})
_inherited: list[object] = []
"""Modules that hold what an episode must not use. Freeing them could close a connection of the parent."""


class _Server(socketserver.ForkingMixIn, socketserver.UnixStreamServer):
    max_children = sys.maxsize  # the client limits them
    request_queue_size = 4096
    parent: int
    tools: Callable[[], UserTools]
    memory_bytes: int | None

    def service_actions(self) -> None:
        super().service_actions()
        if os.getppid() != self.parent:
            os._exit(0)


class _Episode(socketserver.StreamRequestHandler):
    server: _Server

    def handle(self) -> None:
        self.server.socket.close()
        _limit_memory(self.server.memory_bytes)
        self._send({"value": os.getpid()})
        tools = None
        with suppress(SystemExit, ConnectionError):
            for line in self.rfile:
                method, *arguments = json.loads(line)
                try:
                    tools = tools or self.server.tools()
                    reply = {"value": getattr(tools, method)(*arguments)}
                except Exception as error:
                    kind = "" if isinstance(error, RayflowError) else f"{type(error).__name__}: "
                    reply = {"error": hide(f"{kind}{error}")[:2000]}
                self._send(reply)
        del tools
        gc.collect()  # the process ends without finalizers, and a temporary directory would stay

    def _send(self, message: dict[str, Any]) -> None:
        self.wfile.write(json.dumps(message).encode() + b"\n")


def start(
    path: str, tools: list[str], factory: str | None, max_output_chars: int, memory_bytes: int | None
) -> None:
    """The target of a `WorkerProcess`: returns once the server listens at `path`. It ends with this process."""
    redact_streams()
    load = partial(UserTools, tools, factory, max_output_chars)
    modules, opened = set(sys.modules), _opened()
    loaded = load()
    server = _Server(path, _Episode)
    server.parent, server.memory_bytes = os.getpid(), memory_bytes
    if _opened() - 1 == opened:  # the server's socket is the one
        server.tools = lambda: loaded
    else:
        # Forks would share a file or connection that the import has opened, and lack its threads.
        for name in set(sys.modules) - modules:
            is_named = any(each.partition(":")[0] == name for each in (*tools, factory or ""))
            if is_named or _is_users(sys.modules[name]):
                _inherited.append(sys.modules.pop(name))
        _inherited.append(loaded)
        server.tools = load
    gc.freeze()  # a collection in an episode would copy every page
    if os.fork() == 0:
        server.serve_forever()
    server.socket.close()


def _opened() -> int:
    return int(psutil.Process().num_fds()) + threading.active_count()


def _is_users(module: object) -> bool:
    """A package of the user's may have no file of its own."""
    places = [vars(module).get("__file__"), *vars(module).get("__path__", ())]
    return any(place and not str(place).startswith(_LIBRARIES) for place in places)


def _limit_memory(memory_bytes: int | None) -> None:
    """Address space is not limited, since a JVM or Node.js that a tool starts reserves far more than it uses."""
    if memory_bytes is not None and sys.platform == "linux":
        limit = psutil.Process().memory_info().data + memory_bytes
        with suppress(ValueError):  # a lower limit holds already
            resource.setrlimit(resource.RLIMIT_DATA, (limit, limit))
