"""What b396a0cf was the first release to store: generations, votes in a table, and a promoted `sft_dpo` model."""

import csv
from pathlib import Path

import pyarrow.parquet as pq
import pytest

from rayflow.workflows.refresh import history
from rayflow.workflows.refresh.folder import RefreshFolder
from rayflow.workflows.refresh.table.delta import PreferenceTable
from tests.stored.conftest import since
from tests.stored.make import DAYS, KILLED_GENERATION

each_release = pytest.mark.parametrize(
    "user", since("008503d", "3ebf7c1", "b232e47e", "1720bd38"), indirect=True
)


def rows(name):
    folder = RefreshFolder.open(Path("runs", name))
    return [
        row for batch in PreferenceTable(folder.table).batches(folder.latest) for row in batch.to_pylist()
    ]


@each_release
def test_a_killed_generation_keeps_its_shards_and_writes_the_same_file(user):
    markers = {
        path: path.read_bytes() for path in Path("runs/killed-generation").glob("*-sample/shards/[0-9]*.json")
    }
    assert len(markers) == 2 and not Path("resumed.csv").exists()
    user.calls("generate", "generation.yaml", *KILLED_GENERATION)
    assert all(path.read_bytes() == content for path, content in markers.items())
    assert Path("resumed.csv").read_bytes() == Path("generated.csv").read_bytes()
    with open("resumed.csv", encoding="utf-8-sig", newline="") as file:
        assert [row["prompt"] for row in csv.DictReader(file)] == [f"story {i}" for i in range(20)]


@each_release
def test_stored_votes_keep_their_weight_beside_the_next_days(user):
    assert [sorted(row["rewards"]) for row in rows("votes")] == [pytest.approx([2, 25 / 6])] * 3
    assert "Already done" in user.calls("refresh", "votes.yaml", "--date", DAYS[1])
    user.calls("refresh", "votes.yaml", "--date", DAYS[2])
    assert [sorted(row["rewards"]) for row in rows("votes")] == [pytest.approx([2, 39 / 9])] * 3


@pytest.mark.long
@pytest.mark.parametrize("user", ["b396a0cf"], indirect=True)  # later tables are continual from the start
@pytest.mark.parametrize("switch", [(), ("--set", "refresh.continual={}")])
def test_a_promoted_model_is_trained_on_as_before_until_one_line_switches_the_table(user, switch):
    stored, served = rows("recipe"), user.json("runs/recipe/serving.json")["model"]
    said = user.calls("refresh", "recipe.yaml", "--date", DAYS[2], *switch)
    night = history.entries(RefreshFolder.open(Path("runs/recipe")))[-1]
    assert (night.table.computed, night.model.status, night.model.baseline) == (4, "promoted", served)
    assert all(row in rows("recipe") for row in stored)
    assert ("continual: {}" in said) == (not switch)
    assert night.model.training.versions == ([4] if switch else None)

    def poor_ties(table):
        return [pair for row in table for pair in row["pairs"] if row["rewards"][pair[0]] == 1]

    trained = [
        row
        for path in Path("runs/recipe/trained/version-4").glob("01-prompts/shards/*.parquet")
        for row in pq.read_table(path).to_pylist()
    ]
    assert len(trained) <= 8 if switch else len(trained) == 12
    assert poor_ties(stored) and not poor_ties(trained)
