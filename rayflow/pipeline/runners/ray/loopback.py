"""A Ray that a run starts for itself has one node, so nothing of it listens on the network."""

from __future__ import annotations

import os
import socket
from collections.abc import Iterator
from contextlib import contextmanager

from ray._private import ray_constants

from rayflow.runtime.processes import environment, loopback_variables

_CLUSTER = "RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER"
"""Despite its name, it applies on Linux too: 0 makes the loopback address the node's."""


@contextmanager
def on_loopback() -> Iterator[None]:
    """Around `ray.init`, whose processes inherit the variables. The user's own values win."""
    variables = loopback_variables() | {_CLUSTER: os.environ.get(_CLUSTER, "0")}
    before = ray_constants.ENABLE_RAY_CLUSTER  # read when Ray was imported
    ray_constants.ENABLE_RAY_CLUSTER = before and _CLUSTER in os.environ
    try:
        with environment(variables):
            yield
    finally:
        ray_constants.ENABLE_RAY_CLUSTER = before


def is_on_loopback() -> bool:
    """In a worker: whether its Ray was started so."""
    return os.environ.get(_CLUSTER) == "0"


def listening_socket(host: str, port: int = 0) -> socket.socket:
    """On this address alone."""
    return socket.create_server((host, port), family=socket.AF_INET6 if ":" in host else socket.AF_INET)
