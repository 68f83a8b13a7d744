"""Ray Data streams: the same artifacts as the local runner, through failures of rows, actors and code."""

from __future__ import annotations

import asyncio
import functools
import os
import time
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import numpy as np
import pytest

from rayflow.config import RunConfig
from rayflow.errors import ArtifactError, ConfigError, EngineDeadError, StageError
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.runners.ray.restarts import Restarts
from rayflow.pipeline.runners.ray.runner import RayRunner
from rayflow.pipeline.stages.base import ShardWorker
from rayflow.pipeline.stages.score import ScoreStage
from rayflow.rewards.base import PointwiseOptions
from tests.pipeline.conftest import NUM_PROMPTS, cheerful, config, prompt_file, settings  # noqa: F401
from tests.pipeline.helpers import run_data, tables
from tests.pipeline.test_attached_streams import before_training, evaluated, go  # noqa: F401
from tests.pipeline.test_resample import RULE, WORDS, finish

pytestmark = pytest.mark.usefixtures("ray_cluster")


def ray_runner(config: RunConfig) -> RayRunner:  # noqa: F811
    return RayRunner(config.compute, config.root / "logs")


def test_the_ray_runner_stores_what_the_local_runner_stores(config: RunConfig) -> None:  # noqa: F811
    local, _ = run_data(config)
    other = config.model_copy(update={"name": "on-ray"})
    plan, text = run_data(other, runner=ray_runner(other))
    assert tables(plan) == tables(local)
    assert "pair" in text
    assert list((other.root / "logs").glob("sample-*.log"))


class ClosingReward:
    models = ()

    class Config(PointwiseOptions):
        marker: str

    def __init__(self, options):
        self.options = options

    def setup(self):
        pass

    def score(self, prompt, responses):
        return np.array([len(text) for text in responses], float)

    def close(self):
        Path(f"{self.options.marker}-{os.getpid()}").touch()


@pytest.mark.long
def test_an_actor_closes_its_reward(settings, tmp_path):  # noqa: F811
    reward = {"kind": f"{__name__}:ClosingReward", "marker": str(tmp_path / "score")}
    job = RunConfig.model_validate({**settings, "reward": reward})
    run_data(job, runner=ray_runner(job))
    (log,) = job.root.glob("logs/score-*.log")
    marker, deadline = tmp_path / log.stem, time.monotonic() + 60
    while not marker.exists() and time.monotonic() < deadline:  # Ray Data does not wait for its actors to end
        time.sleep(0.1)
    assert marker.exists()


@pytest.mark.long
def test_one_engine_on_ray_answers_the_prompts_of_the_evaluation_too(evaluated: dict) -> None:  # noqa: F811
    compute = {"shard_size": 4, "sample": {"num_cpus": 1}, "score": {"num_cpus": 0.25}}
    here = before_training(RunConfig.model_validate(evaluated))
    there = before_training(RunConfig.model_validate({**evaluated, "name": "on-ray", "compute": compute}))
    go(here)
    go(there, runner=ray_runner(there.config))
    assert tables(there) == tables(here)
    logs = [path.name.rsplit("-", 1)[0] for path in (there.config.root / "logs").glob("*-[0-9]*.log")]
    assert sorted(logs) == ["sample", "score"]


@pytest.mark.long
def test_a_pairwise_reward_labels_on_ray_as_it_does_here(settings: dict) -> None:  # noqa: F811
    """Its pool is one of actors, which read the prompts and the candidates again."""
    compute = {"shard_size": 4, "score": {"num_cpus": 0.25}}
    reward = {"kind": "tests.pipeline.judges:Counting"}
    local = RunConfig.model_validate({**settings, "reward": reward})
    other = RunConfig.model_validate({**settings, "reward": reward, "name": "on-ray", "compute": compute})
    here, _ = run_data(local)
    there, _ = run_data(other, runner=ray_runner(other))
    assert tables(there)["pair"] == tables(here)["pair"]
    assert {row["label_source"] for row in tables(there)["pair"]} == {"ranker"}
    assert list((other.root / "logs").glob("pair-*.log"))


@pytest.mark.long
def test_short_prompts_are_sampled_again_on_ray_as_they_are_here(settings: dict) -> None:  # noqa: F811
    sample = {"engine": {"kind": "fake", "words": WORDS}, "num_candidates": 16, "max_tokens": 10}
    local = RunConfig.model_validate({**settings, "sample": sample, "select": RULE})
    compute = {"shard_size": 4, "sample": {"num_cpus": 1}, "score": {"num_cpus": 0.5}}
    other = local.model_validate({**local.model_dump(), "name": "on-ray", "compute": compute})
    here = finish(local)
    there = finish(other, ray_runner(other))
    assert tables(there) == tables(here)
    assert here.artifacts["resample-1"].manifest().num_rows > 0
    assert list((other.root / "logs").glob("resample-1-*.log"))


@pytest.mark.long
def test_scoring_starts_while_later_prompts_are_still_sampled(settings: dict) -> None:  # noqa: F811
    engine = {"kind": "fake", "latency_seconds": 0.5}
    compute = {"runner": "ray", "shard_size": 1, "sample": {"num_cpus": 1}, "score": {"num_cpus": 0.5}}
    sample = {**settings["sample"], "engine": engine}
    slow = RunConfig.model_validate({**settings, "sample": sample, "compute": compute})
    plan, _ = run_data(slow, runner=ray_runner(slow))
    first_score = min(p.stat().st_mtime for p in plan.artifacts["score"].shards.folder.glob("*.json"))
    last_sample = max(p.stat().st_mtime for p in plan.artifacts["sample"].shards.folder.glob("*.json"))
    assert first_score < last_sample


@dataclass(kw_only=True)
class DiesOnce(ScoreStage):
    """A score stage whose worker's engine dies on one shard, the first time that it is tried."""

    flag: str = ""
    always: bool = False

    async def process(self, rows):  # noqa: ANN001, ANN201
        has_flag = Path(self.flag).exists()
        if self.always:  # on every shard but the first, whichever Ray hands out first
            Path(self.flag).touch()
        if has_flag if self.always else not has_flag and any("number 5" in row.prompt for row in rows):
            Path(self.flag).write_text(str(os.getpid()))
            await asyncio.sleep(1)  # the other shards in flight are committed meanwhile
            raise EngineDeadError("gone")
        return await super().process(rows)


@pytest.mark.long
def test_a_worker_whose_engine_died_is_replaced_and_no_row_is_lost(config: RunConfig, tmp_path: Path) -> None:  # noqa: F811
    local, _ = run_data(config.model_copy(update={"name": "undisturbed"}))
    plan, workers = from_score(config, flag=str(tmp_path / "died"))
    ray_runner(config).run_shards(workers, range(workers[0].target.num_shards), lambda: None)
    assert (tmp_path / "died").exists()
    assert tables(plan)["pair"] == tables(local)["pair"]
    assert tables(plan)["score"] == tables(local)["score"]


@pytest.mark.long
def test_a_worker_that_dies_again_and_again_ends_the_stage(
    config: RunConfig,  # noqa: F811
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("rayflow.pipeline.runners.ray.stream.Restarts", partial(Restarts, notice_s=1))
    compute = config.compute.model_copy(update={"max_restarts": 1})
    config = config.model_copy(update={"compute": compute})
    plan, workers = from_score(config, flag=str(tmp_path / "died"), always=True)
    with pytest.raises(StageError, match="A worker of score has crashed 2 times[\\s\\S]*run again to resume"):
        ray_runner(config).run_shards(workers, range(workers[0].target.num_shards), lambda: None)
    assert plan.artifacts["score"].shards.committed()


@dataclass(kw_only=True)
class StartsAtLast(ScoreStage):
    """A score stage whose first workers fail to start, each of which leaves a file."""

    folder: str = ""
    failures: int = 0
    error: type[Exception] = StageError

    def setup(self) -> None:
        tries = len(list(Path(self.folder).iterdir()))
        if tries < self.failures:
            Path(self.folder, str(tries)).touch()
            raise self.error(f"no memory in try {tries + 1}")
        super().setup()


@pytest.mark.parametrize(
    ("failures", "error", "tries"), [(2, StageError, 2), (9, StageError, 3), (9, ConfigError, 1)]
)
@pytest.mark.long
def test_a_worker_that_does_not_start_is_tried_again_unless_that_is_in_vain(
    config: RunConfig,  # noqa: F811
    tmp_path: Path,
    failures: int,
    error: type[Exception],
    tries: int,  # noqa: F811
) -> None:
    config = config.model_copy(update={"compute": config.compute.model_copy(update={"max_restarts": 2})})
    folder = tmp_path / "tries"
    folder.mkdir()
    fault = {"folder": str(folder), "failures": failures, "error": error}
    plan, workers = from_score(config, StartsAtLast, **fault)
    run = functools.partial(
        ray_runner(config).run_shards, workers, range(workers[0].target.num_shards), lambda: None
    )
    if tries < failures:
        with pytest.raises(error, match=f"no memory in try {tries}"):
            run()
    else:
        run()
        assert len(tables(plan)["score"]) == NUM_PROMPTS
    assert len(list(folder.iterdir())) == tries


def from_score(
    config: RunConfig,  # noqa: F811
    kind: type[ScoreStage] = DiesOnce,
    **fault: object,
) -> tuple[Plan, list[ShardWorker]]:
    """A run that has its samples, and the workers of the stages after them, the first of which has a fault."""
    plan, _ = run_data(config)
    names = ("score", "select", "pair")
    for name in names:
        plan.artifacts[name].set_aside()
        plan.artifacts[name].begin(plan.identities[name], plan.artifacts["prompts"].num_shards)
    workers = [plan.worker(plan.stages[name]) for name in names]
    stage = plan.stages["score"]
    workers[0].stage = kind(
        name=stage.name, inputs=stage.inputs, reward_options=stage.reward_options, pool=stage.pool, **fault
    )
    return plan, workers


def test_an_error_of_a_worker_reaches_the_person_as_it_was(config: RunConfig) -> None:  # noqa: F811
    plan, _ = run_data(config)
    artifact = plan.artifacts["sample"]
    path = artifact.shards.folder / artifact.shards.marker(0).file
    path.write_bytes(path.read_bytes()[:100])
    for name in ("score", "select", "pair"):
        plan.artifacts[name].set_aside()
    with pytest.raises(ArtifactError, match="missing or corrupt"):
        run_data(config, runner=ray_runner(config))


def test_a_gpu_that_is_not_there_is_refused_before_anything_starts(settings: dict) -> None:  # noqa: F811
    compute = {"runner": "ray", "sample": {"num_gpus": 1}}
    config = RunConfig.model_validate({**settings, "compute": compute})  # noqa: F811
    begin = time.monotonic()
    with pytest.raises(
        ConfigError, match="requests 1 CPU, 1 GPU, and no node is that large .this machine: 1 of "
    ):
        run_data(config, runner=ray_runner(config))
    assert time.monotonic() - begin < 30


@pytest.mark.long
def test_rows_stop_a_failing_stage(settings: dict) -> None:  # noqa: F811
    reward = {"kind": "rule", "function": "tests.pipeline.conftest:raises"}
    config = RunConfig.model_validate({**settings, "reward": reward, "max_failed_fraction": 0.0})  # noqa: F811
    with pytest.raises(StageError, match=f"score: 1 of {NUM_PROMPTS} rows failed"):
        run_data(config, runner=ray_runner(config))


def test_the_fixture_reward_is_not_constant() -> None:
    assert cheerful("", "good day") != cheerful("", "bad day")
