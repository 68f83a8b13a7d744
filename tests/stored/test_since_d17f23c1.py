"""What d17f23c1 was the first release to store: evaluated rounds, a deleted row, a continual table, a prompt format."""

import json
import shutil
from pathlib import Path

import pytest
import torch
import yaml

import rayflow
from rayflow.workflows.refresh import history as nights
from rayflow.workflows.refresh.folder import RefreshFolder
from tests.stored.conftest import since
from tests.stored.make import DAYS, ERASED, KILLED_ROUNDS, LABELLING
from tests.stored.test_folders import history
from tests.stored.test_since_1720bd38 import weights
from tests.stored.test_since_b396a0cf import rows

pytestmark = [
    pytest.mark.long,
    pytest.mark.parametrize(
        "user", since("008503d", "3ebf7c1", "b232e47e", "1720bd38", "b396a0cf"), indirect=True
    ),
]

WHOLE, KILLED = Path("runs/evaluated-rounds"), Path("runs/killed-evaluated-rounds")
ROUNDS = ("round-1", "round-2", "round-3")


def finished_files(run):
    """The manifests, shards and weights of the finished stages, with their modification times."""
    return {
        path: (path.stat().st_mtime_ns, path.read_bytes())
        for manifest in run.glob("round-*/*/manifest.json")
        for pattern in ("manifest.json", "shards/*", "model/*.safetensors")
        for path in manifest.parent.glob(pattern)
    }


def changed(run, before):
    now = finished_files(run)
    return [path for path, state in before.items() if now.get(path) != state]


def figures(user, run):
    """What a round's evaluation has measured."""
    summary = user.json(run / "summary.json")
    found = {key: summary["evaluation"][key] for key in ("win_rate", "policy_reward", "baseline_reward")}
    return found | {"kl": summary["drift"]["kl"]}


def lines(path):
    return [json.loads(line) for line in Path(path).read_text(encoding="utf-8").splitlines()]


def test_finished_rounds_are_whole_and_nothing_is_computed_again(user):
    before = finished_files(WHOLE)
    assert {path.parts[2] for path in before if path.suffix == ".safetensors"} == set(ROUNDS)
    user.calls("run", "evaluated-rounds.yaml")
    assert not changed(WHOLE, before)
    for name in ROUNDS:
        user.calls("verify", str(WHOLE / name))


def test_rounds_that_were_killed_in_the_second_keep_their_stages_and_train_as_before(user):
    (metrics,) = KILLED.glob("round-2/*-train/metrics.jsonl")
    steps, before = metrics.read_text().splitlines(), finished_files(KILLED)
    assert len(steps) == 3 and not (KILLED / "round-3").exists()
    assert {path.parts[2] for path in before} == {"round-1", "round-2"}
    user.calls(*KILLED_ROUNDS)
    assert not changed(KILLED, before)
    # A line has its step's duration, so a repeated step would differ.
    assert metrics.read_text().splitlines()[:2] == steps[:2]
    for name in ROUNDS:
        resumed, whole = KILLED / name, WHOLE / name
        user.calls("verify", str(resumed))
        pairs = [rayflow.open(run).pairs(["prompt", "chosen", "rejected"]) for run in (resumed, whole)]
        assert pairs[0].to_pylist() == pairs[1].to_pylist() != []
        for line, expected in zip(history(resumed), history(whole), strict=True):
            assert line == pytest.approx(expected, rel=1e-3, abs=1e-5)
        torch.testing.assert_close(weights(resumed), weights(whole), atol=1e-4, rtol=1e-3)
        assert figures(user, resumed) == pytest.approx(figures(user, whole), rel=1e-3)


def test_a_deleted_answer_stays_deleted_while_its_table_goes_on(user):
    first, _, third = (Path(f"answers-{day}.csv") for day in DAYS)
    stored = rows("answers")
    assert len(stored) == 8 and ERASED not in str(stored)
    assert rayflow.refresh("answers.yaml", date=DAYS[1], quiet=True).repeated
    (erased,) = (line for line in first.read_text().splitlines(keepends=True) if ERASED in line)
    third.write_text(third.read_text() + erased)
    user.calls("refresh", "answers.yaml", "--date", DAYS[2])
    table = rows("answers")
    assert len(table) == 12 and ERASED not in str(table)
    assert set(map(str, stored)) < set(map(str, table))  # as text, because an answer's logprobs are NaN
    (trained,) = Path("runs/answers/trained").glob("*/01-prompts")
    learned = str(user.rows(trained.parent)["prompts"])
    assert "the film 2.0" in learned and ERASED not in learned and weights(trained.parent)
    user.calls("refresh", "answers.yaml", "--date", DAYS[0], "--recompute")
    assert len(rows("answers")) == 12 and ERASED not in str(rows("answers"))
    user.calls("table", "runs/answers", "--version", "1", "--export", "before-deletion", code=1)
    user.calls("table", "runs/answers", "--export", "exported")


def test_a_continual_table_trains_its_served_model_on_the_new_rows(user):
    stored, served = rows("recipe"), user.json("runs/recipe/serving.json")["model"]
    user.calls("refresh", "recipe.yaml", "--date", DAYS[2])
    night = nights.entries(RefreshFolder.open(Path("runs/recipe")))[-1]
    assert (night.table.computed, night.model.status, night.model.baseline) == (4, "promoted", served)
    # Delta version 3 has added the columns of episodes.
    assert night.model.training.versions == [4] and all(row in rows("recipe") for row in stored)


@pytest.mark.parametrize("model", ["labeller", "runs/labeller"])
def test_a_model_is_asked_in_its_stored_prompt_format(user, model):
    assert user.json("labeller/prompt_format.json")["format"] == 1
    (stored,) = Path("runs").glob("generate-*")
    shutil.rmtree(stored)
    user.calls("generate", model, *LABELLING, "--output=today.jsonl")
    # The confidence of this nearly random model changes with any token of the prompt.
    for row, expected in zip(lines("today.jsonl"), lines("labelled.jsonl"), strict=True):
        assert row["response"] == expected["response"]
        assert row["response_confidence"] == pytest.approx(expected["response_confidence"], rel=1e-3, abs=0)
    (path,) = Path("runs").glob("generate-*/config.yaml")
    config = yaml.safe_load(path.read_text(encoding="utf-8"))
    assert config["prompts"]["prompt_template"] == "Which team? {Subject}"
    assert (config["chat"]["system"], config["sample"]["max_tokens"]) == ("Be good.", 5)
    assert config["expect"]["labels"] == ["film", "play"]


def test_the_stored_generation_of_a_model_is_reused(user):
    (manifest,) = Path("runs").glob("generate-*/*-sample/manifest.json")
    before, expected = manifest.read_bytes(), lines("labelled.jsonl")
    Path("labelled.jsonl").unlink()
    user.calls("generate", "labeller", *LABELLING, "--output=labelled.jsonl")
    assert list(Path("runs").glob("generate-*/*-sample/manifest.json")) == [manifest]
    assert manifest.read_bytes() == before and lines("labelled.jsonl") == expected
