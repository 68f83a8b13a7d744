"""Second opinions, drift and the search over learning rates, in whole runs of a tiny model."""

from __future__ import annotations

import io
import json
import os
import re
import shutil
import subprocess
import sys
import zlib
from pathlib import Path

import pytest
import torch
from rich.console import Console
from transformers import AutoModelForCausalLM, AutoTokenizer

import rayflow
from rayflow.config import RunConfig
from rayflow.pipeline.runners.local import LocalRunner
from rayflow.pipeline.stages.search import SearchStage
from rayflow.plans.run import build_run_plan
from rayflow.report.run_report import collect, typical_sample
from rayflow.results.verify import verify
from rayflow.terminal.listener import printing_to
from rayflow.training.dataset import GroupFile
from rayflow.workflows import job
from tests.pipeline.helpers import tables
from tests.test_whole import finished_run

NO_LIMITS = dict.fromkeys(("max_drift", "max_fault_rise", "max_phrase_rise", "min_length_ratio"))


def letters(prompt: str, response: str) -> float:
    return sum("a" <= character <= "z" for character in response) / max(1, len(response))


def no_letters(prompt: str, response: str) -> float:
    return -letters(prompt, response)


def noise(prompt: str, response: str) -> float:
    return zlib.crc32((prompt + response).encode(errors="replace")) / 2**32


def mostly_letters(prompt: str, response: str) -> float:
    return float(letters(prompt, response) > 0.5)


def reward(name: str) -> dict:
    return {"kind": "rule", "function": f"{__name__}:{name}", "in_process": True}


def settings_of(folder: Path, model: str, **train) -> dict:
    prompts = {}
    for part, numbers in (("train", range(20)), ("evaluation", range(100, 116))):
        rows = ({"messages": [{"role": "user", "content": f"story {i}"}]} for i in numbers)
        (folder / f"{part}.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
        prompts[part] = {"path": str(folder / f"{part}.jsonl")}
    engine = {"kind": "transformers", "dtype": "float32"}
    return {
        "name": "search",
        "runs_dir": str(folder / "runs"),
        "model": model,
        "prompts": prompts,
        "sample": {"engine": engine, "num_candidates": 16, "max_tokens": 8, "temperature": 1.0, "top_k": 0},
        "reward": reward("letters"),
        "select": {"kind": "top_k", "num_accepted": 2},
        "train": {"loss": "sft", "batch_size": 4, "precision": "float32", **train},
        "evaluate": {"num_samples": 8, "num_resamples": 500, "drift": {"max_tokens": 8}},
        "compute": {"runner": "local", "shard_size": 32},
    }


def run(settings: dict):
    plan = finished_run(RunConfig.model_validate(settings))
    return plan, json.loads((plan.config.root / "summary.json").read_text())


def models_in(plan) -> list[str]:
    folder = plan.artifacts["train"].folder
    return [str(path.parent.relative_to(folder)) for path in folder.rglob("*.safetensors")]


def test_drift_is_the_kl_that_transformers_gives_and_a_second_opinion_overrules(tmp_path, tiny_model) -> None:
    settings = settings_of(tmp_path, tiny_model, learning_rate=1e-2)
    settings["evaluate"]["rewards"] = {"opposite": reward("no_letters")}
    plan, summary = run(settings)
    start, trained = map(
        AutoModelForCausalLM.from_pretrained, (tiny_model, plan.artifacts["train"].folder / "model")
    )
    rows, nats = tables(plan)["drift-sample-start"], []
    for row in rows:
        ids, size = torch.tensor([row["prompt_token_ids"] + row["token_ids"][0]]), len(row["token_ids"][0])
        p, q = (model(ids).logits[0, -size - 1 : -1].detach().log_softmax(-1) for model in (start, trained))
        nats.append((p.exp() * (p - q)).sum(-1))
    exact = float(torch.cat(nats).mean())
    assert 0.85 * exact < summary["drift"]["kl"] <= exact and summary["drift"]["num_prompts"] == 16
    assert (
        AutoTokenizer.from_pretrained(tiny_model)
        .decode(rows[0]["prompt_token_ids"])
        .startswith("<|im_start|>user")
    )
    assert summary["evaluation"]["low"] > 0.5 > summary["second_opinions"]["opposite"]["high"]
    assert (summary["choice"]["better"], summary["choice"]["learning_rate"]) == (False, 1e-2)
    page = (plan.config.root / "report.html").read_text()
    order = ("No better model was found", "Second opinion", "Training reward", "They disagree", "Drift on 16")
    assert sorted(order, key=page.index) == list(order) and summary["method_name"] == "RAFT"


def test_the_printed_pair_is_one_that_turned_right_by_a_binary_second_opinion(tmp_path, tiny_model) -> None:
    settings = settings_of(tmp_path, tiny_model, learning_rate=1e-2)
    settings["evaluate"] |= {"rewards": {"check": reward("mostly_letters")}, "drift": None}
    for part in settings["prompts"].values():  # prompts without content words, so no response is off topic
        path = Path(part["path"])
        path.write_text(
            re.sub(
                r"story (\d+)",
                lambda each: f"{int(each[1]):b}".translate({48: ".", 49: "!"}),
                path.read_text(),
            )
        )
    plan, summary = run(settings)
    data = collect(plan)
    example, check = data.checked.example, summary["second_opinions"]["check"]
    assert data.checked.total.policy_right == pytest.approx(check["policy_reward"])
    assert letters("", example.baseline_response) <= 0.5 < letters("", example.policy_response)
    assert "were wrong and are now right" in typical_sample(data)


def test_a_model_without_a_template_reads_plain_text_and_long_prompts_are_dropped(
    tmp_path, tiny_model
) -> None:
    model = shutil.copytree(tiny_model, tmp_path / "base")
    (model / "chat_template.jinja").unlink()
    settings = settings_of(tmp_path, str(model), learning_rate=1e-3)
    for part in settings["prompts"].values():
        Path(part["path"]).write_text("".join(json.dumps({"prompt": f"story {i}"}) + "\n" for i in range(4)))
    settings["sample"]["engine"] = {"kind": "fake", "max_model_len": 48}
    plan, summary = run(settings)
    first = tables(plan)["drift-sample-start"][0]["prompt_token_ids"]
    assert "<|" not in AutoTokenizer.from_pretrained(model).decode(first)
    assert 0 < summary["drift"]["num_prompts"] < 16 and all(each["dropped"] for each in summary["failures"])


def test_a_killed_search_resumes_and_keeps_only_the_best_model_within_the_limit(
    tmp_path, tiny_model, monkeypatch
) -> None:
    limits = NO_LIMITS | {"max_drift": 0.4}
    settings = settings_of(
        tmp_path, tiny_model, learning_rate=[1e-5, 1e-2], choose={"limits": limits, "num_samples": 16}
    )
    trainings, train, measured = [], LocalRunner.train, SearchStage._measured

    def counted(self, job, *rest):
        trainings.append(job.options.learning_rate)
        return train(self, job, *rest)

    def killed(self, context, candidate, *rest):
        if candidate.learning_rate == 1e-2:
            raise KeyboardInterrupt
        return measured(self, context, candidate, *rest)

    monkeypatch.setattr(LocalRunner, "train", counted)
    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr(SearchStage, "_measured", killed)
        run(settings)
    plan, summary = run(settings)
    choice = summary["choice"]
    assert trainings == [1e-5, 1e-2] and list(choice["candidates"][2]["broken"]) == ["max_drift"]
    assert choice["better"] and choice["learning_rate"] == 1e-2 and choice["scale"] < 1
    (chosen,) = (
        c for c in choice["candidates"] if (c["learning_rate"], c["scale"]) == (1e-2, choice["scale"])
    )
    assert summary["drift"]["kl"] == pytest.approx(chosen["drift"]) and models_in(plan) == ["model"]
    assert not any(finding.details for finding in verify(plan))
    groups = GroupFile(plan.artifacts["train"].folder / "groups.arrow")
    validated = {row["prompt_id"] for row in tables(plan)["valid-prompts"]}
    assert (len(validated), len(groups)) == (4, 16) and not validated & {
        groups[i].prompt_id for i in range(16)
    }
    assert "Gain against drift" in (plan.config.root / "report.html").read_text()


def test_the_starting_model_is_kept_if_the_second_opinion_likes_no_other(tmp_path, tiny_model) -> None:
    choose = {"limits": NO_LIMITS, "num_samples": 16}
    settings = settings_of(tmp_path, tiny_model, learning_rate=[1e-2, 1e30], choose=choose)
    settings["evaluate"]["rewards"] = {"opposite": reward("no_letters")}
    plan, summary = run(settings)
    choice = summary["choice"]
    assert (choice["better"], choice["learning_rate"]) == (False, None)
    assert list(choice["candidates"][2]["broken"]) == ["diverged"] and models_in(plan) == ["model"]
    kept = Path(rayflow.open(plan.config.root).model) / "model.safetensors"
    assert kept.read_bytes() == (Path(tiny_model) / "model.safetensors").read_bytes()


@pytest.mark.long
def test_a_later_round_begins_at_the_winner_and_measures_drift_from_the_first_model(
    tmp_path, tiny_model
) -> None:
    choose = {"limits": NO_LIMITS, "first_rate": 0.02, "scales": [], "num_samples": 8}
    settings = settings_of(tmp_path, tiny_model, learning_rate="auto", choose=choose, adapter={"rank": 4})
    del settings["prompts"]["evaluation"]
    _, summary = run(settings | {"rounds": {"num": 2}})
    first, second = (each["choice"] for each in summary["rounds"])
    assert first["candidates"][1]["learning_rate"] == 0.02 != first["learning_rate"]
    assert second["candidates"][1]["learning_rate"] == first["learning_rate"]
    assert second["candidates"][0]["drift"] == pytest.approx(summary["rounds"][0]["drift"]["kl"])


@pytest.mark.long
def test_nights_begin_at_the_last_winner_and_keep_the_limit_on_drift_from_model_0(
    tmp_path, tiny_model
) -> None:
    choose = {"limits": NO_LIMITS, "first_rate": 0.01, "scales": [], "num_samples": 8}
    settings = settings_of(tmp_path, tiny_model, learning_rate="auto", choose=choose)
    gate = dict.fromkeys(("max_reward_shift", "max_reward_distance", "max_length_drift"))
    settings["refresh"] = {
        "gate": gate,
        "continual": None,
        "promote": {"resample": 1, "check_collapse": False},
    }
    settings["evaluate"]["rewards"] = {"same": reward("letters")}
    first = rayflow.refresh(settings, date="2026-12-01").model
    before = json.loads(Path(first.report).with_name("summary.json").read_text())
    # Each night may now drift a tenth as far as the first one did. A step from model 1 would pass.
    choose["limits"] = NO_LIMITS | {"max_drift": before["drift"]["kl"] / 10}
    second = rayflow.refresh(settings, date="2026-12-02").model
    start, tried, *_ = json.loads(Path(second.report).with_name("summary.json").read_text())["choice"][
        "candidates"
    ]
    assert (first.status, second.status) == ("promoted", "held_back") and "No better model" in second.reasons[
        -1
    ]
    assert first.win_rate == before["second_opinions"]["same"]["win_rate"]
    assert start["drift"] == pytest.approx(before["drift"]["kl"])
    assert tried["learning_rate"] == before["choice"]["learning_rate"]


@pytest.mark.slow
@pytest.mark.trainer
def test_two_trainers_on_ray_search_and_stay_close_as_one_process_does(
    tmp_path, tiny_model, ray_home
) -> None:
    choose = {"limits": NO_LIMITS, "scales": [0.5], "num_samples": 16}
    settings = settings_of(tmp_path, tiny_model, learning_rate=[1e-5, 3e-3], choose=choose, stay_close=1)
    _, alone = run(settings)
    pools = {"train": {"num_workers": 2, "num_cpus": 0.25}, "sample": {"num_cpus": 0.5}}
    compute = {"runner": "ray", "shard_size": 32, **pools}
    (tmp_path / "ray.json").write_text(json.dumps(settings | {"name": "ray", "compute": compute}))
    environment = os.environ | {"HOME": str(ray_home), "PYTHONPATH": str(Path(__file__).parents[2])}
    command = [sys.executable, "-m", "rayflow", "run", tmp_path / "ray.json"]
    done = subprocess.run(command, env=environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    found = json.loads((tmp_path / "runs/ray/summary.json").read_text())
    assert found["choice"]["learning_rate"] == alone["choice"]["learning_rate"] == 3e-3
    # Each worker adds an ordinary prompt of its own, so the two are alike and not equal.
    drifts = [each["choice"]["candidates"][2]["drift"] for each in (found, alone)]
    assert drifts[0] == pytest.approx(drifts[1], rel=0.3)
    assert list(tmp_path.glob("runs/ray/logs/pool-*.log"))


def test_staying_close_cuts_the_drift_on_prompts_that_it_does_not_train_on(tmp_path, tiny_model) -> None:
    settings = settings_of(tmp_path, tiny_model, learning_rate=3e-3, num_epochs=2)
    _, free = run(settings)
    plan, close = run(settings | {"name": "close", "train": settings["train"] | {"stay_close": 4}})
    assert close["drift"]["kl"] < 0.7 * free["drift"]["kl"]
    trained, measured = (
        {row["prompt_id"] for row in tables(plan)[f"{each}-prompts"]} for each in ("stay", "drift")
    )
    assert not trained & measured


def test_the_dry_run_gives_the_cost_of_the_search(tmp_path, tiny_model) -> None:
    config, output = (
        RunConfig.model_validate(settings_of(tmp_path, tiny_model, learning_rate="auto")),
        io.StringIO(),
    )
    with printing_to(Console(file=output, width=200)):
        job.run(config, dry_run=True)
    assert (
        "up to 5 trainings, beginning near 9e-04, on the same samples and scores. Each model or average generates 16 "
        "responses to 4 prompts set aside from training, and each training reads up to 40 responses. Sampling "
        "generates 320, once."
    ) in output.getvalue()
    assert not build_run_plan(config).config.root.exists()


@pytest.mark.slow
def test_a_reward_of_pure_noise_gives_no_better_model_in_nine_of_ten_seeds(tmp_path, tiny_model) -> None:
    settings = settings_of(tmp_path, tiny_model, learning_rate="auto", choose={"limits": NO_LIMITS})
    choices = [
        run(settings | {"name": f"seed-{seed}", "seed": seed, "reward": reward("noise")})[1]["choice"]
        for seed in range(10)
    ]
    print([(each["better"], each["learning_rate"]) for each in choices])
    assert sum(each["better"] for each in choices) <= 1
    assert any(each["learning_rate"] for each in choices)  # chance has won on the validation prompts


def test_qlora_stays_close_to_the_quantized_model(tmp_path, tiny_model):
    config = RunConfig.model_validate(
        settings_of(tmp_path, tiny_model, adapter={"base": "4bit"}, stay_close=1, precision="bfloat16")
    )
    stages = build_run_plan(config).stages
    assert (stages["stay-logprobs"].precision, stages["drift-logprobs"].precision) == ("4bit", "bfloat16")


@pytest.mark.long
def test_a_damaged_measurement_is_repeated(tmp_path, tiny_model, monkeypatch):
    settings = settings_of(
        tmp_path, tiny_model, learning_rate=[1e-3], choose={"scales": [], "limits": NO_LIMITS}
    )
    settings["evaluate"]["drift"] = None
    with monkeypatch.context() as patch, pytest.raises(ZeroDivisionError):
        patch.setattr("rayflow.pipeline.stages.search.drift_of", lambda _: 1 / 0)
        run(settings)
    (shard,) = tmp_path.glob("runs/**/*valid-sample-policy/shards/*.parquet")
    whole = shard.read_bytes()
    shard.write_bytes(whole[:100])
    assert run(settings)[1]["choice"]["candidates"][1]["win_rate"]
    assert [each.read_bytes() for each in shard.parent.glob("*.parquet")] == [whole]
