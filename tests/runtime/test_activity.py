"""Engines count their tokens while they generate."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

import numpy as np
import pytest

from rayflow.engines.base import SamplingOptions
from rayflow.engines.fake import FakeEngine
from rayflow.models.vllm.token_count import count_generated_tokens
from rayflow.pipeline.runners.local import run_concurrently
from rayflow.runtime.activity import COUNTERS, Activity, count_tokens, counted_row, counted_shard


def test_the_fake_engine_counts_during_its_latency(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("rayflow.engines.fake_latency._TICK_S", 0.001)
    engine, seen = FakeEngine(FakeEngine.Config(latency_seconds=0.01)), set()

    async def sample() -> int:
        with counted_shard("fake engine", 2):
            asked = engine.generate(np.array([1, 2]), SamplingOptions(), 0)
            task = asyncio.ensure_future(counted_row(asked))
            while not task.done():
                seen.add(COUNTERS.snapshot()["fake engine"].tokens)
                await asyncio.sleep(0)
            assert COUNTERS.snapshot()["fake engine"].rows_finished == 1
        return sum(map(len, task.result().token_ids))

    tokens = asyncio.run(sample())
    found = COUNTERS.snapshot()["fake engine"]
    assert (found.tokens, found.finished_tokens, found.sequences_started) == (tokens, tokens, 64)
    assert (found.sequences_finished, found.rows_closed) == (64, 2) and len(seen) >= 10


def output_processor():
    states = dict.fromkeys("ab")
    processor = SimpleNamespace(
        request_states=states,
        add_request=lambda request: None,
        process_outputs=lambda outputs, ends="": [states.pop(name) for name in ends],
    )
    count_generated_tokens(processor)
    return processor


def test_two_stages_on_one_vllm_engine_get_their_own_tokens() -> None:
    processor = output_processor()
    step = [SimpleNamespace(request_id=name, new_token_ids=[7] * num) for name, num in (("a", 1), ("b", 2))]
    with counted_shard("host", 1):
        processor.add_request(step[0])
        with counted_shard("guest", 1):
            processor.add_request(step[1])
            processor.process_outputs(step, ends="b")
            found = COUNTERS.snapshot()
    assert (found["host"].tokens, found["host"].sequences_finished) == (1, 0)
    assert (found["guest"].tokens, found["guest"].finished_tokens) == (2, 2) and found["guest"].seconds > 0


def test_vllm_outputs_are_counted_until_their_request_has_ended() -> None:
    processor = output_processor()
    step = [SimpleNamespace(request_id=name, new_token_ids=[7]) for name in "ab"]
    with counted_shard("vllm outputs", 0):
        for ends in ("", "a", ""):
            processor.process_outputs(step, ends=ends)
    found = COUNTERS.snapshot()["vllm outputs"]
    assert found == Activity(
        5, sequences_started=2, sequences_finished=1, finished_tokens=2, seconds=found.seconds
    )


@pytest.mark.parametrize("bundles", [[range(1), range(1, 2)], [range(2)]])
def test_an_interrupt_leaves_no_shard_open_to_take_later_tokens(bundles) -> None:
    async def run(index: int) -> None:
        if index:
            raise KeyboardInterrupt
        with counted_shard("interrupted", 1):
            try:
                await asyncio.sleep(60)
            finally:
                for _ in range(10):  # an engine takes some turns of the loop to abort its requests
                    await asyncio.sleep(0)

    stage = SimpleNamespace(pool=SimpleNamespace(in_flight=2), bundle_rows=512)
    worker = SimpleNamespace(run=run, stage=stage, owner=lambda index: (worker, index))
    with pytest.raises(KeyboardInterrupt):
        asyncio.run(run_concurrently([worker], bundles, lambda: None))
    with counted_shard(f"after {bundles}", 1):
        count_tokens(3)
    assert COUNTERS.snapshot()[f"after {bundles}"].tokens == 3
