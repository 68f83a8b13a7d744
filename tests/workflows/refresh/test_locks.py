"""A table's locks: one holder of each, and a night that has lost its lock does no harm."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
import types
from pathlib import Path
from typing import Any

import pytest

from rayflow.errors import BusyError, LeaseError
from rayflow.migrate.door import TABLE, migrate
from rayflow.runtime.processes import is_gone, this_process
from rayflow.storage import lock
from rayflow.storage.files import create_json, read_json, write_json
from rayflow.storage.owner import owner_of
from rayflow.workflows.refresh import execute
from rayflow.workflows.refresh.folder import RefreshFolder
from tests.workflows.refresh.conftest import DAYS, Nightly


@pytest.fixture
def folder(tmp_path: Path) -> RefreshFolder:
    table = RefreshFolder(tmp_path / "table")
    table.create("table")
    return table


def test_a_held_lock_is_refused_and_a_released_one_is_given(folder: RefreshFolder) -> None:
    with folder.locked("2026-11-20"):
        with pytest.raises(BusyError, match="2026-11-20.*process") as caught, folder.locked("rollback"):
            pass
        assert caught.value.exit_code == 75 and "another name" not in str(caught.value)
    assert (owner_of(folder.root).state, owner_of(folder.root).doing) == ("released", "2026-11-20")
    with folder.locked("2026-11-21"):
        assert owner_of(folder.root).state == "running"


def test_the_table_its_training_and_its_service_are_locked_independently(folder: RefreshFolder) -> None:
    with (
        folder.locked("a day"),
        folder.locked("its training", "training"),
        folder.locked("a hook", "serving"),
    ):
        deletion = folder.locked("a deletion", "training")
        with pytest.raises(BusyError, match="its training"), deletion:
            pass


def test_a_dead_process_is_told_from_one_of_which_nothing_is_known() -> None:
    code = (
        "import json; from rayflow.runtime.processes import this_process; print(json.dumps(this_process()))"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    dead = json.loads(done.stdout)
    assert is_gone(dead) and not is_gone(this_process())
    assert is_gone({**this_process(), "started": "1"})  # its number was given to another process
    assert not is_gone({**dead, "namespace": "pid:[1]"}) and not is_gone({**dead, "boot": "another"})


@pytest.mark.parametrize("part", ["", "training", "serving"])
def test_the_lease_of_an_earlier_release_is_respected_until_it_expires(
    folder: RefreshFolder, part: str
) -> None:
    mark, path = folder.root / "refresh.json", folder.root / "lease" / part / "00000002.json"
    write_json(mark, read_json(mark) | {"format": 3})
    path.parent.mkdir(parents=True)
    who = {**this_process(), "host": "elsewhere", "boot": "another"}
    lease = {
        "owner": who,
        "doing": "2026-11-20",
        "acquired": 5.0,
        "expires": time.time() + 60,
        "released": False,
    }
    write_json(path, lease)
    migrate(folder.root)
    with pytest.raises(BusyError, match="earlier release"), folder.locked("rollback"):
        pass
    assert json.loads(mark.read_text())["format"] == 3

    write_json(path, lease | {"expires": time.time() - 1})
    migrate(folder.root)
    assert json.loads(mark.read_text())["format"] == TABLE.number and not path.exists()
    assert owner_of(folder.root).doing == ("" if part else "2026-11-20")
    with folder.locked("rollback"):
        pass


@pytest.mark.parametrize("is_taken_over", [False, True])
def test_a_night_that_has_slept_goes_on_unless_another_has_taken_over(
    nightly: Nightly, monkeypatch: pytest.MonkeyPatch, is_taken_over: bool
) -> None:
    new_rows = execute.new_rows

    def after_a_day(*arguments: Any) -> Any:
        monkeypatch.setattr(lock, "time", types.SimpleNamespace(time=lambda: time.time() + 24 * 3600))
        if is_taken_over:
            (nightly.root.root / ".lock").write_text(json.dumps({"claim": "another", "pid": 1}))
        return new_rows(*arguments)

    monkeypatch.setattr(execute, "new_rows", after_a_day)
    if is_taken_over:
        with pytest.raises(LeaseError, match="has taken over") as caught:
            nightly.run(DAYS[0])
        assert caught.value.exit_code == 1, "not 75, which schedulers take for a good end of the night"
        assert nightly.root.latest is None
    else:
        assert nightly.run(DAYS[0]) == 0 and len(nightly.rows()) == 20


def test_a_folder_that_another_refresh_is_just_making_is_not_a_strangers(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The other one's mark appears between two looks at the folder."""
    ours, theirs = RefreshFolder(tmp_path / "nightly"), RefreshFolder(tmp_path / "nightly")
    ours.root.mkdir()
    (ours.root / ".refresh.json.0a1b2c3d").write_text("{}")  # not linked yet
    list_folder = os.listdir

    def slow(path: Path) -> list[str]:
        names = list_folder(path)
        monkeypatch.setattr(os, "listdir", list_folder)
        theirs.create("nightly")
        return names

    monkeypatch.setattr(os, "listdir", slow)
    ours.create("nightly")
    assert ours.name == "nightly" and ours.attempts.is_dir()


@pytest.mark.long
def test_of_two_processes_that_refresh_at_once_one_is_told_to_come_back(nightly: Nightly) -> None:
    text = nightly.path.read_text().replace("log:", "latency_seconds: 0.3\n    log:")
    nightly.path.write_text(text)
    command = [sys.executable, "-m", "rayflow", "refresh", str(nightly.path), "--date", DAYS[0]]
    both = [
        subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) for _ in "ab"
    ]
    errors = [process.communicate(timeout=120)[1] for process in both]
    assert sorted(process.returncode for process in both) == [0, 75], errors
    assert any("Another" in error and "Traceback" not in error for error in errors)
    assert len(nightly.rows()) == 20 == len(nightly.asked()) and len(nightly.root.records()) == 1
    assert subprocess.run(command, capture_output=True, check=False).returncode == 0


def test_a_record_is_ones_own_though_a_network_file_system_lost_the_answer(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    link = os.link

    def lost(source: Path, target: Path) -> None:
        """The first call went through, its answer was lost, and the one that was sent again finds the file there."""
        link(source, target)
        raise FileExistsError(target)

    with monkeypatch.context() as patch:
        patch.setattr(os, "link", lost)
        assert create_json(tmp_path / "00000001.json", {"mine": True})
    assert not create_json(tmp_path / "00000001.json", {"mine": False})
    assert [path.name for path in tmp_path.iterdir()] == ["00000001.json"]
