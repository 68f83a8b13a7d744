"""Nights that check and retrain their reward. The reward model is real, and the raters are scripted."""

import json
import random

import pytest

import rayflow
from rayflow.cli.lineage import lineage_lines
from rayflow.errors import ConfigError
from rayflow.workflows.refresh.folder import RefreshFolder
from rayflow.workflows.refresh.lineage import trace_row
from rayflow.workflows.refresh.operations import rollback_table
from rayflow.workflows.refresh.reward.serving import in_service
from rayflow.workflows.refresh.table.delta import PreferenceTable
from tests.pipeline.reward_helpers import reward_settings
from tests.rounds.scripted import WORDS, scripted_job

pytestmark = pytest.mark.long


def write_ratings(path, numbers, chosen, rejected):
    rng = random.Random(0)

    def text(mark):
        return " ".join(["ticket", *rng.sample(WORDS, 6), mark])

    rows = ({"prompt": f"ticket {i}", "chosen": text(chosen), "rejected": text(rejected)} for i in numbers)
    path.write_text("".join(json.dumps(row) + "\n" for row in rows))
    return path


def night_settings(directory, model, **feedback):
    settings = scripted_job(directory, model, 0.5) | {"rounds": {"num": 1}}
    settings["refresh"] = {
        "feedback": {"data": {"path": str(directory / "ratings-{date}.jsonl")}, **feedback}
    }
    return settings


def good_minus_poor(folder):
    rows = [
        row for batch in PreferenceTable(folder.table).batches(folder.latest) for row in batch.to_pylist()
    ]
    scored = [each for row in rows for each in zip(row["responses"], row["rewards"], strict=True)]
    good, poor = ([reward for text, reward in scored if text.endswith(mark)] for mark in ("good", "poor"))
    return sum(good) / len(good) - sum(poor) / len(poor)


def test_a_function_is_checked_by_new_ratings_only_and_a_fall_is_a_problem(tmp_path, tiny_model):
    settings = night_settings(tmp_path, tiny_model)
    assert "no ratings yet" in rayflow.refresh(settings, date="2026-11-19", quiet=True).warnings[0]
    write_ratings(tmp_path / "ratings-2026-11-20.jsonl", range(1000, 1030), "good", "poor")
    first = rayflow.refresh(settings, date="2026-11-20", quiet=True)
    assert (first.health, first.reward["agreement"]["mean"]) == ("ok", 1)
    assert rayflow.refresh(settings, date="2026-11-21", quiet=True).reward is None

    write_ratings(tmp_path / "ratings-2026-11-22.jsonl", range(2000, 2020), "rude good", "kind good")
    later = rayflow.refresh(settings, date="2026-11-22", quiet=True)
    assert (later.health, later.reward["agreement"]["num_prompts"]) == ("problem", 20)
    assert "fell from 100% to 50%" in later.warnings[-1]
    with pytest.raises(ConfigError, match="one model from `rayflow train-reward`"):
        rayflow.refresh(night_settings(tmp_path, tiny_model, retrain=True), date="2026-11-23", dry_run=True)


def test_a_retrained_reward_scores_the_table_again_and_a_rollback_takes_it_back(tmp_path, tiny_model):
    old = write_ratings(tmp_path / "old.jsonl", range(500, 532), "poor", "good")
    reward = rayflow.train_reward(reward_settings(tmp_path, old, tiny_model, "classifier"), quiet=True)
    settings = night_settings(tmp_path, tiny_model, retrain=True)
    settings["reward"] = {"kind": "classifier", "model": str(reward.model)}
    rayflow.refresh(settings, date="2026-11-20", quiet=True)
    folder = RefreshFolder(tmp_path / "runs/job")
    assert good_minus_poor(folder) < 0

    write_ratings(tmp_path / "ratings-2026-11-21.jsonl", range(1000, 1160), "good", "poor")
    night = rayflow.refresh(settings, date="2026-11-21", quiet=True)
    assert (night.status, night.health, in_service(folder)) == ("promoted", "ok", 1)
    assert night.reward["held_out"]["mean"] < 0.2 < 0.8 < night.reward["retrained"]["mean"]
    assert good_minus_poor(folder) > 0
    row = next(PreferenceTable(folder.table).batches(folder.latest)).to_pylist()[0]
    assert "reward 1, in the refresh of 2026-11-21" in "".join(
        lineage_lines(trace_row(folder.root, None, row["prompt_id"]))
    )

    write_ratings(tmp_path / "ratings-2026-11-22.jsonl", range(2000, 2010), "good", "poor")
    night = rayflow.refresh(settings, date="2026-11-22", quiet=True)
    assert (night.status, night.reward["served"], night.reward["digest"]) == ("unchanged", 1, "")
    assert [path.name for path in folder.rewards.iterdir() if path.is_dir()] == ["reward-1"]

    assert "Reward 0 is in service in place of reward 1" in rollback_table(folder.root).reasons[0]
    rayflow.refresh(settings, date="2026-11-23", quiet=True)
    assert in_service(folder) == 0 and good_minus_poor(folder) < 0
