"""The engine pool and the reward pool of a job, as one Ray Data pipeline that lasts across steps.

Ray Data ends an actor pool with its dataset. This dataset does not end: its source yields the shards of one step after
another. An actor that gets the first shard of a new step loads that step's weights into its running engine.
Ray Data restarts a lost actor and gives it the same shards again, so the shard decides the weights.

If the cluster has no capacity for all engines and a reward worker, as with a node missing, the engines start for each
stage that samples. The same engines answer the validation prompts and sample the next round. One engine's worker also
measures the drift; on a GPU its engine sleeps meanwhile, unless another GPU is free. Models are scaled back or
averaged on a trainer's node, so the head holds no weights. The workers log to `logs/pool-*.log`.
"""

from __future__ import annotations

import asyncio
import logging
import os
import secrets
import sys
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from typing import Any

from rayflow.pipeline.runners.ray.environment import warn

import numpy as np
import ray
from ray.util import placement_group, remove_placement_group
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from rayflow.config import PoolOptions
from rayflow.errors import EngineDeadError
from rayflow.pipeline.runners.bundles import bundles
from rayflow.pipeline.runners.ray import stream
from rayflow.pipeline.runners.ray.autoscaling import without_resource_requests
from rayflow.pipeline.runners.ray.heartbeat import count_failed_start, forget_failed_starts, interval_for
from rayflow.pipeline.runners.ray.pool_worker import PoolWorker
from rayflow.pipeline.runners.ray.restarts import Restarts, without_lost_machines
from rayflow.pipeline.runners.resident import role_of
from rayflow.pipeline.stages.base import ShardStage, ShardWorker, Stage
from rayflow.pipeline.stages.drift import TopLogprobsStage
from rayflow.pipeline.stages.score import ScoreStage
from rayflow.runtime.stderr import stderr_to
from rayflow.storage.log_file import LogFile
from rayflow.storage.paths import Place

_ENGINE, _REWARD = 0, 1
"""The pools' places in the pipeline."""
_ROOM_SECONDS = 10.0
"""How long the workers of the previous step may take to give their resources back."""


@dataclass(frozen=True)
class _Step:
    """One stream on the pools. `workers` has its stages by the place of their pool."""

    workers: dict[int, ShardWorker]
    options: stream.StreamOptions
    channel: str


class _Feed:
    """An actor between the driver and the pipeline. A step is pickled, so that it needs no import here."""

    def __init__(self) -> None:
        self._queue: asyncio.Queue[list[tuple[int, int, int]]] = asyncio.Queue()
        self._step = b""

    async def put(self, step: bytes, items: list[tuple[int, int, int]]) -> None:
        self._step = step or self._step  # a worker may still be starting when the pools end
        self._queue.put_nowait(items)

    async def take(self) -> list[tuple[int, int, int]]:
        return await self._queue.get()

    async def step(self) -> bytes:
        return self._step


def _source(_: stream.Batch, feed: Any) -> Iterator[stream.Batch]:
    """Each bundle of each step, until a step is empty."""
    while items := ray.get(feed.take.remote()):
        for number, shard, stop in items:
            yield {"step": np.array([number]), "shard": np.array([shard]), "stop": np.array([stop])}


class PersistentActor:
    """One worker of a pool. It passes on the shards of a step that has no stage for its pool."""

    def __init__(self, place: int, pool: PoolOptions, feed: Any, name: str, logs: Place, folder: str) -> None:
        self._place, self._pool, self._feed = place, pool, feed
        self._worker = PoolWorker(logs, folder, pool.num_gpus)
        Restarts(logs, sys.maxsize).count(name)  # records its node
        self._number = 0
        self._has_stage: asyncio.Task[bool] | None = None
        self._counted = ""
        self._failure: tuple[str, Exception] | None = None
        asyncio.run(self._load_early())

    async def _load_early(self) -> None:
        """All workers load at once. One that waited for its first shard would delay a later stage or step."""
        step: _Step = ray.cloudpickle.loads(await self._feed.step.remote())
        if self._place in step.workers and role_of(step.workers[self._place].stage):
            try:
                await self._count_start(step)
                await self._load(step)
            except Exception as error:  # raised here, it would only make Ray Data start another actor
                self._failure = step.channel, error
            await self._worker.end()

    async def __call__(self, batch: stream.Batch) -> stream.Batch:
        """Commit the shards of `batch` in this pool's stage."""
        if self._has_stage is None or self._number != int(batch["step"][0]):
            self._number = int(batch["step"][0])
            self._has_stage = asyncio.create_task(self._begin())
        if await self._has_stage:
            try:
                await self._worker.run(range(batch["shard"][0], batch["stop"][0]))
            except EngineDeadError as error:
                self._restart(error)
        return batch

    async def _begin(self) -> bool:
        step: _Step = ray.cloudpickle.loads(await self._feed.step.remote())
        if self._place not in step.workers:
            return False
        options, pool, name = step.options, self._pool, step.workers[self._place].stage.name
        await self._count_start(step)
        try:
            await self._load(step)
        except stream.REFUSALS:
            raise
        except Exception as error:
            if count_failed_start(step.channel, name) > stream.failed_starts_allowed(
                pool, options.max_restarts
            ):
                raise
            self._restart(error)
        forget_failed_starts(step.channel, name)
        return True

    async def _count_start(self, step: _Step) -> None:
        if self._counted != step.channel:
            restarts = Restarts(step.options.logs, step.options.max_restarts)
            await asyncio.to_thread(restarts.count, step.workers[self._place].stage.name, step.channel)
            self._counted = step.channel

    async def _load(self, step: _Step) -> None:
        if self._failure and self._failure[0] == step.channel:
            raise self._failure[1]
        worker, options, pool = step.workers[self._place], step.options, self._pool
        await self._worker.end()
        alone = stream.is_one_cpu_worker([pool]) and len(step.workers) == 1
        await self._worker.begin(worker, options.logs, alone, step.channel, interval_for(pool.most_workers))

    def _restart(self, error: Exception) -> None:
        """Ray starts the actor again, with a new engine."""
        logging.getLogger(__name__).error("%s: %s Ending this worker.", type(error).__name__, error)
        self._worker.send_log()
        os._exit(1)

    def __del__(self) -> None:
        """Ray Data's only hook for the end of an actor."""
        self._worker.close()


class PersistentPools:
    """Outlives the runners of a job's rounds.

    Args:
        steps: of all rounds.
        logs: directory for what the workers print.
        has_memory: whether this machine's memory holds the pools and the trainers together.

    Attributes:
        owns_ray: a runner has started Ray, and left it to `close` to shut it down.
    """

    def __init__(self, steps: Sequence[Sequence[Stage]], logs: Place, has_memory: bool) -> None:
        self._pools, self._logs, self.has_memory = _first_pools(steps), logs, has_memory
        self._results: Any = None
        self._feed: Any = None
        self._name, self._number = "", 0
        self._running = ExitStack()
        self.owns_ray = self._has_warned = False

    @property
    def num_gpus(self) -> float:
        """That the pools hold now."""
        return (
            sum(each.get("GPU", 0.0) for each in _bundles(self._pools)) if self._results is not None else 0.0
        )

    def run_shards(
        self,
        workers: Sequence[ShardWorker],
        shards: Sequence[int],
        options: stream.StreamOptions,
        check: Callable[[], None],
    ) -> Sequence[ShardWorker]:
        """Run the first stages of a stream, as far as the pools take them. Returns the other stages."""
        placed: dict[int, ShardWorker] = {}
        for worker in workers:
            place = self._place_of(worker.stage)
            if place is None or place <= max(placed, default=-1):
                break
            placed[place] = worker
        if placed and self._results is None and role_of(workers[0].stage) != "engine":
            return workers  # only sampling is worth the start of all engines
        if placed:
            own = list(placed.values())
            stream.until_committed(own, shards, lambda left: self._run(placed, left, options, check))
        return workers[len(placed) :]

    def _place_of(self, stage: ShardStage) -> int | None:
        pools, pool = dict(enumerate(self._pools)), stage.pool
        if role_of(stage) == "engine":
            return _ENGINE if pool == pools.get(_ENGINE) else None
        if pool is None or not pools:
            return None
        if isinstance(stage, ScoreStage):
            return _REWARD if pool == pools.get(_REWARD) else None
        if isinstance(stage, TopLogprobsStage) and _bundle(pool) == _bundle(pools[_ENGINE]):
            # On a GPU its engine has to sleep meanwhile, which an engine with an adapter cannot.
            return None if pool.num_gpus and self._has_room([pool]) else _ENGINE
        return None

    def _run(
        self,
        workers: dict[int, ShardWorker],
        shards: Sequence[int],
        options: stream.StreamOptions,
        check: Callable[[], None],
    ) -> None:
        step, own = _Step(workers, options, secrets.token_hex(8)), list(workers.values())
        if not (pending := bundles(own[0], shards)):
            return None
        if not self._has_room_for_reward():
            self.release()
            if not self._has_warned:
                warn(
                    "The cluster has no room for all engines and a reward worker. Until it has, they take turns."
                )
            self._has_warned = True
            return stream.run_stream(own, shards, options, check)
        if self._results is None:
            self._start()
        self._number += 1
        items = [(self._number, each.start, each.stop) for each in pending]
        try:
            with (
                without_lost_machines(own, options.logs, Restarts(self._logs, 0).records(self._name)),
                stream.watched(own, options, step.channel),
            ):
                ray.get(self._feed.put.remote(ray.cloudpickle.dumps(step), items))
                for _ in items:
                    next(self._results)
                    check()
        except BaseException as error:
            self._abort()  # shards are in flight
            if isinstance(error, ray.exceptions.RayError | RuntimeError):
                raise stream.explain(error, own, self._logs) from error
            raise

    def _start(self) -> None:
        stream.configure_ray_data(self._pools, max_restarts=1)
        # Another node might be preempted, or released by the autoscaler.
        here = NodeAffinitySchedulingStrategy(ray.get_runtime_context().get_node_id(), soft=False)
        self._feed = ray.remote(num_cpus=0)(_Feed).options(scheduling_strategy=here).remote()
        self._name = f"pool-{secrets.token_hex(4)}"
        data = ray.data.from_items([{"step": 0}])
        data.context.target_max_block_size = 1  # Ray Data would collect the source's rows into large blocks
        data.context.issue_detectors_config.detectors = []  # they take the source for a hanging task
        data = data.map_batches(
            _source, batch_size=1, fn_args=(self._feed,), num_cpus=0, scheduling_strategy=here
        )
        for place, pool in enumerate(self._pools):
            data = data.map_batches(
                PersistentActor,
                batch_size=1,
                compute=stream.actor_strategy(pool.num_workers, pool.in_flight, pool.in_flight),
                fn_constructor_args=(place, pool, self._feed, self._name, self._logs, os.getcwd()),
                max_restarts=-1,
                **stream.resources_of(pool),
            )
        self._running.enter_context(without_resource_requests(self._pools))
        self._results = iter(data.iter_batches(batch_size=None, prefetch_batches=0))

    def make_room(self, pools: Sequence[PoolOptions]) -> None:
        """End the engines unless the cluster has room for these pools too."""
        if self._results is not None and not self._has_room(pools):
            self.release()

    def _has_room(self, pools: Sequence[PoolOptions]) -> bool:
        return _fits(_bundles([*self._pools, *pools])) and _can_be_placed(_bundles(pools))

    def _has_room_for_reward(self) -> bool:
        """Ray Data starts the engines first, and frees their resources only at the end of their input."""
        if not (reward := _bundles(self._pools[_REWARD:])[:1]):
            return True
        shared = (
            {name: each[name] for name in reward[0] if name in each}
            for each in _bundles(self._pools[:_REWARD])
        )
        needed = [*filter(None, shared), *reward]
        return _fits(needed) and (self._results is not None or _can_be_placed(needed))

    def release(self) -> None:
        """End the idle pools, and give their resources back to Ray."""
        try:
            if self._results is not None:
                with suppress(ray.exceptions.RayError):
                    ray.get(self._feed.put.remote(b"", []))
                    next(self._results, None)
        finally:
            self._abort()

    def _abort(self) -> None:
        results, feed, self._results, self._feed = self._results, self._feed, None, None
        with self._running:
            if feed is not None:
                ray.kill(feed)
            if results is not None:
                results.close()

    def close(self) -> None:
        """After the last round."""
        try:
            if self._results is not None:
                with LogFile(self._logs / "driver.log") as log, stderr_to(log):
                    self.release()
        finally:
            if self.owns_ray:
                self.owns_ray = False
                ray.shutdown()


def _first_pools(steps: Sequence[Sequence[Stage]]) -> list[PoolOptions]:
    """The engine pool of the first step that samples, and the reward pool that follows it there."""
    for first, *others in filter(None, steps):
        if isinstance(first, ShardStage) and role_of(first) == "engine":
            stages = [first, *(each for each in others[:1] if isinstance(each, ScoreStage))]
            return [each.pool for each in stages if each.pool is not None]
    return []


def _fits(wanted: Sequence[dict[str, float]]) -> bool:
    """Whether the cluster's resources add up to these."""
    needed, have = Counter[str](), ray.cluster_resources()
    for bundle in wanted:
        needed.update(bundle)  # type: ignore[arg-type]
    return all(amount <= have.get(name, 0) + 1e-6 for name, amount in needed.items())


def _can_be_placed(wanted: list[dict[str, float]]) -> bool:
    """The sums do not show other jobs, or how the free resources are spread over the nodes."""
    if not wanted:
        return True
    group = placement_group(wanted)
    try:
        return bool(group.wait(_ROOM_SECONDS))
    finally:
        remove_placement_group(group)


def _bundle(pool: PoolOptions) -> dict[str, float]:
    asked = {"CPU": pool.num_cpus, "GPU": pool.num_gpus, **pool.resources}
    return {name: amount for name, amount in asked.items() if amount}


def _bundles(pools: Sequence[PoolOptions]) -> list[dict[str, float]]:
    return [_bundle(pool) for pool in pools for _ in range(pool.fewest_workers) if _bundle(pool)]
