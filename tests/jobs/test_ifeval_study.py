"""The IFEval study: its jobs are valid, its control shuffles, and its pages say what its stored responses score."""

import gzip
import json
import runpy
from collections import Counter
from pathlib import Path

import numpy as np
import pytest

from rayflow.config import load_config
from rayflow.config.evaluate import EvaluateConfig
from rayflow.core.options import build
from rayflow.plans.run import build_run_plan
from rayflow.rewards.base import scored
from rayflow.rounds.configs import checked_rounds
from rayflow.sources.read import read_row
from rayflow.workflows import job
from tests.public_data import public_file

ROOT = Path(__file__).parents[2]
STUDY = ROOT / "jobs" / "studies" / "ifeval"


@pytest.fixture(autouse=True)
def in_the_project(monkeypatch):
    monkeypatch.chdir(ROOT)


@pytest.mark.parametrize("name", ["teacher", "shuffled"])
def test_the_rounds_have_their_own_prompts_and_only_the_last_sees_the_benchmark(name):
    first, second = checked_rounds(load_config(STUDY / f"{name}.yaml"))
    assert first.prompts.train_range[1] <= second.prompts.train_range[0]
    assert second.prompts.train_range[1] <= len(Path(second.prompts.train.path).read_text().splitlines())
    assert first.sample.sources and not second.sample.sources
    assert not first.evaluate.benchmarks and second.evaluate.benchmarks[0].name == "ifeval"


def test_the_untrained_prompts_are_the_generators_and_have_the_held_out_kinds():
    rows = list(map(json.loads, (STUDY / "untrained.jsonl").read_text().splitlines()))
    assert rows == runpy.run_path(str(STUDY / "make_untrained.py"))["rows"]()
    verifier = build("reward", load_config(STUDY / "ifeval.yaml").reward)
    kinds = Counter(name.partition(":")[2] for row in rows for name, _ in verifier.gold(read_row(row)))
    assert kinds == dict.fromkeys(runpy.run_path(str(STUDY / "score.py"))["HELD_OUT"], 100)


def test_the_jobs_model_is_measured_as_in_the_job():
    measured, run = (
        load_config(STUDY / "measure.yaml", [], EvaluateConfig),
        load_config(STUDY / "ifeval.yaml"),
    )
    trained = build_run_plan(run).artifacts["train"].folder / "model"
    assert Path(measured.policy.model).resolve() == trained.resolve()
    assert (measured.model, measured.sample.engine) == (run.model, run.policy_engine)
    assert {each.name: each.max_tokens for each in measured.benchmarks} == {
        each.name: each.max_tokens for each in run.evaluate.benchmarks
    }


@pytest.mark.parametrize("num_candidates", [1, 4])
def test_shuffled_rewards_keep_their_mean_and_say_nothing_about_the_response(num_candidates):
    reward = build("reward", load_config(STUDY / "shuffled.yaml").reward)
    reward.setup()
    prompt = read_row({"prompt": "Lakes?", "topic": "lakes", "instruction_id_list": ["punctuation:no_comma"]})
    right = "Glaciers carved thousands of hollows into the bedrock and meltwater turned them into lakes."
    is_right = np.arange(800) % 4 == 0
    texts = np.where(is_right, right, right.replace(" and", ", and")).reshape(-1, num_candidates).tolist()
    rewards = np.concatenate([scored(reward, prompt, group).rewards for group in texts])
    assert rewards[is_right].mean() == pytest.approx(0.25, abs=0.1)
    assert rewards[~is_right].mean() == pytest.approx(0.25, abs=0.1)


def test_collecting_an_evaluation_replaces_its_model_and_keeps_the_others(tiny_model, tmp_path, monkeypatch):
    questions, output = tmp_path / "ifeval.jsonl", tmp_path / "responses.jsonl.gz"
    row = {"key": 7, "prompt": "Lakes?", "instruction_id_list": ["punctuation:no_comma"], "kwargs": [{}]}
    questions.write_text(json.dumps(row))
    config = EvaluateConfig.model_validate(
        {
            "name": "half",
            "runs_dir": str(tmp_path),
            "model": tiny_model,
            "policy": {"model": tiny_model + "/"},
        }
        | {"sample": {"engine": "fake"}, "compute": {"runner": "local"}}
        | {"benchmarks": [{"name": "ifeval", "path": str(questions), "max_tokens": 8}]}
    )
    job.run_other(config)
    stored = [json.dumps({"key": 7, "model": model, "response": "old"}) for model in ("seed-1", "half")]
    output.write_bytes(gzip.compress("\n".join(stored).encode()))
    monkeypatch.setattr("sys.argv", ["collect.py", str(output), f"half={config.root}"])
    runpy.run_path(str(STUDY / "collect.py"), run_name="__main__")
    rows = map(json.loads, gzip.decompress(output.read_bytes()).splitlines())
    assert [(row["key"], row["model"], row["response"] == "old") for row in rows] == [
        (7, "before", False),
        (7, "half", False),
        (7, "seed-1", True),
    ]


def test_the_tables_are_those_of_the_stored_responses():
    script = runpy.run_path(str(STUDY / "score.py"))
    prompts = script["load_prompts"](str(public_file("ifeval")))
    responses = script["load_responses"](prompts)
    verdicts = {model: script["own_verdicts"](prompts, each) for model, each in responses.items()}
    met = {model: script["by_kind"](prompts, each) for model, each in verdicts.items()}
    page = (STUDY / "tables.md").read_text()
    for table in (
        script["scores"](verdicts),
        script["kinds"](met),
        script["texts"](prompts, responses, verdicts),
    ):
        assert table in page
    assert script["tradeoff"](verdicts) == (STUDY / "tradeoff.svg").read_text()
    lines = Path("jobs/prompts/constraints-train.jsonl").read_text().splitlines()
    trained = {name.partition(":")[2] for line in lines for name in json.loads(line)["instruction_id_list"]}
    assert met["before"].keys() - trained == set(script["HELD_OUT"])
