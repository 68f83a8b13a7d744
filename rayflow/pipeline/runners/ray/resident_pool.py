"""The resident workers of a run on Ray: how many it needs, and which of them takes which stage of a step.

Pools that ask for the same GPUs and custom resources share workers, because their steps follow each other. So a GPU
that samples is the one that trains, and Ray's reservation never changes.

This is a fast path without fault tolerance of its own. When a worker is lost, all are ended, and Ray Data or Ray Train
finishes the step from what is committed. The next step starts new resident workers.
"""

from __future__ import annotations

import os
import secrets
from collections import Counter, deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from rayflow.pipeline.runners.ray.environment import warn

import ray
from ray.util import placement_group, remove_placement_group
from ray.util.scheduling_strategies import PlacementGroupSchedulingStrategy

from rayflow.config import PoolOptions
from rayflow.errors import BudgetError, DivergedError, EngineDeadError
from rayflow.pipeline.runners.bundles import bundles, count_own, fair_share
from rayflow.pipeline.runners.ray.heartbeat import interval_for
from rayflow.pipeline.runners.ray.resident_worker import ResidentWorker
from rayflow.pipeline.runners.ray.stream import REFUSALS, StreamOptions, explain, is_one_cpu_worker, watched
from rayflow.pipeline.runners.resident import role_of
from rayflow.pipeline.stages.base import ShardWorker, Stage
from rayflow.storage.paths import Place

if TYPE_CHECKING:
    from rayflow.training.job import TrainJob

RESERVE_S = 30.0
"""How long a cluster that is large enough may take to make room."""
_LEAST_CPUS = 0.01
"""A bundle of a placement group cannot be empty."""

Devices = tuple[float, tuple[tuple[str, float], ...]]


class WorkerLostError(Exception):
    """A resident worker has died, or has failed in a way in which a new process might not."""


@dataclass(eq=False)
class Slot:
    """The place of one resident worker.

    Attributes:
        devices: its GPUs and custom resources.
        num_cpus: the most that any of its pools asks for.
        actor: None until a step needs it.
        roles: what it keeps loaded; see `role_of`.
    """

    devices: Devices
    num_cpus: float
    actor: Any = None
    roles: set[str] = field(default_factory=set)

    @property
    def bundle(self) -> dict[str, float]:
        """What Ray reserves for it."""
        num_gpus, resources = self.devices
        return {"CPU": self.num_cpus, **({"GPU": num_gpus} if num_gpus else {}), **dict(resources)}


def _pool_of(stage: Stage) -> PoolOptions:
    assert stage.pool is not None  # every shard stage has one
    return stage.pool


def _devices(pool: PoolOptions) -> Devices:
    return pool.num_gpus, tuple(sorted(pool.resources.items()))


def slots_for(steps: Sequence[Sequence[Stage]]) -> list[Slot]:
    """The fewest workers on which each of these steps can run."""
    slots: list[Slot] = []
    for step in steps:
        free = list(slots)
        pools = [stage.pool for stage in step if stage.pool and stage.actor]
        for pool in sorted(pools, key=lambda pool: -pool.num_cpus):
            alike = [slot for slot in free if slot.devices == _devices(pool)]
            alike = sorted(alike, key=lambda slot: -slot.num_cpus)[: pool.most_workers]
            new = [Slot(_devices(pool), _LEAST_CPUS) for _ in range(pool.most_workers - len(alike))]
            for slot in (*alike, *new):
                slot.num_cpus = max(slot.num_cpus, pool.num_cpus)
            slots, free = slots + new, [slot for slot in free if slot not in alike]
    return slots


def assign(slots: Sequence[Slot], asked: Sequence[tuple[PoolOptions, str]]) -> list[list[Slot]]:
    """The slots of each (pool, role) of one step; those that have the role's model loaded come first."""
    free, found = list(slots), {}
    for place, (pool, role) in sorted(enumerate(asked), key=lambda each: -each[1][0].num_cpus):
        fitting = [slot for slot in free if slot.devices == _devices(pool) and slot.num_cpus >= pool.num_cpus]
        # Without a role the order is the same in every round, as the trainers' process group needs it.
        found[place] = sorted(fitting, key=lambda slot: role not in slot.roles)[: pool.most_workers]
        free = [slot for slot in free if slot not in found[place]]
    return [found[place] for place in range(len(asked))]


class ResidentPool:
    """Outlives the runners of a run's rounds.

    Args:
        steps: of all rounds.
        logs: directory for what the workers print.
        max_restarts: how often all workers are replaced after a loss. After that every step starts its own.

    Attributes:
        owns_ray: a runner has started Ray, and left it to `close` to shut it down.
        has_lost_a_worker: at any time in this run.
    """

    def __init__(self, steps: Sequence[Sequence[Stage]], logs: Place, max_restarts: int) -> None:
        self._slots, self._logs, self._restarts_left = slots_for(steps), logs, max_restarts
        self._group: Any = None
        self._has_warned = False
        self.owns_ray = self.has_lost_a_worker = False

    def reserve(self) -> bool:
        """Whether Ray has room for all workers at once. It is held until `release`."""
        if self._group is not None or self._restarts_left < 0 or not self._slots:
            return self._group is not None
        needed, have = Counter[str](), ray.cluster_resources()
        for slot in self._slots:
            needed.update(slot.bundle)  # type: ignore[arg-type]
        if lacking := [name for name, amount in needed.items() if amount > have.get(name, 0) + 1e-6]:
            amounts = (f"{needed[name]:g} {name} (Ray has {have.get(name, 0):g})" for name in lacking)
            self._warn_once(
                f"resident workers would need {' and '.join(amounts)}. Pools share resident workers only where their "
                "num_gpus and resources are equal"
            )
            return False
        self._group = placement_group([slot.bundle for slot in self._slots])
        if not self._group.wait(RESERVE_S):
            self.release()
            self._restarts_left = -1
            self._warn_once(f"Ray found no room for all {len(self._slots)} resident workers at once")
        return self._group is not None

    def _warn_once(self, reason: str) -> None:
        if not self._has_warned:
            self._has_warned = True
            warn(f"workers restart at every step: {reason}.")

    def _actor(self, slot: Slot) -> Any:
        if slot.actor is None:
            num_gpus, resources = slot.devices
            strategy = PlacementGroupSchedulingStrategy(self._group, self._slots.index(slot))
            options = {"num_cpus": slot.num_cpus, "num_gpus": num_gpus, "resources": dict(resources)}
            remote = ray.remote(ResidentWorker).options(scheduling_strategy=strategy, **options)
            slot.actor = remote.remote(self._logs, os.getcwd(), num_gpus)
        return slot.actor

    @contextmanager
    def _step(self, name: str) -> Iterator[None]:
        """End all workers if the block fails: they may be in a collective, or about to commit a shard."""
        try:
            yield
        except BaseException as error:
            self.release()
            if not isinstance(error, WorkerLostError):
                raise
            self._restarts_left, self.has_lost_a_worker = self._restarts_left - 1, True
            warn(
                f"a resident worker failed in {name}: {error} The step resumes with new workers. Logs: {self._logs}"
            )

    def run_shards(
        self,
        workers: Sequence[ShardWorker],
        shards: Sequence[int],
        options: StreamOptions,
        check: Callable[[], None],
    ) -> bool:
        """See `run_stream`. False if the step is left to Ray Data."""
        if not self.reserve():
            return False
        channel = secrets.token_hex(8)
        with self._step(workers[0].stage.name), watched(workers, options, channel):
            self._stream(workers, shards, options.logs, channel, check)
        return self._group is not None

    def _placed(self, workers: Sequence[ShardWorker]) -> list[list[Slot]]:
        """The slots of each stage. One that would be Ray tasks runs in the workers of the actor stage before it."""
        actors = [worker.stage for worker in workers if worker.stage.actor]
        own = deque(assign(self._slots, [(_pool_of(stage), role_of(stage)) for stage in actors]))
        current = own[0] if own else [slot for slot in self._slots if slot.actor] or self._slots[:1]
        placed = []
        for worker in workers:
            if worker.stage.actor:
                current = own.popleft()
                for slot in current:
                    slot.roles |= {role_of(worker.stage)} - {""}
            placed.append(current)
        return placed

    def _stream(
        self,
        workers: Sequence[ShardWorker],
        shards: Sequence[int],
        logs: Place,
        channel: str,
        check: Callable[[], None],
    ) -> None:
        """Hand each shard to one stage after the other, with at most `in_flight` shards in each worker."""
        stages: dict[Slot, list[int]] = {}
        for place, slots in enumerate(self._placed(workers)):
            for slot in slots:
                own = stages.setdefault(slot, [])
                own.insert(0 if workers[place].stage.actor else len(own), place)
        alone = is_one_cpu_worker([_pool_of(worker.stage) for worker in workers if worker.stage.actor])
        beats = channel, interval_for(len(stages))
        starting = {
            self._actor(slot).begin.remote([workers[place] for place in own], logs, alone, *beats): slot
            for slot, own in stages.items()
        }
        waiting = [deque(bundles(workers[0], shards)), *(deque[range]() for _ in workers[1:])]
        num_bundles = count_own(workers[0], waiting[0])
        free = [deque[Slot]() for _ in workers]
        withheld: list[tuple[int, Slot]] = []  # room beyond a worker's fair share, until all have started
        running: dict[Any, tuple[int, Slot, range]] = {}
        while starting or running:
            pending = [*running, *starting]
            ray.wait(pending)
            # All that are ready, so that workers that start together get their first shards in turn.
            for done in ray.wait(pending, num_returns=len(pending), timeout=0)[0]:
                _result(done, workers, self._logs, is_start=done in starting)
                if done in starting:
                    slot = starting.pop(done)
                    for place in stages[slot]:
                        pool = _pool_of(workers[place].stage)
                        room = int(min(pool.in_flight, fair_share(pool, num_bundles)))
                        free[place] += [slot] * room
                        withheld += [(place, slot)] * (pool.in_flight - room)
                    while withheld and not starting:
                        place, slot = withheld.pop()
                        free[place].append(slot)
                    continue
                place, slot, bundle = running.pop(done)
                free[place].append(slot)
                if place + 1 < len(workers):
                    waiting[place + 1].append(bundle)
                else:
                    check()
            for place in range(len(workers)):
                for slot in _least_busy_first(free[place], len(waiting[place])):
                    bundle = waiting[place].popleft()
                    running[slot.actor.run.remote(stages[slot].index(place), bundle)] = place, slot, bundle
        for done in [slot.actor.end.remote() for slot in stages]:
            _result(done, workers, self._logs, is_start=True)

    def train(self, job: TrainJob, pool: PoolOptions) -> bool:
        """Train to the end. False if the training is left to Ray Train, which resumes it.

        Raises:
            RayflowError: a worker's error that no restart would fix.
        """
        if not self.reserve():
            return False
        with self._step("train"):
            actors = [self._actor(slot) for slot in assign(self._slots, [(pool, "")])[0]]
            try:
                address = ray.get(actors[0].rendezvous.remote(len(actors)))
                running = [
                    each.train.remote(job, rank, len(actors), address) for rank, each in enumerate(actors)
                ]
                while running:  # the first error, because the other workers then wait for ever
                    done, running = ray.wait(running)
                    ray.get(done)
            except ray.exceptions.RayError as error:
                if isinstance(cause := _cause(error), (BudgetError, DivergedError, *REFUSALS)):
                    raise cause from error
                raise WorkerLostError(_summary(cause)) from error
        return self._group is not None

    def release(self) -> None:
        """End the workers, and give their resources back to Ray."""
        group, self._group = self._group, None
        for slot in self._slots:
            actor, slot.actor, slot.roles = slot.actor, None, set()
            if actor is not None:
                ray.kill(actor)
        if group is not None:
            remove_placement_group(group)

    def close(self) -> None:
        """After the last round."""
        try:
            self.release()
        finally:
            if self.owns_ray:
                self.owns_ray = False
                ray.shutdown()


def _least_busy_first(free: deque[Slot], num_shards: int) -> Iterator[Slot]:
    """Take up to so many entries out of `free`, which lists a worker once for each further shard that it can take."""
    room = Counter(free) if num_shards else Counter()
    for _ in range(min(num_shards, len(free))):
        slot = max(room, key=room.__getitem__)
        room[slot] -= 1
        free.remove(slot)
        yield slot


def _result(done: Any, workers: Sequence[ShardWorker], logs: Place, is_start: bool) -> None:
    """Raise what a worker's call has raised.

    Raises:
        WorkerLostError: its process or its engine has died, or it did not start for a reason that may pass.
        RayflowError: any other error.
    """
    try:
        ray.get(done)
    except ray.exceptions.RayError as error:
        cause = _cause(error)
        is_dead = isinstance(cause, EngineDeadError | ray.exceptions.RayError)
        if is_dead or (is_start and not isinstance(cause, REFUSALS)):
            raise WorkerLostError(_summary(cause)) from error
        raise explain(error, workers, logs) from error


def _cause(error: Exception) -> BaseException:
    return error.cause if isinstance(error, ray.exceptions.RayTaskError) else error


def _summary(error: BaseException) -> str:
    return (str(error).strip().splitlines() or [type(error).__name__])[0][:300].rstrip(".") + "."
