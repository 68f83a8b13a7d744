"""A Ray that a run starts for itself has one node, so nothing of it listens on the network."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager

from ray._private import ray_constants

from rayflow.runtime.processes import environment

_INTERFACE = "lo" if sys.platform == "linux" else "lo0"
_VARIABLES = {
    # Despite its name, it applies on Linux too: 0 makes the loopback address the node's.
    "RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER": "0",
    "VLLM_HOST_IP": "127.0.0.1",
    "GLOO_SOCKET_IFNAME": _INTERFACE,
    "NCCL_SOCKET_IFNAME": _INTERFACE,
}


@contextmanager
def on_loopback() -> Iterator[None]:
    """Around `ray.init`, whose processes inherit the variables. The user's own values win."""
    variables = {name: os.environ.get(name, value) for name, value in _VARIABLES.items()}
    before = ray_constants.ENABLE_RAY_CLUSTER  # read when Ray was imported
    ray_constants.ENABLE_RAY_CLUSTER = before and "RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER" in os.environ
    try:
        with environment(variables):
            yield
    finally:
        ray_constants.ENABLE_RAY_CLUSTER = before
