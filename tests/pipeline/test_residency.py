"""Rounds with new prompts, and with models that stay loaded, on the local runner; and the choice of that runner."""

from __future__ import annotations

import asyncio
import shutil
import time
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest

from rayflow.config import RunConfig
from rayflow.core.events import listening
from rayflow.engines.fake import FakeEngine
from rayflow.errors import ConfigError, EngineDeadError, StageError
from rayflow.pipeline import residency
from rayflow.pipeline.runners import resident
from rayflow.pipeline.stages.base import ShardWorker
from rayflow.pipeline.stages.score import ScoreStage
from rayflow.plans.run import build_run_plan
from rayflow.plans.stored import open_plan
from rayflow.results.stored_config import stored_config
from rayflow.workflows import job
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


def test_models_that_do_not_fit_together_take_turns(reloading, monkeypatch):
    monkeypatch.setattr(residency, "resident_bytes", lambda *_: 2.0**50)
    events = []
    with listening(events.append):
        run(reloading)
    assert EVENTS == ["start", "close"] * 2
    assert sum("of main memory, and this machine has" in getattr(each, "text", "") for each in events) == 1


def test_a_dead_engine_is_replaced_up_to_max_restarts_times(reloading, monkeypatch):
    expected, deaths, run_shard = weights(run(reloading)[-1]), [], ShardWorker.run

    async def dies(self, index):
        if self.stage.name == "sample" and index == 1 and deaths:
            raise EngineDeadError(deaths.pop())
        return await run_shard(self, index)

    monkeypatch.setattr(ShardWorker, "run", dies)
    compute = reloading["compute"] | {"max_restarts": 2}
    deaths += ["gone"] * 2
    EVENTS.clear()
    assert weights(run(reloading, name="twice", compute=compute)[-1]) == expected
    assert EVENTS == ["start", "close", "start", "close", "start", "load", "close"]
    deaths += ["gone"] * 3
    with pytest.raises(EngineDeadError):
        run(reloading, name="thrice", compute=compute)


def test_a_reward_that_hangs_stops_the_run(reloading, monkeypatch):
    monkeypatch.setattr(ScoreStage, "_one", lambda self, row: time.sleep(60))
    with pytest.raises(StageError, match="nothing was finished for 0.02 minutes"):
        run(reloading, compute=reloading["compute"] | {"stall_minutes": 0.02})
    assert list(Path(reloading["runs_dir"]).glob("*/round-1/logs/stall-*.txt"))


def test_a_stage_that_waits_for_an_endpoint_overlaps_the_sampling(reloading, monkeypatch):
    order, run_shard = [], ShardWorker.run

    async def noted(self, index):
        await asyncio.sleep(0.01)
        order.append(self.stage.name)
        return await run_shard(self, index)

    expected = weights(run(reloading)[-1])
    monkeypatch.setattr(ShardWorker, "run", noted)
    monkeypatch.setattr(ScoreStage, "only_waits", True)
    compute = reloading["compute"] | {"sample": {"in_flight": 1}}
    assert weights(run(reloading, name="overlapped", compute=compute)[-1]) == expected
    first_round = order[: order.index("select")]
    assert "sample" in first_round[first_round.index("score") :]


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


@pytest.fixture
def laptop(reloading, monkeypatch):
    """Makes the configuration and the steps of a job on a machine without GPUs."""
    monkeypatch.setattr(residency, "sys", SimpleNamespace(modules={}))  # other tests may have started Ray
    monkeypatch.setattr(residency, "find_driver", lambda: None)
    monkeypatch.delenv("RAY_ADDRESS", raising=False)

    def planned(**changes):
        config = RunConfig.model_validate(reloading | {"compute": {}} | changes)
        return config, build_run_plan(config).steps

    return planned


@pytest.mark.parametrize(
    ("engine", "free_gib", "is_local", "keeps"),
    [("vllm", 16, True, True), ("vllm", 4, True, False), ("transformers", 16, False, False)],
)
def test_a_single_round_with_vllm_runs_in_one_process(
    laptop, reloading, monkeypatch, engine, free_gib, is_local, keeps
):
    monkeypatch.setattr(residency, "allocatable_bytes", lambda: free_gib * 2**30)
    planned = laptop(rounds={}, sample=reloading["sample"] | {"engine": {"kind": engine}})
    assert (residency.runs_in_one_process(*planned), residency.keeps_models(*planned)) == (is_local, keeps)


ONE_GPU = {
    "sample": {"num_gpus": 1},
    "reference": {"num_gpus": 1},
    "train": {"num_workers": 1, "num_gpus": 1},
}


@pytest.mark.parametrize(
    ("compute", "has_gpu", "expected"),
    [
        ({}, False, True),
        ({"runner": None}, False, True),
        ({"runner": "ray"}, False, False),
        ({"resident_workers": False}, False, False),
        ({"sample": {"num_workers": 2}}, False, False),
        ({"score": {"num_workers": {"min": 1, "max": 2}}}, False, False),
        ({"train": {"num_workers": 3}}, False, False),
        ({"sample": {"resources": {"sampler": 1}}}, False, False),
        ({"address": "auto"}, False, False),
        ({"nodes": [{"name": "node", "num_cpus": 8}]}, False, False),
        ({"address": "auto", "resident_workers": True}, False, False),
        ({}, True, False),
        (ONE_GPU, False, False),
        (ONE_GPU, True, True),
        (ONE_GPU | {"reference": {"num_gpus": 0}}, True, False),
        (ONE_GPU | {"train": {"num_workers": 2, "num_gpus": 1}}, True, False),
        (ONE_GPU | {"score": {"num_gpus": 1}}, True, False),
        (ONE_GPU | {"score": {"num_gpus": 1}, "runner": "local"}, True, True),
    ],
)
@pytest.mark.parametrize(
    "repeats", [{"rounds": {"num": 2}}, {"rounds": {}, "train": {"learning_rate": "auto"}}]
)
def test_rounds_and_searches_run_in_one_process_where_it_ignores_no_setting(
    laptop, monkeypatch, repeats, compute, has_gpu, expected
):
    monkeypatch.setattr(residency, "find_driver", lambda: has_gpu)
    monkeypatch.setattr(residency, "num_gpus", lambda: 1)
    assert residency.runs_in_one_process(*laptop(**repeats, compute=compute)) is expected


def test_what_needs_deepspeed_stays_on_ray(laptop):
    assert not residency.runs_in_one_process(*laptop(train={"zero_stage": 3}))
    config, steps = laptop()
    assert residency.runs_in_one_process(config, steps)
    (config.root / "round-2/07-train/checkpoints/checkpoint_step-00000050-0a").mkdir(parents=True)
    assert not residency.runs_in_one_process(config, steps)


def test_a_job_without_a_runner_names_its_executor_and_resumes_on_it(laptop):
    config, steps = laptop()
    job.run(config)
    assert "Executor: one local process." in (config.root / "round-2/report.html").read_text()
    assert EVENTS == ["start", "load", "close"]
    assert residency.runs_in_one_process(stored_config(config.root, RunConfig), steps)
    assert not residency.runs_in_one_process(
        stored_config(config.root, RunConfig, ["compute.runner=ray"]), steps
    )


@pytest.mark.parametrize(
    "repeats", [{"rounds": {"num": 2}}, {"rounds": {}, "train": {"learning_rate": "auto"}}]
)
def test_the_checks_see_the_executor_that_runs_the_job(laptop, monkeypatch, repeats):
    checked = []

    def stop(plan, *_, **__):
        checked.append(plan.config.compute.runner)
        raise InterruptedError

    monkeypatch.setattr("rayflow.workflows.rounds.describe_dry_run", stop)
    monkeypatch.setattr("rayflow.workflows.job.describe_dry_run", stop)
    with pytest.raises(InterruptedError):
        job.run(laptop(**repeats)[0], dry_run=True)
    assert checked == ["local"]
