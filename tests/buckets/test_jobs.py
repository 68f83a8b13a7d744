"""Every kind of job, and every command that reads one, with runs, models and data in a bucket."""

from __future__ import annotations

import dataclasses
import json
from pathlib import Path

import pytest
import yaml

import rayflow
from rayflow.cluster.render import render
from rayflow.cluster.sizing import ClusterOptions
from rayflow.cluster.submit import SubmitOptions, prepare
from rayflow.cluster.unpack import arrive
from rayflow.config import PromptSource
from rayflow.errors import ArtifactError, DataError, ModelError
from rayflow.models.resolve import fetched, model_digest
from rayflow.sources.read import read
from rayflow.storage.bucket.cache import copy_path
from rayflow.storage.paths import copy, local
from rayflow.study.page import collect, write
from rayflow.study.run_study import StudyRun
from rayflow.training.backends.single import PlainBackend
from rayflow.training.bucket_checkpoints import BucketStore
from rayflow.training.loop import train
from rayflow.training.memory import model_size
from rayflow.training.metrics import read_metrics
from tests.buckets.conftest import command, command_apart
from tests.pipeline.helpers import run_data, with_settings
from tests.rounds.scripted import scripted_job
from tests.study.test_study import small
from tests.test_whole import small_settings
from tests.training.helpers import small_job, write_random_groups
from tests.workflows.refresh.conftest import DAYS, Nightly


def all_in(bucket, prompt_file, tiny_model):
    """The settings of a small run of which nothing lies on a disk."""
    copy(Path(tiny_model), bucket / "tiny")
    (bucket / "prompts.jsonl").upload(prompt_file)
    found = small_settings(bucket, bucket / "prompts.jsonl", str(bucket / "tiny"))
    found["compute"]["shard_size"] = 5
    return found


@pytest.fixture
def whole(bucket, prompt_file, tiny_model):
    return all_in(bucket, prompt_file, tiny_model)


@pytest.mark.long
def test_a_run_trains_the_model_of_a_disk_and_every_command_reads_it(
    whole, bucket, prompt_file, tiny_model, tmp_path
):
    on_disk = rayflow.run(
        small_settings(tmp_path, prompt_file, tiny_model), {"compute.shard_size": 5}, quiet=True
    )
    run = rayflow.run(whole | {"track": "tensorboard"}, quiet=True)
    url, weights = f"{bucket}/runs/small", "model.safetensors"
    assert (run.model / weights).read_bytes() == (on_disk.model / weights).read_bytes()
    assert model_digest(f"{url}/07-train/model") == model_digest(str(local(run.folder / "07-train/model")))
    assert rayflow.open(url).pairs() == on_disk.pairs() and run.candidates() == on_disk.candidates()
    assert run.summary["evaluation"] == on_disk.summary["evaluation"] and "<html" in run.report.read_text()
    assert list(run.folder.glob("tensorboard/events.*"))
    assert "train stored" in command("run", url)
    assert f"runs_dir: {bucket}/runs" in command("show", url)
    assert "reward" in command("lineage", url, run.pairs()["pair_id"][0].as_py())
    assert f"{url}/diagnose.html" in command("diagnose", url)
    command("export", url)
    assert len((run.folder / "preferences.jsonl").read_text().splitlines()) == run.pairs().num_rows
    assert "sample 10 rows, stored" in command("select", url, "--beta", "1", "--name", "again")
    assert "score 10 rows, stored" in command("select", url, "--beta", "1", "--set", f"runs_dir={tmp_path}")
    assert f"{url}-evaluation/report.html" in command("evaluate", url)
    command("human", "export", url, "--output", bucket / "rating")
    assert list(bucket.glob("rating/*/rating.html"))
    with pytest.raises(ArtifactError, match=f"Did you mean {url}"):
        command("report", f"{url}l")

    (run.folder / "07-train/model" / weights).write_bytes((run.model / weights).read_bytes()[:-1] + b"\1")
    with pytest.raises(ModelError, match="does not match its checksum in checksums.json"):
        fetched(f"{url}/07-train/model")
    next(run.folder.glob("05-pair/shards/*.parquet")).write_text("damaged")
    assert "2 corrupt or missing" in command("verify", url, "--repair")
    command("run", url)
    assert "all intact" in command("verify", url)


@pytest.mark.slow
def test_rounds_of_an_adapter_whose_checkpoint_is_chosen(whole, bucket):
    whole["prompts"] = {
        "train": whole["prompts"]["train"] | {"limit": 4},
        "validation": whole["prompts"]["train"],
    }
    whole["sample"] |= {"engine": {"kind": "transformers", "dtype": "float32"}, "max_tokens": 4}
    choose = {"every_steps": 1, "num_samples": 1, "baseline": "sft"}
    whole["train"] |= {"adapter": {"rank": 4}, "choose": choose, "checkpoint_every_steps": 1}
    job = rayflow.run(whole | {"rounds": {"num": 2}}, quiet=True)
    # Four prompts make no better model, so the job stands for its start, and a round has to be named.
    assert str(job.folder) == f"{bucket}/runs/small" and job.summary["result_round"] == 0
    run = rayflow.open(job.folder / "round-2")
    assert not list(run.folder.glob("*/candidates/*"))
    assert (
        json.loads((run.model / "adapter_config.json").read_text())["base_model_name_or_path"]
        == whole["model"]
    )
    command("merge", run.folder, bucket / "merged", "--dtype", "float32")
    assert Path(fetched(f"{bucket}/merged"), "model.safetensors").exists()


def test_a_training_goes_on_from_the_newest_checkpoint_that_is_whole(bucket, tiny_model, tmp_path):
    groups = write_random_groups(tmp_path / "groups.arrow", tiny_model)
    job = dataclasses.replace(small_job(tiny_model, groups, tmp_path), output_dir=bucket / "train")

    def trained():
        backend, steps = PlainBackend(), []
        train(job, backend, BucketStore(bucket / "saved", 2, backend), steps.append)
        return steps[0]["step"], [line["loss"] for line in read_metrics(job.metrics_path)]

    _, losses = trained()
    (bucket / "saved/step-00000005-00000000/state.pt").write_text("half sent")
    assert trained() == (5, losses)
    next(bucket.glob("saved/step-00000004-*/state.pt")).write_text("damaged")
    with pytest.warns(UserWarning, match="step-00000004.* is corrupt"):
        assert trained() == (3, losses)
    assert [each.name[:13] for each in bucket.glob("saved/*")] == ["step-00000002", "step-00000004"]
    assert not list(copy_path(bucket / "saved").iterdir())


def test_a_dry_run_fetches_no_weights_and_writes_nothing(whole, bucket, tiny_model):
    rayflow.run(whole, dry_run=True, quiet=True)
    assert model_size(whole["model"]) == model_size(tiny_model)
    assert not list(copy_path(bucket).rglob("*.safetensors")) and not (bucket / "runs").exists()


@pytest.mark.parametrize("changed", ["prompts.jsonl", "tiny/config.json"])
def test_another_version_of_the_data_or_the_model_is_another_configuration(whole, bucket, changed):
    rayflow.run(whole, until="sample", quiet=True)
    (bucket / changed).write_text((bucket / changed).read_text() + "\n")
    with pytest.raises(ArtifactError, match="another configuration"):
        rayflow.run(whole, until="sample", quiet=True)


def test_of_a_folder_of_data_one_split_is_fetched(bucket):
    for split in ("train", "test"):
        (bucket / f"data/{split}-0.csv").write_text(f"prompt\nA {split}.\n")
    assert [row.prompt for row in read(PromptSource(path=f"{bucket}/data", split="test"))] == ["A test."]
    assert [path.name for path in copy_path(bucket / "data").iterdir()] == ["test-0.csv"]
    with pytest.raises(DataError, match=f"'{bucket}/none.csv' does not exist"):
        command("data", bucket / "none.csv")


def refreshes_and_trains(bucket, tmp_path, tiny_model):
    nightly, url = Nightly(tmp_path), f"{bucket}/nightly"
    more = (
        f"runs_dir={bucket}",
        f"model={tiny_model}",
        "refresh.retention={versions: 1, days: 0, grace_hours: 0}",
    )
    nightly.write(range(4))
    refresh = ["refresh", nightly.path, *(f"--set={each}" for each in more), "--date"]
    command_apart(*refresh, DAYS[0])
    nightly.write(range(1, 5))
    said = command_apart(*refresh, DAYS[1], "--set=refresh.train=true")
    assert "1 prompt to compute (1 new" in said and "3 carried over" in said
    assert list(bucket.glob("nightly/trained/*/*-train/model/model.safetensors"))
    assert "Retention removed the data of 1 old version" in said
    command_apart("table", url, "--export", bucket / "export")
    assert len({row.prompt for row in read(PromptSource(path=f"{bucket}/export"))}) == 4


@pytest.mark.parametrize("scheme", ["s3", pytest.param("gs", marks=pytest.mark.slow)])
@pytest.mark.long
def test_a_table_is_refreshed_and_trained_on(bucket, tmp_path, tiny_model):
    refreshes_and_trains(bucket, tmp_path, tiny_model)


@pytest.mark.slow
def test_a_study(bucket, tiny_model):
    study = small(tiny_model, bucket, "seeds=[1]", "rows={rso: {title: RSO}}", "tables={}")
    StudyRun(study).run()
    found = collect(study)
    write(found, study.config.root)
    assert len(found.results) == 2 and "rso" in found.pairs
    assert not list(study.config.root.glob("rows/*/seed-1/*-train/model/*"))
    assert f"{bucket}/sentiment/study.html" in command("study", "report", study.config.root)


def test_a_submitted_job_stores_its_data_in_the_bucket(bucket, settings, tmp_path):
    (tmp_path / "sent").mkdir()
    package, request = prepare(
        with_settings(settings, runs_dir=f"{bucket}/runs"), tmp_path / "sent", SubmitOptions()
    )
    assert request.root == f"{bucket}/runs/small"
    assert package.config.prompts.train.path.startswith(f"{bucket}/runs/.inputs/")
    arrive(package.folder)
    assert run_data(package.config)[0].artifacts["pair"].manifest().num_rows == 10


def test_a_cluster_with_a_bucket_needs_no_shared_disk():
    files = render(
        ClusterOptions(gpus=8, runs_dir="s3://b/runs", instance_credentials=True, service_account="runs")
    )
    assert yaml.safe_load(files["compute.yaml"])["runs_dir"] == "s3://b/runs" and "storage.yaml" not in files
    assert not any("persistentVolumeClaim" in text or "nfs4" in text for text in files.values())
    spec = yaml.safe_load(files["raycluster.yaml"])["spec"]
    for group in (spec["headGroupSpec"], *spec["workerGroupSpecs"]):
        pod = group["template"]["spec"]
        assert pod["serviceAccountName"] == "runs"
        assert {"name": "RAYFLOW_INSTANCE_CREDENTIALS", "value": "1"} in pod["containers"][0]["env"]


@pytest.mark.long
def test_rounds_in_a_bucket_are_scaled_back_and_keep_only_the_models_that_they_need(
    bucket, tmp_path, tiny_model
):
    settings = scripted_job(tmp_path, tiny_model, 0.2, 0.4, 0.6, 0.9) | {"runs_dir": str(bucket)}
    changes = {"evaluate.drift": {"max_tokens": 48}, "evaluate.limits.max_drift": 0.002}
    run = rayflow.run(settings, changes | {"train.learning_rate": 3e-3, "rounds.patience": 1}, quiet=True)
    assert (run.summary["best_round"], run.summary["stop"]["reason"]) == (3, "drift")
    kept = [path.parent.parent.parent.name for path in run.folder.glob("round-*/*-train/model/config.json")]
    assert sorted(kept) == ["round-2", "round-3", "round-4"]
    assert run.summary["drift"]["kl"] <= 0.002 and (run.model / "model.safetensors").is_file()
    assert "all intact" in command("verify", run.folder)
