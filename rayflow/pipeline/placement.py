"""Where the workers of a plan would run, known before any machine is started.

Each step of a plan is placed by itself, since its workers are gone when the next one begins; the stages of a
stream run side by side and share the machines. Counted as Ray counts: a share of a GPU lies on one device, and
a worker is on one machine.
"""

from __future__ import annotations

import math
import os
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence

from rayflow.config import NodeOptions, PoolOptions
from rayflow.core.formatting import count
from rayflow.errors import ConfigError
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.stages.base import ShardStage, Stage
from rayflow.runtime.hardware import num_gpus
from rayflow.runtime.native_libs import is_installed
from rayflow.runtime.nvidia import why_none

_UNIT = 10_000  # Ray counts resources in ten-thousandths


class _Machine:
    """One machine, and what of it is still free."""

    def __init__(self, node: NodeOptions) -> None:
        self.name = node.name
        self.free = {name: _units(amount) for name, amount in _amounts(node).items()}
        self.devices = [_UNIT] * node.num_gpus

    def take(self, pool: PoolOptions) -> bool:
        """Give a worker of `pool` what it asks for, or leave everything as it is."""
        asked = {name: _units(amount) for name, amount in _amounts(pool).items()}
        devices = self._devices(_units(pool.num_gpus))
        if devices is None or any(amount > self.free.get(name, 0) for name, amount in asked.items()):
            return False
        for name, amount in asked.items():
            self.free[name] = self.free.get(name, 0) - amount
        for device in devices:
            self.devices[device] -= min(_UNIT, _units(pool.num_gpus))
        return True

    def _devices(self, asked: int) -> list[int] | None:
        """Which GPUs hold this amount: whole ones, or the fullest one with room for a share. None: none do."""
        if asked % _UNIT and asked > _UNIT:
            return None  # Ray gives more than one GPU as whole ones only
        need = max(1, asked // _UNIT) if asked else 0
        order = sorted(range(len(self.devices)), key=lambda device: self.devices[device])
        found = [device for device in order if self.devices[device] >= min(asked, _UNIT)][:need]
        return found if len(found) == need else None


def place(plan: Plan) -> dict[str, Counter[str]]:
    """How many workers of each stage run on which group of `compute.nodes`; empty if there are none.

    Raises:
        ConfigError: a stage finds no room.
    """
    nodes = plan.config.compute.nodes
    placed: dict[str, Counter[str]] = {}
    if nodes:
        is_local = plan.config.compute.runner == "local"  # it runs the stages of a stream one at a time
        steps = [*plan.steps, *(step for stage in plan.stages.values() for step in stage.inner_steps)]
        for step in [(stage,) for each in steps for stage in each] if is_local else steps:
            placed |= _place_step(step, nodes)
    return placed


def hosts(pool: PoolOptions, nodes: Iterable[NodeOptions]) -> list[NodeOptions]:
    """The groups of machines on which a worker of a pool may run."""
    return [node for node in nodes if _Machine(node).take(pool)]


def check_groups(stages: Iterable[Stage], nodes: Sequence[NodeOptions], instead: str) -> None:
    """Refuse a stage whose group of workers these machines never hold as a whole: training would wait for the rest.

    Args:
        stages: each by itself; a pool that grows counts with its fewest workers.
        nodes: the machines there are.
        instead: what to do but to ask for less.

    Raises:
        ConfigError: a stage finds no room.
    """
    for stage in stages:
        _place_step((stage,), nodes, instead, fewest=True)


def shortages(stages: Iterable[Stage], nodes: Sequence[NodeOptions]) -> Iterator[str]:
    """A warning for each stage whose workers a cluster has no room for now.

    A pool of actors starts with those that fit. Training waits for all of its workers.
    """
    for stage in stages:
        try:
            check_groups([stage], nodes, "list the nodes that it scales up to in compute.nodes")
        except ConfigError as error:
            if isinstance(stage, ShardStage) and stage.pool and (fit := room_for(stage.pool, nodes)):
                yield (
                    f"the cluster has resources for at most {fit} of the {stage.pool.fewest_workers} workers of "
                    f"'{stage.name}'. The stage starts with those that fit; the others join if nodes are added."
                )
            else:
                yield f"'{stage.name}' will wait until the cluster has more nodes. {error}"


def room_for(pool: PoolOptions, nodes: Sequence[NodeOptions]) -> int:
    """How many of a pool's workers these machines hold."""
    fit = 0
    for each in (_Machine(node) for node in nodes for _ in range(node.count)):
        while fit < pool.most_workers and each.take(pool):
            fit += 1
    return fit


def check_this_machine(plan: Plan, only: Collection[str] | None = None, redo: Collection[str] = ()) -> None:
    """Refuse what the Ray that a run starts on this machine could not hold; told without starting it.

    Nothing is known, and nothing refused, where a run joins a cluster, or names the machines of one.

    Args:
        plan: all of it.
        only: stages to look at; all if None. Of those that are stored no worker is made.
        redo: stages that are computed again although they are stored.

    Raises:
        ConfigError: a stage finds no room.
    """
    compute = plan.config.compute
    if compute.runner != "ray" or compute.address or compute.nodes or os.environ.get("RAY_ADDRESS"):
        return
    stages = plan.left(only, redo)
    pools = [stage.pool for stage in stages if stage.pool]
    have = {"CPU": float(os.cpu_count() or 1)}
    if any(pool.num_gpus for pool in pools):  # torch takes a while to import
        have["GPU"] = num_gpus()
        if not have["GPU"] and (why := why_none()):
            raise ConfigError(why)
    check_groups(stages, (machine("this machine", have, pools),), OTHER_MACHINES)


def gpus_at_once(plan: Plan, left: Collection[str]) -> Iterator[str]:
    """A warning for each stream whose stages fit on this machine's GPUs one by one, but not side by side.

    Args:
        plan: all of it.
        left: the stages that are still to be computed.
    """
    compute = plan.config.compute
    if compute.runner != "ray" or compute.address or compute.nodes or os.environ.get("RAY_ADDRESS"):
        return
    for step in plan.steps:
        asked = {
            s.name: s.pool.fewest_workers * s.num_gpus
            for s in step
            if s.pool and s.num_gpus and s.name in left
        }
        if len(asked) > 1 and sum(asked.values()) > (have := num_gpus()) > 0:
            yield (
                f"{' and '.join(asked)} run concurrently and request {sum(asked.values()):g} GPUs together, and "
                f"this machine has {have}. One may wait for the other until compute.stall_minutes ends the run. "
                "Give them fewer workers or fractional GPUs (num_gpus: 0.5), or set compute.runner=local, "
                "which runs them one after another."
            )


def unused_gpus(plan: Plan) -> Iterator[str]:
    """A warning where GPUs that no step asks for stay idle, of `compute.nodes` or of this machine."""
    have = planned_gpus(plan)
    # Pools on different node groups take turns, so each group counts with its own largest step.
    most: Counter[frozenset[str]] = Counter()
    for step in plan.steps:
        asked: Counter[frozenset[str]] = Counter()
        for pool in filter(None, (stage.pool for stage in step)):
            asked[frozenset(pool.resources)] += _units(pool.most_workers * pool.num_gpus)
        most |= asked
    used = math.ceil(most.total() / _UNIT)
    if used < have:
        yield (
            f"The job uses {f'at most {used}' if used else 'none'} of {count(have, 'GPU')}. Set num_gpus: 1 and "
            f"num_workers in compute.sample and compute.train."
        )


def planned_gpus(plan: Plan) -> int:
    """The GPUs that Ray will have, as far as that is known without asking a cluster."""
    compute = plan.config.compute
    if compute.runner != "ray":
        return 0
    if not (compute.nodes or compute.address or os.environ.get("RAY_ADDRESS")) and is_installed("vllm"):
        return num_gpus()
    return sum(node.count * node.num_gpus for node in compute.nodes)


def models_on_cpus(stages: Iterable[Stage], gpus: float) -> str:
    """What to say of stages that hold a model and ask for no GPU where Ray has some; "" if there are none."""
    slow = [
        stage.name
        for stage in stages
        if gpus and stage.pool and stage.resources() and not stage.num_gpus and stage.models
    ]
    if not slow:
        return ""
    return (
        f"The job has GPUs, and these stages request none and run on the CPU: {', '.join(slow)}. Give "
        "their pools num_gpus in the compute block."
    )


OTHER_MACHINES = "set compute.address to a cluster"
"""What helps where the machine is too small."""


def machine(name: str, have: Mapping[str, float], pools: Iterable[PoolOptions]) -> NodeOptions:
    """One machine as Ray counts it, with those resources of its own that any of these pools asks for."""
    asked = {key for pool in pools for key in pool.resources}
    return NodeOptions(
        name=name,
        num_cpus=have.get("CPU", 0),
        num_gpus=int(have.get("GPU", 0)),
        resources={key: have[key] for key in sorted(asked) if have.get(key)},
    )


def _place_step(
    step: Sequence[Stage],
    nodes: Sequence[NodeOptions],
    instead: str = "change compute.nodes",
    fewest: bool = False,
) -> dict[str, Counter[str]]:
    machines = [_Machine(node) for node in nodes for _ in range(node.count)]
    pools = {stage.name: stage.pool for stage in step if stage.pool}
    tasks = {stage.name for stage in step if not stage.actor}
    found: dict[str, Counter[str]] = {}
    # The largest first, each onto the machine that has the least left for others.
    for name, pool in sorted(pools.items(), key=lambda item: _size(item[1]), reverse=True):
        found[name] = Counter()
        workers = pool.fewest_workers if fewest else pool.most_workers
        count = 1 if name in tasks else workers  # tasks come and go: one at a time is enough
        for _ in range(count):
            order = sorted(machines, key=lambda m: (sum(m.devices), len(m.devices), sum(m.free.values())))
            chosen = next((machine for machine in order if machine.take(pool)), None)
            if chosen is None:
                others = [other for other in pools if other != name]
                raise ConfigError(
                    f"{_no_room(name, count, pool, found[name].total(), others, nodes)}, or {instead}."
                )
            found[name][chosen.name] += 1
    return found


def _no_room(
    name: str, count: int, pool: PoolOptions, fit: int, others: list[str], nodes: Sequence[NodeOptions]
) -> str:
    """The sentence for a stage that cannot be placed, all but its end: what else could be done."""
    each = describe(pool)
    machines = "; ".join(f"{node.name}: {node.count} of {describe(node)}" for node in nodes)
    if not any(_Machine(node).take(pool) for node in nodes):
        return (
            f"Stage '{name}' cannot be placed: a worker requests {each}, and no node is that large "
            f"({machines}). Request less in the compute block"
        )
    beside = f" in addition to {', '.join(others)}" if others else ""
    workers = "1 worker" if count == 1 else f"{count} workers"
    return (
        f"Stage '{name}' cannot be placed: {workers} of {each}{beside}, and the nodes have resources for {fit} "
        f"({machines}). Lower num_workers in the compute block"
    )


def describe(what: PoolOptions | NodeOptions) -> str:
    """A worker, or a machine, in words: "4 CPU, 1 GPU, 1 sampler"."""
    amounts = {"CPU": what.num_cpus, "GPU": what.num_gpus, **what.resources}
    return ", ".join(f"{amount:g} {name}" for name, amount in amounts.items())


def _amounts(what: PoolOptions | NodeOptions) -> dict[str, float]:
    """Everything but GPUs, which are counted device by device."""
    return {"CPU": what.num_cpus, **what.resources}


def _units(amount: float) -> int:
    return round(amount * _UNIT)


def _size(pool: PoolOptions) -> tuple[float, float, float]:
    return pool.num_gpus, sum(pool.resources.values()), pool.num_cpus
