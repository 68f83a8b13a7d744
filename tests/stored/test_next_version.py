"""The next version, played: what it changes makes no stored work another configuration, and nothing unreadable."""

from __future__ import annotations

from pathlib import Path
from typing import Literal

import pyarrow as pa
import pytest

from rayflow.migrate import schedules, settings
from rayflow.selection.rejection import RejectionSampling
from rayflow.workflows.refresh import execute
from rayflow.workflows.refresh.table import delta as table
from tests.stored.conftest import User, newest_only
from tests.stored.test_folders import assert_all_stored, holds

FINISHED = Path("runs/finished")


class Config(RejectionSampling.Config):
    """A setting more, which does something by default, and another default."""

    __module__ = RejectionSampling.__module__

    patience: int = 3
    shortfall: Literal["keep", "skip", "resample"] = "skip"


@pytest.mark.long
@newest_only
def test_new_settings_and_defaults_leave_what_is_stored(user: User, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(RejectionSampling, "Config", Config)
    monkeypatch.setitem(settings.ADDED, "Config", {"patience": 0})
    monkeypatch.setitem(settings.FORMER_DEFAULTS, "Config", {"shortfall": ["keep"]})
    said = user.calls("run", "run.yaml")
    assert "select.patience stays 0" in said and "select.shortfall stays keep" in said
    assert_all_stored(said, FINISHED)
    assert_all_stored(user.calls("run", "runs/finished"), FINISHED)
    user.calls("refresh", "nightly.yaml", "--date", "2026-11-03")
    Path("2026-11-04.jsonl").write_text('{"prompt": "a new story"}\n')
    said = user.calls("refresh", "nightly.yaml", "--date", "2026-11-04")
    assert "select.shortfall stays keep" in said and "1 prompt to compute (1 new)" in said
    said = user.calls("run", "run.yaml", "--set", "select.shortfall=skip", code=1)
    assert "select.shortfall: stored 'keep', now 'skip'" in said
    said = user.calls("run", "run.yaml", "--set", "name=new", "--until", "select")
    assert "stays" not in said and Path("runs/new/04-select/manifest.json").exists()


@newest_only
def test_a_stage_in_the_middle_of_the_plan_leaves_the_others(user: User) -> None:
    for path in sorted(FINISHED.glob("[0-9][0-9]-*"), reverse=True):
        if int(path.name[:2]) > 2:  # as if the version of the folder had had one more after the second
            path.rename(path.with_name(f"{int(path.name[:2]) + 1:02d}{path.name[2:]}"))
    before = user.json("runs/finished/summary.json")
    assert_all_stored(user.calls("run", "run.yaml"), FINISHED)
    holds(before, user.json("runs/finished/summary.json"))
    user.calls("verify", "runs/finished")
    user.calls("evaluate", "runs/finished", "--set", "interval.num_resamples=100")


@pytest.mark.long
@newest_only
def test_a_function_that_moved_is_the_same_reward(user: User, monkeypatch: pytest.MonkeyPatch) -> None:
    Path("parts.py").rename("new_parts.py")
    for name in ("kind", "Killer"):
        monkeypatch.setitem(settings._MOVED, f"parts:{name}", f"new_parts:{name}")
    assert_all_stored(user.calls("run", "run.yaml"), FINISHED)
    user.calls("run", "runs/killed-sampling", "--until", "select")
    assert "Resuming 2026-11-03-1" in user.calls("refresh", "nightly.yaml", "--date", "2026-11-03")
    Path("2026-11-04.jsonl").write_text('{"prompt": "a new story"}\n')
    said = user.calls("refresh", "nightly.yaml", "--date", "2026-11-04")
    assert "1 prompt to compute (1 new); 12 carried over" in said


def test_a_new_column_of_a_table_is_empty_in_older_rows(user: User, monkeypatch: pytest.MonkeyPatch) -> None:
    language, today, made = pa.field("language", pa.string()), table.SCHEMA, execute.new_rows

    def with_language(*given: object) -> list[pa.Table]:
        with monkeypatch.context() as patch:
            patch.setattr(table, "SCHEMA", today)
            return [t.append_column(language, pa.array(["en"] * t.num_rows)) for t in made(*given)]

    monkeypatch.setattr(execute, "new_rows", with_language)
    monkeypatch.setattr(table, "SCHEMA", today.append(language))
    monkeypatch.setattr(table, "STORED", table.STORED.append(language))
    versions = table.PreferenceTable(Path("runs/nightly/table"))
    first = next(versions.batches(versions.head)).to_pylist()[0]
    assert first["language"] is None
    user.calls("lineage", "runs/nightly", first["prompt_id"])
    days = [Path(f"2026-11-0{day}.jsonl").read_text().splitlines(keepends=True) for day in (1, 2, 3)]
    Path("2026-11-04.jsonl").write_text("".join([*days[0], *days[1][:2], *days[2]]))  # a part of a file goes
    user.calls("refresh", "nightly.yaml", "--date", "2026-11-04", "--set", "refresh.missing=drop")
    rows = [row for batch in versions.batches(versions.head) for row in batch.to_pylist()]
    assert sorted(str(row["language"]) for row in rows) == ["None"] * 6 + ["en"] * 4


def test_an_older_ledger_gets_its_new_tables(user: User, monkeypatch: pytest.MonkeyPatch) -> None:
    today = schedules.STEPS
    monkeypatch.setattr(schedules, "STEPS", (*today, "ALTER TABLE notes ADD COLUMN words TEXT"))
    for _ in range(2):
        assert "nightly" in user.calls("schedule", "list", "--state", "schedules")
    monkeypatch.setattr(schedules, "STEPS", today)
    said = user.calls("schedule", "list", "--state", "schedules", code=1)
    assert "has format 3 of schedules, but this version of rayflow reads 1 to 2" in said
