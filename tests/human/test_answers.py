"""An imported vote counts for the texts that its rater saw, and no import loses a rating."""

import csv
import json

import pytest

from rayflow.core.rows import Prompt
from rayflow.errors import DataError
from rayflow.human.answers import import_human
from rayflow.human.responses import Compared, Drawn
from rayflow.human.tasks import export_human
from rayflow.sources.options import PromptSource
from rayflow.sources.read import read
from tests.sources.annotation_exports import EXPORTS, argilla_nested, flattened, label_studio, save

GOOD = ["good", "- good\r\nand long", "007", "None"]
POOR = ["poor", "", "8", "=poor"]
PAIRS = set(zip(GOOD, POOR, strict=True))


@pytest.fixture
def export(tmp_path, monkeypatch):
    """Writes a directory whose tasks have the same responses in every batch, and returns it with its tasks."""

    def write(batch="first"):
        compared = [
            Compared(
                Prompt(prompt_id=f"p{i}", prompt=f"{batch} {i}", messages=(), target=None),
                list(texts),
                ["stop"] * 2,
                None,
            )
            for i, texts in enumerate(zip(GOOD, POOR, strict=True))
        ]
        monkeypatch.setattr("rayflow.human.tasks.of_training", lambda *_: Drawn(["one", "other"], compared))
        export_human([tmp_path], len(compared), tmp_path / batch, "", seed=3, prompts="training")
        with open(tmp_path / batch / "raters/tasks.csv", newline="") as file:
            tasks = list(csv.DictReader(file))
        assert set(map(better, tasks)) == {0, 1}
        return tmp_path / batch, tasks

    return write


def better(task):
    return int(task["response_a"].lstrip("'") in POOR)


def project(tasks):
    return [(task, [better(task)]) for task in tasks]


def table(tasks, rater="ann", **columns):
    blank = {"rater": rater, "quality_a": "", "quality_b": ""}
    return [{"task_id": task["task_id"], "best": "AB"[better(task)]} | blank | columns for task in tasks]


def imported(directory, rows, name="export.json"):
    """The pairs, as train-reward reads them."""
    import_human(directory, [save(directory / name, rows)])
    examples = read(PromptSource(path=str(directory / "pairs.jsonl")))
    return {(row.responses[i], row.responses[j]) for row in examples for i, j in row.pairs}


def ratings(directory):
    return [json.loads(line) for line in (directory / "ratings.jsonl").read_text().splitlines()]


@pytest.mark.parametrize("name", EXPORTS)
def test_every_export_gives_the_majoritys_pairs_also_with_an_empty_response(export, name):
    directory, tasks = export()
    votes = [(task, [1 - better(task), better(task), None, better(task)]) for task in tasks]
    assert imported(directory, EXPORTS[name](votes), name) == PAIRS and len(ratings(directory)) == 12


def test_a_task_is_found_by_its_texts_without_an_id_and_with_the_sides_swapped(export):
    directory, tasks = export()
    swapped = [
        {"Question": t["prompt"], "response_a": t["response_b"], "response_b": t["response_a"]} for t in tasks
    ]
    assert imported(directory, argilla_nested(project(swapped))) == PAIRS


def test_a_task_is_found_after_a_tool_has_changed_the_form_of_its_texts(export):
    directory, tasks = export()
    changes = {"007": 7, "8": 8.0, "None": "", "'- good\r\nand long": "- good\nand long\n"}
    votes = [({k: changes.get(cell, cell) for k, cell in task.items()}, [better(task)]) for task in tasks]
    assert imported(directory, label_studio(votes)) == PAIRS


def test_votes_on_another_exports_tasks_are_refused(export):
    (_, tasks), (directory, own) = export(), export("second")
    with pytest.raises(DataError, match="belongs to another export"):
        imported(directory, label_studio(project(tasks)))
    with pytest.raises(DataError, match="is not a task of this export"):
        imported(directory, table(tasks), "votes.csv")
    with pytest.raises(DataError, match="belongs to another export"):
        imported(directory, [task | vote for task, vote in zip(tasks, table(own), strict=True)], "votes.csv")
    assert not (directory / "pairs.jsonl").exists()
    assert (
        imported(directory, [task | vote for task, vote in zip(own, table(own), strict=True)], "v.csv")
        == PAIRS
    )


def test_a_project_with_two_batches_gives_each_directory_its_own_votes(export):
    (directory, own), (_, others) = export(), export("second")
    votes = project(own) + [(task, [1 - better(task)]) for task in others]
    assert imported(directory, label_studio(votes)) == PAIRS
    (warning,) = json.loads((directory / "summary.json").read_text())["feedback"]["warnings"]
    assert warning.startswith("Skipped 4 ratings of texts that are not in")


def test_a_table_may_name_a_task_by_its_number(export):
    directory, tasks = export()
    rows = [row | {"task_id": f"t{number:03d}"} for number, row in enumerate(table(tasks), start=1)]
    assert imported(directory, rows, "votes.csv") == PAIRS


def test_a_row_that_nobody_has_filled_in_refuses_no_table(export):
    directory, tasks = export()
    assert len(imported(directory, table(tasks[:3]) + table(tasks[3:], rater="", best=""), "votes.csv")) == 3


def test_a_second_raters_file_alone_does_not_replace_the_first_import(export):
    directory, tasks = export()
    first, second = (save(directory / f"{rater}.csv", table(tasks, rater)) for rater in ("ann", "ben"))
    import_human(directory, [first])
    with pytest.raises(DataError, match="lack 4 ratings of the last import, by ann. Name all raters' files"):
        import_human(directory, [second])
    assert {each["rater"] for each in ratings(directory)} == {"ann"}
    assert import_human(directory, [first, second])[0].num_raters == 2
    (directory / "ratings.jsonl").unlink()
    assert import_human(directory, [second])[0].num_raters == 1


@pytest.mark.parametrize("name", ["page.json", "votes.csv", "studio.json", "studio.csv"])
def test_comments_are_kept_and_reported(export, name):
    directory, tasks = export()
    words = "Both are <b>wrong</b>."
    studio = label_studio(project(tasks[:1]))
    studio[0]["annotations"][0]["result"].append({"from_name": "why", "value": {"text": [words]}})
    page = {
        "export": json.loads((directory / "key.json").read_text())["export"],
        "rater": "ann",
        "answers": [{"task": tasks[0]["task_id"], "quality": [1, 1], "best": None, "comment": words}],
    }
    files = {"page.json": page, "votes.csv": table(tasks[:1], Comment=words), "studio.json": studio}
    _, report = import_human(directory, [save(directory / name, files.get(name, flattened(studio)))])
    assert [each["comment"].removeprefix("why: ") for each in ratings(directory)] == [words]
    assert "Both are &lt;b&gt;wrong&lt;/b&gt;." in report.read_text()
