"""What 1720bd38 was the first release to store: searches, a project of `init --data`, and a table of rated logs."""

import json
from pathlib import Path

import pytest
import torch
from transformers import AutoModelForCausalLM

from rayflow.sources.logs.ratings import reward_column
from rayflow.workflows.refresh.folder import RefreshFolder
from rayflow.workflows.refresh.table.delta import PreferenceTable
from tests.stored.conftest import since
from tests.stored.make import DAYS, INIT, SMALL_TICKETS
from tests.stored.test_folders import assert_all_stored, holds

pytestmark = pytest.mark.parametrize("user", since("008503d", "3ebf7c1", "b232e47e"), indirect=True)


def weights(run):
    (model,) = Path(run).glob("*-train/model")
    return AutoModelForCausalLM.from_pretrained(model).state_dict()


def test_a_finished_search_keeps_its_candidates_and_its_choice(user):
    before = user.json("runs/search/summary.json")
    assert before["choice"]["learning_rate"] == 0.1 and len(before["choice"]["candidates"]) >= 3
    user.calls("verify", "runs/search")
    for config in ("search.yaml", "runs/search"):
        assert_all_stored(user.calls("run", config), Path("runs/search"))
    holds(before, user.json("runs/search/summary.json"))


def test_a_killed_search_resumes_its_second_training_and_chooses_the_same_model(user):
    (train,) = Path("runs/killed-search").glob("*-train")
    measured = user.json(train / "search.json")["candidates"]
    logs = {path: path.read_text().splitlines() for path in train.glob("search/*/metrics.jsonl")}
    assert len(measured) == 2 and sorted(map(len, logs.values())) == [3, 4]
    user.calls("run", "search.yaml", "--set", "name=killed-search")
    for path, lines in logs.items():  # a line has its step's duration, so a repeated step would differ
        assert path.read_text().splitlines()[:2] == lines[:2]
    holds(measured[1], user.json(train / "search.json")["candidates"][1])
    torch.testing.assert_close(weights("runs/killed-search"), weights("runs/search"), atol=1e-3, rtol=1e-3)


def test_the_project_of_a_table_is_whole_and_keeps_its_split(user, monkeypatch):
    user.calls("init", "again", *INIT)
    before = user.json("tickets/runs/tickets/summary.json")
    monkeypatch.chdir("tickets")
    stored = user.rows("tickets/runs/tickets")
    user.calls("verify", "runs/tickets")
    assert_all_stored(user.calls("run", "run.yaml", *SMALL_TICKETS), Path("runs/tickets"))
    holds(before, user.json("tickets/runs/tickets/summary.json"))
    user.calls("run", "run.yaml", *SMALL_TICKETS, "--force-stage", "eval-prompts")
    assert user.rows("tickets/runs/tickets")["eval-prompts"] == stored["eval-prompts"] != []


def test_a_table_of_rated_logs_joins_the_next_days_responses_to_its_own(user):
    folder = RefreshFolder.open(Path("runs/rated"))

    def rows():
        batches = PreferenceTable(folder.table).batches(folder.latest)
        return {row["prompt_id"]: row for batch in batches for row in batch.to_pylist()}

    old = rows()
    assert sorted(len(row["responses"]) for row in old.values()) == [2, 2, 4, 4]
    user.calls("table", "runs/rated", "--export", "exported")
    assert "Already done" in user.calls("refresh", "rated.yaml", "--date", DAYS[1])
    user.calls("refresh", "rated.yaml", "--date", DAYS[2])
    new = rows()
    assert sorted(len(row["responses"]) for row in new.values()) == [2, 2, 4, 4, 6]
    for key, row in old.items():
        before, after = (
            set(zip(each["responses"], each["rewards"], strict=True)) for each in (row, new[key])
        )
        assert before <= after


def test_a_corrected_day_replaces_its_ratings_in_a_table_of_rated_logs(user):
    path = Path(f"rated-{DAYS[0]}.jsonl")
    rows = [json.loads(line) for line in path.read_text().splitlines()]
    column = reward_column(rows[0])
    path.write_text("".join(json.dumps(row | {column: row[column] + 100}) + "\n" for row in rows))
    user.calls("refresh", "rated.yaml", "--date", DAYS[0], "--recompute")
    folder = RefreshFolder.open(Path("runs/rated"))
    table = [
        row for batch in PreferenceTable(folder.table).batches(folder.latest) for row in batch.to_pylist()
    ]
    assert sorted(len(row["responses"]) for row in table) == [2, 2, 4, 4]
    corrected = [reward for row in table for reward in row["rewards"] if reward > 20]
    assert sorted(corrected) == sorted(row[column] + 100 for row in rows)
