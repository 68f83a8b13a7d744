"""The whole job on a tiny model: every stage, both runners, resumed and repeated."""

from __future__ import annotations

import json
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from rayflow.config import RunConfig
from rayflow.core.events import Event, listening
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.progress.events import OptimizerStep, StageFinished
from rayflow.pipeline.runners.local import LocalRunner
from rayflow.plans.run import build_run_plan
from rayflow.workflows import job
from tests.pipeline.helpers import tables

REWARD = {"kind": "rule", "function": "tests.pipeline.conftest:cheerful"}


def small_settings(folder: Path, prompts: Path, model: str) -> dict:
    """A run that trains a tiny model in seconds: fake sampling with the model's tokenizer, local runner."""
    return {
        "name": "small",
        "runs_dir": str(folder / "runs"),
        "model": model,
        "prompts": {"train": {"path": str(prompts)}, "evaluation": {"path": str(prompts)}},
        "sample": {"engine": {"kind": "fake", "max_model_len": 256}, "num_candidates": 16, "max_tokens": 12},
        "reward": REWARD,
        "select": {"beta": 0.2, "num_accepted": 4},
        "reference": {"precision": "float32"},
        "train": {"learning_rate": 1e-3, "batch_size": 2, "precision": "float32"},
        "evaluate": {"num_samples": 4, "num_resamples": 100, "drift": None},
        "compute": {"runner": "local", "shard_size": 4},
    }


def finished_run(config: RunConfig) -> Plan:
    """Run it to the report, without a terminal."""
    job.run(config)
    return build_run_plan(config)


@pytest.fixture
def prompt_file(tmp_path: Path) -> Path:
    """Six chat prompts."""
    rows = [{"messages": [{"role": "user", "content": f"write review {i}"}]} for i in range(6)]
    path = tmp_path / "prompts.jsonl"
    path.write_text("".join(json.dumps(row) + "\n" for row in rows))
    return path


def test_the_local_runner_goes_from_prompts_to_a_model_and_a_report(
    tmp_path: Path, prompt_file: Path, tiny_model: str
) -> None:
    from transformers import AutoModelForCausalLM, AutoTokenizer

    plan = finished_run(RunConfig.model_validate(small_settings(tmp_path, prompt_file, tiny_model)))
    folder = plan.config.root
    trained = AutoModelForCausalLM.from_pretrained(folder / "07-train" / "model")
    start = AutoModelForCausalLM.from_pretrained(tiny_model)
    changed = [not a.equal(b) for a, b in zip(trained.parameters(), start.parameters(), strict=True)]
    assert any(changed)
    assert AutoTokenizer.from_pretrained(folder / "07-train" / "model").chat_template
    summary = json.loads((folder / "summary.json").read_text())
    assert summary["missing"] == [] and summary["evaluation"]["num_prompts"] == 6
    # The fake engine ignores the weights, so both sides draw from one distribution, with seeds of their own.
    assert summary["evaluation"]["win_rate"] == pytest.approx(0.5, abs=0.15)
    steps = plan.artifacts["train"].manifest().extra["num_steps"]
    assert steps == 3
    before = (folder / "07-train" / "manifest.json").read_text()
    finished_run(plan.config)
    assert (folder / "07-train" / "manifest.json").read_text() == before


@pytest.mark.long
def test_steps_that_a_runner_reports_from_a_thread_reach_the_listeners(
    tmp_path: Path, prompt_file: Path, tiny_model: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    train = LocalRunner.train

    def train_like_ray(runner, work, pool, max_restarts, on_step):  # noqa: ANN001, ANN202
        with ThreadPoolExecutor(1) as thread:
            return train(runner, work, pool, max_restarts, lambda step: thread.submit(on_step, step).result())

    monkeypatch.setattr(LocalRunner, "train", train_like_ray)
    events: list[Event] = []
    with listening(events.append):
        plan = finished_run(RunConfig.model_validate(small_settings(tmp_path, prompt_file, tiny_model)))
    assert [each.metrics["step"] for each in events if isinstance(each, OptimizerStep)] == [1, 2, 3]
    assert {each.manifest.name for each in events if isinstance(each, StageFinished)} == set(plan.stages)


@pytest.mark.long
def test_a_run_is_compared_with_the_targets_of_its_chats(tmp_path, prompt_file, tiny_model):
    rows = [json.loads(line) | {"target": "a joy"} for line in prompt_file.read_text().splitlines()]
    prompt_file.write_text("".join(json.dumps(row) + "\n" for row in rows))
    settings = small_settings(tmp_path, prompt_file, tiny_model)
    settings["evaluate"]["baseline"] = "target"
    plan = finished_run(RunConfig.model_validate(settings))
    assert [row["responses"] for row in tables(plan)["eval-encode-target"]] == [["a joy"]] * 6
    summary = json.loads((plan.config.root / "summary.json").read_text())
    assert summary["evaluation"]["num_prompts"] == 6 and summary["choice"]["better"] is None
    assert "longer than the baseline" in (plan.config.root / "report.html").read_text()


def test_reference_log_probs_belong_to_the_accepted_in_their_order(
    tmp_path: Path, prompt_file: Path, tiny_model: str
) -> None:
    import torch
    from transformers import AutoModelForCausalLM

    plan = finished_run(RunConfig.model_validate(small_settings(tmp_path, prompt_file, tiny_model)))
    stored = tables(plan)
    model = AutoModelForCausalLM.from_pretrained(tiny_model).eval()
    sampled, selected, reference = stored["sample"][2], stored["select"][2], stored["reference"][2]
    for place, candidate in enumerate(selected["accepted"]):
        prompt, response = sampled["prompt_token_ids"], sampled["token_ids"][candidate]
        ids = torch.tensor([prompt + response])
        with torch.inference_mode():
            scores = model(ids).logits.log_softmax(-1)[0, :-1].gather(1, ids[0, 1:, None])[:, 0]
        assert reference["ref_logprobs"][place] == pytest.approx(
            float(scores[-len(response) :].sum()), abs=1e-3
        )


def test_rounds_sample_with_an_adapter_train_it_on_and_merge_it(
    tmp_path: Path, prompt_file: Path, tiny_model: str
) -> None:
    from typer.testing import CliRunner

    from rayflow.cli.app import app

    settings = small_settings(tmp_path, prompt_file, tiny_model)
    settings["sample"] |= {"engine": {"kind": "transformers", "dtype": "float32"}, "temperature": 1.0}
    settings["train"] |= {"adapter": {"rank": 4}, "learning_rate": 1e-2}
    root = finished_run(RunConfig.model_validate(settings | {"rounds": {"num": 2}})).config.root
    folders = [root / f"round-{i}" / "07-train" / "model" for i in (1, 2)]
    bases = [json.loads((f / "adapter_config.json").read_text())["base_model_name_or_path"] for f in folders]
    assert bases == [tiny_model] * 2
    first = json.loads((folders[1].parent / "metrics.jsonl").read_text().splitlines()[0])
    assert first["rewards/margins"] == pytest.approx(
        0, abs=1e-4
    )  # the second round starts at its own reference
    merged = tmp_path / "merged"
    done = CliRunner().invoke(app, ["merge", str(root / "round-2"), str(merged)])
    assert done.exit_code == 0 and "is lost in float32" in done.stdout, done.output
    settings |= {"name": "again", "model": str(merged)}
    settings["train"].pop("adapter")
    assert finished_run(RunConfig.model_validate(settings)).artifacts["train"].committed


@pytest.mark.engine
@pytest.mark.trainer
@pytest.mark.quick
def test_a_job_runs_through_ray_data_vllm_and_ray_train(
    tmp_path: Path, prompt_file: Path, tiny_model: str, ray_home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The real job of the quick tests. It starts one engine and one trainer; test_job_server.py has a larger one."""
    from transformers import AutoModelForCausalLM

    monkeypatch.setenv("HOME", str(ray_home))
    monkeypatch.chdir(
        Path(tiny_model).parent
    )  # a model that is named as it is seen from the command's folder
    settings = small_settings(tmp_path, prompt_file, Path(tiny_model).name)
    settings["sample"]["engine"] = {
        "kind": "vllm",
        "dtype": "float32",
        "max_model_len": 256,
        "kv_cache_gib": 0.25,
    }
    settings["compute"] = {
        "shard_size": 6,
        "resident_workers": False,  # Ray Data and Ray Train, as on a cluster
        "sample": {"num_cpus": 0.5},
        "score": {"num_cpus": 1},
        "train": {"num_workers": 1, "num_cpus": 1},
    }
    settings["sample"]["num_candidates"] = 64
    settings["reward"] = {
        "kind": "function",
        "function": "rayflow.rewards.length:num_words",
        "in_process": True,
    }
    settings["pair"], settings["select"] = "best_worst", {"beta": 2, "num_accepted": 16}
    settings["reference"] |= {"source": "sampler", "check_fraction": 0}
    del settings["prompts"]["evaluation"]
    plan = finished_run(RunConfig.model_validate(settings))
    stored, train = tables(plan), plan.artifacts["train"].folder
    assert [len(row["rewards"]) for row in stored["score"]] == [64] * 6
    first, *later = map(json.loads, (train / "metrics.jsonl").read_text().splitlines())
    # The reference is vLLM's log-probabilities, so the first margin compares the engine with the trainer.
    assert first["rewards/margins"] == pytest.approx(0, abs=1e-3) and len(later) == 2
    trained, start = map(AutoModelForCausalLM.from_pretrained, (train / "model", tiny_model))
    assert not trained.lm_head.weight.equal(start.lm_head.weight)
    assert list(plan.config.root.glob("logs/sample-*.log")), "sample ran in no actor of Ray Data"
    assert (train / "logs/starts.txt").exists(), "training ran in no worker of Ray Train"
