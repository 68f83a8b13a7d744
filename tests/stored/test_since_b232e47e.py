"""What b232e47e was the first release to store: row columns, sources, paid answers, fresh prompts, promoted models."""

import json
import runpy
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import rayflow
from rayflow.pipeline.score_row import close_rewards
from tests.cluster.head import ray_head
from tests.endpoints.stand_in import StandIn, input_of
from tests.stored.conftest import since
from tests.stored.make import DAYS, TEACHER_PORT
from tests.stored.test_folders import assert_all_stored, history, holds

pytestmark = pytest.mark.parametrize("user", since("008503d", "3ebf7c1"), indirect=True)


@pytest.fixture(autouse=True, scope="module")
def closed():
    """`rayflow.score` keeps its rewards, and a forked function would hold the pipes of other tests' servers open."""
    yield
    close_rewards()


def assert_same_rows(stored, new, stages):
    for stage in stages:
        known = [{name: row[name] for name in stored[stage][0]} for row in new[stage]]
        assert json.dumps(known) == json.dumps(stored[stage]), stage


def test_a_verifiers_run_is_whole_and_its_columns_give_the_same_rewards_again(user):
    before, stored = user.json("runs/verified/summary.json"), user.rows("runs/verified")
    user.calls("verify", "runs/verified")
    assert_all_stored(user.calls("run", "verified.yaml"), Path("runs/verified"))
    holds(before, user.json("runs/verified/summary.json"))
    user.calls("run", "verified.yaml", "--force-stage", "score", "--until", "select")
    assert_same_rows(stored, user.rows("runs/verified"), ("score", "select", "pair"))
    chosen = rayflow.open("runs/verified").pairs()["chosen"].to_pylist()
    assert [turn["content"] for (turn,) in chosen] == [f"#### {i}" for i in range(1, 7)]


def test_a_run_of_several_sources_keeps_its_ledger_and_pays_for_nothing_twice(user):
    spent, stored = user.json("runs/sources/summary.json")["spend"], user.rows("runs/sources")
    with StandIn(port=TEACHER_PORT) as teacher:
        user.calls("verify", "runs/sources")
        user.calls("run", "sources.yaml", "--until", "select")
        assert not teacher.paid
        user.calls("run", "sources.yaml", "--set", "name=killed-paying", "--until", "select")
    assert [input_of(body) for body in teacher.paid] == ["What is 5 + 1?"]
    for name in ("sources", "killed-paying"):
        holds(spent, user.json(f"runs/{name}/summary.json")["spend"])
    assert_same_rows(stored, user.rows("runs/killed-paying"), ("sample", "score", "select", "pair"))


@pytest.mark.long
def test_killed_rounds_resume_from_their_checkpoint_with_their_own_prompts(user):
    killed, whole = Path("runs/killed-rounds"), Path("runs/fresh-rounds")
    (metrics,) = killed.glob("round-2/*-train/metrics.jsonl")
    before = metrics.read_text().splitlines()
    assert len(before) == 3 and not (killed / "round-3").exists()
    user.calls("run", "fresh-rounds.yaml", "--set", "name=killed-rounds")
    assert metrics.read_text().splitlines()[:2] == before[:2]
    for number in range(3):
        name = f"round-{number + 1}"
        prompts = set(rayflow.open(killed / name).candidates()["prompt"].to_pylist())
        assert prompts == {f"write review {2 * number + i}" for i in range(2)}
        for line, expected in zip(history(killed / name), history(whole / name), strict=True):
            assert line == pytest.approx(expected, rel=1e-3, abs=1e-5)


@pytest.mark.long
def test_a_promoted_model_stays_in_service_and_is_trained_on_and_rolled_back_to(user):
    def serving():
        return json.loads(user.calls("table", "runs/promoted", "--model", "--json"))

    stored = serving()
    assert stored["version"] == 2 and Path(stored["model"], "model.safetensors").exists()
    overview = json.loads(user.calls("table", "runs/promoted", "--json"))
    assert [entry["model"]["status"] for entry in overview["history"]] == ["promoted"] * 2
    assert rayflow.refresh("promoted.yaml", date=DAYS[1], quiet=True).repeated
    night = rayflow.refresh("promoted.yaml", date=DAYS[2], quiet=True)
    assert (night.table.rows, night.table.computed, night.model.status) == (12, 4, "promoted")
    # Delta version 3 has added the columns of episodes.
    assert stored["model"] in Path("runs/promoted/trained/version-4/config.yaml").read_text()
    user.calls("table", "runs/promoted", "--rollback-model")
    weights = Path(serving()["model"], "model.safetensors")
    assert (
        weights.read_bytes() == Path(stored["model"], weights.name).read_bytes() and serving()["version"] == 2
    )
    assert Path("deployed.txt").read_text().split() == ["1", "2", "4", "2"]


@pytest.mark.long
def test_a_stored_schedule_runs_its_next_day(user):
    user.calls("schedule", "run-now", "nightly", "--date", DAYS[2], "--state", "schedules")
    runs = user.calls("schedule", "history", "nightly", "--state", "schedules", "--json")
    assert DAYS[0] in runs and DAYS[2] in runs
    assert "Already done" in user.calls("refresh", "nightly.yaml", "--date", DAYS[2])


@pytest.mark.filterwarnings("ignore:.*gold")
def test_a_script_scores_and_refreshes_as_it_did(user):
    script, stored = runpy.run_path("operator_script.py"), user.json("operator_script.json")
    holds(stored["score"], script["score"]())
    holds(stored["refresh"], script["refresh"]())
    shutil.rmtree("runs/scripted-table")
    holds(stored["refresh"], script["refresh"]())


@pytest.mark.cluster
@pytest.mark.long
def test_a_script_submits_as_it_did_and_its_stored_run_is_reused(user):
    (manifest,) = Path("runs/submitted").glob("*-sample/manifest.json")
    before = manifest.read_text()
    with ray_head(token=None) as head:
        subprocess.run(
            [sys.executable, "operator_script.py", head.url, "today.json"], env=head.env, check=True
        )
    holds(user.json("operator_script.json"), user.json("today.json"))
    assert manifest.read_text() == before
