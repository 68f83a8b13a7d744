"""Whether the training workers of a node fit into its main memory while they load the model."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from rayflow.config import NodeOptions, PoolOptions
from rayflow.core.formatting import memory
from rayflow.errors import ConfigError
from rayflow.pipeline.placement import hosts, room_for
from rayflow.runtime.gpu_specs import GIB
from rayflow.runtime.main_memory import memory_bytes
from rayflow.training.memory import ModelSize, state_bytes
from rayflow.training.options import TrainOptions

_TIGHT = 0.85
"""Share of a node's main memory that leaves too little for Ray and for the processes themselves."""


def check_main_memory(
    stage: str,
    size: ModelSize,
    options: TrainOptions,
    pool: PoolOptions,
    num_workers: int,
    nodes: Iterable[NodeOptions] | None,
) -> None:
    """Refuse a training whose workers cannot load their model on these nodes; None stands for this machine.

    Raises:
        ConfigError: with the numbers.
    """
    each = _main_bytes(size, options, pool, num_workers)
    if nodes is not None:
        machines = list(_nodes_with_workers(pool, num_workers, nodes))
    else:
        machines = [("this machine's main memory", num_workers, memory_bytes()[0])]
    for where, workers, there in machines:
        if there < workers * each:
            raise ConfigError(
                f"Stage '{stage}' cannot fit into {where}: each of {workers} workers needs {memory(each)}, and the "
                f"total is {memory(there)}. Lower compute.train.num_workers, or use more memory or a smaller model."
                + (" If the nodes have more memory, correct memory_gib in compute.nodes." if nodes else "")
            )


def tight_main_memory(
    size: ModelSize, options: TrainOptions, pool: PoolOptions, num_workers: int, nodes: Iterable[NodeOptions]
) -> Iterator[str]:
    """A warning where the workers nearly fill a node; Ray's own figure for its memory is too rough to refuse by."""
    each = _main_bytes(size, options, pool, num_workers)
    for where, workers, there in _nodes_with_workers(pool, num_workers, nodes):
        if workers * each > _TIGHT * there:
            yield (
                f"{workers} workers load {memory(each)} each into {where} of {memory(there)}, and may be OOM-killed. "
                "Give the nodes more memory, or fewer workers."
            )


def _main_bytes(size: ModelSize, options: TrainOptions, pool: PoolOptions, workers: int) -> float:
    """What each training worker holds in main memory."""
    if not pool.num_gpus:
        return state_bytes(size, options, workers)
    if abs(size.stored / size.loaded(options.precision) - 1) < 0.01 and size.active == size.parameters:
        return 0.0  # the workers share the files' pages
    # Converted, or the experts of a layer put together: each holds a copy until it is on the GPUs.
    return size.loaded(options.precision)


def _nodes_with_workers(
    pool: PoolOptions, num_workers: int, nodes: Iterable[NodeOptions]
) -> Iterator[tuple[str, int, float]]:
    """For each group whose main memory is known: its name, the workers that Ray packs on one node, and its bytes."""
    for node in hosts(pool, nodes):
        if node.memory_gib:
            workers = min(num_workers, room_for(pool, [node.model_copy(update={"count": 1})]))
            name = f"a '{node.name}' node" if node.name else "a node"
            yield f"the main memory of {name}", workers, node.memory_gib * GIB
