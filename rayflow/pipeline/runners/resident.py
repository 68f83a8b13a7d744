"""A process that runs several stages: what it keeps loaded between them, and the release of all else.

The local runner can keep one engine and one reward. An actor of Ray Data's persistent pools keeps its pool's.

New weights reach an engine only through the saved model, so a killed run resumes like any other. Every reload is
checked: no weight may be missing, and a probe's log-probabilities must be finite and new. Only the engine restarts,
inside its running worker, if that check fails or in these cases:

- It gets its first LoRA adapter, or one of another rank. A run that trains an adapter starts vLLM twice in total.
- The next model has another architecture, or the engine's settings differ.
- It needs new full weights and is quantized, uses speculative decoding, has a custom `worker_extension_cls`, or runs
  on a CPU with `enforce_eager: false`.

A reward that calls an endpoint is set up again for each step. An engine plugin stays loaded while its model is the
same; `EngineNeeds` has the methods by which it can load new weights.
"""

from __future__ import annotations

import asyncio
import gc
import sys
import traceback
from collections.abc import Coroutine, Iterator
from contextlib import contextmanager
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

    Its methods block, and are called one after another. Without `keeps_models`, every stage is closed when it ends.
    """

    def __init__(self, keeps_models: bool = True) -> None:
        self._keeps_models = keeps_models
        self._stages: dict[str, ShardStage] = {}
        self._loops: dict[str, asyncio.Runner] = {}

    @contextmanager
    def stage(self, worker: ShardWorker) -> Iterator[None]:
        """Around the shards of a stage."""
        with self._released():
            self.begin(worker)
            try:
                yield
            except BaseException:
                self.close()  # cancels the shards in flight
                raise
            finally:
                self.end(worker)

    @contextmanager
    def training(self) -> Iterator[None]:
        """Around a training, which gets the whole GPU."""
        self.free_gpu()
        # Tensors that DeepSpeed's autograd nodes hold become garbage only when a pass has freed these.
        with self._released(gc_passes=3 if self._keeps_models else 0):
            yield

    @contextmanager
    def _released(self, gc_passes: int = 0) -> Iterator[None]:
        """Return the memory of the models that the block has dropped, however it ends."""
        try:
            yield
        except BaseException as error:
            _clear_frames(error)  # a search goes on after a diverged training, whose frames hold the model
            raise
        finally:
            for _ in range(gc_passes):
                if not gc.collect():
                    break
            free_gpu_memory()
            release_freed_memory()

    def _role(self, stage: ShardStage) -> str:
        return role_of(stage) if self._keeps_models else ""

    def begin(self, worker: ShardWorker) -> None:
        """In place of `worker.setup()`: take over what an earlier stage has loaded, or load anew."""
        stage, role = worker.stage, self._role(worker.stage)
        if stage.actor and not stage.only_waits:
            self.free_gpu(but=role)
        previous = self._stages.get(role)
        stage.resident = bool(role)
        if previous is not None and self.run(stage, stage.take_over(previous)):
            if previous is not stage:
                previous.forget()
            worker.share_models()
        else:
            self._close(role)
            worker.setup()
        if role:
            self._stages[role] = stage

    def run(self, stage: ShardStage, work: Coroutine[Any, Any, Result]) -> Result:
        """Run a coroutine on the event loop of a stage."""
        return self._runner(role_of(stage)).run(work) if self._keeps_models else asyncio.run(work)

    def loop(self, stage: ShardStage) -> asyncio.AbstractEventLoop:
        """The event loop of a stage."""
        return self._runner(role_of(stage)).get_loop()

    def _runner(self, role: str) -> asyncio.Runner:
        # With a factory the loop does not become its thread's default one.
        return self._loops.setdefault(role, asyncio.Runner(loop_factory=asyncio.new_event_loop))

    def end(self, worker: ShardWorker) -> None:
        """After the last shard of a step."""
        with self._released():
            worker.unshare_models()
            if not self._role(worker.stage):
                worker.stage.close()

    def free_gpu(self, but: str = "") -> None:
        """Leave this process's GPU to other work: an engine sleeps, and what cannot sleep is closed."""
        if not self._stages or "torch" not in sys.modules or not num_gpus():
            return
        for role, stage in list(self._stages.items()):
            if role != but and not self.run(stage, stage.sleep()):
                self._close(role)

    def _close(self, role: str) -> None:
        if (stage := self._stages.pop(role, None)) is not None:
            with self._released():
                self._runner(role).close()
                del self._loops[role]
                stage.close()
                gc.unfreeze()  # what it held may have been frozen since

    def close(self) -> None:
        """Free everything. It can be used again afterwards."""
        for role in list(self._stages):
            self._close(role)
        while self._loops:
            self._loops.popitem()[1].close()


def _clear_frames(error: BaseException | None) -> None:
    while error is not None:
        traceback.clear_frames(error.__traceback__)
        error = error.__context__
