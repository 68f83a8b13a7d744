"""A loss gets the log-probability that the engine gave each token."""

import zlib

import pyarrow.parquet as pq
import pytest

import rayflow
from rayflow.config.refresh import RefreshConfig
from rayflow.errors import ConfigError
from rayflow.training.metrics import read_metrics
from tests.losses.functions import clipped, kind


@pytest.fixture
def job(settings, tiny_model):
    engine = {"kind": "transformers", "dtype": "float32"}
    return settings | {
        "model": tiny_model,
        "sample": {"engine": engine, "num_candidates": 4, "max_tokens": 6, "temperature": 0.5},
        "reward": settings["reward"] | {"in_process": True},
        "select": "all",
        "train": {"loss": kind(clipped), "batch_size": 5, "precision": "float32", "learning_rate": 1e-2},
        "evaluate": {"drift": None},
    }


def is_lucky(prompt, response):
    return float(zlib.crc32(response.encode()) % 4 == 0)


def first_ratio(folder):
    first = read_metrics(next(folder.glob("*-train/metrics.jsonl")))[0]
    return first["custom/ratio"], first["custom/clipped"]


def sample_columns(run):
    return pq.read_schema(next(run.folder.glob("*-sample/shards/*.parquet"))).names


@pytest.mark.long
def test_the_ratio_begins_at_one_and_leaves_it_on_stale_samples(job):
    changes = {"rounds": {"num": 2, "resample": False, "on_harm": "continue"}}
    root = rayflow.run(job | changes, quiet=True).folder.parent
    assert first_ratio(root / "round-1") == (pytest.approx(1, abs=1e-4), 0)
    assert first_ratio(root / "round-2")[1] > 0.1


@pytest.mark.long
def test_further_draws_and_a_selection_keep_tokens_and_numbers_together(job):
    select = {"kind": "threshold", "threshold": 0.5, "scale": "none", "shortfall": "resample"}
    changes = {"select": select, "max_failed_fraction": 1, "reward.function": f"{__name__}:is_lucky"}
    run = rayflow.run(job, changes, quiet=True)
    assert max(run.candidates().group_by("prompt_id").aggregate([([], "count_all")])[1].to_pylist()) > 4
    assert first_ratio(run.folder) == (pytest.approx(1, abs=1e-4), 0)


@pytest.mark.long
def test_other_losses_store_none(job):
    assert "token_logprobs" in sample_columns(rayflow.run(job, until="sample", quiet=True))
    other = rayflow.run(job, {"train.loss": "sft", "name": "sft"}, until="sample", quiet=True)
    assert "token_logprobs" not in sample_columns(other)


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"sample.engine": {"kind": "fake"}}, "needs the engine vllm or transformers"),
        ({"sample.weaker_model": "small"}, "not known with sample.weaker_model"),
        ({"sample.structured_outputs": {"choice": ["a", "b"]}}, "not known with sample.structured_outputs"),
        ({"source": "given"}, "not known with source 'given'"),
    ],
)
def test_a_run_that_cannot_know_them_is_refused(job, changes, message):
    with pytest.raises(ConfigError, match=message):
        rayflow.run(job, changes, dry_run=True, quiet=True)


def test_a_refresh_is_refused(job):
    with pytest.raises(ValueError, match="which a table does not store"):
        RefreshConfig.model_validate(job)
