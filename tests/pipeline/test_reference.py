"""Reference log-probabilities: recomputed, or the sampler's own, and the difference between the two."""

from __future__ import annotations

import asyncio
import io
import shutil
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import torch
from rich.console import Console

import rayflow
from rayflow.config import RunConfig, load_config
from rayflow.core.options import build
from rayflow.core.rows import Endings
from rayflow.core.schema import view
from rayflow.engines.transformers import TransformersEngine
from rayflow.models.loading import load_model
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.stages.base import read_rows
from rayflow.pipeline.stages.reference import PairedTokens, ReferenceStage, SampledTokens
from rayflow.pipeline.stages.train import _group
from rayflow.plans.run import build_run_plan
from rayflow.rounds.configs import round_config
from rayflow.storage.files import read_json
from rayflow.terminal.listener import printing_to
from rayflow.training.dataset import GroupFile, TrainingGroup
from rayflow.training.global_batch import loss_inputs
from rayflow.training.pack import pack
from rayflow.training.reference import ReferenceScorer
from rayflow.training.scorers import response_logprobs
from rayflow.workflows import job
from tests.conftest import build_tiny_model
from tests.pipeline.helpers import tables


@pytest.fixture
def settings(settings: dict, tiny_model: str) -> dict:
    """The small run of these tests, sampled for real, so that the engine's log-probabilities mean something."""
    return {
        **settings,
        "model": tiny_model,
        "sample": {
            "engine": {"kind": "transformers", "dtype": "float32"},
            "num_candidates": 8,
            "max_tokens": 6,
        },
        "train": {"batch_size": 4, "learning_rate": 1e-3, "precision": "float32"},
        "reference": {"precision": "float32"},
    }


def run(settings: dict, **reference: object) -> Plan:
    merged = {**settings, "reference": {**settings["reference"], **reference}}
    plan = build_run_plan(RunConfig.model_validate(merged))
    job.run(plan.config)
    return plan


def of_accepted(plan: Plan) -> list[tuple[np.ndarray, np.ndarray, np.ndarray]]:
    """(reference, sampler, difference) of every prompt's accepted responses."""
    stored = tables(plan)
    rows = zip(stored["reference"], stored["sample"], stored["select"], strict=True)
    return [
        (
            np.array(reference["ref_logprobs"], np.float64),
            np.array(sample["logprobs"], np.float64)[select["accepted"]],
            np.array(reference["sampler_differences"], np.float64),
        )
        for reference, sample, select in rows
    ]


def test_recomputed_values_are_used_and_compared_with_the_samplers(settings):
    plan = run(settings)
    for reference, sampler, difference in of_accepted(plan):
        np.testing.assert_allclose(reference, sampler, atol=1e-3)
        np.testing.assert_allclose(difference, reference - sampler, atol=1e-4)
    summary = read_json(plan.config.root / "summary.json")["reference"]
    assert summary["num_compared"] == 4 * len(of_accepted(plan))
    assert 0 <= summary["mean_difference"] <= summary["max_difference"] < 1e-3


class Noisy(TransformersEngine):
    class Config(TransformersEngine.Config):
        nats_per_token: float

    async def generate(self, prompt_token_ids, sampling, seed):
        made, rng = await super().generate(prompt_token_ids, sampling, seed), np.random.default_rng(seed)
        errors = [rng.normal(0, self.options.nats_per_token, len(ids)).sum() for ids in made.token_ids]
        return replace(made, logprobs=made.logprobs + np.float32(errors))


def noisy(settings, nats_per_token, num_tokens):
    engine = {"kind": f"{__name__}:Noisy", "dtype": "float32", "nats_per_token": nats_per_token}
    lengths = {"min_tokens": num_tokens - 1, "max_tokens": num_tokens}
    return settings | {"sample": settings["sample"] | lengths | {"engine": engine}}


@pytest.mark.long
def test_rounding_errors_of_long_responses_raise_no_alarm(settings):
    summary = read_json(
        run(noisy(settings, 0.04, 400), source="sampler", check_fraction=1.0).config.root / "summary.json"
    )
    assert 0.5 < summary["reference"]["mean_difference"] < summary["reference"]["threshold"]
    assert not any("differ from the reference" in note for note in summary["notes"])


@pytest.mark.long
def test_nothing_is_trained_on_a_samplers_wrong_log_probabilities(settings):
    changes = {"reference.source": "sampler", "reference.check_fraction": 0.5, "rounds.num": 2}
    rayflow.run(noisy(settings, 1.0, 8), changes | {"rounds.on_harm": "continue"}, quiet=True)
    for number in (1, 2):
        plan = build_run_plan(
            load_config(Path(settings["runs_dir"], settings["name"], f"round-{number}") / "config.yaml")
        )
        for reference, sampler, difference in of_accepted(plan):
            assert np.abs(difference).max() > 0.1
            np.testing.assert_allclose(reference, sampler + difference, atol=1e-3)
        assert read_json(plan.config.root / "summary.json")["reference"]["source"] == "recompute"


def test_the_samplers_values_cost_no_pass_of_the_reference(settings, monkeypatch):
    def refuse(self: ReferenceScorer) -> None:
        raise AssertionError("the reference model was loaded")

    monkeypatch.setattr(ReferenceScorer, "setup", refuse)
    plan = run(settings, source="sampler", check_fraction=0.0)
    for reference, sampler, difference in of_accepted(plan):
        assert reference.tolist() == sampler.tolist()
        assert np.isnan(difference).all()
    summary = read_json(plan.config.root / "summary.json")
    assert summary["reference"]["mean_difference"] is None
    assert any("log-probabilities are unchecked" in note for note in summary["notes"])


def test_a_model_that_reads_the_prompt_for_every_response_is_reported_with_the_reason(settings, monkeypatch):
    monkeypatch.setattr("rayflow.models.prefix_sharing.SHARED_FAMILIES", frozenset({"another"}))
    text = io.StringIO()
    plan = build_run_plan(RunConfig.model_validate(settings))
    with printing_to(Console(file=text, width=500)):
        job.run(plan.config)
    reason = "model family 'llama' is not among the tested ones (another)"
    assert f"Training runs without prefix sharing: {reason}." in text.getvalue()
    assert any(reason in note for note in read_json(plan.config.root / "summary.json")["notes"])
    monkeypatch.undo()
    shared = build_run_plan(RunConfig.model_validate({**settings, "name": "shared"}))
    job.run(shared.config)
    assert not any(
        "prefix sharing" in note for note in read_json(shared.config.root / "summary.json")["notes"]
    )


def test_a_share_of_the_prompts_is_recomputed_all_the_same(settings):
    plan = run(settings, source="sampler", check_fraction=0.5)
    rows = of_accepted(plan)
    checked = [np.isfinite(difference).all() for _, _, difference in rows]
    assert 0 < sum(checked) < len(rows)
    assert all(reference.tolist() == sampler.tolist() for reference, sampler, _ in rows)


class Sparing(TransformersEngine):
    """Leaves out log-probabilities that nobody reads, as vLLM does on a GPU."""

    optional_logprobs = True

    async def generate(self, prompt_token_ids, sampling, seed, logprobs=True):
        made = await super().generate(prompt_token_ids, sampling, seed)
        return made if logprobs else replace(made, logprobs=np.full_like(made.logprobs, np.nan))


def test_of_a_sampler_that_spares_log_probabilities_only_those_that_are_read_are_asked(settings):
    settings["sample"]["engine"] = {"kind": f"{__name__}:Sparing", "dtype": "float32"}
    whole = run({**settings, "name": "whole"}, source="sampler", check_fraction=0.0)
    assert all(np.isfinite(sampler).all() for _, sampler, _ in of_accepted(whole))
    plan = run(settings, check_fraction=0.5)
    rows = of_accepted(plan)
    known = [np.isfinite(sampler).all() for _, sampler, _ in rows]
    assert 0 < sum(known) < len(rows)
    for is_known, (reference, sampler, difference) in zip(known, rows, strict=True):
        assert np.isfinite(reference).all()
        np.testing.assert_allclose(difference, reference - sampler if is_known else np.nan, atol=1e-4)
    summary = read_json(plan.config.root / "summary.json")["reference"]
    assert summary["num_compared"] == 4 * sum(known)
    # A reference that is to take them over later computes those that it does not find.
    again = run({**settings, "name": "again"}, source="sampler", check_fraction=0.0)
    for name in ("prompts", "sample"):
        shutil.rmtree(again.artifacts[name].folder)
        shutil.copytree(plan.artifacts[name].folder, again.artifacts[name].folder)
    job.run(again.config, force=("reference",))
    for (reference, _, _), (expected, _, _) in zip(of_accepted(again), rows, strict=True):
        np.testing.assert_allclose(reference, expected, atol=1e-3)


def test_a_sampler_that_is_the_reference_computes_its_last_layer_as_a_trainer_does(settings):
    settings["sample"]["engine"] = {"kind": "vllm"}
    plans = {
        source: build_run_plan(RunConfig.model_validate({**settings, "reference": {"source": source}}))
        for source in ("recompute", "sampler")
    }
    engines = {source: plan.stages["sample"].engine_options for source, plan in plans.items()}
    assert {source: engine.head_dtype for source, engine in engines.items()} == {
        "recompute": None,
        "sampler": "float32",
    }
    assert plans["recompute"].stages["sample"].identity() == plans["sampler"].stages["sample"].identity()


def test_a_sampler_that_computes_another_function_is_reported(settings):
    settings["sample"]["engine"] = {"kind": "fake", "max_model_len": 256}
    plan = run(settings, source="sampler", check_fraction=1.0)
    summary = read_json(plan.config.root / "summary.json")
    assert summary["reference"]["mean_difference"] > 0.5
    assert any("do not compute the same function" in note for note in summary["notes"])


def test_only_log_probabilities_of_the_same_model_are_compared(settings, tmp_path):
    build_tiny_model(tmp_path / "another", seed=1)
    settings["sample"]["model"] = str(tmp_path / "another")
    plan = run(settings)
    assert all(np.isfinite(reference).all() for reference, _, _ in of_accepted(plan))
    assert all(np.isnan(difference).all() for _, _, difference in of_accepted(plan))
    summary = read_json(plan.config.root / "summary.json")
    assert summary["reference"]["num_compared"] == 0
    assert not any("do not compute the same function" in note for note in summary["notes"])


def test_models_of_a_pair_and_later_rounds_that_learn_from_old_samples_are_not_compared(settings):
    def compares(config: RunConfig) -> bool:
        return build_run_plan(config).stages["reference"].sampled

    config = RunConfig.model_validate({**settings, "rounds": {"num": 2, "resample": False}})
    assert [compares(round_config(config, number, f"round-{number - 1}")) for number in (1, 2)] == [
        True,
        False,
    ]
    delta = {"sample": {**settings["sample"], "weaker_model": "weak"}, "select": "all", "pair": "delta"}
    assert not compares(RunConfig.model_validate({**settings, **delta}))


@pytest.mark.parametrize(
    ("changes", "message"),
    [
        ({"source": "direct", "select": None, "pair": None}, "is always recomputed"),
        ({"sample": {"model": "another"}}, "names another one"),
    ],
)
def test_the_sampler_must_be_the_reference(settings, changes, message):
    settings["reference"]["source"] = "sampler"
    with pytest.raises(ValueError, match=message):
        RunConfig.model_validate({**settings, **changes})


def loss_and_gradient(groups: list[TrainingGroup], model: str) -> tuple[float, torch.Tensor]:
    """Of one batch of all groups under DPO's loss: the sum, and the gradient of the embeddings."""
    network = load_model(model, "float32")
    batch = pack([group.branches for group in groups], shared=True)
    logprobs = response_logprobs(network, batch)
    loss = build("loss", RunConfig.model_fields["train"].default.loss)
    total = loss(loss_inputs(groups, logprobs, batch.num_tokens)).sum()
    total.backward()
    return total.item(), network.get_input_embeddings().weight.grad


def test_responses_in_no_pair_cost_nothing_and_change_nothing(settings):
    plan = run({**settings, "pair": {"kind": "best_worst"}})
    stored = tables(plan)
    for reference, select, pair in zip(stored["reference"], stored["select"], stored["pair"], strict=True):
        paired = np.isin(select["accepted"], pair["pairs"])
        assert paired.sum() == 2 and len(paired) == 4
        assert np.isfinite(reference["ref_logprobs"]).tolist() == paired.tolist()
    kept = list(GroupFile(plan.artifacts["train"].folder / "groups.arrow"))
    assert {len(group.response_token_ids) for group in kept} == {2}

    plain = ReferenceStage(
        name="all",
        inputs=("sample", "select"),
        model=settings["model"],
        options=plan.config.reference,
        sampled=True,
        seed=3,
        pool=None,
    )
    plain.setup()
    sources = [plan.artifacts[name] for name in ("sample", "select", "pair")]
    rows = [
        row
        for i in range(sources[0].num_shards)
        for row in read_rows(sources, i, view(SampledTokens, PairedTokens, Endings))
    ]
    whole = [
        replace(_group(row, np.arange(4)), ref_logprobs=made.ref_logprobs)
        for row, made in zip(rows, asyncio.run(plain.process(rows)), strict=True)
    ]
    assert {len(group.response_token_ids) for group in whole} == {4}
    before, after = (loss_and_gradient(groups, settings["model"]) for groups in (whole, kept))
    assert before[0] == pytest.approx(after[0], rel=1e-5)
    torch.testing.assert_close(after[1], before[1], rtol=1e-4, atol=1e-6)


@pytest.mark.parametrize(
    ("changes", "inputs"),
    [
        ({"pair": {"kind": "best_worst"}}, ("sample", "select", "pair")),
        ({"pair": {"kind": "tournament"}}, ("sample", "select")),
        ({"pair": {"kind": "best_worst"}, "train": {"loss": {"kind": "lipo_lambda"}}}, ("sample", "select")),
    ],
)
def test_the_reference_waits_for_the_pairs_only_where_they_leave_much_out(settings, changes, inputs):
    stage = build_run_plan(RunConfig.model_validate({**settings, **changes})).stages["reference"]
    assert stage.inputs == inputs and stage.identity()["paired"] == ("pair" in inputs)
