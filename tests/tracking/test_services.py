"""Weights & Biases and Trackio: what they are told, by stand-ins with the arguments of wandb 0.31 and trackio 0.43.

The packages themselves are not among those of the tests, since both ask for much. Where they are installed, the last
tests read back what they have written on this machine.
"""

from __future__ import annotations

import json
import struct
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from types import ModuleType, SimpleNamespace
from typing import Any
from unittest.mock import MagicMock

import pytest
from huggingface_hub.errors import RepositoryNotFoundError

from rayflow.config import RunConfig
from rayflow.errors import ConfigError
from rayflow.pipeline.checks.preflight import preflight
from rayflow.pipeline.tracking import Tracking
from rayflow.plans.run import build_run_plan
from rayflow.storage.files import read_json
from rayflow.tracking.base import TrackedRun, Tracker
from rayflow.tracking.trackio import Trackio
from rayflow.tracking.wandb import Wandb
from tests.test_whole import finished_run, prompt_file, small_settings  # noqa: F401


class WandbRun:
    """A run as W&B keeps it: steps must rise, and nothing may come after its end."""

    def __init__(self, **given: Any) -> None:
        self.given, self.id = given, given["id"] or "a1b2c3"
        self.history: dict[int, dict] = {}
        self.summary: dict[str, float] = {}
        self.files: list[str] = []
        self.finished = False

    def log(self, data: dict, step: int | None = None, commit: bool | None = None) -> None:
        assert not self.finished and step > max(self.history, default=0)
        self.history[step] = data

    def save(self, glob_str, base_path=None, policy="live", glob=True):  # noqa: ANN001, ANN201
        assert Path(glob_str).is_file() and Path(glob_str).parent.parent == Path(base_path) and not glob
        self.files.append(Path(glob_str).name)

    def finish(self, exit_code: int | None = None) -> None:
        self.finished = True


class FakeWandb(ModuleType):
    """The module; `key` is whether somebody has logged in."""

    def __init__(self, key: bool = False) -> None:
        super().__init__("wandb")
        self.key, self.runs = key, []

    def login(self, key=None, verify=True, prompt=True) -> bool:  # noqa: ANN001
        assert not prompt  # nobody is there to answer
        return self.key

    def Settings(self, console="auto", silent=False) -> dict:  # noqa: ANN001, N802
        return {"console": console, "silent": silent}

    def init(  # noqa: ANN201
        self,
        entity=None,  # noqa: ANN001
        project=None,  # noqa: ANN001
        dir=None,  # noqa: ANN001
        id=None,  # noqa: ANN001
        name=None,  # noqa: ANN001
        config=None,  # noqa: ANN001
        mode=None,  # noqa: ANN001
        reinit=None,  # noqa: ANN001
        resume=None,  # noqa: ANN001
        settings=None,  # noqa: ANN001
    ):
        assert Path(dir).is_dir()
        run = WandbRun(**{key: value for key, value in locals().items() if key != "self"})
        self.runs.append(run)
        return run


class TrackioRun:
    """A run as Trackio keeps it."""

    def __init__(self, name: str, config: dict) -> None:
        assert not any(key.startswith("_") for key in config)  # which it refuses
        self.name, self.config, self.history, self.finished = name, config, [], False

    def log(self, metrics: dict, step: int | None = None) -> None:
        assert not metrics.keys() & {"project", "run", "timestamp", "step", "time", "metrics"}
        self.history.append((step, metrics))

    def finish(self) -> None:
        self.finished = True


class FakeTrackio(ModuleType):
    """The module."""

    def __init__(self) -> None:
        super().__init__("trackio")
        self.runs: list[TrackioRun] = []
        self.resumed: list[str] = []

    def init(  # noqa: ANN201
        self,
        project,  # noqa: ANN001
        name=None,  # noqa: ANN001
        space_id=None,  # noqa: ANN001
        config=None,  # noqa: ANN001
        resume="never",  # noqa: ANN001
        embed=True,  # noqa: ANN001
        private=None,  # noqa: ANN001
    ):
        self.private = private
        self.resumed.append(resume)
        self.runs.append(TrackioRun(name, config))
        return self.runs[-1]


@pytest.fixture
def settings(tmp_path: Path, prompt_file: Path, tiny_model: str) -> dict:  # noqa: F811
    return small_settings(tmp_path, prompt_file, tiny_model)


def test_wandb_gets_every_step_the_summary_and_the_files(
    settings: dict, monkeypatch: pytest.MonkeyPatch
) -> None:
    wandb = FakeWandb()
    monkeypatch.setitem(sys.modules, "wandb", wandb)
    track = {"kind": "wandb", "project": "tests", "mode": "offline"}
    config = RunConfig.model_validate({**settings, "track": track})
    finished_run(config)
    finished_run(config)  # nothing to do, and nothing is told twice
    (run,) = wandb.runs
    assert (run.given["project"], run.given["name"], run.given["mode"]) == ("tests", "small", "offline")
    assert run.given["dir"] == str(config.root) and run.given["config"]["select.beta"] == "0.2"
    assert run.given["settings"] == {"console": "off", "silent": True}  # W&B leaves the terminal alone
    assert list(run.history) == [1, 2, 3] and "loss" in run.history[1] and run.finished
    rate = read_json(config.root / "summary.json")["evaluation"]["win_rate"]
    assert run.summary["summary/evaluation.win_rate"] == rate
    assert set(run.files) == {"config.yaml"}


def test_trackio_gets_every_step_and_the_summary(settings: dict, monkeypatch: pytest.MonkeyPatch) -> None:
    trackio = FakeTrackio()
    monkeypatch.setitem(sys.modules, "trackio", trackio)
    config = RunConfig.model_validate({**settings, "track": "trackio"})
    finished_run(config)
    (run,) = trackio.runs
    assert run.name == "small" and run.config["select.beta"] == "0.2" and run.finished
    assert trackio.private is True
    assert [step for step, _ in run.history] == [1, 2, 3, 3]
    rate = read_json(config.root / "summary.json")["evaluation"]["win_rate"]
    assert run.history[-1][1]["summary/evaluation.win_rate"] == rate


@pytest.fixture
def trackio(monkeypatch: pytest.MonkeyPatch) -> FakeTrackio:
    """With a Hub that has the Spaces me/public and me/private, and that fails on me/down."""

    def space_info(space: str) -> SimpleNamespace:
        if space == "me/down":
            raise ConnectionError("the Hub is down")
        if space not in ("me/public", "me/private"):
            raise RepositoryNotFoundError(space, response=MagicMock(headers={}))
        return SimpleNamespace(private=space == "me/private")

    hub = SimpleNamespace(space_info=space_info, whoami=lambda: {"name": "me"})
    monkeypatch.setattr("huggingface_hub.HfApi", lambda: hub)
    monkeypatch.setitem(sys.modules, "trackio", fake := FakeTrackio())
    return fake


@pytest.mark.parametrize("space", ["me/public", "public", None])
def test_a_public_space_is_refused(
    space: str | None, trackio: FakeTrackio, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("TRACKIO_SPACE_ID", "me/private" if space else "me/public")
    tracker = Trackio(Trackio.Config(space=space))
    for step in (tracker.check, lambda: tracker.start(TrackedRun("mine", Path(), {}), None)):
        with pytest.raises(ConfigError, match="Space is public"):
            step()
    assert trackio.runs == []


@pytest.mark.parametrize(("space", "private"), [("me/private", True), ("me/new", True), ("me/public", False)])
def test_any_other_space_gets_the_run(space: str, private: bool, trackio: FakeTrackio) -> None:
    tracker = Trackio(Trackio.Config(space=space, private=private))
    tracker.check()
    assert tracker.start(TrackedRun("mine", Path(), {}), None) == "mine" and trackio.private is private


def test_a_hub_that_is_down_stops_no_run_and_the_space_gets_nothing(trackio: FakeTrackio) -> None:
    tracker = Trackio(Trackio.Config(space="me/down"))
    tracker.check()
    with pytest.raises(ConnectionError):
        tracker.start(TrackedRun("mine", Path(), {}), None)
    assert trackio.runs == []


@pytest.mark.parametrize("kind", ["wandb", "trackio"])
def test_a_resumed_run_goes_on_where_it_was(
    settings: dict, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    fake = FakeWandb() if kind == "wandb" else FakeTrackio()
    monkeypatch.setitem(sys.modules, kind, fake)
    plan = build_run_plan(RunConfig.model_validate({**settings, "track": kind}))
    plan.artifacts["train"].folder.mkdir(parents=True)
    Tracking(plan).step({"step": 1, "loss": 1.0})
    Tracking(plan).step({"step": 2, "loss": 0.5})
    first, again = fake.runs
    if kind == "wandb":
        assert (first.given["id"], first.given["resume"]) == (None, None)
        assert (again.given["id"], again.given["resume"]) == (first.id, "allow")
        assert (first.history, again.history) == ({1: {"loss": 1.0}}, {2: {"loss": 0.5}})
    else:
        assert fake.resumed == ["never", "allow"] and first.name == again.name
        assert (first.history, again.history) == ([(1, {"loss": 1.0})], [(2, {"loss": 0.5})])


def test_a_missing_key_is_noticed_before_time_is_spent(
    settings: dict, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("WANDB_MODE", raising=False)
    monkeypatch.setitem(sys.modules, "wandb", FakeWandb(key=False))
    online = build_run_plan(RunConfig.model_validate({**settings, "track": "wandb"}))
    with pytest.raises(ConfigError, match="run `wandb login` or set WANDB_API_KEY"):
        preflight(online)
    offline = {"kind": "wandb", "mode": "offline"}
    preflight(build_run_plan(RunConfig.model_validate({**settings, "track": offline})))
    monkeypatch.setenv("WANDB_MODE", "offline")
    preflight(online)
    monkeypatch.delenv("WANDB_MODE")
    monkeypatch.setitem(sys.modules, "wandb", FakeWandb(key=True))
    preflight(online)


def told(tracker_of: Callable[[], Tracker], folder: Path) -> str:
    """Tell a service of a run that was stopped after its first step, and went on; returns what it calls the run."""
    folder.mkdir()
    (folder / "config.yaml").write_text("name: mine\n")
    run, known = TrackedRun("mine", folder, {"select.beta": "0.2"}), None
    for step, loss in ((1, 1.0), (2, 0.5)):
        tracker = tracker_of()
        tracker.check()
        known = tracker.start(run, known)
        tracker.log(step, {"loss": loss})
        tracker.finish({"rate": 0.75}, [folder / "config.yaml"])
        time.sleep(1.0)  # W&B names what it writes by the second
    assert (folder / "config.yaml").read_text() == "name: mine\n"
    return known


def wandb_records(path: Path) -> Iterator[Any]:
    """What W&B has written to be sent later: records in pieces, in blocks of 32 KiB (LevelDB's log)."""
    from wandb.proto.wandb_internal_pb2 import Record

    data, place, record = path.read_bytes(), 7, b""
    while place + 7 <= len(data):
        if (left := 32768 - place % 32768) < 7:
            place += left
            continue
        size, piece = struct.unpack_from("<HB", data, place + 4)
        record += data[place + 7 : place + 7 + size]
        place += 7 + size
        if piece in (1, 4):  # whole, or the last piece
            yield Record.FromString(record)
            record = b""


def test_wandb_itself_keeps_every_step_for_later(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("CONFIG", "CACHE", "DATA"):
        monkeypatch.setenv(f"WANDB_{name}_DIR", str(tmp_path / name))
    monkeypatch.setenv("WANDB_ERROR_REPORTING", "false")
    pytest.importorskip("wandb")
    root = tmp_path / "mine"
    name = told(lambda: Wandb(Wandb.Config(project="tests", mode="offline")), root)
    written = sorted(root.glob(f"wandb/offline-run-*/run-{name}.wandb"))
    found = [record for path in written for record in wandb_records(path)]
    history = [
        {item.key or item.nested_key[0]: json.loads(item.value_json) for item in record.history.item}
        for record in found
        if record.HasField("history")
    ]
    assert [(row["_step"], row["loss"]) for row in history] == [(1, 1.0), (2, 0.5)]
    (run, *_) = (record.run for record in found if record.HasField("run"))
    assert (run.project, run.display_name) == ("tests", "mine")
    # Sending all that, it writes a file of its own with this name, through whatever link lies there.
    files = written[-1].parent / "files"
    assert not (files / "config.yaml").exists()
    assert (files / "mine" / "config.yaml").resolve() == (root / "config.yaml").resolve()


def test_trackio_itself_keeps_every_step(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TRACKIO_DIR", str(tmp_path / "trackio"))
    pytest.importorskip("trackio")
    from trackio.sqlite_storage import SQLiteStorage

    name = told(lambda: Trackio(Trackio.Config(project="tests")), tmp_path / "mine")
    rows = SQLiteStorage.get_logs("tests", name)
    assert [(row["step"], row["loss"]) for row in rows if "loss" in row] == [(1, 1.0), (2, 0.5)]
    assert [row["summary/rate"] for row in rows if "summary/rate" in row] == [0.75, 0.75]
