"""A run in a bucket has the tables of one on a disk, byte for byte, whatever happens to it or to the network."""

from __future__ import annotations

import random
import subprocess
import sys

import pytest
import yaml

from rayflow.errors import ArtifactError, BucketError
from rayflow.pipeline.reuse import same_making, share
from rayflow.results.verify import verify
from rayflow.storage.artifact import Artifact
from rayflow.storage.bucket import client as bucket_client
from tests.buckets.conftest import command_apart, once
from tests.pipeline.helpers import data_plan, run_data, with_settings
from tests.workflows.refresh.conftest import DAYS, Nightly


def digests(plan):
    """Of every shard; nothing else may lie beside them."""
    assert all(finding.whole for finding in verify(plan))
    for artifact in plan.artifacts.values():
        assert len(list(artifact.shards.folder.iterdir())) == 2 * artifact.manifest().num_shards
    return {
        name: [artifact.shards.marker(index).sha256 for index in range(artifact.num_shards)]
        for name, artifact in plan.artifacts.items()
    }


@pytest.fixture
def undisturbed(settings):
    return digests(run_data(with_settings(settings))[0])


@pytest.fixture
def config(settings, bucket):
    return with_settings(settings, runs_dir=f"{bucket}/runs")


def killed(proxy, arguments, rng, most):
    """Run a command until a write that is drawn, of which the store gets all or half; whether it came to that."""
    left = rng.randint(7, most)  # the first six are the probe's and the lock's

    def fault(method, path):
        nonlocal left
        left -= method in ("PUT", "POST", "DELETE")
        if left > 0:
            return None
        process.kill()
        return rng.choice(["lose", "cut"])

    proxy.fault = fault
    process = subprocess.Popen([sys.executable, "-m", "rayflow", *map(str, arguments)])
    assert process.wait(300) in (0, -9)
    proxy.fault = lambda method, path: None
    return process.returncode == -9


def test_lost_answers_throttling_and_cut_uploads_change_nothing(config, proxy, undisturbed):
    rng = random.Random(0)
    proxy.fault = lambda method, path: rng.choice(["lose", "cut", 503, 500]) if rng.random() < 0.1 else None
    plan, _ = run_data(config)
    proxy.fault = lambda method, path: None
    assert digests(plan) == undisturbed


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.chaos) for seed in range(1, 6))])
@pytest.mark.long
def test_a_run_that_is_killed_again_and_again_loses_and_doubles_nothing(
    config, proxy, undisturbed, tmp_path, seed
):
    (tmp_path / "run.yaml").write_text(config.to_yaml())
    arguments, rng, kills = ["run", tmp_path / "run.yaml", "--until", "select"], random.Random(seed), 0
    while killed(proxy, arguments, rng, 25):
        kills += 1
    assert kills >= 3 and digests(data_plan(config)) == undisturbed
    for _ in range(2):  # and while stages are set aside
        assert killed(proxy, [*arguments, "--force-stage", "score"], rng, 55)
        assert digests(run_data(config)[0]) == undisturbed


@pytest.mark.chaos
def test_a_refresh_that_is_killed_again_and_again_makes_one_version(bucket, proxy, tmp_path, monkeypatch):
    nightly = Nightly(tmp_path)
    nightly.write(range(8))
    nightly.run(DAYS[0])
    expected, rng, kills = nightly.rows(), random.Random(0), 0
    nightly.path.write_text(
        yaml.safe_dump(yaml.safe_load(nightly.path.read_text()) | {"runs_dir": str(bucket)})
    )
    while killed(proxy, ["refresh", nightly.path, "--date", DAYS[0]], rng, 30 + 5 * kills):
        kills += 1

    def rows():
        with monkeypatch.context() as patch:  # past the proxy, see `command_apart`
            patch.setenv("AWS_ENDPOINT_URL", f"http://127.0.0.1:{proxy.behind}")
            return nightly.rows()

    assert kills >= 3 and rows() == expected and list(nightly.root.promoted()) == [1]
    nightly.write(range(2, 10))
    proxy.fault = once("lose", "PUT", "_delta_log")
    command_apart("refresh", nightly.path, "--date", DAYS[1])
    assert not proxy.fault.left
    assert len(rows()) == 8 and len(nightly.root.records()) == 2


def test_a_store_that_is_away_is_not_taken_for_damage(config, proxy, monkeypatch):
    monkeypatch.setattr(bucket_client, "RETRIES", 0)
    plan, _ = run_data(config)
    proxy.fault = lambda method, path: 503 if path.endswith(".parquet") else None
    with pytest.raises(BucketError, match="cannot be reached"):
        verify(plan)


@pytest.mark.parametrize("stopped_at", ["00001.json", "stage.json", "manifest.json"])
def test_a_stage_that_was_half_copied_is_copied_again(config, bucket, proxy, stopped_at):
    source, target = run_data(config)[0].artifacts["score"], Artifact(bucket / "other/03-score")
    proxy.fault = once(403, "PUT", stopped_at)
    with pytest.raises(BucketError):
        share(source, target)
    share(source, target)
    assert same_making(source, target) and target.shards.read(1) == source.shards.read(1)


def test_a_worker_that_outlived_its_stage_commits_nothing(config):
    import asyncio

    plan, _ = run_data(config)
    plan.artifacts["pair"].set_aside()
    worker = plan.worker(plan.stages["pair"])
    worker.setup()
    with pytest.raises(ArtifactError, match="was invalidated"):
        asyncio.run(worker.run(0))
    assert not plan.artifacts["pair"].exists and not plan.artifacts["pair"].shards.committed()
    assert len(list(config.root.glob(".replaced/05-pair-*/shards/*"))) == 6


def test_a_run_reads_no_marker_twice_and_verify_reads_what_is_stored(config, proxy):
    read = []
    proxy.fault = lambda method, path: read.append(path) if method == "GET" and "/shards/" in path else None
    plan, _ = run_data(config)
    markers = [path for path in read if path.endswith(".json")]
    assert read and len(markers) == len(set(markers))
    (plan.artifacts["pair"].shards.folder / "00001.json").write_text("damaged")
    assert not all(finding.whole for finding in verify(plan))
