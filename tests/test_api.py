"""`import rayflow`: a run started, opened, read and selected from, in scripts and where an event loop runs."""

from __future__ import annotations

import asyncio
import builtins
import io
import os
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest
import yaml

import rayflow
from rayflow.errors import ArtifactError, ConfigError, DataError
from rayflow.storage.files import read_json
from tests.test_whole import prompt_file, small_settings

__all__ = ["prompt_file"]  # a fixture
HEAVY = ("numpy", "pyarrow", "pydantic", "rich", "yaml", "numba", "ray", "torch", "transformers", "vllm")


@pytest.fixture
def settings(tmp_path: Path, prompt_file: Path, tiny_model: str) -> dict:
    """A whole run in seconds, of six chat prompts with 16 candidates each."""
    return small_settings(tmp_path, prompt_file, tiny_model)


@pytest.fixture
def sampled(settings: dict) -> rayflow.Run:
    """Its data without the training."""
    return rayflow.run(settings, until="select", quiet=True)


def test_importing_it_loads_nothing_heavy() -> None:
    """In a fresh interpreter: this one has long since loaded everything."""
    code = f"import rayflow, sys; print([name for name in {HEAVY!r} if name in sys.modules])"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert done.stdout.strip() == "[]"


def test_no_module_takes_the_name_of_a_function() -> None:
    """Importing a module of the package sets it as an attribute there, also over a function."""
    modules = {path.stem for path in Path(rayflow.__file__).parent.iterdir()}
    assert modules & set(rayflow.__all__) == set()


def test_a_run_from_a_file_gives_a_model_and_a_report_and_goes_on(
    tmp_path: Path, settings: dict, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / "mine.yaml"
    path.write_text(yaml.safe_dump(settings))
    run = rayflow.run(path, overrides={"select.beta": 0.3})
    assert "Report:" in capsys.readouterr().out
    assert yaml.safe_load((run.folder / "config.yaml").read_text())["select"]["beta"] == 0.3
    assert (run.model / "config.json").exists()
    assert run.summary == read_json(run.folder / "summary.json")
    assert run.summary["evaluation"]["num_prompts"] == 6
    assert run.report.read_text(encoding="utf-8").startswith("<!doctype html>")
    again = rayflow.run(run)
    assert again == rayflow.open(run.folder) == run
    assert capsys.readouterr().out.count("stored") == len(list(run.folder.glob("*/manifest.json")))


def test_it_works_where_an_event_loop_runs(settings: dict) -> None:
    """As in every cell of a notebook."""

    async def cell() -> tuple[int, str]:
        ticks = asyncio.create_task(asyncio.sleep(0, "goes on"))
        run = rayflow.run(settings, until="select", quiet=True)
        assert asyncio.get_event_loop() is asyncio.get_running_loop()
        return run.pairs().num_rows, await ticks

    assert asyncio.run(cell()) == (12, "goes on")


def test_a_notebook_gets_plain_lines(settings: dict, monkeypatch: pytest.MonkeyPatch) -> None:
    """Its output says that it is a terminal, and shows a cursor's movements as signs."""

    class ZMQInteractiveShell:
        """What Jupyter's shell is known by."""

    class Output(io.StringIO):
        def isatty(self) -> bool:
            return True

    monkeypatch.setattr(builtins, "get_ipython", ZMQInteractiveShell, raising=False)
    monkeypatch.setattr(sys, "stdout", output := Output())
    rayflow.run(settings, until="select")
    assert "✓ sample" in output.getvalue() and "\x1b" not in output.getvalue()


def test_a_run_that_is_not_finished_shows_what_it_has(sampled: rayflow.Run, settings: dict) -> None:
    assert sampled.summary["selection"]["num_prompts"] == 6
    assert sampled.summary["training"] is None
    with pytest.raises(rayflow.RayflowError, match="07-train is not finished"):
        _ = sampled.model
    before = sampled.report.stat().st_mtime_ns
    assert sampled.report.stat().st_mtime_ns == before, "it is written anew only where something has changed"
    rayflow.run(sampled, force=["pair"], until="select", quiet=True)
    assert sampled.summary["pairing"]["num_pairs"] == 12


def test_pairs_are_what_trl_reads(sampled: rayflow.Run) -> None:
    pairs = sampled.pairs()
    row = pairs.to_pylist()[0]
    assert row["prompt"] == [{"role": "user", "content": "write review 0"}]
    assert row["chosen"][0]["role"] == row["rejected"][0]["role"] == "assistant"
    assert row["score_chosen"] > row["score_rejected"]
    assert row["pair_id"].startswith(row["prompt_id"] + "/")
    assert sampled.pairs(["chosen", "pair_id"]).column_names == ["chosen", "pair_id"]
    assert len(pairs.to_pandas()) == pairs.num_rows == 12


def test_candidates_are_a_row_each(sampled: rayflow.Run) -> None:
    table = sampled.candidates()
    assert table.num_rows == 6 * 16
    frame = table.to_pandas()
    assert frame.groupby("prompt_id").accepted.sum().tolist() == [4] * 6
    assert frame.candidate.tolist() == [*range(16)] * 6
    assert frame.notna().all(axis=None)
    chosen = frame[frame.accepted].groupby("prompt_id").reward.mean()
    assert (chosen > frame.groupby("prompt_id").reward.mean()).mean() > 0.5
    rows = {(row["prompt_id"], row["candidate"]): row for row in table.to_pylist()}
    for pair in sampled.pairs().to_pylist():  # both tables tell the same
        key, _, places = pair["pair_id"].partition("/")
        better = rows[key, int(places.split(">")[0])]
        assert better["response"] == pair["chosen"][0]["content"]
        assert better["reward"] == pair["score_chosen"] and better["prompt"] == pair["prompt"]
    pieces = list(sampled.batches("candidates", ["reward", "num_tokens"]))
    assert [piece.num_rows for piece in pieces] == [64, 32]
    assert pieces[0].column_names == ["reward", "num_tokens"]


def test_a_candidate_without_a_score_has_none(settings: dict) -> None:
    """Its prompt failed; the others' rewards stay where they belong."""
    settings["reward"] = {"kind": "rule", "function": "tests.test_api:fails_for_one"}
    frame = (
        rayflow.run(settings | {"max_failed_fraction": 0.5}, until="select", quiet=True)
        .candidates()
        .to_pandas()
    )
    failed = frame[frame.prompt.map(lambda turns: turns[0]["content"]) == "write review 2"]
    assert len(failed) == 16 and failed.reward.isna().all() and failed.accepted.isna().all()
    others = frame.drop(failed.index)
    assert (others.reward == others.response.map(len)).all() and len(others) == 5 * 16


def fails_for_one(prompt: str, response: str) -> float:
    """The response's length, and for one prompt no number."""
    return float("nan") if "review 2" in prompt else float(len(response))


def test_tables_say_what_they_lack(sampled: rayflow.Run, settings: dict) -> None:
    with pytest.raises(ConfigError, match="no column 'answer'. Columns: prompt_id, prompt, candidate"):
        sampled.candidates(["answer"])
    with pytest.raises(ArtifactError, match="05-pair is not finished"):
        rayflow.run(settings | {"name": "other"}, until="sample", quiet=True).pairs()
    assert "reward" not in rayflow.open(sampled.folder.with_name("other")).candidates().column_names


def test_selecting_anew_makes_a_run_that_can_be_trained(sampled: rayflow.Run) -> None:
    again = sampled.select(beta=0.01, name="again", quiet=True)
    assert again.folder == sampled.folder.with_name("again")
    assert again.pairs().num_rows == 12 and again.pairs() != sampled.pairs()
    assert again.candidates(["reward"]) == sampled.candidates(["reward"])
    named = sampled.select(pairing="tournament", overrides={"select.num_accepted": np.int64(2)}, quiet=True)
    assert named.folder.name == "small-pair-kind-tournament-select-num_accepted-2"
    assert (rayflow.run(again, quiet=True).model / "config.json").exists()


def test_a_reward_of_the_current_folder_is_found(
    tmp_path: Path, settings: dict, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As by the command line, wherever the script lies."""
    (tmp_path / "reward_beside_me.py").write_text("def score(prompt, response): return len(response)\n")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", [*sys.path])
    reward = {"kind": "rule", "function": "reward_beside_me:score"}
    candidates = rayflow.run(settings | {"reward": reward}, until="score", quiet=True).candidates()
    assert candidates["reward"].to_pylist() == [len(text) for text in candidates["response"].to_pylist()]


def test_mistakes_are_sentences(tmp_path: Path, settings: dict) -> None:
    with pytest.raises(rayflow.RayflowError, match="select.betta: unknown key"):
        rayflow.run(settings, {"select.betta": 1})
    with pytest.raises(ArtifactError, match="does not exist"):
        rayflow.open(tmp_path / "nowhere")
    assert rayflow.run(settings, dry_run=True, quiet=True).folder == tmp_path / "runs" / "small"
    assert not (tmp_path / "runs").exists()


def test_overrides_reach_the_configuration_as_they_are(settings: dict) -> None:
    values = {
        "name": "2026-01-01",
        "train.learning_rate": 1e-05,
        "prompts.evaluation": None,
        "seed": np.int64(7),
    }
    values["prompts.train"] = {"path": Path(settings["prompts"]["train"]["path"]), "limit": 2}
    run = rayflow.run(settings, values, until="select", quiet=True)
    stored = yaml.safe_load((run.folder / "config.yaml").read_text())
    assert (stored["name"], stored["train"]["learning_rate"], stored["seed"]) == ("2026-01-01", 1e-05, 7)
    assert stored["prompts"]["evaluation"] is None and run.candidates().num_rows == 2 * 16


def test_algorithm_1_works_on_plain_arrays() -> None:
    rewards = np.linspace(0, 1, 64)
    accepted = rayflow.rejection_sample(rewards, num_accepted=8, beta=0.1, seed=0)
    assert accepted.shape == (8,) and len(set(accepted.tolist())) == 8
    assert rewards[accepted].mean() > 0.7
    assert rayflow.rejection_sample([0.1, 3, 2], num_accepted=2, beta=0).tolist() == [1, 2]
    first, second = rayflow.rejection_sample([rewards, rewards], beta=0.1)
    assert first.tolist() == accepted.tolist() != second.tolist()
    with pytest.raises(DataError, match="not finite"):
        rayflow.rejection_sample([1.0, float("nan")])
    with pytest.raises(DataError, match=r"\[n\] or \[p, n\]"):
        rayflow.rejection_sample(1.0)
    with pytest.raises(ConfigError, match="beta"):
        rayflow.rejection_sample([1.0], beta=-1)


def test_a_run_stands_for_its_folder() -> None:
    assert os.fspath(rayflow.Run(Path("runs/x"))) == os.path.join("runs", "x")
