"""`rayflow init --data`, and what a dry run says when its settings stop fitting."""

from pathlib import Path

import pytest
from typer.testing import CliRunner

from rayflow.cli.app import app
from rayflow.config import load_config
from rayflow.core.rows import Prompt
from rayflow.errors import ConfigError, DataError
from rayflow.sources.read import read

TABLE = ("--data", "tickets.csv", "--template", "Which team? {Customer Note}", "--answer", "category")


def command(*arguments):
    return CliRunner().invoke(app, arguments, catch_exceptions=False, env={"COLUMNS": "300"}).output


@pytest.fixture(autouse=True)
def tickets(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    rows = (f"{i},It broke {{again}} on day {i},{['Billing', 'Tech'][i % 2]}\n" for i in range(60))
    Path("tickets.csv").write_text("Ticket ID,Customer Note,Category\n" + "".join(rows))


def prompts(source):
    return [row for row in read(source, Prompt) if isinstance(row, Prompt)]


def test_one_table_becomes_training_and_evaluation_prompts(tiny_model, monkeypatch):
    assert "Reply with exactly one of: Billing, Tech." in command("init", "my tickets", *TABLE)
    monkeypatch.chdir("my tickets")
    config = load_config("run.yaml")
    train, held_out = ({row.question for row in prompts(source)} for source in config.sources)
    assert len(train | held_out) == len(train) + len(held_out) == 60 and 5 < len(held_out) < 20
    assert min(train).startswith("Which team? It broke {again} on day")
    assert (config.reward.kind, config.reward.column, config.sample.max_tokens) == ("exact", "Category", 15)
    assert config.source == "targets" and {row.target for row in prompts(config.prompts.train)} == {
        "Billing",
        "Tech",
    }
    Path("stored.yaml").write_text(config.to_yaml())
    assert load_config("stored.yaml").prompts == config.prompts
    assert "against the column 'Category'" in command(
        "run", "run.yaml", "--dry-run", f"--set=model={tiny_model}"
    )


def test_without_a_template_the_columns_are_offered(tiny_model):
    assert "Ticket ID, Customer Note, Category" in command("init", *TABLE[:2])
    with pytest.raises(
        DataError, match=r'set prompt_template next to path, such as "Classify: {Customer Note}"'
    ):
        command("run", "run.yaml", "--dry-run", f"--set=model={tiny_model}")
    with pytest.raises(DataError, match="no usable row"):
        command("data", "tickets.csv")


@pytest.mark.parametrize(
    ("options", "said"),
    [
        (("--answer", "Team"), "no column 'Team'; it has Ticket ID, Customer Note, Category"),
        (("--template", "{Category}?", "--answer", "Category"), "would contain its answer"),
        (("--template", "{Subject}"), "has {Subject}, and the row has no such column"),
    ],
)
def test_a_mistake_writes_nothing(options, said):
    with pytest.raises((ConfigError, DataError), match=said):
        command("init", "mine", *TABLE[:2], *options)
    assert not Path("mine").exists()


def test_the_dry_run_names_short_responses_and_idle_gpus(tiny_model):
    command("init", *TABLE)
    nodes = "--set=compute.nodes=[{name: node, num_cpus: 8, num_gpus: 1, gpu: A100}]"
    plain = ("run", "run.yaml", "--dry-run", f"--set=model={tiny_model}")
    said = command(*plain, nodes, "--set=sample.max_tokens=3")
    assert (
        "max_tokens=3 is too short for 100% of the data's own answers" in said
        and "uses none of 1 GPU" in said
    )
    said = command(*plain, nodes, "--set=compute.sample.num_gpus=1")
    assert "too short" not in said and "The job uses" not in said


@pytest.mark.parametrize("start", ["exact", "sentiment", "constraints", "judge", "tool_call"])
def test_the_gpu_build_starts_on_a_gpu(start, monkeypatch):
    monkeypatch.setattr("rayflow.starts.project.is_installed", lambda name: True)
    command("init", "--reward", start, *TABLE[:4])
    config = load_config("run.yaml")
    assert config.compute.sample.num_gpus == config.compute.train.num_gpus == 1
    assert config.prompts.evaluation.path.endswith("tickets.csv")
