"""Bad nights and the ways back: held-back rows, skipped and empty days, rollback, discard, recompute, the history."""

from __future__ import annotations

import json
import time
from collections import Counter
from collections.abc import Iterable
from dataclasses import replace
from pathlib import Path

import pytest
import yaml
from typer.testing import CliRunner

from rayflow.cli.app import app
from rayflow.config import PromptSource
from rayflow.errors import ArtifactError, BusyError, ConfigError, DataError
from rayflow.sources.files.locate import data_files
from rayflow.workflows.refresh import history
from rayflow.workflows.refresh.history import Entry
from rayflow.workflows.refresh.night import run_night
from rayflow.workflows.refresh.operations import discard_version, promote_version, rollback_table
from tests.workflows.refresh.conftest import DAYS, Nightly

KIND_WORDS = "sample.engine.words=[good, great, wonderful, lovely, the, film, bad]"


class Daily(Nightly):
    """A file a day, and a reward that can break without a change of its settings."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        settings = yaml.safe_load(self.path.read_text())
        settings["prompts"]["train"]["path"] = f"{folder}/{{date}}.jsonl"
        settings["reward"] = {
            "kind": "rule",
            "function": "tests.workflows.refresh.engines:unsteady",
            "in_process": True,
        }
        settings["compute"]["shard_size"] = 64
        settings["refresh"] |= {"missing": "keep", "dedup": {"near": None}}
        self.path.write_text(yaml.safe_dump(settings))

    def bring(self, day: int, names: Iterable) -> None:
        self.write(names)
        self.prompts.rename(self.folder / f"{DAYS[day]}.jsonl")

    def night(self, day: int, names: Iterable | None = None, *settings: str, **flags: bool) -> Entry:
        if names is not None:
            self.bring(day, names)
        return run_night(self.config(*settings), DAYS[day], **flags)

    def todo(self) -> dict[str, int]:
        return self.root.records()[-1].counts["todo"]

    def lowest_reward(self) -> float:
        return min(min(row["rewards"]) for row in self.rows())


@pytest.fixture
def daily(tmp_path: Path) -> Daily:
    made = Daily(tmp_path)
    assert made.night(0, range(30)).status == "promoted"
    made.asked()
    return made


@pytest.fixture
def held_back(daily: Daily, monkeypatch: pytest.MonkeyPatch) -> int:
    """The version of a second day whose reward was broken; it works again."""
    with monkeypatch.context() as patch:
        patch.setenv("REWARD_SHIFT", "-9")
        entry = daily.night(1, range(30, 40))
    assert (entry.status, entry.exit_code) == ("held_back", 3) and "fell by" in entry.reasons[1]
    daily.asked()
    return entry.table.version


def test_held_back_rows_are_computed_again_the_next_night(daily: Daily, held_back: int) -> None:
    assert daily.night(2, range(40, 60)).status == "promoted"
    assert daily.todo() == {"held back": 10, "new": 20} and len(daily.asked()) == 30
    assert len(daily.rows()) == 60 and daily.lowest_reward() >= 0
    assert daily.night(1).repeated


def test_held_back_rows_are_not_read_or_exported_by_mistake(daily: Daily, held_back: int) -> None:
    for path in (daily.root.root, daily.root.table):
        with pytest.raises(DataError, match="--export"):
            data_files(PromptSource(path=str(path)))
    words = ["table", daily.root.root, "--version", held_back, "--export", daily.folder / "exported"]
    assert "was held back" in CliRunner().invoke(app, list(map(str, words))).stdout


def test_the_same_day_again_scores_the_stored_responses(daily: Daily, held_back: int) -> None:
    assert daily.night(1).status == "promoted" and daily.asked() == []
    assert len(daily.rows()) == 40 and daily.lowest_reward() >= 0


def test_a_person_can_promote_the_rows_as_they_are(daily: Daily, held_back: int) -> None:
    promote_version(daily.root.root, held_back)
    assert daily.night(2, []).status == "unchanged" and daily.lowest_reward() < -8


@pytest.mark.long
def test_a_harder_topic_is_a_warning(daily: Daily) -> None:
    entry = daily.night(1, (f"junk {i}" for i in range(8)))
    assert entry.status == "promoted" and "the new prompts differ" in entry.warnings[0]
    assert daily.night(2, range(100, 110)).table.computed == 10


@pytest.mark.slow
def test_bad_prompts_are_never_diluted_and_can_be_discarded(daily: Daily) -> None:
    daily.path.write_text(daily.config("refresh.gate.max_reward_shift=0.6").to_yaml())  # the user's own limit
    junk = daily.night(1, (f"junk {i}" for i in range(8))).table.version
    for day, names in ((2, range(100, 200)), (3, range(200, 210))):
        entry = daily.night(day, names)
        assert entry.status == "held_back"
        assert all(f"rows of {DAYS[1]}" in reason for reason in entry.reasons)
    assert not daily.table.readable(junk)  # its list of prompts has outlived its data
    assert "8 computed prompts" in discard_version(daily.root.root, junk).reasons[0]
    for day in (4, 5):
        assert daily.night(day, [day * 1000]).status == "promoted"
    assert len(daily.rows()) == 142 and not any("junk" in row["prompt"] for row in daily.rows())
    with pytest.raises(ConfigError):
        promote_version(daily.root.root, junk)


@pytest.mark.slow
def test_better_responses_pass_and_a_reward_that_rose_by_itself_does_not(
    daily: Daily, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setenv("REWARD_SHIFT", "3")
        assert "rose by" in daily.night(1, range(30, 35)).reasons[1]
        assert "The reward has changed" in daily.night(2, [], KIND_WORDS).reasons[0]
    assert daily.night(3, [], KIND_WORDS, "refresh.gate.max_rescore_drift=null").status == "held_back"
    entry = daily.night(4, [], KIND_WORDS)
    assert entry.status == "promoted" and entry.table.rows == 35
    verdicts = {each["check"]: each for each in daily.root.records()[-1].verdicts if each["scope"] == "whole"}
    assert verdicts["max_reward_shift"]["value"] > 0.5 and verdicts["max_reward_shift"]["note"]
    assert verdicts["max_rescore_drift"]["value"] == 0


@pytest.mark.slow
def test_skipped_days_are_read_also_when_their_file_comes_late(daily: Daily) -> None:
    daily.bring(1, range(30, 35))
    daily.bring(2, [])
    entry = daily.night(4, range(33, 40))
    assert entry.table.rows == 40 and DAYS[3] in entry.warnings[0]
    assert [daily.root.day(day) is not None for day in DAYS[:5]] == [True, True, True, False, True]
    (daily.folder / f"{DAYS[3]}.jsonl").write_bytes(b'{"prompt": ""}\n')
    entry = daily.night(5, [])
    assert entry.status == "unchanged" and f"{DAYS[3]} was skipped" in entry.warnings[0]
    daily.bring(3, [77])
    entry = daily.night(6, [])
    assert (entry.table.rows, entry.warnings) == (41, ())
    daily.bring(7, [78])
    entry = daily.night(10, [], "refresh.catch_up_days=1")
    assert entry.table.rows == 41 and "catch_up_days does not reach" in entry.warnings[-1]


@pytest.mark.parametrize(
    ("name", "content"), [("{date}.csv", "prompt\n"), ("{date}.json", "[]"), ("{date}/_SUCCESS", "")]
)
def test_an_empty_day_is_ordinary_even_as_the_first(tmp_path: Path, name: str, content: str) -> None:
    daily, file = Daily(tmp_path), tmp_path / name.format(date=DAYS[0])
    file.parent.mkdir(exist_ok=True)
    file.write_text(content)
    path = f"prompts.train.path={tmp_path / name.removesuffix('/_SUCCESS')}"
    assert daily.night(0, None, path, dry_run=True).status == "dry_run"
    entry = daily.night(0, None, path)
    assert (entry.status, entry.exit_code, entry.table) == ("unchanged", 0, None)
    with pytest.raises(DataError):  # a mirror of nothing would empty the table
        daily.night(0, None, path, "refresh.missing=drop")


@pytest.mark.slow
def test_a_rollback_is_a_new_version_and_the_undone_days_are_computed_again(daily: Daily) -> None:
    first, root = daily.rows(), daily.root.root
    second = daily.night(1, range(30, 35)).table.version
    rows = daily.rows()
    third = daily.night(2, range(35, 40)).table.version
    files = set(daily.root.table.rglob("*.parquet"))
    assert rollback_table(root).table.version > third and daily.rows() == rows
    rollback_table(root)
    assert daily.rows() == first and daily.root.latest == daily.table.head
    assert set(daily.root.table.rglob("*.parquet")) == files
    with pytest.raises(ConfigError, match="no previous released version"):
        rollback_table(root)
    rollback_table(root, second)
    assert daily.rows() == rows and daily.root.state_of(third) == "rolled_back"
    (daily.folder / f"{DAYS[2]}.jsonl").unlink()  # the rolled back version itself has the prompts
    keep_one = "refresh.retention={versions: 1, days: 0, grace_hours: 0}"
    assert daily.night(3, [], keep_one).table.rows == 40 and daily.todo() == {"rolled back": 5}
    assert all(row in daily.rows() for row in rows)
    with pytest.raises(ArtifactError, match="retention removed its data"):
        rollback_table(root, third)


@pytest.mark.slow
def test_discarding_a_promoted_version_takes_its_rows_from_readers(daily: Daily) -> None:
    first, root = daily.root.latest, daily.root.root
    second, _, fourth = (
        daily.night(day, range(30 + 5 * day, 35 + 5 * day)).table.version for day in (1, 2, 3)
    )
    discard_version(root, fourth)
    discard_version(root, second)
    assert Counter(row["date"] for row in daily.rows()) == {DAYS[0]: 30, DAYS[2]: 5}
    assert daily.night(4, []).status == "unchanged"
    assert daily.night(1, [35, 36]).table.rows == 37  # its corrected file, asked for by its date
    with pytest.raises(ConfigError, match="is the first"):
        discard_version(root, first)


@pytest.mark.slow
def test_a_day_is_computed_again_from_its_present_data(daily: Daily, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        patch.setenv("REWARD_SHIFT", "-9")
        daily.night(1, range(30, 35), "refresh.gate={max_reward_shift: null, max_reward_distance: null}")
    assert daily.lowest_reward() < -8
    daily.asked()
    assert daily.night(1).repeated
    entry = daily.night(1, range(30, 37), "refresh.gate.max_reward_distance=null", recompute=True)
    assert entry.status == "promoted" and daily.todo() == {"recompute": 5, "new": 2}
    assert len(daily.asked()) == 7 and daily.lowest_reward() >= 0
    with pytest.raises(ConfigError, match="would replace"):
        daily.night(0, None, "refresh.missing=drop", recompute=True)


def test_every_night_is_in_the_history(daily: Daily, held_back: int) -> None:
    with pytest.raises(DataError):
        daily.night(2)
    with daily.root.locked("another"), pytest.raises(BusyError):
        daily.night(2, [])
    silent = Entry(date=DAYS[2], owner={"host": "elsewhere", "pid": 1}, expires=time.time() + 600)
    silent = history.store(daily.root, silent)
    assert history.entries(daily.root)[-1].status == "running"
    history.store(daily.root, replace(silent, expires=0.0))
    discard_version(daily.root.root, held_back)
    daily.night(2), daily.night(2), daily.night(3, [])
    entries = history.entries(daily.root)
    assert [(each.status, each.exit_code) for each in entries] == [
        *(("promoted", 0), ("held_back", 3), ("failed", 1), ("busy", 75), ("killed", None)),
        *(("done", 0), ("promoted", 0), ("unchanged", 0)),
    ]
    assert "does not exist" in entries[2].reasons[0] and history.killed_nights(daily.root) == []


def test_the_commands_print_json_also_when_they_fail(daily: Daily, held_back: int) -> None:
    def call(*words: object) -> dict:
        return json.loads(CliRunner().invoke(app, [*map(str, words), "--json"]).stdout)

    assert call("refresh", daily.path, "--date", DAYS[2])["status"] == "failed"
    assert "must be a date" in call("refresh", daily.path, "--date", "soon")["reasons"][0]
    night = call("status", daily.root.root)["last_night"]
    assert night["status"] == "failed" and "when its data has arrived" in night["reasons"][0]
    table = call("table", daily.root.root)
    assert [each["state"] for each in table["versions"]] == ["current", "held_back"]
    assert [each["status"] for each in table["history"]] == ["promoted", "held_back", "failed"]
    assert call("table", daily.root.root, "--version", held_back)["reasons"]
    assert (
        ": failed. The mean reward"
        in CliRunner().invoke(app, ["table", str(daily.root.root), "--version", "2"]).stdout
    )
    assert call("table", daily.root.root, "--version", held_back, "--discard")["action"] == "discard"


@pytest.mark.slow
def test_chat_false_is_believed(nightly: Nightly, tiny_model: str) -> None:
    nightly.write(range(2))
    nightly.run(DAYS[0], f"model={tiny_model}")
    assert nightly.said.count("tuned for chats") == 1 and "todo.jsonl" not in nightly.said
    nightly.write(range(3))
    nightly.run(DAYS[1], f"model={tiny_model}", "prompts.train.chat=false")
    assert "1 prompt to compute" in nightly.said and "tuned for chats" not in nightly.said
