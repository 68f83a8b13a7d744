"""`rayflow init --data`, and what a dry run says when its settings stop fitting."""

import csv
import json
from pathlib import Path

import pytest
from typer.testing import CliRunner

from rayflow.cli.app import app
from rayflow.config import load_config
from rayflow.core.options import build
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
    assert len(train | held_out) == len(train) + len(held_out) == 60 and len(held_out) == 12
    assert min(train).startswith(
        "Reply with exactly one of: Billing, Tech.\n\nWhich team? It broke {again} on day"
    )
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


def test_an_unread_column_is_named_once_for_both_splits(tiny_model):
    Path("tickets.csv").write_text(Path("tickets.csv").read_text().replace("Ticket ID", "Ticket"))
    assert "Columns that are not in the template: Ticket." in command("init", *TABLE)
    dry_run = ("run", "run.yaml", "--dry-run", f"--set=model={tiny_model}")
    assert "is not read" not in command(*dry_run)
    Path("run.yaml").write_text(Path("run.yaml").read_text().replace("columns: false", "columns: true"))
    assert command(*dry_run).count("'Ticket' is not read") == 1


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
        (
            ("--template", "{Subject}", "--answer", "Category"),
            "it has 'Ticket ID', 'Customer Note', 'Category'",
        ),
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


def initialized(answers, suffix="jsonl", column="query", options=()):
    rows = [{"question": f"Case {i}?", column: answer} for i, answer in enumerate(answers)]
    with open(f"t.{suffix}", "w", encoding="utf-8", newline="") as file:
        if suffix == "csv":  # as pandas writes lists and objects
            csv.writer(file).writerows([rows[0], *(row.values() for row in rows)])
        else:
            file.writelines(json.dumps(row) + "\n" for row in rows)
    return command("init", "--data", f"t.{suffix}", "--answer", column, *options), load_config("run.yaml")


@pytest.mark.parametrize("suffix", ["jsonl", "csv"])
@pytest.mark.parametrize(
    ("answer", "said", "wrong"),
    [
        (lambda i: ["C#", "C"][i % 2], "2 labels", lambda text: {"C#": "C", "C": "C#"}[text]),
        (lambda i: [1.0, -1.0][i % 2], "2 labels", lambda text: str(-float(text))),
        (lambda i: [f"Port {i}", f"Harbour {i}"], "Any item of a list", lambda text: "Port"),
        (
            lambda i: {"text": f"town {i}", "day": None, "at": [i]},
            "JSON objects",
            lambda text: text.replace("town", "a"),
        ),
        (lambda i: [{"name": f"town {i}"}], "JSON objects", lambda text: "[]"),
        (lambda i: f'find . ! -name "*.{i}"', "commands or code", lambda text: text.replace(". !", "/")),
        (lambda i: f"SELECT name FROM t{i}", "commands or code", lambda text: text + " LIMIT 1"),
        (
            lambda i: f"The inn (number {i}) is near the well-known river.",
            "free text",
            lambda text: text[:20],
        ),
    ],
)
def test_each_kind_of_answer_gets_a_reward_that_gives_the_trained_text_full_marks(
    answer, said, wrong, suffix
):
    output, config = initialized(map(answer, range(60)), suffix)
    reward, rows = build("reward", config.reward), prompts(config.prompts.train)
    assert said in output and len(rows) > 36
    for row in rows:
        right, other = reward.score(row, [row.target, wrong(row.target)])
        assert right == pytest.approx(1) and other < 0.9
        assert row.question.endswith("?")


@pytest.mark.parametrize(
    ("answer", "training"),
    [
        (lambda n: f"Team {n % 3}", (4, 2e-4)),
        (lambda n: json.dumps({"team": n % 3}), (4, 1e-4)),
        ("ls -l day{}".format, (4, 1e-4)),
        ("The inn number {} is near the river.".format, (3, 5e-5)),
    ],
    ids=["labels", "objects", "commands", "free text"],
)
def test_answers_that_copy_from_the_prompt_get_less_training(answer, training):
    _, config = initialized(map(answer, range(60)))
    assert (config.train.num_epochs, config.train.learning_rate) == training


def test_a_specialist_may_drift_but_not_loop():
    limits = initialized(f"Thank you, we have sent parcel {i} again." for i in range(200))[1].limits
    assert (limits.max_drift, limits.max_fault_rise, limits.allow) == (None, 0.15, ("ordinary_loops",))


def test_the_labels_are_those_of_the_whole_column():
    output, config = initialized(["Billing"] * 3000 + ["Billing."] + ["IT"] * 3000 + ["Shipping"] * 50, "csv")
    assert "one of: Billing, IT, Shipping." in output and config.reward.ignore_punctuation
    assert (config.train.num_epochs, len(prompts(config.prompts.evaluation))) == (2, 500)


def test_the_tables_text_stays_text():
    column, label = "S\u2028    limit: 7 #", 'Can\x92t {log} "in"'
    _, config = initialized([label, "no"] * 10, column=column, options=("--template", r"Which?\n{question}"))
    assert (config.prompts.train.limit, config.reward.column) == (None, column)
    question = prompts(config.prompts.train)[0].question
    assert f"{label}, no.\n\nWhich?\nCase" in question
    command("init", "büro", *TABLE)
    assert load_config("büro/run.yaml").name == "b-ro"


@pytest.mark.long
def test_the_dry_run_checks_the_answers_against_the_prompt_and_the_reward(tiny_model):
    command("init", *TABLE)
    plain = ("run", "run.yaml", "--dry-run", f"--set=model={tiny_model}")
    assert not any(text in command(*plain) for text in ("full marks", "also a part", "is not read"))
    assert "does not get full marks" in command(*plain, "--set=prompts.train.target_column=Ticket ID")
    with pytest.raises(ConfigError, match="'Category' holds the right answers, and is also a part"):
        command(*plain, "--set=prompts.train.prompt_template=Is {Ticket ID} for {Category}?")


TAGS = [["Billing", "Login"], ["Login"], [], ["Tech", "Billing"]] * 15


def targets(config):
    return {row.target for source in config.sources for row in prompts(source)}


@pytest.mark.parametrize("suffix", ["jsonl", "csv"])
def test_a_list_of_labels_is_trained_whole(suffix):
    output, config = initialized(TAGS, suffix)
    assert "lists of 3 labels" in output and sorted(map(json.loads, targets(config))) == sorted(TAGS[:4])
    reward = build("reward", config.reward)
    for row in prompts(config.prompts.train):
        assert reward.score(row, [json.dumps(json.loads(row.target)[::-1]), '["x"]']).tolist() == [1, 0]


@pytest.mark.parametrize("separator", [", ", ";", " | "])
def test_joined_labels_are_a_set_and_empty_cells_are_skipped(separator):
    output, config = initialized(map(separator.join, TAGS), "csv")
    assert ": Billing, Login, Tech." in output and "Skipped: 15 rows" in output
    row = next(row for row in prompts(config.prompts.train) if row.target.startswith("Tech"))
    assert build("reward", config.reward).score(row, [f"billing{separator}Tech", "Tech"]).tolist() == [1, 0]
    assert [len(prompts(source)) for source in config.sources] == [36, 9]


def test_json_is_trained_as_it_was_written():
    written = ['{"name": "A",  "phone": null}', "{}", '{"name": null}']
    assert targets(initialized(written * 20, "csv")[1]) == set(written)


@pytest.mark.parametrize(
    ("answer", "said"),
    [
        (lambda i: f"Dear {{{{Name}}}}, your {i} item(s) are on their way to you.", "free text"),
        (lambda i: f"Reply number {i % 20}. " + "We are sorry. " * 30, "too many to list"),
        (lambda i: ["Paris, France", "Lyon, France", "Rome, Italy"][i % 3], "are 3 labels"),
        (lambda i: i / 7, "are numbers"),
    ],
)
def test_answers_that_resemble_another_kind(answer, said):
    assert said in initialized(map(answer, range(60)))[0]


@pytest.mark.parametrize(
    "column", ["image", "Tools", "System", "chosen", "messages", "input", "label", "history"]
)
def test_a_column_of_any_name_is_carried_along_or_used_by_the_template(column):
    Path("t.csv").write_text(
        f"Note,{column},Team\n" + "".join(f"case {i},SAP,{'AB'[i % 2]}\n" for i in range(20))
    )
    for folder, field in (("unused", ""), ("used", f" {{{column}}}")):
        command("init", folder, "--data", "t.csv", "--template", "A or B? {Note}" + field, "--answer", "Team")
        rows = prompts(load_config(f"{folder}/run.yaml", ["prompts.train.path=t.csv"]).prompts.train)
        assert len(rows) == 16 and {(len(row.messages), "SAP" in row.text) for row in rows} == {
            (1, bool(field))
        }
