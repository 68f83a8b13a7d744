"""What an actor of the persistent pools runs: the stage of one step after another, with one loaded model."""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
import sys
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Literal

from rayflow.pipeline.runners.ray.environment import work_in

from rayflow.pipeline.runners.bundles import run_bundle
from rayflow.pipeline.runners.ray.heartbeat import heartbeats
from rayflow.pipeline.runners.ray.monitor import record
from rayflow.pipeline.runners.ray.stream import leave_cores_to_others, leaves_cores_to_others, log_to
from rayflow.pipeline.runners.resident import Residents, role_of
from rayflow.pipeline.stages.base import ShardWorker
from rayflow.redaction import redact_streams
from rayflow.runtime.hardware import cores_to_share, gpu_to_itself, hide_gpus
from rayflow.runtime.hidden_packages import hide_broken_packages
from rayflow.runtime.main_memory import rare_garbage_collection
from rayflow.runtime.secrets import unseal
from rayflow.runtime.threads import lower_priority
from rayflow.storage.log_file import LogFile
from rayflow.storage.notices import publish_notices
from rayflow.storage.paths import Place

_Priority = Literal["normal", "low", "idle"]


class PoolWorker:
    """The actor's own event loop only passes calls on: the work runs in a thread.

    Args:
        logs: directory for what it prints.
        directory: the command's working directory.
        num_gpus: that Ray has reserved for it.
    """

    def __init__(self, logs: Place, directory: str, num_gpus: float) -> None:
        unseal()  # a bucket's credentials may be among the secrets
        self._log = LogFile(logs / f"pool-{socket.gethostname()}-{os.getpid()}.log")
        log_to(self._log.__enter__())  # until the process ends
        hide_broken_packages()
        work_in(directory)
        redact_streams()
        if not num_gpus:
            hide_gpus()
        self._num_gpus, self._num_threads = num_gpus, int(os.environ.get("OMP_NUM_THREADS") or 1)
        self._residents = Residents()
        # A thread cannot raise its priority again, so each priority has its own.
        self._threads: dict[_Priority, ThreadPoolExecutor] = defaultdict(
            lambda: ThreadPoolExecutor(1, "work")
        )
        self._serving: asyncio.Future[None] | None = None

    def send_log(self) -> None:
        """Before the process ends: a bucket gets its log only now and then."""
        self._log.send()

    async def _in_thread(self, priority: _Priority, call: Any, *arguments: Any) -> Any:
        try:
            return await asyncio.get_running_loop().run_in_executor(self._threads[priority], call, *arguments)
        finally:
            self._log.send()

    def _use_cores(self, all_of_them: bool) -> None:
        """Set torch's threads for this step, as `compute_on_all_cores` does for a process that has only one."""
        if (torch := sys.modules.get("torch")) is not None:
            widens = all_of_them and self._num_threads == 1
            count = (len(cores_to_share()) or 1) if widens else self._num_threads
            if torch.get_num_threads() != count:
                torch.set_num_threads(count)

    async def begin(
        self, worker: ShardWorker, logs: Place, alone: bool, channel: str, interval: float
    ) -> None:
        """Get ready for the shards of a step.

        Args:
            worker: this pool's stage.
            logs: of the step's round.
            alone: whether it is the step's only worker, and may take all cores of a small machine.
            channel, interval: see `heartbeats`.
        """
        stage = worker.stage
        assert stage.pool is not None
        self._worker = worker
        self._idle = stage.actor and leaves_cores_to_others(stage.pool) and not stage.only_waits
        self._takes_all_cores = alone or self._idle
        publish_notices(logs)
        # An engine's start needs all cores for its imports and then only one, so a reward model's load fits in there.
        # At idle priority it could last until sampling has ended, and would report a broken model only then.
        loads_last = self._idle and role_of(stage) == "reward" and bool(stage.models)
        if loads_last:
            await self._in_thread("low", lower_priority)
        await self._in_thread("low" if loads_last else "normal", self._load)
        self._loop, self._beating = self._residents.loop(stage), contextlib.ExitStack()
        self._beating.enter_context(heartbeats(channel, interval))
        serving = self._in_thread("idle" if self._idle else "normal", self._loop.run_forever)
        self._serving = asyncio.ensure_future(serving)

    def _load(self) -> None:
        self._use_cores(self._takes_all_cores and not self._idle)
        with gpu_to_itself(self._num_gpus), rare_garbage_collection():
            self._residents.begin(self._worker)

    async def run(self, bundle: range) -> None:
        """Commit a bundle of the stream's shards."""
        try:
            await asyncio.wrap_future(asyncio.run_coroutine_threadsafe(self._run(bundle), self._loop))
        except Exception:
            self._log.send()
            raise

    async def _run(self, bundle: range) -> None:
        if self._idle:
            leave_cores_to_others()
        self._use_cores(self._takes_all_cores)
        await run_bundle(self._worker, bundle, record)

    async def end(self) -> None:
        """After the step's last shard. Nothing is done between steps."""
        serving, self._serving = self._serving, None
        if serving is None:
            return
        self._loop.call_soon_threadsafe(self._loop.stop)
        await serving
        self._beating.close()
        await self._in_thread("normal", self._residents.end, self._worker)

    def close(self) -> None:
        """End the engine's processes, which would outlive this one for a moment."""
        if self._serving is not None:
            self._loop.call_soon_threadsafe(self._loop.stop)
        for thread in self._threads.values():
            thread.shutdown()
        self._residents.close()
