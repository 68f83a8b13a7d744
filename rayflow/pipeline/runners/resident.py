"""What a resident process keeps loaded between steps and rounds: one engine and one reward. For both runners."""

from __future__ import annotations

import asyncio
import gc
import sys
from collections.abc import Coroutine
from typing import Any, TypeVar

from rayflow.endpoints.options import endpoints_in
from rayflow.pipeline.stages.base import ShardStage, ShardWorker
from rayflow.pipeline.stages.sample import SampleStage
from rayflow.pipeline.stages.score import ScoreStage
from rayflow.runtime.hardware import free_gpu_memory, num_gpus
from rayflow.runtime.main_memory import release_freed_memory

Result = TypeVar("Result")


def role_of(stage: ShardStage) -> str:
    """ "engine" or "reward" for a stage whose model stays loaded; "" for one that loads it in every step.

    The client of an endpoint never stays: it belongs to one round's budget.
    """
    if isinstance(stage, SampleStage) and not stage.only_waits:
        return "engine"
    return "reward" if type(stage) is ScoreStage and not any(endpoints_in(stage.reward_options)) else ""


class Residents:
    """The loaded stages of one process, each with its event loop: an engine answers on one loop only.

    Its methods block, and are called one after another.
    """

    def __init__(self) -> None:
        self._stages: dict[str, ShardStage] = {}
        self._loops: dict[str, asyncio.Runner] = {}

    def begin(self, worker: ShardWorker) -> None:
        """In place of `worker.setup()`: take over what an earlier stage has loaded, or load anew."""
        stage, role = worker.stage, role_of(worker.stage)
        if stage.actor and not stage.only_waits:
            self.free_gpu(but=role)
        previous = self._stages.get(role)
        stage.resident = bool(role)
        if previous is not None and self.run(stage, stage.take_over(previous)):
            if previous is not stage:
                previous.forget()
            worker.lend_to_guests()
        else:
            self._close(role)
            worker.setup()
        if role:
            self._stages[role] = stage

    def run(self, stage: ShardStage, work: Coroutine[Any, Any, Result]) -> Result:
        """Run a coroutine on the event loop of a stage."""
        return self._runner(role_of(stage)).run(work)

    def loop(self, stage: ShardStage) -> asyncio.AbstractEventLoop:
        """The event loop of a stage."""
        return self._runner(role_of(stage)).get_loop()

    def _runner(self, role: str) -> asyncio.Runner:
        # With a factory the loop does not become its thread's default one.
        return self._loops.setdefault(role, asyncio.Runner(loop_factory=asyncio.new_event_loop))

    def end(self, worker: ShardWorker) -> None:
        """After the last shard of a step."""
        worker.dismiss_guests()
        if not role_of(worker.stage):
            worker.stage.close()
            if worker.stage.actor:  # `models` omits one that this run has trained
                release_memory(gc_passes=0)

    def free_gpu(self, but: str = "") -> None:
        """Leave this process's GPU to other work: an engine sleeps, and what cannot sleep is closed."""
        if "torch" not in sys.modules or not num_gpus():
            return
        for role, stage in list(self._stages.items()):
            if role != but and not self.run(stage, stage.sleep()):
                self._close(role)

    def _close(self, role: str) -> None:
        if (stage := self._stages.pop(role, None)) is not None:
            self._runner(role).close()
            del self._loops[role]
            stage.close()
            gc.unfreeze()  # what it held may have been frozen since
            free_gpu_memory()

    def close(self) -> None:
        """Free everything. It can be used again afterwards."""
        for role in list(self._stages):
            self._close(role)
        while self._loops:
            self._loops.popitem()[1].close()


def release_memory(gc_passes: int = 1) -> None:
    """Return the memory of models that are gone, so that the other resident processes can have it."""
    for _ in range(gc_passes):
        if not gc.collect():
            break
    free_gpu_memory()
    release_freed_memory()
