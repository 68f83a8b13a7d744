"""A job that names no learning rate, from its configuration to its stored result."""

import pytest

import rayflow
from rayflow.config import load_config, override
from rayflow.migrate.defaults import kept_settings
from rayflow.rounds.configs import round_config
from rayflow.storage.files import read_json
from rayflow.training.metrics import PEAK_RATE, TARGET_KL, TASK_KL, read_metrics
from tests.rounds.scripted import scripted_job
from tests.rounds.simulation import config_of

TEACHER = {"sample.model": "teacher"}


@pytest.mark.parametrize(
    ("changes", "rate"),
    [
        ({}, "adaptive"),
        ({"train.loss": "hinge_norm", "train.adapter": {}}, "adaptive"),
        ({"train.learning_rate": 3e-6}, 3e-6),
        (TEACHER, 1e-5),
        (TEACHER | {"train.adapter": {}}, 1e-4),
        (TEACHER | {"train.learning_rate": "adaptive"}, "adaptive"),
    ],
)
def test_the_default_follows_the_source_also_from_a_stored_configuration(tmp_path, changes, rate):
    (path := tmp_path / "config.yaml").write_text(config_of().to_yaml())
    assert override(config_of(), changes).train.learning_rate == rate
    assert override(load_config(path), changes).train.learning_rate == rate


@pytest.mark.parametrize("resample", [True, False])
def test_a_later_round_is_adaptive_too(resample):
    config = config_of(rounds={"num": 3, "resample": resample})
    assert round_config(config, 2, "trained").train.is_adaptive


@pytest.mark.parametrize(("stored", "kept"), [(1e-5, {"train.learning_rate": 1e-5}), (None, {}), (3e-6, {})])
def test_a_stored_job_keeps_the_fixed_default(stored, kept):
    settings = config_of().model_dump(mode="json")
    settings["train"]["learning_rate"] = stored
    assert kept_settings(config_of(), settings).settings == kept


def test_a_stored_job_of_the_recipe_keeps_its_loss_and_its_pairs():
    config = config_of(train={"loss": "margin_dpo_nll", "learning_rate": "auto"})
    settings = config.model_dump(mode="json")
    assert config.pair.tied == "all" and not kept_settings(config, settings).settings
    del settings["pair"]["tied"], settings["train"]["loss"]["nll_tokens"]
    kept = override(config, kept_settings(config, settings).settings)
    assert (kept.pair.tied, kept.train.loss.nll_tokens) == ("first", None)
    assert "tied" not in kept.pair.identity() and "nll_tokens" not in kept.train.identity()["loss"]


@pytest.fixture
def settings(tmp_path, tiny_model):
    settings = scripted_job(tmp_path, tiny_model, 0.2, 0.8, 0.1, 0.8)
    settings["train"] = {"loss": "sft", "batch_size": 1, "precision": "float32", "target_kl": 0.01}
    return settings


@pytest.mark.long
def test_the_target_follows_the_rounds_and_the_stored_job_computes_nothing_again(settings):
    # With so many candidates, most are below their prompt's best, which lets the target rise.
    run = rayflow.run(settings, {"rounds.patience": 1, "sample.num_candidates": 16}, quiet=True)
    results = [each["result"] for each in run.summary["rounds"]]
    assert [each["target_kl"] for each in results] == [0.01, 0.04, 0.01, 0.01]
    assert [round(each["sampled"]["rewards"][""]) for each in results] == [0, 1, 1, 1]
    for number, result in enumerate(results, start=1):
        last = read_metrics(next(run.folder.glob(f"round-{number}/*-train/metrics.jsonl")))[-1]
        assert 0.5 < last[TASK_KL] / last[TARGET_KL] < 2
        assert result["learning_rate"] == pytest.approx(last[PEAK_RATE], rel=0.05)
    before = {path: path.stat().st_mtime_ns for path in run.folder.glob("round-*/*/manifest.json")}
    rayflow.run(run, quiet=True)
    assert all(path.stat().st_mtime_ns == time for path, time in before.items())


@pytest.mark.long
def test_a_choice_among_averages_trains_once_and_names_the_rate_that_it_took(settings):
    settings["train"]["choose"] = {"limits": {"max_drift": None}}
    run = rayflow.run(settings | {"rounds": {}}, quiet=True)
    (training,) = run.folder.glob("*-train/search/*/metrics.jsonl")
    rates = {each["learning_rate"] for each in run.summary["choice"]["candidates"][1:]}
    assert len(rates) == 1 and rates.pop() == pytest.approx(read_metrics(training)[-1][PEAK_RATE], rel=0.05)


@pytest.mark.long
@pytest.mark.parametrize("runner", ["local", pytest.param("ray", marks=pytest.mark.slow)])
def test_a_run_whose_first_step_overshoots_begins_again_and_ends_near_its_target(settings, runner):
    overrides = {"train.target_kl": 2e-5, "compute.runner": runner}
    run = rayflow.run(settings | {"rounds": {}}, overrides, quiet=True)
    (train,) = run.folder.glob("*-train")
    first, *_, last = read_metrics(train / "metrics.jsonl")
    assert 0 < read_json(train / "rate-cuts.json")["cuts"][0] < 0.25
    assert first[TASK_KL] < last[TARGET_KL] / 4 and 0.25 < last[TASK_KL] / last[TARGET_KL] < 2
