"""Functions and tables in `run`, `score` and `generate`; how a run is displayed; and the list of runs."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pyarrow as pa
import pytest
from typer.testing import CliRunner

import rayflow
from rayflow.cli import app as cli
from rayflow.errors import ArtifactError, ConfigError, DataError
from rayflow.sources.files.readers import values_of
from rayflow.sources.in_memory import store_table
from rayflow.workflows.objects import Objects
from tests.cells import Cell, cell
from tests.test_whole import small_settings

__all__ = ["cell"]  # a fixture
ROWS = [{"question": f"write review {i}", "bonus": i} for i in range(6)]
CELL = """
    SCALE = 2
    def size(text): return len(text)
    def longer(response, bonus): return SCALE * size(response) + bonus
"""


@pytest.fixture
def settings(tmp_path: Path, tiny_model: str, cell: Cell) -> dict[str, Any]:
    objects = {"prompts": pd.DataFrame(ROWS), "reward": cell(CELL)["longer"]}
    return small_settings(tmp_path, tmp_path, tiny_model) | objects


def scales(run: rayflow.Run) -> set[float]:
    """The SCALE with which each stored response was scored."""
    rows = [row for row in run.candidates().to_pylist() if row["response"]]
    return {(row["reward"] - int(row["prompt"][0]["content"][-1])) / len(row["response"]) for row in rows}


def stamps(run: rayflow.Run) -> dict[str, int]:
    return {path.parent.name[3:]: path.stat().st_mtime_ns for path in run.folder.glob("*/manifest.json")}


def command(*words: str) -> str:
    return CliRunner().invoke(cli.app, list(words), catch_exceptions=False, env={"COLUMNS": "200"}).stdout


@pytest.mark.long
def test_an_edited_function_is_noticed_and_an_unchanged_one_is_not_paid_again(
    settings: dict, cell: Cell
) -> None:
    run = rayflow.run(settings, until="score", quiet=True)
    before = stamps(run)
    assert scales(run) == {2}

    again = {"prompts.train": pd.DataFrame(ROWS), "reward": cell(f"{CELL}    # run again")["longer"]}
    assert stamps(rayflow.run(run, again, until="score", quiet=True)) == before

    cell("SCALE = 3")
    with pytest.raises(ArtifactError, match="The code of reward.py:longer has changed"):
        rayflow.run(settings, until="score", quiet=True)
    assert stamps(rayflow.run(run, until="score", quiet=True)) == before, "the directory keeps its function"
    rayflow.run(settings, {"on_code_change": "recompute"}, until="score", quiet=True)
    assert scales(run) == {3} and stamps(run)["sample"] == before["sample"]

    with pytest.raises(ArtifactError, match="prompts"):
        rayflow.run(settings | {"prompts": pd.DataFrame(ROWS[1:])}, until="score", quiet=True)


@pytest.mark.long
def test_the_command_line_resumes_it_in_a_moved_runs_dir(settings: dict, cell: Cell, tmp_path: Path) -> None:
    before = stamps(rayflow.run(settings, until="sample", quiet=True))
    cell("del longer, size, SCALE")
    moved = (tmp_path / "runs").rename(tmp_path / "moved")
    command("run", str(moved / "small"), "--until", "score")
    run = rayflow.open(moved / "small")
    assert scales(run) == {2} and stamps(run)["sample"] == before["sample"]


@pytest.mark.slow
def test_a_function_of_a_script_runs_on_ray(settings: dict, tmp_path: Path, ray_home: Path) -> None:
    pools = {name: {"num_cpus": 0.25} for name in ("sample", "score")}
    settings |= {"prompts": ROWS, "reward": None, "compute": {"runner": "ray", "shard_size": 4, **pools}}
    script = f"if True:{CELL}import rayflow\nrayflow.run({settings!r}, {{'reward': longer}}, until='score')"
    subprocess.run([sys.executable, "-c", script], check=True, env=os.environ | {"HOME": str(ray_home)})
    assert scales(rayflow.open(tmp_path / "runs" / "small")) == {2}


def test_a_dry_run_and_a_secret_leave_no_file(settings: dict, cell: Cell, tmp_path: Path) -> None:
    run = rayflow.run(settings, dry_run=True, quiet=True)
    assert not (tmp_path / "runs").exists() and run._repr_html_() is None
    leaking = cell('api_key = "letmein-please"\ndef f(response): return len(api_key)')["f"]
    with pytest.raises(ConfigError, match=r"reward \(f\): 'api_key' holds what looks like a secret"):
        rayflow.run(settings, {"reward": leaking}, quiet=True)
    assert not any(b"letmein" in path.read_bytes() for path in tmp_path.rglob("*") if path.is_file())


def test_a_quiet_call_still_names_the_texts_that_it_stores(cell: Cell, tmp_path: Path) -> None:
    function = cell('word = "letmein"\ndef f(response): return word in response')["f"]
    with pytest.warns(UserWarning, match="with the texts in word"):
        Objects(lambda: tmp_path, is_quiet=True).replaced({"reward": function})


def test_objects_are_found_wherever_a_reward_or_a_dataset_stands(cell: Cell, tmp_path: Path) -> None:
    function, replaced = cell(CELL)["longer"], Objects(lambda: tmp_path, has_splits=True).replaced
    files = [{"path": "a.jsonl", "weight": 2}, {"path": "b.jsonl", "wieght": 1}]
    unchanged = {"prompts": {"train": files, "evaluation": ["a.csv"]}, "sample.stop": ["a"], "reward": "math"}
    unchanged |= {"select": {"kind": "mine:Mine", "data": ["a"], "members": ["b"]}}
    assert replaced(unchanged) == unchanged
    found = replaced(
        {
            "prompts.train": [pd.DataFrame(ROWS), {"path": ROWS, "weight": 2}],
            "prompts.evaluation": [{"path": "src/a.py", "prompt": "Fix it"}],
            "reward": [function, function, "math"],
            "evaluate.rewards.second": {"function": json.dumps, "verifier": True},
        }
    )
    assert [Path(each["path"]).name for each in found["prompts.train"]] == [
        "train-0.parquet",
        "train-1.jsonl",
    ]
    assert json.loads(Path(found["prompts.evaluation"]["path"]).read_text())["prompt"] == "Fix it"
    assert [each.get("name") for each in found["reward"]["members"]] == ["longer", "longer_2", None]
    assert found["evaluate.rewards.second"] == {
        "kind": "function",
        "function": "json:dumps",
        "verifier": True,
    }


def test_a_stored_table_has_the_rows_that_were_given(tmp_path: Path) -> None:
    def read(table: Any) -> list[Any]:
        return [row for _, row in values_of(Path(str(store_table(table, tmp_path, "data"))))]

    assert read(pd.DataFrame(ROWS)) == read(pa.Table.from_pylist(ROWS)) == read(ROWS) == ROWS
    assert read(pd.DataFrame(ROWS).set_index("bonus")[::-2]) == ROWS[::-2]
    mixed = [{"q": "a", "gold": {"x": 1}, "answer": 7}, {"q": None, "gold": {"y": 0.5}, "answer": "seven"}]
    assert read(pd.DataFrame(mixed)) == mixed
    assert read(["Hi"]) == read(pd.Series(["Hi"])) == read(pd.Series(["Hi"]).values) == [{"prompt": "Hi"}]
    for table, message in (([], "has no rows"), ([1], "Row 1 of data"), (iter(ROWS), "Pass a DataFrame")):
        with pytest.raises(DataError, match=message):
            read(table)


@pytest.mark.long
def test_a_dataset_keeps_its_order_and_its_selection(tmp_path: Path) -> None:
    datasets = pytest.importorskip("datasets")
    whole = datasets.Dataset.from_list(ROWS)
    path = store_table(whole.select([4, 1]), tmp_path, "data")
    assert [row for _, row in values_of(Path(str(path)))] == [ROWS[4], ROWS[1]]
    with pytest.raises(DataError, match=r"Choose a split, such as dataset\['train'\]"):
        rayflow.run({"prompts": datasets.DatasetDict(train=whole)})


def test_score_takes_a_function_and_a_table(cell: Cell) -> None:
    function, frame = cell(CELL)["longer"], pd.DataFrame(ROWS[:2])
    assert rayflow.score(function, frame.iloc[1], ["a", "abc"]).tolist() == [3, 7]
    assert rayflow.score(function, frame, pd.Series(["a", "abc"])).tolist() == [2, 7]
    cell("SCALE = 10")
    assert rayflow.score([function, lambda response: 0.5], ROWS[:2], [["a"], ["ab"]]).tolist() == [
        [10.5],
        [21.5],
    ]
    limited = {"function": function, "timeout_s": 30}
    assert rayflow.score(limited, ROWS[0], ["a"]).tolist() == [10]
    cell("SCALE = 20")
    assert rayflow.score(limited, ROWS[0], ["a"]).tolist() == [20], "the child process is not out of date"
    with pytest.raises(DataError, match="The table has 2 rows"):
        rayflow.score(function, frame, ["a"])
    thinks = cell('def f(completions, **_): return ["</think>" in each for each in completions]')["f"]
    assert rayflow.score(thinks, {"prompt": "Hi"}, ["<think>Hm</think>Yes", "Yes"]).tolist() == [1, 0]


def test_an_object_that_cannot_be_taken_gets_a_sentence(settings: dict) -> None:
    with pytest.raises(ConfigError, match='Define it in a module, and write "module:name"'):
        rayflow.run(settings, {"train.loss": lambda logprobs: -logprobs})
    with pytest.raises(ConfigError, match="Write it with to_parquet"):
        rayflow.refresh({"refresh": {"data": pd.DataFrame(ROWS)}})


@pytest.mark.long
def test_generate_returns_the_table_with_its_responses(tiny_model: str, tmp_path: Path, cell: Cell) -> None:
    frame = pd.DataFrame([*ROWS[:2], {"question": None, "bonus": 9}, ROWS[0]], index=[7, 5, 3, 1])
    sample = {"engine": {"kind": "fake"}, "num_candidates": 4, "temperature": 1.0, "max_tokens": 8}
    overrides = {"runs_dir": tmp_path, "sample": sample, "compute.runner": "local"}
    every = rayflow.generate(tiny_model, frame, overrides=overrides, quiet=True)
    overrides |= {"best": True, "reward": cell(CELL)["longer"]}
    best = rayflow.generate(tiny_model, frame, overrides=overrides, quiet=True)
    assert best[frame.columns].equals(frame) and best.response.isna().tolist() == [False, False, True, False]
    lengths = every[["response", "response_2", "response_3", "response_4"]].drop(3).map(len).max(axis=1)
    assert np.array_equal(best.response_reward.drop(3), 2 * lengths + frame.bonus.drop(3))


@pytest.mark.long
def test_a_run_shows_its_verdict_in_a_notebook_and_in_the_list(settings: dict, tmp_path: Path) -> None:
    settings["prompts"] = {"train": ROWS, "evaluation": ROWS}
    run = rayflow.run(settings, quiet=True)
    rayflow.run(settings, {"name": "other", "select.beta": 0.7}, until="sample", quiet=True)
    content = json.loads((page := run.folder / "report.page.json").read_text())
    page.write_text(json.dumps(content | {"lead": f"{content['lead']} <img src=x>"}))
    html = run._repr_html_() or ""
    assert content["lead"][:20] in html and "Over training steps: loss" in html
    assert "&lt;img src=x&gt;" in html and "<img" not in html

    other, small = json.loads(command("jobs", "--runs-dir", str(tmp_path / "runs"), "--json"))
    assert (small["settings"], other["settings"]) == ({"select.beta": 0.2}, {"select.beta": 0.7})
    assert small["win_rate"] == run.summary["evaluation"]["win_rate"] and other["win_rate"] is None
    assert small["verdict"] == json.loads((run.folder / "verdict.json").read_text())["outcome"]
    text = command("jobs", "--runs-dir", str(tmp_path / "runs"))
    assert f"→ {small['policy_reward']:.2f}" in text and "select.beta" in text


def test_a_stored_function_that_looks_for_the_reasoning_trace_receives_it(cell: Cell, tmp_path: Path) -> None:
    thinks = cell('def f(completions, **_): return ["</think>" in each for each in completions]')["f"]
    block = Objects(lambda: tmp_path).replaced({"reward": thinks})["reward"]
    assert rayflow.score(block, {"prompt": "Hi"}, ["<think>Hm</think>Yes", "Yes"]).tolist() == [1, 0]
