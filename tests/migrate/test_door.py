"""Opening a stored directory: under a kill, by several processes, read-only, and while its release is at work."""

from __future__ import annotations

import errno
import json
import multiprocessing
import os
import shutil
import signal
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

import pytest

import rayflow
from rayflow.errors import ArtifactError, BucketError
from rayflow.migrate import door
from rayflow.migrate.directory import WORK
from rayflow.migrate.door import migrate
from rayflow.pipeline.run_dir import locked
from rayflow.report.rounds import write_rounds_report
from rayflow.rounds.history import read_history
from rayflow.storage import overlay
from rayflow.storage.bucket import client as bucket_client
from rayflow.storage.bucket.path import Bucket
from rayflow.storage.lock import folder_lock
from rayflow.storage.paths import as_place
from rayflow.workflows.refresh import history
from rayflow.workflows.refresh.folder import RefreshFolder
from tests.buckets.conftest import no_credentials  # noqa: F401
from tests.buckets.servers import s3_server
from tests.stored import bucket
from tests.stored.test_folders import assert_all_stored

pytestmark = pytest.mark.long
first_release = pytest.mark.parametrize("user", ["008503d"], indirect=True)
FORK = multiprocessing.get_context("fork")


@pytest.fixture(autouse=True)
def own_memory(monkeypatch):
    monkeypatch.setattr(overlay, "_trees", {})


def content(root):
    """Without the migration's own directory, and what a killed writer has begun."""
    paths = (path.relative_to(root) for path in Path(root).rglob("*") if path.is_file())
    return {
        path: (root / path).read_bytes() for path in paths if not any(p.startswith(".") for p in path.parts)
    }


def copy_of(name, number=0):
    return Path(shutil.copytree(f"runs/{name}", f"copies/{number}/{name}", copy_function=os.link))


def migrated(name):
    migrate(root := copy_of(name, "whole"))
    return content(root)


def migrate_until(root, num_writes):
    """The process dies before its next file appears or goes."""

    def counted(call):
        def count(*arguments, **options):
            nonlocal num_writes
            if (num_writes := num_writes - 1) < 0:
                os.kill(os.getpid(), signal.SIGKILL)
            return call(*arguments, **options)

        return count

    os.replace, os.unlink = counted(os.replace), counted(os.unlink)
    migrate(root)


def was_killed(root, num_writes):
    process = FORK.Process(target=migrate_until, args=(root, num_writes))
    process.start()
    process.join()
    assert process.exitcode in (0, -signal.SIGKILL)
    return process.exitcode != 0


@contextmanager
def read_only():
    """As a read-only mount does it; permissions would not stop root."""

    def refuse(*arguments, **options):
        raise OSError(errno.EROFS, os.strerror(errno.EROFS))

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "mkdir", refuse)
        patch.setattr(door, "folder_lock", refuse)
        yield


@first_release
@pytest.mark.parametrize("name", ["rounds", "reward", pytest.param("nightly", marks=pytest.mark.slow)])
def test_a_kill_before_any_write_is_made_good_by_the_next_opener(user, name):
    expected, num_writes = migrated(name), 0
    while was_killed(root := copy_of(name, num_writes), num_writes):
        was_killed(root, 1)  # the next one may die too
        migrate(root)
        assert content(root) == expected, num_writes
        num_writes += 1
    assert num_writes > 5 and expected != content(Path("runs", name))


@first_release
def test_a_reader_finishes_a_killed_migration_in_memory(user):
    migrate(whole := copy_of("nightly"))
    assert was_killed(root := Path("runs/nightly"), 7)
    with read_only():
        assert history.entries(RefreshFolder.open(root)) == history.entries(RefreshFolder(whole)) != []


@first_release
def test_several_openers_migrate_once(user):
    expected, root = migrated("study"), Path("runs/study")
    openers = [
        FORK.Process(target=migrate, args=(each,)) for each in (root, root / "shared", root, root / "proxy")
    ]
    for opener in openers:
        opener.start()
    for opener in openers:
        opener.join()
    assert [opener.exitcode for opener in openers] == [0] * 4 and content(root) == expected


@first_release
def test_read_only_schedules_are_listed_and_stay_as_they_are(user, monkeypatch):
    before = content(Path("schedules"))
    monkeypatch.setattr(os, "access", lambda path, mode: mode != os.W_OK)
    with read_only():
        (nightly,) = json.loads(user.calls("schedule", "list", "--state", "schedules", "--json"))
        assert nightly["name"] == "nightly"
        assert "2026-11-01" in user.calls("schedule", "history", "nightly", "--state", "schedules", "--json")
        assert "it is read-only" in user.calls("schedule", "pause", "nightly", "--state", "schedules", code=1)
    assert content(Path("schedules")) == before


@first_release
def test_read_only_directories_are_migrated_in_memory(user):
    before = content(Path("runs"))
    with read_only():
        assert rayflow.open("runs/rounds").model.parts[-3] == "round-2"
        assert rayflow.open("runs/finished").pairs().num_rows > 0
        assert "round-2" in user.calls("status", "runs/rounds")
        user.calls("verify", "runs/study/shared")
        overview = json.loads(user.calls("table", "runs/nightly", "--json"))
        assert [entry["date"] for entry in overview["history"]] == ["2026-11-01", "2026-11-02"]
        migrate(Path("runs/study"))
    assert content(Path("runs")) == before and not list(Path("runs").glob(f"*/{WORK}"))
    assert_all_stored(user.calls("run", "run.yaml"), Path("runs/finished"))  # it has become writable
    assert user.json("runs/finished/run.json")["format"] == door.RUN.number


@first_release
def test_a_job_that_its_release_is_working_on_is_not_changed(user):
    root = Path("runs/rounds")
    before = content(root)
    with folder_lock(root / "round-2"):
        assert len(read_history(root).results) == 2
        assert content(root) == before
    with locked(root):
        assert user.json("runs/rounds/rounds.json")["format"] == door.ROUNDS.number
        assert overlay.text_of(root / "rounds.json") is None


@first_release
def test_a_bucket_is_migrated_in_memory_until_it_can_be_written(user, monkeypatch, tmp_path_factory):
    def refuse(*arguments):
        raise BucketError("Access denied.")

    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path_factory.mktemp("cache")))
    expected = migrated("rounds")
    with s3_server() as port:
        for name, value in bucket.environment(port).items():
            monkeypatch.setenv(name, value)
        bucket.upload(port, copy_of("rounds").parent)
        root = as_place(f"s3://{bucket.NAME}/rounds")
        with monkeypatch.context() as patch:
            patch.setattr(Bucket, "swap", refuse)
            assert len(read_history(root).results) == 2 and not (root / "rounds.json").is_file()
        migrate(root)
        bucket.download(port, Path("downloaded"))
    bucket_client.client.cache_clear()
    assert content(Path("downloaded/rounds")) == expected


@first_release
def test_a_current_directory_costs_one_read(user, monkeypatch):
    migrate(root := Path("runs/finished"))
    reads, read_bytes = [], Path.read_bytes
    monkeypatch.setattr(Path, "read_bytes", lambda path: reads.append(path) or read_bytes(path))
    migrate(root)
    assert reads == [root / "run.json"]


@first_release
def test_a_further_step_reaches_every_run_of_a_job(user, monkeypatch):
    migrate(root := Path("runs/rounds"))

    def write_name(run):
        run.write_json("name.json", {"name": run.settings()["name"]})

    following = replace(door.RUN, steps=(*door.RUN.steps, write_name))
    with monkeypatch.context() as patch:
        patch.setattr(door, "_KINDS", (following, door.ROUNDS, door.TABLE))
        migrate(root / "round-1")
    assert user.json("runs/rounds/round-2/name.json") == {"name": "round-2"}
    with pytest.raises(ArtifactError, match=f"has format {following.number} of a run"):
        rayflow.open(root / "round-2")


@pytest.mark.parametrize("user", ["d17f23c1"], indirect=True)
def test_the_page_of_rounds_needs_no_verdict_in_their_summaries(user):
    for path in Path("runs/evaluated-rounds").glob("round-*/summary.json"):
        summary = json.loads(path.read_text())
        del summary["choice"]["verdict"]  # as 0.4.0 wrote it
        path.write_text(json.dumps(summary))
    assert "is the best of 3" in write_rounds_report(Path("runs/evaluated-rounds"))[1]
