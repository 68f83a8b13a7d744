"""Ray Train's backend for PyTorch. Its rendezvous stays on loopback where Ray does, and its controller ends."""

from __future__ import annotations

import atexit
import importlib
import logging
import os
from typing import Any

import ray
from ray.train.torch import TorchConfig

from rayflow.pipeline.runners.ray.loopback import is_on_loopback, listening_socket


class LoopbackTorchConfig(TorchConfig):
    """On a cluster its rendezvous is that of `TorchConfig`."""

    @property
    def backend_cls(self) -> type:
        return _Backend


class _Backend(TorchConfig().backend_cls):  # type: ignore[misc]
    def on_start(self, worker_group: Any, backend_config: TorchConfig) -> None:
        if ray.get_runtime_context().get_actor_id():  # Ray Train's controller, and never the driver
            atexit.register(_exit_without_destructors)
        worker_group.execute_single(0, _bind_store)
        super().on_start(worker_group, backend_config)


def _exit_without_destructors() -> None:
    """Ray's C++ destructors can deadlock in the controller, which then keeps 370 MB even after Ray has stopped."""
    logging.shutdown()
    os._exit(0)


def _bind_store() -> None:
    """PyTorch's store listens on every interface unless it is given a socket, for which Ray Train has no setting."""
    if not is_on_loopback():
        return
    rendezvous: Any = importlib.import_module("torch.distributed.rendezvous")
    plain = rendezvous.TCPStore

    def bound(host_name: str, port: int, **arguments: Any) -> Any:
        rendezvous.TCPStore = plain
        return plain(
            host_name, port, master_listen_fd=listening_socket(host_name, port).detach(), **arguments
        )

    rendezvous.TCPStore = bound
