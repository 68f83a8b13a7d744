"""Keeps Ray Data from holding the nodes of groups that a stream does not use."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from rayflow.config import PoolOptions


@contextmanager
def without_resource_requests(pools: Sequence[PoolOptions]) -> Iterator[None]:
    """Around a stream whose pools are pinned and of a fixed size. Their pending actors start the right nodes.

    Ray Data also requests CPUs and GPUs without the pool's custom resource, which any node group satisfies. Its
    thresholds for that are read on import, and would also stop the growing pools of other streams.
    """
    from ray.data._internal import cluster_autoscaler

    autoscaler = getattr(cluster_autoscaler, "RateBasedClusterAutoscaler", None)
    original = getattr(autoscaler, "_is_cluster_utilization_low", None)
    is_fixed = all(pool.fewest_workers == pool.most_workers for pool in pools)
    if autoscaler is None or original is None or not is_fixed or not any(pool.resources for pool in pools):
        yield
        return
    autoscaler._is_cluster_utilization_low = lambda *_: True
    try:
        yield
    finally:
        autoscaler._is_cluster_utilization_low = original
