"""Rounds continue under a new reward, which judges all of them."""

import pytest

import rayflow
from rayflow.errors import ArtifactError
from rayflow.rounds.history import REWARD, read_history
from tests.rounds.scripted import is_kind, reward, scripted_job


def trainings(root):
    return {path: path.read_text() for path in root.glob("round-*/*-train/manifest.json")}


@pytest.mark.long
@pytest.mark.parametrize(("first", "then", "best"), [(3, 4, 3), ("auto", "auto", 1)])
def test_a_new_reward_judges_the_finished_rounds_and_trains_the_next(tmp_path, tiny_model, first, then, best):
    settings = scripted_job(tmp_path, tiny_model, 0.1, 0.4, 0.95, 0.95, 0.9)
    settings["sample"]["engine"]["kind_fractions"] = (0.3, 0.75, 0.1, 1.0, 0.1)
    settings["rounds"]["num"] = first
    rayflow.run(settings, quiet=True)
    root = tmp_path / "runs/job"
    before = trainings(root)
    assert read_history(root).chosen > 1

    settings |= {"reward": reward(is_kind), "rounds": {"num": then, "patience": 2}}
    with pytest.raises(ArtifactError, match=r"add --set rounds\.on_reward_change=continue"):
        rayflow.run(settings, quiet=True)
    run = rayflow.run(settings, ["rounds.on_reward_change=continue"], quiet=True)
    history = read_history(root)
    assert before.items() < trainings(root).items()
    assert history.results[1].scores.rewards[REWARD] > 0.6 > 0.3 > history.results[2].scores.rewards[REWARD]
    assert (history.chosen, history.results[3].is_lost) == (best, first == "auto")
    assert (run.model / "config.json").exists() and run.summary["evaluation"]["policy_reward"] > 0.6
    rayflow.run(settings, quiet=True)
    assert read_history(root) == history
