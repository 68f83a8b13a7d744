"""A night reads only the stored rows that its data concerns, and decides as if it had read all."""

import json

import pytest

from rayflow.core.rows import Prompt
from rayflow.core.schema import to_table
from rayflow.workflows.refresh.table import changes, gate
from rayflow.workflows.refresh.table.measure import COLUMNS, measure
from rayflow.workflows.refresh.table.stored_texts import texts_of
from tests.workflows.refresh.conftest import DAYS, copied

KEEP = "refresh.missing=keep"
LONG = " ".join(f"word{number}" for number in range(40))


@pytest.fixture
def read_ids(monkeypatch):
    """Of the stored rows that nights have made records of."""
    ids, stored_prompts = [], changes.stored_prompts

    def watched(*arguments, **keywords):
        for row in stored_prompts(*arguments, **keywords):
            ids.append(row.prompt_id)
            yield row

    monkeypatch.setattr(changes, "stored_prompts", watched)
    return ids


@pytest.mark.long
def test_a_night_decides_the_same_without_reading_the_other_rows(nightly, tmp_path, read_ids, monkeypatch):
    def write(*texts, **last):
        rows = [*({"prompt": text} for text in texts), last]
        nightly.prompts.write_text("".join(json.dumps(row) + "\n" for row in rows))

    write(*(f"What is {number} like?" for number in range(20)), LONG, prompt="Paris")
    assert nightly.run(DAYS[0], KEEP) == 0
    write("What is 3 like?", f"{LONG} too", "PARIS", "Rome", prompt="What is 4 like?", target="It is even.")
    (tmp_path / "copy").mkdir()
    thorough, num_responses = copied(nightly, tmp_path / "copy"), []

    def counted(batches, *arguments):
        batches = list(batches)
        num_responses.extend(each.num_rows for each in batches if "responses" in each.schema.names)
        return measure(batches, *arguments)

    monkeypatch.setattr(gate, "measure", counted)
    assert nightly.run(DAYS[1], KEEP) == 0
    assert len(read_ids) <= 3 and sum(num_responses) <= 5
    record = nightly.root.record(nightly.root.latest)
    assert record.counts["todo"] == {"new": 1, "prompt": 1} and record.counts["carried"] == 21
    assert record.counts["dropped"] == {"near-duplicate prompt": 1, "duplicate after normalisation": 1}
    measured = measure(nightly.table.batches(nightly.root.latest, COLUMNS)).to_dict()
    assert record.measures["whole"]["distinct"] == pytest.approx(measured["distinct"])

    monkeypatch.setattr(changes.Changes, "_touched_rows", lambda self: None)
    assert thorough.run(DAYS[1], KEEP) == 0
    assert len(read_ids) > 20 and thorough.root.record(thorough.root.latest).counts == record.counts
    assert [row["content"] for row in thorough.rows()] == [row["content"] for row in nightly.rows()]


@pytest.mark.long
def test_other_filters_apply_to_all_stored_rows(nightly):
    nightly.write([*range(20), "Paris", "PARIS"])
    assert nightly.run(DAYS[0], KEEP, "refresh.dedup={normalize: false, near: null}") == 0
    nightly.write(["Rome"])
    assert nightly.run(DAYS[1], KEEP) == 0
    assert nightly.root.record(nightly.root.latest).counts["dropped"] == {"duplicate after normalisation": 1}


def test_stored_texts_are_those_of_the_records():
    turns = ({"role": "system", "content": "Be brief."}, {"role": "user", "content": "Why?"})
    rows = [
        Prompt(prompt_id=str(number), prompt=prompt, messages=messages, target=None)
        for number, (prompt, messages) in enumerate(
            [(None, turns), ("So", ()), (None, turns), (None, turns[1:])]
        )
    ]
    (batch,) = to_table(rows, Prompt).to_batches()
    found = texts_of(batch.slice(1))
    assert found == (["1", "2", "3"], [row.text for row in rows[1:]], ["So", "user: Why?", "user: Why?"])
