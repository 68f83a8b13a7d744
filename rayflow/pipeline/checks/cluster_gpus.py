"""The GPUs that a pool may get: by `compute.nodes`, by asking Ray, or those of this machine."""

from __future__ import annotations

import os
from collections.abc import Iterable, Mapping, Sequence

from rayflow.config import ComputeOptions, NodeOptions, PoolOptions
from rayflow.pipeline.placement import hosts, machine
from rayflow.runtime.gpu_specs import GIB, Gpu, gpu_called
from rayflow.runtime.hardware import smallest_gpu

_ASKED: dict[str, list[NodeOptions]] = {}
"""The machines of the clusters that were asked, by address."""


def gpu_for(compute: ComputeOptions, pool: PoolOptions) -> Gpu | None:
    """The smallest GPU that a worker of a pool may get; None: it gets none, or nothing is known of them."""
    if not pool.num_gpus:
        return None
    if compute.nodes:
        return _smallest(pool, compute.nodes)
    if compute.runner == "ray" and (address := cluster_address(compute)):
        return _smallest(pool, _ASKED.get(address, ()))
    return smallest_gpu()


def _smallest(pool: PoolOptions, nodes: Iterable[NodeOptions]) -> Gpu | None:
    """Of the GPUs of those machines that a worker may run on; None: not all of them are known."""
    found = [gpu_called(node.gpu) for node in hosts(pool, nodes)]
    known = [gpu for gpu in found if gpu is not None]
    return min(known, key=lambda gpu: gpu.memory) if found and len(known) == len(found) else None


def cluster_address(compute: ComputeOptions) -> str | None:
    return compute.address or os.environ.get("RAY_ADDRESS")


def ask_cluster(compute: ComputeOptions) -> None:
    """Ask the cluster that a run joins for its GPUs, where `compute.nodes` does not name them. Not for a dry run."""
    pools = [pool for _, pool in compute if isinstance(pool, PoolOptions)]
    pools += compute.sources.values() if isinstance(compute, ComputeOptions) else []
    address = cluster_address(compute)
    if compute.runner != "ray" or not address or compute.nodes or not any(pool.num_gpus for pool in pools):
        return
    from rayflow.pipeline.runners.ray.nodes import kind_of, machines_at

    _ASKED[address] = [
        machine("", have, pools).model_copy(update={"gpu": kind_of(have), "memory_gib": _memory_gib(have)})
        for have in machines_at(address)
    ]


def known_nodes(compute: ComputeOptions) -> Sequence[NodeOptions]:
    """`compute.nodes`, or else the nodes of the cluster that was asked."""
    return compute.nodes or _ASKED.get(cluster_address(compute) or "", ())


def _memory_gib(resources: Mapping[str, float]) -> float | None:
    """Of a node, by what Ray has divided it into."""
    return (resources.get("memory", 0) + resources.get("object_store_memory", 0)) / GIB or None
