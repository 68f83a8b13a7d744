"""An evaluation's shards go to the engine in bundles, so that one long response does not leave it empty."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

import pytest

from rayflow.config import PoolOptions, RunConfig
from rayflow.engines.fake import FakeEngine
from rayflow.pipeline.execute import added_seconds
from rayflow.pipeline.runners.bundles import bundles
from rayflow.pipeline.stages.base import ShardWorker
from tests.pipeline.test_attached_streams import BASELINE, before_training, evaluated, go  # noqa: F401


def worker(bundle_rows, attached=(), **pool):
    source = SimpleNamespace(num_shards=100, manifest=lambda: SimpleNamespace(num_rows=6400))
    stage = SimpleNamespace(bundle_rows=bundle_rows, pool=PoolOptions(**pool))
    return ShardWorker(stage, (source,), None, attached=attached)


def test_a_bundle_has_consecutive_shards_of_one_stage() -> None:
    host = worker(1, attached=((2, worker(192)), (9, worker(192)), (11, None)))
    found = bundles(host, [0, 1, 2, 3, 4, 5, 7, 8, 9, 10, 11, 12])
    assert list(map(list, found)) == [[0], [1], [2, 3, 4], [5], [7, 8], [9, 10], [11], [12]]


@pytest.mark.parametrize(("num_workers", "size"), [(1, 8), (8, 2), (16, 1)])
def test_every_worker_gets_its_share(num_workers, size) -> None:
    found = bundles(worker(512, num_workers=num_workers, in_flight=3), range(48))
    assert list(map(len, found)) == [size] * (48 // size)


def test_a_long_response_does_not_hold_back_the_other_shards(evaluated, monkeypatch) -> None:  # noqa: F811
    compute = {**evaluated["compute"], "shard_size": 2, "sample": {"in_flight": 1}}
    plan = before_training(RunConfig.model_validate({**evaluated, "compute": compute}))
    real, requests = FakeEngine.generate, []

    async def first_ends_last(self, *arguments):
        requests.append(arguments)
        if len(requests) == 1:
            async with asyncio.timeout(10):
                while len(requests) < 7:
                    await asyncio.sleep(0.01)
        return await real(self, *arguments)

    monkeypatch.setattr(FakeEngine, "generate", first_ends_last)
    go(plan, *BASELINE)
    scores = plan.artifacts["eval-score-sft"]
    assert (scores.num_shards, scores.manifest().num_rows) == (4, 7)


def test_a_stage_is_not_charged_the_time_of_an_attached_one_that_ran_before_it() -> None:
    """The main sampler and scorer, then the attached sampler, which ended between them."""
    assert added_seconds(100, [160, 402], [400, 0]) == [60, 2, 240, 0]


def test_an_attached_stream_that_overtakes_the_main_one_is_not_charged_their_shared_time() -> None:
    assert added_seconds(100, [324, 350], [323, 344]) == [224, 26, 0, 0]
