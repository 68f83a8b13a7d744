"""Nights and rounds with an environment."""

import json
import shutil
from pathlib import Path

import pytest

import rayflow
from rayflow.config.refresh import RefreshConfig
from rayflow.core.rows import Encoded, Episodes
from rayflow.environments.episode import read_episode
from rayflow.pipeline.stages.base import read_rows
from rayflow.plans.stored import open_plan
from rayflow.workflows.generation.settings import generation_config
from rayflow.workflows.refresh.deletion import RowFilter, find_rows
from rayflow.workflows.refresh.folder import RefreshFolder
from rayflow.workflows.refresh.table.delta import PreferenceTable
from rayflow.workflows.refresh.table.export import export
from rayflow.workflows.refresh.table.rescore import rescored_changes
from tests.environments import tools
from tests.environments.scripted import call, job, prompt

COUNTER = {"factory": "tests.environments.tools:Counter"}
REFRESH = {"dedup": {"near": None}}
PLAYED = [[call("increase", by=by), "done"] for by in (3, 1, 2)] + [["<tool_call>"]]


def write(path, *goals, first=0):
    rows = ({"prompt": prompt(*PLAYED, number=n), "goal": goal} for n, goal in enumerate(goals, start=first))
    path.write_text("".join(json.dumps(row) + "\n" for row in rows))


def table_rows(folder):
    batches = PreferenceTable(folder.table).batches(folder.latest)
    return sorted(
        (row for batch in batches for row in batch.to_pylist()), key=lambda row: str(row["messages"])
    )


def with_evaluation(tmp_path, settings):
    write(tmp_path / "test.jsonl", 3, 3, first=10)
    settings["prompts"]["evaluation"] = {"path": str(tmp_path / "test.jsonl")}
    train = {"learning_rate": 1e-4, "precision": "float32"}
    reference = {"precision": "float32", "check_fraction": 0}
    return settings | {"evaluate": {"drift": None}, "train": train, "reference": reference}


@pytest.mark.long
def test_a_night_trains_on_the_sampled_tokens_and_promotes_an_agent(tmp_path, tool_model):
    settings = with_evaluation(tmp_path, job(tmp_path, tool_model, [], COUNTER))
    settings["pair"] = {"kind": "best_worst", "tied": "all"}
    settings["refresh"] = REFRESH | {"promote": {"min_win_rate": 0, "check_collapse": False}}
    write(tmp_path / "rows.jsonl", 3, 3)
    assert rayflow.refresh(settings, date="2026-11-01").status == "promoted"

    folder = RefreshFolder(tmp_path / "runs/agent")
    rows, run = table_rows(folder), open_plan(folder.trained / "version-1")
    assert rows[0]["num_tokens"] == [-each for each in rows[0]["logprobs"]]  # the engine gives -1 to each
    assert folder.record(1).measures["whole"]["distinct"]["value"] == 1
    encoded = read_rows([run.artifacts["encode"]], 0, Encoded)
    trained = {tuple(row.prompt_token_ids): [each.tolist() for each in row.token_ids] for row in encoded}
    assert trained == {tuple(row["prompt_token_ids"]): row["token_ids"] for row in rows}
    assert min(rows[0]["token_ids"][0]) < 0 and all(row.pairs for row in encoded)
    (evaluated, _) = read_rows([run.artifacts["eval-sample-policy"]], 0, Episodes)
    assert read_episode(evaluated.episodes[0]).reward == 1

    export(PreferenceTable(folder.table), folder.record(1), tmp_path / "pairs", "trl")
    pair = json.loads(next((tmp_path / "pairs/data").iterdir()).read_text().splitlines()[0])
    assert pair["chosen"][1]["content"] == "3" and pair["tools"] and "Start" in pair["prompt"][-1]["content"]
    observation = json.loads(rows[0]["episode_start"])["observation"]
    assert find_rows(folder, RowFilter(observation)).ids == {rows[0]["prompt_id"]}
    generation = generation_config(
        str(folder.root), str(tmp_path / "test.jsonl"), str(tmp_path / "a.csv"), []
    )
    assert generation.environment.factory == COUNTER["factory"]


@pytest.mark.slow
def test_stored_episodes_are_scored_again_while_their_columns_and_tools_stay(
    tmp_path, tool_model, monkeypatch, capsys
):
    module = Path(shutil.copy(tools.__file__, tmp_path / "night_tools.py"))
    monkeypatch.syspath_prepend(tmp_path)
    settings = job(tmp_path, tool_model, [], {"factory": "night_tools:Counter"})
    settings["refresh"] = REFRESH | {
        "gate": dict.fromkeys(("max_reward_shift", "max_reward_distance", "max_rescore_drift"))
    }
    write(tmp_path / "rows.jsonl", 3, 3)
    rayflow.refresh(settings, date="2026-11-01")
    folder = RefreshFolder(tmp_path / "runs/agent")
    before = table_rows(folder)
    assert "'goal' is not read" not in capsys.readouterr().out

    write(tmp_path / "rows.jsonl", 3, 1)
    members = [{"reward": "environment"}]
    members += [
        {"name": "turns", "reward": {"kind": "function", "function": "tests.environments.tools:of_turns"}}
    ]
    settings["reward"] = {"kind": "ensemble", "members": members}
    rayflow.refresh(settings, date="2026-11-02")
    assert "The responses to 1 prompt are reused" in capsys.readouterr().out
    kept, changed = table_rows(folder)
    assert folder.latest == 2 and kept["rewards"] != before[0]["rewards"]
    assert all(kept[name] == before[0][name] for name in ("episodes", "token_ids", "num_tokens"))
    assert [read_episode(each).reward for each in changed["episodes"][:2]] == [0, 1]

    config, table = RefreshConfig.model_validate(settings), PreferenceTable(folder.table)
    assert rescored_changes(config, table, 2, tmp_path / "gate").tolist() == [[0, 0], [0, 0]]

    module.write_text(module.read_text().replace("Raises the total", "Adds to the total"))
    rayflow.refresh(settings, date="2026-11-03")
    assert all("Adds to the total" in row["episode_start"] for row in table_rows(folder))


@pytest.mark.slow
def test_every_round_of_a_night_samples_episodes(tmp_path, tool_model):
    settings = with_evaluation(tmp_path, job(tmp_path, tool_model, [], COUNTER, rounds={"num": 2}))
    write(tmp_path / "rows.jsonl", 3, 3)
    rayflow.refresh(settings | {"refresh": REFRESH | {"train": True}}, date="2026-11-01")
    for number in (1, 2):
        run = open_plan(tmp_path / f"runs/agent/trained/version-1/round-{number}")
        for row in read_rows([run.artifacts["sample"]], 0, Episodes):
            assert [read_episode(each).reward for each in row.episodes] == [1, 0, 0, None]
            assert json.loads(row.episode_start)["observation"].count("Start") == 1
