"""Bundles: consecutive shards that count as one towards a worker's `in_flight`.

`in_flight` suits shards with many candidates for each prompt. An evaluation has one response for each, so a few long
responses would hold every shard in flight while the engine's batch is nearly empty. Each shard of a bundle is still
committed by itself.
"""

from __future__ import annotations

import asyncio
import math
from collections import Counter
from collections.abc import Callable, Coroutine, Iterable, Sequence
from typing import Any

from rayflow.config import PoolOptions
from rayflow.pipeline.stages.base import ShardWorker, Work


def bundles(worker: ShardWorker, shards: Sequence[int]) -> list[range]:
    """Group a stream's pending shards, in order, for the stage of `worker` and those attached to it."""
    owners = [worker.owner(index)[0] for index in shards]
    pending = Counter(map(id, owners))
    sizes = {id(worker): _size(worker, pending[id(worker)])}
    own = math.ceil(pending[id(worker)] / sizes[id(worker)])
    sizes |= {id(other): _size(other, pending[id(other)], own) for other in worker.all[1:]}
    found: list[range] = []
    previous = None
    for index, owner in zip(shards, owners, strict=True):
        if (
            found
            and owner is previous
            and found[-1].stop == index
            and len(found[-1]) < sizes.get(id(owner), 1)
        ):
            found[-1] = range(found[-1].start, index + 1)
        else:
            found.append(range(index, index + 1))
        previous = owner
    return found


def fair_share(pool: PoolOptions, num_bundles: int) -> float:
    """The most bundles that a worker may hold, so that the workers that are ready first leave some for the others."""
    is_shared = num_bundles and pool.fewest_workers == pool.most_workers > 1
    return math.ceil(num_bundles / pool.most_workers) if is_shared else math.inf


def count_own(worker: ShardWorker, pending: Sequence[range]) -> int:
    """The bundles of a stream itself, which are most of its work; the attached ones' if it has none left."""
    return sum(worker.owner(each.start)[0] is worker for each in pending) or len(pending)


def _size(worker: ShardWorker, pending: int, main_bundles: int = 0) -> int:
    stage = worker.stage
    if not pending or stage.bundle_rows <= 1 or stage.pool is None:
        return 1
    source = worker.sources[0]
    rows = max(1.0, source.manifest().num_rows / (source.num_shards or 1))
    in_flight = min(stage.pool.in_flight, fair_share(stage.pool, main_bundles))
    share = pending / (stage.pool.most_workers * in_flight)  # no worker may take another's shards
    return math.ceil(min(stage.bundle_rows / rows, share))


async def run_bundle(
    worker: ShardWorker,
    bundle: range,
    on_commit: Callable[[ShardWorker, Work | None], None] = lambda worker, work: None,
) -> None:
    """Commit a bundle's shards: concurrently in the stage that asked for bundles, one by one in later stages."""
    owner, first = worker.owner(bundle.start)
    if owner is None:
        return

    async def run(index: int) -> None:
        on_commit(owner, await owner.run(index))

    indices = range(first, first + len(bundle))
    if len(indices) > 1 and owner.stage.bundle_rows > 1:
        await gather_and_unwind(map(run, indices))
    else:
        for index in indices:
            await run(index)


async def gather_and_unwind(coroutines: Iterable[Coroutine[Any, Any, None]]) -> None:
    """Run all concurrently. The first error cancels the others, and is raised once they have ended."""

    async def outcome(coroutine: Coroutine[Any, Any, None]) -> KeyboardInterrupt | None:
        try:
            await coroutine
        except KeyboardInterrupt as error:  # out of a task it would stop the loop, with the other shards open
            return error
        return None

    tasks = [asyncio.create_task(outcome(each)) for each in coroutines]
    try:
        for finished in asyncio.as_completed(tasks):
            if interrupt := await finished:
                raise interrupt
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
