"""Each guide's own files and commands, in an empty directory, with a tiny model."""

import contextlib
import csv
import json
import os
import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from rayflow import demo_tickets
from rayflow.results.reward_job import stored_rows
from rayflow.rounds.history import read_history
from tests.conftest import build_tiny_model, tiny_tokenizer
from tests.environments.conftest import tool_model  # noqa: F401
from tests.readme import GUIDES, ROOT


def shrink(path, model, sft):
    """Only a job that still names the guide's model."""
    settings = yaml.safe_load(path.read_text())
    if "MiniLM" in settings.get("model", ""):
        settings["train"] |= {"learning_rate": 1e-3, "precision": "float32"}
        path.write_text(yaml.safe_dump(settings | {"model": model, "compute": {"runner": "local"}}))
    if "granite" in settings.get("model", ""):
        settings["sample"]["engine"] = {"kind": "tests.environments.scripted:Querying"}
        settings["train"] |= {"learning_rate": 1e-5, "precision": "float32", "stay_close": 0}
        settings["evaluate"]["drift"], settings["rounds"]["patience"] = None, 1
        path.write_text(
            yaml.safe_dump(settings | {"model": model, "reference": {}, "compute": {"runner": "local"}})
        )
    if "SmolLM" not in settings.get("model", ""):
        return
    settings |= {"model": model, "compute": {"runner": "local"}}
    settings["evaluate"]["drift"] = {"max_tokens": 2}
    settings["sample"]["engine"] = {"kind": "transformers", "dtype": "float32"}
    settings["train"] |= {"learning_rate": 3e-3, "precision": "float32"}
    if settings.get("source") == "targets":
        training = dict(sft)
        if "evaluation_fraction" in training:
            settings["prompts"]["evaluation_fraction"] = training.pop("evaluation_fraction")
        settings["train"] |= {"num_epochs": 20} | training  # it starts from random weights
    elif "warm_up" in settings["rounds"]:
        settings["sample"]["engine"] = {"kind": "tests.jobs.sql_engine:SqlEngine"}
        settings["train"]["learning_rate"] = 1e-5
        settings["rounds"] |= {"num": 2, "warm_up": {"num_epochs": 1}}
        settings["compute"]["shard_size"] = 64
    else:  # the reward tells responses apart only if they use words of the tickets
        # With few words most responses would be identical, and chance would break the limit on those.
        words = "camera laptop router please tablet monitor printer keyboard headset account advice thanks"
        settings["sample"]["engine"] = {"kind": "fake", "words": words.split()}
        settings["train"]["learning_rate"] = 1e-5
        settings["rounds"]["patience"] = 1
    path.write_text(yaml.safe_dump(settings))


@pytest.fixture
def follow(tmp_path, monkeypatch, tiny_model):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", str(Path(sys.executable).parent), prepend=os.pathsep)
    monkeypatch.setenv("PYTHONPATH", str(ROOT), prepend=os.pathsep)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))

    def execute(line, model, sft):
        if line.startswith("mkdir "):
            subprocess.run(line, shell=True, check=True)
            monkeypatch.chdir(line.split()[1])
            return
        for path in Path().glob("*.yaml"):
            shrink(path, model, sft)
        done = subprocess.run(shlex.split(line, comments=True), capture_output=True, text=True, timeout=600)
        print(line, done.stdout, done.stderr, sep="\n")
        assert done.returncode == (1 if "# fails" in line else 3 if "# held back" in line else 0)

    def follow(name, skipped=(), model=tiny_model, **sft):
        page = GUIDES[ROOT / (name if name.endswith(".md") else f"rayflow/docs/{name}.md")]
        # An `sh` block installs rayflow, or never ends.
        for kind, text in re.findall(r"```(\w+)\n(.*?)```", page, re.DOTALL):
            if text.startswith(skipped):
                continue
            if kind in ("python", "yaml"):
                Path(text.split()[1]).write_text(text)
            for line in text.splitlines() if kind == "bash" else ():
                execute(line, model, sft)

    return follow


@pytest.fixture
def words_model(tmp_path_factory):
    """A gain of one team in six needs an accurate model. From single letters, the tiny one gets only 77% right."""
    folder = tmp_path_factory.mktemp("words")
    with contextlib.chdir(folder):
        demo_tickets.main()
    texts = [cell for path in sorted(folder.rglob("*.csv")) for row in rows_of(path) for cell in row.values()]
    build_tiny_model(folder / "model", tokenizer=tiny_tokenizer(texts, vocab_size=1000))
    return str(folder / "model")


def rows_of(path):
    with open(path, encoding="utf-8-sig", newline="") as file:
        return list(csv.DictReader(file))


def test_the_tickets_are_those_that_the_guide_shows_and_overwrite_nothing(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    demo_tickets.main()
    assert (
        "\n".join(Path("tickets.csv").read_text().splitlines()[:4])
        in GUIDES[ROOT / "rayflow/docs/classify-a-table.md"]
    )
    messages = [row["Message"] for path in Path().rglob("*.csv") for row in rows_of(path)]
    assert len(set(messages)) == len(messages) == 490
    with pytest.raises(SystemExit, match="already exists"):
        demo_tickets.main()


@pytest.mark.long
def test_from_a_table_to_answers(follow):
    follow("classify-a-table")
    assert json.loads(Path("runs/tickets/summary.json").read_text())["choice"]["verdict"] == "better"
    answers = rows_of("answers.csv")
    assert [row["Ticket"] for row in answers] == [row["Ticket"] for row in rows_of("new.csv")]
    assert {row["response"] for row in answers} >= {"Billing", "Delivery", "Login", "Repairs"}
    assert all(0 < float(row["response_confidence"]) <= 1 for row in answers)


@pytest.mark.long
def test_the_readmes_commands_lead_to_a_deployed_model(follow, words_model):
    skipped = ("bash ", "rayflow submit", "compute:")  # installations, and a cluster
    # On the usual 46 held-out rows, the tiny model's few errors would decide the gate, and they differ between CPUs.
    follow("README.md", skipped, words_model, num_epochs=30, learning_rate=1e-3, evaluation_fraction=0.4)
    assert len(rows_of("answers.csv")) == 50
    assert Path(Path("deployed.txt").read_text().strip(), "config.json").exists()


@pytest.mark.long
def test_from_a_few_answers_and_a_reward_to_a_verdict(follow, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", str(ROOT), prepend=os.pathsep)
    follow("train-on-a-reward")
    summary = json.loads(Path("runs/sql/summary.json").read_text())
    assert (summary["choice"]["verdict"], summary["result_round"]) == ("better", 2)
    assert summary["rounds"][0]["result"]["num_rows"] == 30 and summary["selection"]["num_prompts"] == 64
    assert len(rows_of("queries.csv")) == 100


@pytest.mark.long
def test_from_ratings_to_a_retrained_reward(follow, capsys):
    follow("learn-from-ratings")
    printed = capsys.readouterr().out
    assert "The reward agrees with the raters on" in printed
    assert f"Model: {Path.cwd()}/runs/title-reward/04-train/model" in printed
    first, second = (len(Path(f"rating-{n}/pairs.jsonl").read_text().splitlines()) for n in (1, 2))
    assert first and second and len(list(stored_rows(Path("runs/title-reward")))) > 0.8 * first
    rounds = read_history(Path("runs/titles")).rounds
    assert [each.has_former_reward for each in rounds] == [True, True, False, False]
    assert len(rows_of("titles.csv")) == 50


@pytest.mark.slow
def test_a_week_of_nights(follow, words_model):
    follow("run-a-week-of-nights", model=words_model, num_epochs=30, learning_rate=1e-3)
    causes = [line.split()[-1] for line in Path("deployed.txt").read_text().splitlines()]
    assert causes == ["gate", "gate", "rollback", "hand"]
    assert "Returns" in {row["response"] for row in rows_of("nightly.csv")}


@pytest.mark.slow
def test_from_a_tool_to_an_agent(follow, tool_model):  # noqa: F811
    follow("train-an-agent", model=tool_model)
    summary = json.loads(Path("runs/agent/summary.json").read_text())
    assert summary["episodes"] and summary["selection"]["num_prompts"] == 64
    answers = [json.loads(line) for line in Path("answers.jsonl").read_text().splitlines()]
    assert len(answers) == 60
    counted = [row for row in answers if " are " in row["messages"][0]["content"]]
    assert counted and all(row["response"] == row["target"] for row in counted)
