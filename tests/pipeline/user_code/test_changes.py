"""What each kind of job does when the user's code has been edited."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest
import yaml

import rayflow
from rayflow.errors import ArtifactError, RayflowError, StageError
from rayflow.pipeline.runners.local import LocalRunner
from rayflow.plans.stored import open_plan
from rayflow.storage.files import read_json
from rayflow.study.configs import load_study
from rayflow.study.run_study import StudyRun, dry_run
from rayflow.workflows.refresh.table.code_revisions import CodeRevisions
from tests.cells import Cell, cell
from tests.pipeline.outage import Outage
from tests.pipeline.user_code.conftest import Project
from tests.workflows.refresh.conftest import DAYS, Nightly

__all__ = ["cell"]  # a fixture

SOURCE = """
from my_scale import SCALE
from rayflow.core.options import KindOptions
from rayflow.selection.base import PerRow

def length(prompt, response):
    return SCALE * len(response)

class Select(PerRow):
    class Config(KindOptions):
        kind: str = "mine:Select"

    def select_one(self, rewards, rng):
        return [0, 1]
"""
RULE = {"kind": "rule", "function": "mine:length", "in_process": True}
RECOMPUTE, IGNORE = {"on_code_change": "recompute"}, {"on_code_change": "ignore"}


@pytest.fixture(autouse=True)
def files(project: Project) -> None:
    project.write("mine.py", SOURCE)
    project.write("my_scale.py", "SCALE = 1\n")


def double(project: Project) -> None:
    project.edit("my_scale.py", "1", "2")
    project.restart()


@pytest.fixture
def outage(tmp_path: Path) -> Outage:
    return Outage(tmp_path)


@pytest.fixture
def settings(settings: dict, outage: Outage) -> dict:
    return {**settings, "reward": RULE, "sample": {**settings["sample"], "engine": outage.settings("Engine")}}


def run(config: Any, overrides: Any = (), **arguments: Any) -> rayflow.Run:
    return rayflow.run(config, overrides, **{"until": "select", **arguments})


def scales(made: rayflow.Run) -> set[float]:
    rows = made.candidates(["response", "reward"]).to_pylist()
    return {row["reward"] / len(row["response"]) for row in rows if row["response"]}


@pytest.mark.parametrize("is_finished", [True, False])
def test_a_run_stops_and_then_scores_again_without_sampling(
    project: Project, settings: dict, outage: Outage, is_finished: bool, capsys: pytest.CaptureFixture[str]
) -> None:
    made = run(settings)
    if not is_finished:
        for name in ("pair", "select", "score"):
            open_plan(made.folder).artifacts[name].forget([2])
    outage.calls("sample"), double(project)
    for dry in (True, False):
        with pytest.raises(
            ArtifactError, match=r"mine:length \(in my_scale\) has changed.*=recompute.*=ignore"
        ):
            run(settings, dry_run=dry)
    run(settings, RECOMPUTE, dry_run=True)
    assert "To be recomputed: score, select, pair" in capsys.readouterr().out
    assert scales(run(settings, RECOMPUTE)) == {2} and outage.calls("sample") == []
    project.edit("my_scale.py", "2", "3"), project.restart()
    with pytest.raises(ArtifactError, match="has changed"):  # --set decided about one edit
        run(made.folder)
    assert scales(run(settings, force=["score"])) == {3}


def test_an_edit_that_is_ignored_once_is_accepted(project: Project, settings: dict) -> None:
    run(settings), double(project)
    run(settings, IGNORE)
    assert scales(run(settings)) == {1}


def test_a_run_without_digests_goes_on_and_notices_later_edits(project: Project, settings: dict) -> None:
    (run(settings).folder / "03-score" / "code.json").unlink()
    double(project)
    assert scales(run(settings)) == {1}
    project.edit("my_scale.py", "2", "3"), project.restart()
    with pytest.raises(ArtifactError, match="has changed"):
        run(settings)


def test_a_member_of_an_ensemble_counts(project: Project, settings: dict) -> None:
    settings["reward"] = {
        "kind": "ensemble",
        "members": [{"reward": RULE}, {"reward": RULE, "name": "second"}],
    }
    run(settings), double(project)
    with pytest.raises(ArtifactError, match="mine:length"):
        run(settings)


def test_an_edited_selection_leaves_the_scores_of_a_reward_in_the_same_file(
    project: Project, settings: dict
) -> None:
    settings["select"] = {"kind": "mine:Select"}
    run(settings)
    project.edit("mine.py", "[0, 1]", "[2, 3]"), project.restart()
    with pytest.raises(ArtifactError, match="To recompute select, pair "):
        run(settings)
    other = rayflow.open(Path(settings["runs_dir"], "small")).select(pairing="tournament")
    for made in (other, run(settings, RECOMPUTE)):
        assert {row["candidate"] for row in made.candidates().to_pylist() if row["accepted"]} == {2, 3}


def test_select_refuses_outdated_scores(project: Project, settings: dict) -> None:
    made = run(settings)
    double(project)
    with pytest.raises(ArtifactError, match="has changed since it computed score.*--until score"):
        made.select(beta=0.3, name="other")
    assert not (made.folder.parent / "other").exists()
    assert scales(run(made.select(beta=0.3, name="other", overrides=IGNORE).folder)) == {1}


def test_a_fix_of_the_code_that_stopped_the_run_needs_no_setting(
    project: Project, settings: dict, outage: Outage
) -> None:
    project.edit("mine.py", "return SCALE *", "return SCALE / ('number 3' not in prompt) *")
    with pytest.raises(StageError, match="1 of 10 rows failed"):
        run(settings)
    project.write("mine.py", SOURCE), double(project), outage.calls("sample")
    assert scales(run(settings)) == {2} and outage.calls("sample") == []


def test_an_edit_needs_no_setting_while_the_code_has_no_results(
    project: Project, settings: dict, outage: Outage
) -> None:
    plan = open_plan(run(settings).folder)
    for name in ("pair", "select", "score"):  # as after a kill before the first shard
        plan.artifacts[name].forget(range(plan.artifacts[name].num_shards))
    outage.calls("sample"), double(project)
    assert scales(run(settings)) == {2} and outage.calls("sample") == []


LOSS = """
from rayflow.losses.simpo import SimPo

class Loss(SimPo):
    class Config(SimPo.Config):
        kind: str = "my_loss:Loss"

    def __call__(self, inputs):
        return super().__call__(inputs) * weigth
"""


@pytest.mark.slow
def test_a_loss_that_failed_in_its_first_step_is_fixed_without_a_setting(
    project: Project, settings: dict, tiny_model: str
) -> None:
    project.write("my_loss.py", LOSS)
    settings |= {
        "model": tiny_model,
        "sample": {**settings["sample"], "num_candidates": 4, "max_tokens": 6},
        "train": {"batch_size": 10, "precision": "float32", "loss": "my_loss:Loss"},
    }
    with pytest.raises((NameError, RayflowError), match="weigth"):
        rayflow.run(settings)
    project.edit("my_loss.py", "weigth", "2"), project.restart()
    rayflow.run(settings)
    project.edit("my_loss.py", "* 2", "* 3"), project.restart()
    with pytest.raises(ArtifactError, match="has changed"):
        rayflow.run(settings)


def test_an_edit_while_the_job_runs_stops_it_before_the_code_is_used_again(
    project: Project, settings: dict, monkeypatch: pytest.MonkeyPatch
) -> None:
    settings["select"] = {"kind": "top_k", "num_accepted": 40, "shortfall": "resample"}
    run_shards = LocalRunner.run_shards
    monkeypatch.setattr(LocalRunner, "run_shards", lambda *a, **k: (run_shards(*a, **k), double(project)))
    with pytest.raises(ArtifactError, match="has changed while the job was running"):
        run(settings)


@pytest.mark.slow
def test_later_rounds_follow(project: Project, settings: dict, outage: Outage, tiny_model: str) -> None:
    settings |= {
        "model": tiny_model,
        "sample": {**settings["sample"], "num_candidates": 4, "max_tokens": 6},
        "train": {"batch_size": 10, "precision": "float32", "loss": "simpo"},
        "rounds": {"num": 2, "resample": False},
    }
    rayflow.run(settings), double(project), outage.calls("sample")
    with pytest.raises(ArtifactError, match="training restarts from scratch"):
        rayflow.run(settings)
    assert scales(rayflow.run(settings, RECOMPUTE)) == {2} and outage.calls("sample") == []


@pytest.fixture
def nightly(tmp_path: Path) -> Nightly:
    made = Nightly(tmp_path)
    settings = yaml.safe_load(made.path.read_text()) | {"reward": RULE}
    settings["refresh"]["retention"]["runs"] = 0  # the table alone has the responses
    settings["refresh"]["gate"] = {"max_reward_shift": None, "max_reward_distance": None}
    made.path.write_text(yaml.safe_dump(settings))
    assert made.run(DAYS[0]) == 0
    made.asked()
    return made


@pytest.mark.parametrize("num_prompts", [20, 22])
def test_a_refresh_scores_the_stored_responses_again(
    project: Project, nightly: Nightly, tmp_path: Path, num_prompts: int
) -> None:
    nightly.write(range(num_prompts)), double(project)
    assert nightly.run(DAYS[0]) == 0 and "has changed since the last refresh" in nightly.said
    with pytest.raises(ArtifactError, match="has changed since the last refresh"):
        nightly.run(DAYS[1], "on_code_change=stop")
    assert nightly.run(DAYS[1]) == 0 and "scored again" in nightly.said
    assert len(nightly.asked()) == num_prompts - 20
    rows = nightly.rows()
    assert nightly.run(DAYS[2]) == 0 and "Nothing has changed" in nightly.said
    nightly.path.write_text(nightly.path.read_text().replace("name: nightly", "name: from-scratch"))
    assert nightly.run(DAYS[1]) == 0
    assert [row | {"reward": ""} for row in rows] == [row | {"reward": ""} for row in nightly.rows()]


def test_a_refresh_keeps_its_rows_if_the_edit_is_ignored_or_no_digest_was_stored(
    project: Project, nightly: Nightly
) -> None:
    double(project)
    assert nightly.run(DAYS[1], "on_code_change=ignore") == 0 and "Nothing has changed" in nightly.said
    assert nightly.run(DAYS[2]) == 0 and "has changed since" not in nightly.said
    (nightly.root.root / "code.json").unlink()
    project.edit("my_scale.py", "2", "3"), project.restart()
    assert nightly.run(DAYS[3]) == 0 and "Nothing has changed" in nightly.said


def test_a_refresh_notices_a_scripts_argument_that_the_stored_digests_lack(
    cell: Cell, tmp_path: Path
) -> None:
    cell("from argparse import Namespace\ndef f(response):\n args.calls += 1\n return args.weight")
    settings = {"sampling": {}, "reward": {"function": "__main__:f"}, "selection": {}}

    def revision(arguments: str) -> int:
        cell(f"args = Namespace({arguments})")
        code = CodeRevisions.of(tmp_path, settings, "recompute")
        code.store()
        return code.settings["reward"].get("code_revision", 0)

    revision("weight=1, calls=0, name='a'")
    history = read_json(tmp_path / "code.json")
    [[entry]] = history.values()
    del entry["code"]["__main__:f"]["the script's arguments"]  # as release 0.7.0 stored it
    (tmp_path / "code.json").write_text(json.dumps(history))
    assert revision("weight=1, calls=0, name='a'") == revision("weight=1, calls=9, name='b'") == 0
    assert revision("weight=2, calls=0, name='a'") == 1
    assert revision("weight=1, calls=0, name='a'") == 0


@pytest.mark.slow
def test_a_study_does_not_keep_the_results_of_finished_rows(
    project: Project, settings: dict, outage: Outage, tiny_model: str, tmp_path: Path
) -> None:
    sample = {**settings["sample"], "num_candidates": 4, "max_tokens": 6}
    shared = {"sample": sample, "compute": settings["compute"]}
    parts = {
        "run": {**settings, **shared, "train": {"batch_size": 10, "precision": "float32", "loss": "simpo"}},
        "evaluation": {
            **shared,
            "prompts": settings["prompts"]["train"] | {"limit": 2},
            "rewards": {"gold": RULE},
        },
        "study": {
            **{"name": "study", "runs_dir": settings["runs_dir"], "model": tiny_model, "seeds": [1]},
            "parts": {"run": "run.yaml", "evaluation": "evaluation.yaml"},
            "rows": {"rso": {"title": "RSO"}},
        },
    }
    for name, part in parts.items():
        (tmp_path / f"{name}.yaml").write_text(json.dumps(part))
    path = tmp_path / "study.yaml"
    study = load_study(path, [])
    StudyRun(study).run()
    result = study.config.root / "rows" / "rso" / "seed-1.json"
    before, sampled = (
        read_json(result),
        read_json(study.config.root / "shared" / "02-sample" / "manifest.json"),
    )
    double(project)
    for command in (lambda: dry_run(study), StudyRun(study).run):
        with pytest.raises(ArtifactError, match=r"has changed.*\(rows: rso\)"):
            command()
    StudyRun(load_study(path, ["on_code_change=recompute"])).run()
    row = rayflow.open(result.with_suffix(""))
    assert read_json(result) != before and scales(row) == {2}
    assert read_json(row.folder / "02-sample" / "manifest.json") == sampled
    project.edit("my_scale.py", "2", "3"), project.restart()
    for each in (load_study(path, ["on_code_change=ignore"]), study):
        StudyRun(each).run()
    assert scales(row) == {2}
