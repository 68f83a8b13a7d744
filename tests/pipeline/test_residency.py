"""Rounds with new prompts, and with workers that stay up, on the local runner."""

from __future__ import annotations

import shutil
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import numpy as np
import pytest

from rayflow import job
from rayflow.config import ComputeOptions, RunConfig
from rayflow.engines.fake import FakeEngine
from rayflow.errors import ConfigError
from rayflow.pipeline import residency
from rayflow.pipeline.plans.run import build_run_plan
from rayflow.pipeline.plans.stored import open_plan
from rayflow.pipeline.residency import why_not_resident
from rayflow.pipeline.rounds.configs import checked_rounds
from rayflow.pipeline.runners import resident
from rayflow.pipeline.stages.score import ScoreStage
from rayflow.training.options import TrainOptions
from tests.pipeline.test_rounds import settings  # noqa: F401

EVENTS: list[str] = []


class Reloading(FakeEngine):
    """An engine that can stay resident, and notes what it is asked."""

    refuses = False

    def stay_resident(self):
        pass

    def setup(self, model):
        EVENTS.append("start")
        super().setup(model)

    async def load_model(self, model):
        EVENTS.append("load")
        super().setup(model)
        return not self.refuses

    async def sleep(self):
        if EVENTS[-1] != "sleep":
            EVENTS.append("sleep")
        return True

    def close(self):
        EVENTS.append("close")


def run(settings, **changes):  # noqa: F811
    config = RunConfig.model_validate(settings | changes)
    job.run(config)
    return [open_plan(config.root / f"round-{number + 1}") for number in range(config.rounds.num)]


def rows(plan, stage):
    artifact = plan.artifacts[stage]
    return [row for index in range(artifact.num_shards) for row in artifact.shards.read(index).to_pylist()]


def weights(plan):
    (path,) = (plan.artifacts["train"].folder / "model").glob("*.safetensors")
    return path.read_bytes()


@pytest.fixture
def reloading(settings):  # noqa: F811
    EVENTS.clear()
    sample = settings["sample"] | {"engine": {"kind": f"{__name__}:Reloading"}}
    return settings | {"sample": sample, "prompts": {"train": settings["prompts"]["train"]}}


def test_each_round_gets_new_prompts_and_more_rounds_can_follow(reloading, prompt_file):
    lines = prompt_file.read_text().splitlines(keepends=True)
    prompt_file.write_text("".join([*lines[:4], lines[0], *lines[4:]]))  # round 1's prompt again is not new
    first = run(reloading, rounds={"num": 2, "prompts_per_round": 3})
    stored = first[0].artifacts["train"].manifest()
    plans = run(reloading, rounds={"num": 3, "prompts_per_round": 3})
    numbers = [[int(row["prompt"][-2]) for row in rows(plan, "prompts")] for plan in plans]
    assert [len(each) for each in numbers] == [3, 3, 3] and len(set(sum(numbers, []))) == 9
    assert plans[0].artifacts["train"].manifest() == stored


def test_too_few_prompts_are_refused_before_the_first_round(reloading):
    with pytest.raises(ConfigError, match="4 rounds of 3 new prompts need 12, and .* has 10 usable ones"):
        run(reloading, rounds={"num": 4, "prompts_per_round": 3})
    assert not Path(reloading["runs_dir"]).exists()
    with pytest.raises(ValueError, match="resample: false reuses"):
        run(reloading, rounds={"num": 2, "prompts_per_round": 3, "resample": False})


def test_the_engine_and_the_reward_start_once(reloading, monkeypatch):
    setups, setup = [], ScoreStage.setup
    monkeypatch.setattr(ScoreStage, "setup", lambda self: setups.append(self.name) or setup(self))
    kept = run(reloading)
    assert (EVENTS, setups) == (["start", "load", "close"], ["score"])
    EVENTS.clear()
    restarted = run(reloading, name="restarted", compute=reloading["compute"] | {"resident_workers": False})
    assert (EVENTS, len(setups)) == (["start", "close"] * 2, 3)
    assert weights(kept[-1]) == weights(restarted[-1])


def test_an_engine_that_cannot_load_the_model_is_replaced(reloading, monkeypatch):
    monkeypatch.setattr(Reloading, "refuses", True)
    run(reloading)
    assert EVENTS == ["start", "load", "close", "start", "close"]


def test_on_a_gpu_the_engine_sleeps_while_others_work(reloading, monkeypatch):
    monkeypatch.setattr(resident, "num_gpus", lambda: 1)
    run(reloading)
    assert EVENTS == ["start", "sleep", "load", "sleep", "close"]


def test_what_cannot_stay_up_is_said(reloading, monkeypatch):
    def reason(**compute):
        config = RunConfig.model_validate(reloading | {"compute": compute})
        steps = [step for each in checked_rounds(config) for step in build_run_plan(each).steps]
        return why_not_resident(config, steps)

    assert reason() == ""
    assert reason(sample={"num_workers": {"max": 2}}) == "the pool of 'sample' autoscales"
    monkeypatch.setattr("psutil.virtual_memory", lambda: SimpleNamespace(total=2**20))
    assert "of main memory, and this machine has" in reason()


def tied_copy(model, directory):
    """On CPU vLLM keeps a second, repacked copy of a tied head."""
    from transformers import AutoModelForCausalLM

    shutil.copytree(model, directory)
    loaded = AutoModelForCausalLM.from_pretrained(model)
    loaded.config.tie_word_embeddings = True
    loaded.lm_head.weight = loaded.get_input_embeddings().weight
    loaded.save_pretrained(directory)
    return str(directory)


def logprob_error(plan, stage, model):
    """The largest difference between the engine's log-probabilities of its responses and transformers'."""
    import torch
    from peft import AutoPeftModelForCausalLM
    from transformers import AutoModelForCausalLM

    loader = AutoPeftModelForCausalLM if Path(model, "adapter_config.json").exists() else AutoModelForCausalLM
    network, errors = loader.from_pretrained(str(model), dtype=torch.float32).eval(), []
    for row in rows(plan, stage):
        for ids, sampled in zip(row["token_ids"], row["logprobs"], strict=True):
            whole = torch.tensor([*row["prompt_token_ids"], *ids])
            with torch.inference_mode():
                logits = network(input_ids=whole[None]).logits[0, -len(ids) - 1 : -1]
            errors.append(abs(float(logits.log_softmax(-1)[range(len(ids)), ids].sum()) - sampled))
    return np.max(errors)


@pytest.mark.slow
@pytest.mark.engine
@pytest.mark.parametrize(
    ("adapter", "starts"), [(None, 1), ({"kind": "lora", "rank": 4}, 2)], ids=["full", "lora"]
)
def test_a_running_vllm_samples_from_the_last_rounds_weights(
    settings,  # noqa: F811
    tiny_model,
    tmp_path,
    monkeypatch,
    adapter,
    starts,
):
    """The prompts repeat and are longer than a cache block, so a stale prefix cache would show too."""
    from rayflow.engines.vllm import VllmEngine

    started, setup = [], VllmEngine.setup
    monkeypatch.setattr(VllmEngine, "setup", lambda self, model: started.append(model) or setup(self, model))
    path = Path(settings["prompts"]["train"]["path"])
    path.write_text(path.read_text().replace("Tell me", "Tell me, with all the details that you know of,"))
    base = tied_copy(tiny_model, tmp_path / "tied")
    engine = {"kind": "vllm", "dtype": "float32", "kv_cache_gib": 0.1}
    plans = run(
        settings,
        model=base,
        sample={"engine": engine, "num_candidates": 8, "max_tokens": 8},
        train=settings["train"] | {"adapter": adapter, "learning_rate": 5e-3},
        rounds={"num": 3},
    )
    assert len(started) == starts  # an engine for adapters is started with the first one
    models = [base, *(plan.artifacts["train"].folder / "model" for plan in plans)]
    assert len(rows(plans[0], "sample")[0]["prompt_token_ids"]) > 32
    for number, plan in enumerate(plans):
        assert logprob_error(plan, "sample", models[number]) < 1e-3
        assert logprob_error(plan, "eval-sample-sft", base) < 1e-3
        assert logprob_error(plan, "eval-sample-policy", models[number + 1]) < 1e-3
        assert logprob_error(plan, "eval-sample-policy", models[number]) > 0.02


@pytest.mark.parametrize(
    ("compute", "engine", "free_gib", "expected"),
    [
        ({}, "vllm", 16, True),
        ({}, "vllm", 4, False),
        ({}, "transformers", 16, False),
        ({"address": "head:6379"}, "vllm", 16, False),
        ({"train": {"num_gpus": 1}}, "vllm", 16, False),
        ({"sample": {"num_workers": {"min": 1, "max": 2}}}, "vllm", 16, False),
        ({"runner": "local"}, "vllm", 16, False),
    ],
)
def test_a_single_round_is_resident_only_on_a_laptop(
    reloading, monkeypatch, compute, engine, free_gib, expected
):
    monkeypatch.setattr(residency, "allocatable_bytes", lambda: free_gib * 2**30)
    monkeypatch.setattr(residency, "sys", SimpleNamespace(modules={}))  # other tests may have started Ray
    monkeypatch.delenv("RAY_ADDRESS", raising=False)
    changes = {"rounds": {}, "compute": compute, "sample": reloading["sample"] | {"engine": {"kind": engine}}}
    config = RunConfig.model_validate(reloading | changes)
    assert residency.is_laptop_run(config, build_run_plan(config).steps) is expected


ONE_GPU = {
    "sample": {"num_gpus": 1},
    "reference": {"num_gpus": 1},
    "train": {"num_workers": 1, "num_gpus": 1},
}


@pytest.mark.parametrize(
    ("compute", "expected"),
    [
        ({}, True),
        (ONE_GPU, True),
        (ONE_GPU | {"train": {"num_workers": 2, "num_gpus": 1}}, False),
        (ONE_GPU | {"score": {"num_gpus": 1}}, False),
        (ONE_GPU | {"score": {"num_gpus": 1}, "runner": "local"}, True),
        ({"address": "auto"}, False),
        ({"nodes": [{"name": "node", "num_cpus": 8}]}, False),
        ({"address": "auto", "resident_workers": True}, True),
    ],
)
@pytest.mark.parametrize(
    "repeats", [{"rounds": {"num": 2}}, {"rounds": {}, "train": {"learning_rate": "auto"}}]
)
def test_rounds_and_searches_are_resident_only_on_a_small_machine(
    reloading, monkeypatch, repeats, compute, expected
):
    monkeypatch.setattr(residency, "sys", SimpleNamespace(modules={}))
    monkeypatch.delenv("RAY_ADDRESS", raising=False)
    config = RunConfig.model_validate(reloading | repeats | {"compute": compute})
    assert residency.wants_residents(config, build_run_plan(config).steps) is expected


def test_a_training_that_borrows_gpus_for_its_evaluations_is_left_to_ray_train(tmp_path, monkeypatch):
    from rayflow.pipeline.runners.ray import runner, train
    from rayflow.training.job import TrainJob

    monkeypatch.setattr(runner, "listening", mock.MagicMock())
    monkeypatch.setattr(train, "train_with_ray", ray_train := mock.Mock())
    compute, pool = ComputeOptions(train={"num_workers": 2, "num_gpus": 1}, stall_minutes=0), mock.Mock()
    judged = TrainJob(TrainOptions(), "model", tmp_path / "groups", tmp_path, 0, judge=print)
    runner.RayRunner(compute, tmp_path, pool).train(judged, compute.train, 0, print)
    assert ray_train.called and pool.release.called and not pool.train.called
