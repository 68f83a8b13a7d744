"""Ray Train's controller ends with its training."""

import atexit
import contextlib
import os
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import psutil
import pytest
import ray.cloudpickle
import ray.train
from ray.train.torch import TorchTrainer

from rayflow.pipeline.runners.ray.torch_backend import LoopbackTorchConfig

pytestmark = pytest.mark.long


class HangingExit(ray.train.UserCallback):
    """Makes the controller hang on every exit, as Ray's destructors do on some."""

    def __init__(self, pid_path):
        self.pid_path = pid_path

    def __setstate__(self, state):
        if ray.get_runtime_context().get_actor_id():
            state["pid_path"].write_text(str(os.getpid()))
            atexit.register(time.sleep, 120)


def test_a_controller_whose_exit_would_hang_is_not_left_behind(ray_cluster, tmp_path):
    ray.cloudpickle.register_pickle_by_value(sys.modules[__name__])
    config = ray.train.RunConfig(storage_path=str(tmp_path), callbacks=[HangingExit(tmp_path / "pid")])
    trainer = TorchTrainer(lambda: None, torch_config=LoopbackTorchConfig(backend="gloo"), run_config=config)
    with (
        ThreadPoolExecutor() as threads
    ):  # in the main thread, Ray's SIGINT handler would keep the controller
        threads.submit(trainer.fit).result()
    pid, deadline = int((tmp_path / "pid").read_text()), time.monotonic() + 60
    with contextlib.suppress(psutil.NoSuchProcess):
        while psutil.Process(pid).status() != psutil.STATUS_ZOMBIE:
            assert time.monotonic() < deadline, "the controller still runs"
            time.sleep(0.1)
