"""Selecting, measuring the range and reporting hold a few shards in memory, never the run."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from types import SimpleNamespace

import numpy as np
import pyarrow as pa
import pytest

from rayflow.config import PoolOptions
from rayflow.config.run import ComputeOptions
from rayflow.core.registry import resolve
from rayflow.core.rows import Accepted, Int32s, Reference, Scores, Tokens
from rayflow.pipeline.runners.local import LocalRunner
from rayflow.pipeline.stages.base import ShardWorker, read_rows
from rayflow.pipeline.stages.reference import mismatch_of
from rayflow.pipeline.stages.select import RangeStage, SelectStage
from rayflow.report.selection import selection_section
from rayflow.storage.artifact import Artifact, Shards
from tests.report.test_distributions import Ends, ends_of, store

NUM_SHARDS, NUM_PROMPTS, N = 80, 100, 64
SHARD_BYTES = NUM_PROMPTS * N * 8
MOST = 12 * SHARD_BYTES
"""Two shards at once, of the report with their words, and what decoding a file takes for a moment."""


@pytest.fixture(scope="module")
def scores(tmp_path_factory: pytest.TempPathFactory) -> Artifact:
    rng = np.random.default_rng(0)
    shards = [
        [Scores(prompt_id=f"{i}-{j}", rewards=rng.normal(size=N)) for j in range(NUM_PROMPTS)]
        for i in range(NUM_SHARDS)
    ]
    return store(Artifact(tmp_path_factory.mktemp("run") / "03-score"), Scores, shards)


@pytest.fixture
def peak(monkeypatch: pytest.MonkeyPatch) -> Callable[[Callable[[], object]], int]:
    """Most bytes that columns from files occupy while something runs; arrays and rows are views of them."""
    read = Shards.read
    seen: list[int] = []

    def noted(self: Shards, *arguments: object) -> pa.Table:
        table = read(self, *arguments)
        seen.append(pa.total_allocated_bytes())
        return table

    monkeypatch.setattr(Shards, "read", noted)

    def measure(work: Callable[[], object]) -> int:
        seen.clear()
        before = pa.total_allocated_bytes()
        work()
        assert len(seen) >= NUM_SHARDS
        return max(seen) - before

    return measure


def test_reading_a_whole_run_at_once_would_show(scores: Artifact, peak: Callable) -> None:
    assert peak(lambda: [read_rows([scores], i, Scores) for i in range(NUM_SHARDS)]) > 3 * MOST


def test_selection_and_its_report_hold_a_few_shards(scores: Artifact, peak: Callable, tmp_path) -> None:
    stage = SelectStage(
        name="select",
        inputs=("score",),
        options=resolve("selection", "gumbel").Config(),
        seed=7,
        pool=PoolOptions(),
    )
    selected = Artifact(tmp_path / "04-select")
    selected.begin({}, NUM_SHARDS)
    worker, runner = ShardWorker(stage, (scores,), selected), LocalRunner(ComputeOptions(runner="local"))
    assert peak(lambda: runner.run_shards([worker], range(NUM_SHARDS), check=lambda: None)) < MOST
    assert sum(len(read_rows([selected], i, Accepted)) for i in range(NUM_SHARDS)) == NUM_SHARDS * NUM_PROMPTS
    ends = [[ends_of(row) for row in read_rows([scores], i, Scores)] for i in range(NUM_SHARDS)]
    sampled = store(Artifact(tmp_path / "02-sample"), Ends, ends)
    assert peak(lambda: selection_section([sampled, scores, selected], target=8)) < MOST


def test_the_range_is_found_shard_by_shard(scores: Artifact, peak: Callable, tmp_path) -> None:
    context = SimpleNamespace(
        artifact=Artifact(tmp_path / "04-range"), identity={}, artifacts={"score": scores}
    )
    assert peak(lambda: RangeStage(name="range", inputs=("score",)).run(context)) < MOST


@dataclass(frozen=True, kw_only=True)
class AcceptedTokens(Tokens):
    accepted: Int32s


def test_the_reference_is_compared_shard_by_shard(peak: Callable, tmp_path) -> None:
    differences = np.random.default_rng(1).normal(size=(NUM_SHARDS, NUM_PROMPTS, N)).astype(np.float32)
    differences[3:, :, ::2] = np.nan
    differences[3] = np.nan  # a shard in which nothing is known from both
    shards = [
        [
            Reference(prompt_id=f"{i}-{j}", ref_logprobs=-np.abs(row), sampler_differences=row)
            for j, row in enumerate(shard)
        ]
        for i, shard in enumerate(differences)
    ]
    stored, found = store(Artifact(tmp_path / "06-reference"), Reference, shards), []
    ids, every = np.zeros(3, np.int32), np.arange(N, dtype=np.int32)
    responses = [
        [
            AcceptedTokens(
                prompt_id=row.prompt_id, prompt_token_ids=ids, token_ids=(ids,) * N, accepted=every
            )
            for row in shard
        ]
        for shard in shards
    ]
    sampled = store(Artifact(tmp_path / "02-sample"), AcceptedTokens, responses)
    assert peak(lambda: found.append(mismatch_of([sampled, stored]))) < MOST
    known = np.abs(differences[np.isfinite(differences)].astype(np.float64))
    assert (found[0].num_compared, found[0].largest) == (known.size, known.max())
    assert found[0].mean == pytest.approx(known.mean())
