"""The first commands of a new user, on a machine that holds nothing yet."""

from __future__ import annotations

import json
import os
import re
import runpy
import shutil
import subprocess
import sys
import zipfile
from pathlib import Path
from typing import get_args

import jsonschema
import pytest
import yaml
from typer.testing import CliRunner

import rayflow
from rayflow import demo_model
from rayflow.cli.app import app
from rayflow.cli.start import Start
from rayflow.config import load_config
from rayflow.core.options import build
from rayflow.core.registry import FAMILIES
from rayflow.core.rows import Failure, Prompt
from rayflow.errors import ConfigError, ModelError
from rayflow.models.resolve import DEMONSTRATION, DEMONSTRATION_ID, check_model_folder
from rayflow.quickstart import VERIFIER_CONFIG, quickstart_config
from rayflow.rewards.base import close_reward
from rayflow.sources.base import OTHER_SPLIT
from rayflow.sources.read import read
from rayflow.starts.project import write_project
from tests.losses.test_margin_dpo_nll import RECIPE, recipe_of

ROOT = Path(__file__).parents[1]
LEFT = (
    "HF_HOME",
    "HF_HUB_OFFLINE",
    "RAY_AUTH_MODE",
    "RAY_AUTH_TOKEN",
    "VLLM_CACHE_ROOT",
    "XDG_CACHE_HOME",
)
"""Variables by which a process would find what earlier ones have left."""


def test_a_folder_to_start_from_holds_a_run_that_can_be_changed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write_project(tmp_path / "my job")
    monkeypatch.chdir(tmp_path / "my job")
    config = load_config("run.yaml")
    assert config.name == "my-job" and config.sample.num_candidates == 8
    assert [Path(source.path).name for source in config.sources] == ["prompts.jsonl", "evaluation.jsonl"]
    assert all(Path(source.path).exists() for source in config.sources)
    assert "# " in Path("run.yaml").read_text(encoding="utf-8"), "it is commented"
    with pytest.raises(ConfigError, match=r"prompts.jsonl already exists"):
        write_project(tmp_path / "my job")


def test_there_is_a_start_for_each_kind_of_reward():
    assert set(FAMILIES["reward"]) - set(get_args(Start)) == {"environment"}, "which needs the user's class"


@pytest.mark.parametrize("start", get_args(Start))
def test_every_start_has_rows_that_its_reward_can_score(start, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    done = CliRunner().invoke(app, ["init", ".", "--reward", start], catch_exceptions=False)
    assert done.exit_code == 0, done.output
    config = load_config("run.yaml")
    assert config.reward.kind == {"sentiment": "rule", "function": "rule", "rubric": "judge"}.get(
        start, start
    )
    assert recipe_of(config) == RECIPE
    heading = Path("run.yaml").read_text(encoding="utf-8").partition("\n")[0]
    schema = json.loads(Path(heading.removeprefix("# yaml-language-server: $schema=")).read_text())
    jsonschema.Draft7Validator(schema).validate(yaml.safe_load(Path("run.yaml").read_text(encoding="utf-8")))
    assert all(Path(source.path).is_file() for source in config.sources), "its prompts are in the directory"
    rows = [row for source in config.sources for row in read(source, Prompt)]
    rows = [row for row in rows if not (isinstance(row, Failure) and row.reason == OTHER_SPLIT)]
    assert len(rows) >= 6 and all(isinstance(row, Prompt) for row in rows)
    reward = build("reward", config.reward)
    if reward.models or start == "http":  # the user's own model or server
        return
    monkeypatch.syspath_prepend(tmp_path)
    try:
        reward.setup()
        assert all(reward.score(row, ["Nothing to say."]).shape == (1,) for row in (rows[0], rows[-1]))
    finally:
        close_reward(reward)
        sys.modules.pop("reward", None)


def test_the_demonstrations_earlier_directory_is_explained_and_filled_from_the_hub(
    tmp_path, tiny_model, monkeypatch
):
    with pytest.raises(ModelError, match=f"use its Hub id, {DEMONSTRATION_ID}"):
        check_model_folder(f"/nowhere/{DEMONSTRATION}")
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    monkeypatch.setattr(demo_model, "fetched", {DEMONSTRATION_ID: tiny_model}.pop)
    assert demo_model.demo_model() == demo_model.demo_model() == tmp_path / "rayflow/models" / DEMONSTRATION
    check_model_folder(str(demo_model.demo_model()))


def test_a_sentiment_run_on_the_earlier_directory_resumes_by_both_commands(tmp_path, tiny_model, monkeypatch):
    monkeypatch.chdir(tmp_path)
    local = shutil.copytree(tiny_model, tmp_path / "cache/rayflow/models" / DEMONSTRATION)
    small = [
        "sample.engine={kind: fake}",
        "sample.num_candidates=8",
        "compute.runner=local",
        "select.beta=0.3",
    ]
    rayflow.run("jobs/configs/quickstart.yaml", [f"model={local}", *small], until="select", quiet=True)
    options = [part for setting in small for part in ("--set", setting)]
    for command, line in (
        (["run", "jobs/configs/quickstart.yaml"], "sample 8 rows, stored"),
        (["quickstart"], "1/5 sample 8 responses to each of 8 prompts, stored"),
    ):
        done = CliRunner().invoke(app, [*command, *options, "--until", "select"], catch_exceptions=False)
        assert done.exit_code == 0 and line in " ".join(done.output.split()), done.output


def test_the_held_out_prompts_share_no_topic_or_wording_with_the_training_prompts():
    made = runpy.run_path(str(ROOT / "jobs/prompts/make_instructions.py"))
    train, held_out = made["TRAIN"], made["HELD_OUT"]
    for part, split in (("train", train), ("eval", held_out)):
        lines = (ROOT / f"jobs/prompts/instructions-{part}.jsonl").read_text().splitlines()
        assert list(map(json.loads, lines)) == made["rows"](split)
    for texts in (
        lambda split: {row["topic"] for row in made["rows"](split)},
        lambda split: {*split.requests, *split.first_words},
        lambda split: {wording for each in split.wordings.values() for wording in each},
    ):
        assert not texts(train) & texts(held_out)


@pytest.mark.parametrize("script", ["make_facts.py", "make_demo.py"])
def test_the_held_out_facts_share_no_name_or_value_with_the_training_facts(script):
    made = runpy.run_path(str(ROOT / "jobs/prompts" / script))
    for name, rows in made["FILES"].items():
        assert list(map(json.loads, (ROOT / "jobs/prompts" / name).read_text().splitlines())) == rows
    is_test = {name: name.endswith(("-test.jsonl", "-eval.jsonl")) for name in made["FILES"]}
    seen, held_out = (
        [row for name, rows in made["FILES"].items() if is_test[name] == wanted for row in rows]
        for wanted in (False, True)
    )
    assert seen and held_out
    texts = " ".join(row["messages"][0]["content"] for row in seen)
    for row in held_out:
        for value in row["kwargs"][0]["keywords"]:
            assert value in row["messages"][0]["content"] and not re.search(rf"\b{value}\b", texts)


def test_the_first_demo_is_rso_and_the_verifiers_has_its_own_directory(tmp_path):
    first, other = (quickstart_config([f"runs_dir={tmp_path}"], verifier) for verifier in (False, True))
    assert (first.name, first.rounds.num, first.select.kind) == ("quickstart", 3, "rejection")
    assert first.compute.resident_workers is False and first.reward.members[0].reward.kind == "classifier"
    assert (other.name, other.reward.kind) == ("quickstart-verifier", "constraints")
    first.root.mkdir()
    (first.root / "config.yaml").write_text(load_config(VERIFIER_CONFIG, [f"runs_dir={tmp_path}"]).to_yaml())
    assert quickstart_config([f"runs_dir={tmp_path}"]).reward.kind == "constraints", "an old run resumes"


def test_a_run_of_the_demo_with_one_round_resumes_as_such(tmp_path):
    stored = load_config(ROOT / "jobs/configs/demo.yaml", [f"runs_dir={tmp_path}"])
    stored.root.mkdir()
    (stored.root / "config.yaml").write_text(stored.to_yaml())
    assert quickstart_config([f"runs_dir={tmp_path}"]).to_yaml() == stored.to_yaml()


def test_a_stored_run_of_the_demonstration_goes_on_as_it_was_made(tmp_path: Path, tiny_model: str) -> None:
    """Another version's demonstration may have other settings: the folder's own count."""
    settings = [
        "--set",
        f"runs_dir={tmp_path}",
        "--set",
        f"model={tiny_model}",
        "--set",
        "sample.engine.kind=fake",
    ]

    def plan() -> str:
        done = CliRunner().invoke(app, ["quickstart", *settings, "--dry-run"], catch_exceptions=False)
        assert done.exit_code == 0, done.output
        return done.output

    assert "eval-prompts" in plan()
    folder = tmp_path / "quickstart"
    folder.mkdir()
    stored = load_config(
        ROOT / "jobs/configs/quickstart.yaml", [f"model={tiny_model}", "prompts.evaluation=null"]
    )
    (folder / "config.yaml").write_text(stored.to_yaml(), encoding="utf-8")
    (folder / "run.json").write_text("{}")
    assert "07-train" in plan() and "eval-prompts" not in plan()


@pytest.mark.slow
def test_the_first_command_of_the_readme_works_on_a_machine_that_holds_nothing(tmp_path: Path) -> None:
    """No model, no token of Ray, no cache: the real engine, reward and trainer, with few prompts."""
    home = tmp_path / "home"
    home.mkdir()
    environment = {name: value for name, value in os.environ.items() if name not in LEFT}
    settings = (
        f"runs_dir={tmp_path}",
        "rounds={num: 2, prompts_per_round: 2}",
        "prompts.validation.limit=4",
        "train.learning_rate=2e-5",  # a single step has no warmup, and does harm at the full rate
        "evaluate.drift.max_tokens=8",
        "prompts.evaluation.limit=8",
        "sample.num_candidates=16",
        f"evaluate.benchmarks=[{{name: ifeval, path: {ROOT}/jobs/prompts/instructions-eval.jsonl, limit: 3, "
        "max_tokens: 8}]",
    )
    done = subprocess.run(
        ["bash", ROOT / "jobs/quickstart.sh", *(part for each in settings for part in ("--set", each))],
        env=environment | {"HOME": str(home)},
        capture_output=True,
        text=True,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert "Drift on 16 ordinary prompts" in " ".join(done.stdout.split()) and "\n  After" in done.stdout
    assert "Second opinion 'facts', on 8 prompts: Right responses: " in done.stdout
    assert re.findall(r"^round (\d): ", done.stdout, re.MULTILINE) == ["1", "2"]
    # No line reports a stage. Only the advice on a gain that may be chance names one.
    assert "eval-" not in "".join(done.stdout.split()).replace("--force-stageeval-prompts", "")
    actors = sorted(path.name.partition("-")[0] for path in tmp_path.glob("quickstart/**/logs/*-*.log"))
    assert actors == ["pool", "pool", "reference", "worker", "worker"]
    assert done.stderr == "", "nobody's messages but ours reach the terminal"
    summary = json.loads((tmp_path / "quickstart/summary.json").read_text(encoding="utf-8"))
    is_offered = "\nServe it: rayflow serve " in done.stdout
    assert is_offered == summary["choice"]["better"] == bool(summary["result_round"])
    assert summary["evaluation"]["num_prompts"] == 8
    assert "IFEval" in done.stdout and summary["benchmarks"]
    assert list(home.glob(f".cache/huggingface/hub/*{DEMONSTRATION}/snapshots/*/model.safetensors"))


@pytest.mark.slow
def test_an_installed_package_brings_the_first_things_to_run(tmp_path: Path) -> None:
    build = [sys.executable, "-m", "pip", "wheel", "--quiet", "--no-deps", "--wheel-dir", tmp_path, ROOT]
    subprocess.run(build, check=True, capture_output=True)
    (wheel,) = tmp_path.glob("*.whl")
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(tmp_path / "installed")
    (tmp_path / "empty").mkdir()
    done = subprocess.run(
        [sys.executable, "-m", "rayflow", "show", "jobs/configs/methods/rs-dpo.yaml"],
        cwd=tmp_path / "empty",
        env=os.environ | {"PYTHONPATH": str(tmp_path / "installed")},
        capture_output=True,
        text=True,
    )
    assert done.returncode == 0 and "name: rs-dpo" in done.stdout, done.stderr
    subprocess.run(
        [sys.executable, "-m", "rayflow", "init", ".", "--reward", "chain"],
        cwd=tmp_path / "empty",
        env=os.environ | {"PYTHONPATH": str(tmp_path / "installed")},
        check=True,
    )
    assert "RunConfig" in json.loads((tmp_path / "empty/rayflow.schema.json").read_text())["definitions"]
