"""The table follows the user's files."""

import json
import os

import pytest

from rayflow.errors import ConfigError
from rayflow.workflows.refresh.todo import read_back
from tests.workflows.refresh.conftest import DAYS
from tests.workflows.refresh.test_recovery import Daily

pytestmark = pytest.mark.long


def names(daily):
    return {row["prompt"].split()[-1].rstrip(".") for row in daily.rows()}


def write(daily, day, rows):
    (daily.folder / f"{DAYS[day]}.jsonl").write_text("".join(json.dumps(row) + "\n" for row in rows))


def test_a_correction_of_any_size_and_age_replaces_only_its_own_rows(tmp_path):
    daily, path = Daily(tmp_path), tmp_path / f"{DAYS[0]}.jsonl"
    daily.night(0, "abcdef")
    daily.night(1, "fgh")
    before = path.stat()
    daily.bring(0, "abcdxy")
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))
    daily.asked()
    entry = daily.night(9, "", "refresh.catch_up_days=1")
    assert names(daily) == set("abcdxyfgh") and len(daily.asked()) == 2
    assert any("drops 1 stored row" in each for each in entry.warnings)
    path.touch()
    assert daily.night(0).repeated


def test_a_rotated_file_keeps_its_rows(tmp_path):
    daily = Daily(tmp_path)
    daily.night(0, "abcdef")
    daily.night(1, "gh")
    (tmp_path / f"{DAYS[0]}.jsonl").unlink()
    daily.bring(1, "")
    assert any("Its rows stay" in each for each in daily.night(2, "i").warnings)
    assert names(daily) == set("abcdefghi")
    daily.night(1, recompute=True)
    assert names(daily) == set("abcdefi")


def test_every_correction_of_an_answer_counts_and_keeps_the_responses(tmp_path):
    daily = Daily(tmp_path)
    for day, target in enumerate("abc"):
        write(daily, 0, [{"prompt": "Which?", "target": target}])
        daily.night(day, "" if day else None)
        assert [row["target"] for row in daily.rows()] == [target]
    assert len(daily.asked()) == 1


def test_rows_that_are_removed_from_a_held_back_day_are_not_owed(tmp_path):
    daily = Daily(tmp_path)
    daily.night(0, "abcdef")
    assert daily.night(1, "gx", "refresh.gate.min_rows=99").status == "held_back"
    assert daily.night(1, "g").status == "promoted" and names(daily) == set("abcdefg")


def test_a_changed_selection_reuses_the_responses(tmp_path):
    daily = Daily(tmp_path)
    daily.night(0, "abcdef")
    daily.asked()
    daily.night(1, "g", "select.num_accepted=6")
    assert len(daily.asked()) == 1 and {len(row["accepted"]) for row in daily.rows()} == {6}


def test_a_corrected_day_keeps_its_template_and_so_its_split(tmp_path):
    daily, split = Daily(tmp_path), "prompts.evaluation_fraction=0.5"
    write(daily, 0, [{"text": f"case {i}"} for i in range(20)])
    daily.night(0, None, split, "prompts.train.prompt_template=A or B? {text}")
    before = daily.rows()
    write(daily, 0, [{"text": f"case {i}", "note": 1} for i in range(20)])
    daily.night(1, "", split, "prompts.train.prompt_template=A, B or C? {text}")
    assert daily.rows() == before


def test_pairs_are_stored_as_the_file_has_them(tmp_path, tiny_model):
    daily, direct = Daily(tmp_path), ("source=direct", "select=null", f"model={tiny_model}")
    for pairs in (["ab", "cd", "ba"], ["ab", "dc", "ba"]):
        write(daily, 0, [{"question": "Which?", "chosen": a, "rejected": b} for a, b in pairs])
        assert daily.night(0, None, *direct).status == "promoted"
        stored = ["".join(row["responses"][i] for i in pair) for row in daily.rows() for pair in row["pairs"]]
        assert sorted(stored) == sorted(pairs)
    (corrected,) = read_back(daily.root.attempts / f"{DAYS[0]}-2" / "todo.jsonl")
    assert corrected.responses == ("d", "c")
    with pytest.raises(ConfigError, match="holds rows of source 'direct'"):
        daily.night(1, "a")


def test_an_inherited_filter_gets_a_warning(tmp_path):
    assert "limit skips rows" in Daily(tmp_path).night(0, "abcdef", "prompts.train.limit=4").warnings[0]
