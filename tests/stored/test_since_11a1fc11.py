"""What 11a1fc11 was the first release to store: `auto` rounds, a held-back model, a retrained reward, an objection."""

from pathlib import Path

import pytest

import rayflow
from rayflow.pipeline.verdict.record import read_verdict
from rayflow.results.rated_models import raters_objection
from rayflow.results.result import result_round
from rayflow.rounds.history import read_history
from rayflow.workflows.refresh.folder import RefreshFolder
from rayflow.workflows.refresh.reward.serving import in_service
from tests.stored.conftest import since
from tests.stored.make import DAYS, KILLED_AUTO
from tests.stored.test_folders import history
from tests.stored.test_since_b396a0cf import rows
from tests.stored.test_since_d17f23c1 import changed, finished_files

pytestmark = [
    pytest.mark.long,
    pytest.mark.parametrize(
        "user", since("008503d", "3ebf7c1", "b232e47e", "1720bd38", "b396a0cf", "d17f23c1"), indirect=True
    ),
]

WHOLE, KILLED = Path("runs/auto-rounds"), Path("runs/killed-auto-rounds")


def test_finished_auto_rounds_keep_their_record_and_compute_nothing(user):
    before, stored = finished_files(WHOLE), user.json(WHOLE / "rounds.json")
    for config in ("auto-rounds.yaml", str(WHOLE)):
        user.calls("run", config)
    assert finished_files(WHOLE) == before != {}
    scores = [each.scores.rewards for each in read_history(WHOLE).results.values()]
    assert scores == [each["result"]["scores"]["rewards"] for each in stored["rounds"]]


def test_auto_rounds_that_were_killed_in_the_third_resume_from_its_checkpoint(user):
    (metrics,) = KILLED.glob("round-3/*-train/metrics.jsonl")
    steps = metrics.read_text().splitlines()
    # The job deletes the weights of rounds that it no longer needs.
    before = {path: state for path, state in finished_files(KILLED).items() if path.suffix != ".safetensors"}
    assert len(steps) == 3 and not (KILLED / "round-4").exists()
    user.calls(*KILLED_AUTO)
    assert not changed(KILLED, before) and metrics.read_text().splitlines()[:2] == steps[:2]
    for line, expected in zip(history(KILLED / "round-3"), history(WHOLE / "round-3"), strict=True):
        assert line == pytest.approx(expected, rel=1e-3, abs=1e-5)
    resumed, whole = read_history(KILLED), read_history(WHOLE)
    # Today's rules are more patient, so the job may go on after the rounds that the release took.
    assert resumed.stop.reason == whole.stop.reason and resumed.best >= whole.best
    for own, stored in zip(resumed.rounds[: len(whole.rounds)], whole.rounds, strict=True):
        assert (own.start, own.result.is_best) == (stored.start, stored.result.is_best)
        assert own.result.scores.rewards == pytest.approx(stored.result.scores.rewards, abs=1e-4)


def test_a_table_keeps_its_retrained_reward_and_continues_its_held_back_model(user):
    stored, folder = rows("held-back"), RefreshFolder.open(Path("runs/held-back"))
    assert in_service(folder) == 1 and user.json("runs/held-back/serving.json")["version"] == 0
    (model,) = folder.trained.glob("version-2/*-train/model/model.safetensors")
    trained = model.stat().st_mtime_ns
    assert rayflow.refresh("held-back.yaml", date=DAYS[1], quiet=True).model.status == "held_back"
    assert model.stat().st_mtime_ns == trained
    night = rayflow.refresh("held-back.yaml", date=DAYS[2], quiet=True)
    assert (night.reward["served"], night.reward["agreement"]["num_prompts"]) == (1, 10)
    assert night.table.computed == 4 and all(row in rows("held-back") for row in stored)
    assert (night.model.status, night.model.training.continued, night.num_held_back) == ("held_back", 2, 3)


def test_imported_ratings_still_speak_against_their_model(user):
    model, pairs = str(rayflow.open("runs/rated-worse").model), sorted(Path("objections").glob("*.jsonl"))
    objection, before = raters_objection(model), [path.read_text() for path in pairs]
    assert "worse than its baseline" in objection and len(pairs) == 2
    user.calls("human", "import", "objections")
    assert raters_objection(model) == objection and [path.read_text() for path in pairs] == before


def test_the_verdicts_leave_the_reports_and_decide_the_result(user):
    runs = [path.parent for path in Path("runs").glob("*/summary.json")] + list(WHOLE.glob("round-*"))
    stored = {run: user.json(run / "summary.json") for run in runs if (run / "run.json").is_file()}
    choices = {
        run: each["choice"] for run, each in stored.items() if each.get("training") and each.get("choice")
    }
    assert len(choices) > 5
    for run, choice in choices.items():
        verdict = read_verdict(run)
        assert (verdict.outcome, verdict.reasons, verdict.broken, verdict.learning_rate) == tuple(
            choice[key] for key in ("verdict", "reasons", "broken", "learning_rate")
        )
    summary = user.json(WHOLE / "summary.json")
    wanted = summary["best_round"] if summary["choice"]["better"] else 0
    assert result_round(WHOLE, read_history(WHOLE)) == wanted
