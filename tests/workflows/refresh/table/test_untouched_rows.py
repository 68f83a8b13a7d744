"""A night reads only the stored rows that its data concerns, and decides as if it had read all."""

import json
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import rayflow
from rayflow.sources.dedup import DuplicateKeys
from rayflow.workflows.refresh import history, todo
from rayflow.workflows.refresh.folder import RefreshFolder
from rayflow.workflows.refresh.table import answers, changes
from rayflow.workflows.refresh.table.delta import PreferenceTable
from rayflow.workflows.refresh.table.measure import COLUMNS, measure
from tests.workflows.refresh.conftest import DAYS, copied

KEEP = "refresh.missing=keep"
LONG = " ".join(f"word{number}" for number in range(40))


@pytest.fixture
def read_ids(monkeypatch):
    """Of the rows of which nights have read more than the id."""
    ids, batches = set(), PreferenceTable.batches

    def watched(table, version, columns=None, *arguments, **keywords):
        for batch in batches(table, version, columns, *arguments, **keywords):
            if batch.num_columns > 1 and "prompt_id" in batch.schema.names:
                ids.update(batch["prompt_id"].to_pylist())
            yield batch

    monkeypatch.setattr(PreferenceTable, "batches", watched)
    return ids


def write(nightly, *texts, **last):
    rows = [*({"prompt": text} for text in texts), *([last] if last else [])]
    nightly.prompts.write_text("".join(json.dumps(row) + "\n" for row in rows))


def counts_of(nightly):
    return nightly.root.record(nightly.root.latest).counts


def assert_same_as_a_full_check(nightly, thorough, day, monkeypatch):
    monkeypatch.setattr(changes.Changes, "_has_checked_rows", lambda self, recipe: False)
    assert thorough.run(day, KEEP) == 0
    assert counts_of(thorough) == counts_of(nightly)
    assert [row["content"] for row in thorough.rows()] == [row["content"] for row in nightly.rows()]


@pytest.fixture
def stored(nightly, tmp_path):
    write(nightly, *(f"What is {number} like?" for number in range(20)), LONG, "Paris")
    assert nightly.run(DAYS[0], KEEP) == 0
    (tmp_path / "copy").mkdir()
    return nightly


@pytest.mark.long
def test_a_night_decides_the_same_without_reading_the_other_rows(stored, tmp_path, read_ids, monkeypatch):
    write(stored, "What is 3 like?", f"{LONG} too", "PARIS", "Rome")
    thorough = copied(stored, tmp_path / "copy")
    read_ids.clear()
    assert stored.run(DAYS[1], KEEP) == 0
    assert len(read_ids) == 4
    assert counts_of(stored)["todo"] == {"new": 1} and counts_of(stored)["carried"] == 22
    assert counts_of(stored)["dropped"] == {"near-duplicate prompt": 1, "duplicate after normalisation": 1}
    assert_same_as_a_full_check(stored, thorough, DAYS[1], monkeypatch)
    assert len(read_ids) == 23


@pytest.mark.long
def test_the_numbers_of_a_changed_table_are_those_of_all_its_rows(stored):
    write(stored, "Rome", prompt="What is 4 like?", target="It is even.")
    assert stored.run(DAYS[1], KEEP) == 0
    assert counts_of(stored)["todo"] == {"new": 1, "prompt": 1}
    recorded = stored.root.record(stored.root.latest).measures["whole"]
    measured = measure(stored.table.batches(stored.root.latest, COLUMNS)).to_dict()
    assert recorded == {name: pytest.approx(each) for name, each in measured.items()}


@pytest.mark.long
def test_the_night_after_a_held_back_version_decides_the_same(stored, tmp_path, monkeypatch):
    write(stored, "Rome", prompt="What is 4 like?", target="It is even.")
    assert stored.run(DAYS[1], KEEP, "refresh.gate.min_rows=100") == 3
    write(stored, "ROME", "Oslo")
    thorough = copied(stored, tmp_path / "copy")
    assert stored.run(DAYS[2], KEEP) == 0
    assert counts_of(stored)["dropped"] == {"duplicate after normalisation": 1}
    assert_same_as_a_full_check(stored, thorough, DAYS[2], monkeypatch)


@pytest.mark.long
@pytest.mark.parametrize("damage", [Path.unlink, lambda path: path.write_text("cut")], ids=["gone", "cut"])
def test_a_table_without_its_caches_finds_the_duplicates_and_makes_them_again(stored, damage):
    tallies = stored.root.summaries / "tallies.parquet"
    for path in (*stored.root.summaries.iterdir(), *stored.root.prompt_keys.glob("*/*")):
        damage(path)
    write(stored, f"{LONG} too", "PARIS", "Rome")
    assert stored.run(DAYS[1], KEEP) == 0
    assert counts_of(stored)["dropped"] == {"near-duplicate prompt": 1, "duplicate after normalisation": 1}
    assert stored.root.record(stored.root.latest).measures["whole"]["rows"] == 23
    assert len(pq.read_table(tallies)) == 2
    keys = [pa.ipc.open_file(path).read_all() for path in stored.root.prompt_keys.glob("*/*")]
    assert sorted(len(each["prompt_id"].unique()) for each in keys) == [1, 22]


@pytest.mark.long
def test_other_filters_apply_to_all_stored_rows(nightly):
    nightly.write([*range(20), "Paris", "PARIS"])
    assert nightly.run(DAYS[0], KEEP, "refresh.dedup={normalize: false, near: null}") == 0
    nightly.write(["Rome"])
    assert nightly.run(DAYS[1], KEEP) == 0
    assert counts_of(nightly)["dropped"] == {"duplicate after normalisation": 1}


@pytest.mark.long
def test_a_night_that_trains_knows_the_old_labels_and_held_out_rows_without_reading_them(
    tmp_path, tiny_model, monkeypatch
):
    days = {DAYS[0]: ["red", "blue"] * 20, DAYS[1]: ["green"] * 6}
    for day, labels in days.items():
        for name, own in (("train", labels), ("test", labels[:30])):
            rows = ({"prompt": f"{name} {day} {number}", "target": each} for number, each in enumerate(own))
            (tmp_path / f"{name}-{day}.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    with (tmp_path / f"train-{DAYS[1]}.jsonl").open("a") as file:
        file.write(json.dumps({"prompt": f"TEST {DAYS[0]} 7", "target": "leaked"}) + "\n")
    daily = {"train": "train-{date}.jsonl", "evaluation": "test-{date}.jsonl"}
    settings = {
        **{"name": "labels", "runs_dir": str(tmp_path), "model": tiny_model, "source": "targets"},
        "prompts": {part: {"path": str(tmp_path / name)} for part, name in daily.items()},
        **{"sample": {"engine": "fake", "max_tokens": 8}, "reward": "exact", "compute": {"runner": "local"}},
        **{"train": {"loss": "sft"}, "refresh": {"missing": "keep", "promote": {"max_held_out": 4}}},
    }
    rayflow.refresh(settings, date=DAYS[0], quiet=True)
    counted, parsed, count, example = [], set(), answers.answer_counts, todo.Todo.example
    monkeypatch.setattr(answers, "answer_counts", lambda *each: counted.append(count(*each)) or counted[-1])
    monkeypatch.setattr(todo.Todo, "example", lambda self, row: parsed.add(str(row)) or example(self, row))
    rayflow.refresh(settings, date=DAYS[1], quiet=True)
    (path,) = tmp_path.glob("labels/trained/version-2/*-train/model/prompt_format.json")
    assert json.loads(path.read_text())["expect"]["labels"] == ["blue", "green", "red"]
    assert [each.total for each in counted] == [6]
    assert sum(f"test {DAYS[0]}" in row for row in parsed) == 4


@pytest.mark.long
@pytest.mark.parametrize("source", ["sampled", "targets"])
def test_a_night_that_trains_opens_no_data_file_that_it_does_not_concern(
    tmp_path, tiny_model, source, monkeypatch
):
    monkeypatch.setattr("rayflow.pipeline.prompt_format._SAMPLE", 1)  # or it takes all of so small a table
    for day in DAYS[:3]:
        for name in ("train", "test"):
            rows = ({"prompt": f"{name} {day} {number}", "target": f"{number % 2}"} for number in range(24))
            (tmp_path / f"{name}-{day}.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))
    daily = {"train": "train-{date}.jsonl", "evaluation": "test-{date}.jsonl"}
    reward = {"kind": "function", "function": "rayflow.rewards.length:num_words", "in_process": True}
    settings = {
        **{"name": "table", "runs_dir": str(tmp_path), "model": tiny_model, "source": source},
        "prompts": {part: {"path": str(tmp_path / name)} for part, name in daily.items()},
        **{"sample": {"engine": "fake", "max_tokens": 8}, "reward": reward, "compute": {"runner": "local"}},
        "train": {"loss": "sft" if source == "targets" else "sft_dpo", "learning_rate": 1e-5},
        "refresh": {"missing": "keep", "promote": {"min_win_rate": 0}, "continual": {"replay": 0}},
    }
    for day in DAYS[:2]:
        rayflow.refresh(settings, date=day, quiet=True)
    (path,) = tmp_path.glob(f"table/table/date={DAYS[0]}/*/*.parquet")
    path.write_bytes(bytes(path.stat().st_size))
    rayflow.refresh(settings, date=DAYS[2], quiet=True)
    (night,) = history.entries(RefreshFolder(tmp_path / "table"), 1)
    assert (night.date, night.table.rows, night.model.training.num_rows) == (DAYS[2], 72, 24)


@pytest.mark.long
def test_the_copied_rows_of_a_changed_file_keep_their_keys(stored, monkeypatch):
    hashed, keys = set(), DuplicateKeys.__call__
    monkeypatch.setattr(DuplicateKeys, "__call__", lambda self, row: hashed.add(row.text) or keys(self, row))
    write(stored, prompt="What is 4 like?", target="It is even.")
    assert stored.run(DAYS[1], KEEP) == 0
    assert "What is 4 like?" in hashed and LONG not in hashed
    assert len(list(stored.root.prompt_keys.glob("*/*"))) == 2
    write(stored, f"{LONG} too", "PARIS", "Rome")
    assert stored.run(DAYS[2], KEEP) == 0
    assert counts_of(stored)["dropped"] == {"near-duplicate prompt": 1, "duplicate after normalisation": 1}
