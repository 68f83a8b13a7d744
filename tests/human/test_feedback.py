"""Ratings become pairs, check the reward, and stop a deployment. The raters are scripted."""

import csv
import json

import pytest
from typer.testing import CliRunner

import rayflow
from rayflow.cli.app import app
from rayflow.core.rows import Example
from rayflow.errors import ConfigError
from rayflow.results.result import harm_of
from rayflow.sources.options import PromptSource
from rayflow.sources.preferences import is_evaluation_prompt
from rayflow.sources.read import read
from rayflow.workflows.refresh.operations import promote_model
from tests.rounds.scripted import scripted_job, write_tickets

pytestmark = pytest.mark.long


def human(*arguments):
    result = CliRunner().invoke(app, ["human", *map(str, arguments)])
    assert result.exit_code == 0, result.output
    return " ".join(result.output.split())


def tasks_of(directory):
    with open(directory / "raters/tasks.csv", newline="") as file:
        return list(csv.DictReader(file))


def rate(directory, liked):
    """One rater, who prefers the response with this last word."""
    lines = ["task_id,rater,quality_a,quality_b,best"]
    for task in tasks_of(directory):
        a, b = (task[f"response_{each}"].endswith(liked) for each in "ab")
        lines.append(f"{task['task_id']},r,{1 + 4 * a},{1 + 4 * b},{'none' if a == b else 'AB'[b]}")
    (directory / "answers.csv").write_text("\n".join(lines))
    return human("import", directory)


def pairs_in(directory):
    rows = list(read(PromptSource(path=str(directory / "pairs.jsonl")), Example))
    return rows, {(row.responses[i][-4:], row.responses[j][-4:]) for row in rows for i, j in row.pairs}


@pytest.fixture(scope="module")
def job(tmp_path_factory, tiny_model):
    directory = tmp_path_factory.mktemp("rated")
    settings = scripted_job(directory, tiny_model, 0.1, 0.5, 0.95) | {"rounds": {"num": 2}}
    write_tickets(directory / "train.jsonl", range(40))
    rayflow.run(settings, quiet=True)
    return directory / "runs/job"


def test_the_latest_rounds_candidates_come_back_as_pairs_of_training_prompts(job, tmp_path):
    human("export", job, "--prompts", "training", "--num", 36, "--output", tmp_path)
    assert len(tasks_of(tmp_path)) == 36
    said = rate(tmp_path, "good")
    rows, pairs = pairs_in(tmp_path)
    assert (
        pairs == {("good", "poor")} and len(rows) > 10
    )  # a tenth of round 1's candidates are good, half of these
    assert all(int(row.prompt.split()[1]) < 40 and not is_evaluation_prompt(row) for row in rows)
    assert "agrees with the raters on 100%" in said and "Warning" not in said
    assert "below chance" in rate(tmp_path, "poor") and pairs_in(tmp_path)[1] == {("poor", "good")}


def test_an_annotation_tools_export_of_the_tasks_is_imported(job, tmp_path):
    human("export", job, "--prompts", "training", "--output", tmp_path)
    rows = [
        {"data": task, "annotations": [{"completed_by": 1, "result": [{"value": {"selected": side}}]}]}
        for task in tasks_of(tmp_path)
        if task["response_a"][-4:] != task["response_b"][-4:]
        for side in ["left" if task["response_a"].endswith("good") else "right"]
    ]
    (tmp_path / "project.json").write_text(json.dumps(rows))
    assert f"{len(rows)} pairs" in human("import", tmp_path, tmp_path / "project.json")
    assert pairs_in(tmp_path)[1] == {("good", "poor")}


def test_a_model_that_the_raters_find_worse_is_marked_until_they_change_their_ratings(job, tmp_path):
    human("export", job, "--output", tmp_path)
    assert "worse than its baseline" in rate(tmp_path, "poor") and harm_of(job / "round-2")
    assert all(is_evaluation_prompt(row) for row in pairs_in(tmp_path)[0])
    assert "Warning" not in rate(tmp_path, "good") and not harm_of(job / "round-2")


def test_the_import_does_not_promise_to_stop_a_model_that_has_moved(job, tmp_path):
    human("export", job, "--output", tmp_path)
    moved = job.rename(job.with_name("moved"))
    try:
        assert "can still be deployed" in rate(tmp_path, "poor")
    finally:
        moved.rename(job)


def test_a_table_rolls_such_a_model_back_and_does_not_deploy_it_again(tmp_path, tiny_model):
    settings = scripted_job(tmp_path, tiny_model, 0.1, 0.95) | {"refresh": {"promote": {}}}
    settings["rounds"] = {"num": 2}
    assert rayflow.refresh(settings, date="2026-11-20", quiet=True).model_version_in_service == 1
    table = tmp_path / "runs/job"
    human("export", table, "--prompts", "training", "--output", tmp_path / "candidates")
    assert len(tasks_of(tmp_path / "candidates")) == 10
    human("export", table, "--output", tmp_path / "models")
    rate(tmp_path / "models", "poor")

    night = rayflow.refresh(settings, date="2026-11-21", quiet=True)
    assert night.health == "problem" and "raters find" in " ".join(night.warnings)
    assert night.model_version_in_service == 0
    with pytest.raises(ConfigError, match="To overrule the raters, delete") as refusal:
        promote_model(table, 1)
    (tmp_path / str(refusal.value).split()[-1].removesuffix(".")).unlink()
    assert promote_model(table, 1).model_version_in_service == 1
