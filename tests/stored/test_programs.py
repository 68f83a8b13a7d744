"""What follows the manual of the newest release works today: their own parts, their commands, their configurations."""

from __future__ import annotations

import importlib
import json
import tomllib
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import pytest
import typer
import yaml

import rayflow
from rayflow.cli.app import app
from rayflow.cluster.sizing import ClusterOptions
from rayflow.core.options import STORED
from rayflow.core.registry import resolve
from rayflow.migrate.corrections import correct_config
from rayflow.migrate.directory import Directory
from tests.stored import describe
from tests.stored.conftest import HERE, NEWEST, VERSIONS, User, newest_only

PROMISED = {
    "rayflow.core.options": "KindOptions Options",
    "rayflow.rewards.sentiment": "compound",
    "rayflow.losses.base": "Loss LossInputs",
    "rayflow.selection.base": "Selector PerRow CountOptions Selections",
    "rayflow.pairing.base": "Pairing Prefer",
    "rayflow.engines.base": "Engine Generation SamplingOptions",
    "rayflow.rewards.base": "PointwiseOptions Reward PairwiseReward ComponentReward ComponentRewards ByOrder",
    "rayflow.sources.base": "Layout RowError Example",
    "rayflow.judges.base": "Judge JudgeSampling",
    "rayflow.tracking.base": "Tracker TrackedRun Nowhere",
    "rayflow.engines.transformers": "TransformersEngine",
    "rayflow.rewards.verifiers.base": "RIGHT Verdict Verifier VerifierOptions",
    "rayflow.core.draws": "bits uniform gumbel",
    "rayflow.core.rows": "Prompt Candidates Responses Example",
    "rayflow.core.ids": "prompt_id",
    "rayflow.core.seeds": "SEED_SPACING",
    "rayflow.errors": "ConfigError DataError EngineDeadError MissingPackageError ModelError RewardError StageError "
    "RayflowError ArtifactError BucketError BusyError LockedError LeaseError JobError",
    "rayflow": "run open Run rejection_sample RayflowError __version__ score submit refresh SubmittedJob "
    "generate evaluate train_reward",
    "rayflow.core.schema": "view",
}
"""Names that users' own modules import, by module. A module may only pass them on; none of them goes."""
OWN = "tests.stored.plug_ins"


@pytest.fixture(params=[NEWEST])
def told(request: pytest.FixtureRequest) -> dict[str, Any]:
    """What a version understood (see `describe`)."""
    return json.loads((HERE / f"{request.param}.json").read_text())


every_release = pytest.mark.parametrize("told", VERSIONS, indirect=True)
"""Stored settings and fingerprints are data, so every release's must be understood."""


@pytest.mark.parametrize("module", PROMISED)
def test_every_promised_name_is_where_it_was(module: str) -> None:
    found = importlib.import_module(module)
    assert [name for name in PROMISED[module].split() if not hasattr(found, name)] == []


def run_settings() -> dict[str, Any]:
    """A run in which every part is somebody's own."""
    Path("questions.jsonl").write_text("".join(f'{{"question": "Is {i} good?"}}\n' for i in range(4)))
    return {
        "name": "own",
        "model": "model",
        "prompts": {"train": {"path": "questions.jsonl", "layout": f"{OWN}:Questions"}},
        "sample": {"num_candidates": 8, "engine": {"kind": f"{OWN}:Words", "pace": 2.0}},
        "reward": {"kind": f"{OWN}:Kind", "missing_eos_penalty": 1.0},
        "select": {"kind": f"{OWN}:Noisy", "num_accepted": 4},
        "pair": f"{OWN}:Neighbours",
        "train": {"loss": {"kind": f"{OWN}:Squared"}, "precision": "float32", "batch_size": 2},
        "track": f"{OWN}:Diary",
        "compute": {"runner": "local"},
    }


@newest_only
def test_parts_of_ones_own_make_a_policy(user: User) -> None:
    Path("own.yaml").write_text(yaml.safe_dump(run_settings()))
    user.calls("run", "own.yaml")
    diary = Path("runs/own/diary.txt").read_text().splitlines()
    assert diary[0] == "own 0" and len(diary) == 4
    user.calls("select", "runs/own", "--name", "best", "--set", f"select={OWN}:Best")


@newest_only
def test_a_ranker_and_a_judge_of_ones_own_compare(user: User) -> None:
    settings = {
        "name": "compared",
        "model": "model",
        "policy": "model",
        "prompts": {"path": "held-out.jsonl"},
        "sample": {"num_candidates": 2, "engine": f"{OWN}:Words"},
        "rewards": {"short": f"{OWN}:Compares"},
        "side_by_side": {"judge": f"{OWN}:Says", "num_verdicts": 2},
        "kl": None,
        "interval": {"num_resamples": 100},
        "compute": {"runner": "local"},
    }
    Path("compared.yaml").write_text(yaml.safe_dump(settings))
    user.calls("evaluate", "compared.yaml")
    assert user.json("runs/compared/summary.json")


def test_every_command_takes_what_it_took(told: dict[str, Any]) -> None:
    today = dict(describe.commands(typer.main.get_command(app)))
    for command, options in told["commands"].items():
        new = today[command]
        by_name = {name: option for option in new.values() for name in option["names"]}
        arguments = [name for name in options if not name.startswith("-")]
        assert [name for name in new if not name.startswith("-")][: len(arguments)] == arguments, command
        for option in options.values():
            for name in option["names"]:
                found, where = by_name[name], f"{command} {name}"
                # A program had to give what was required, so it cannot notice a new default.
                for key in ("flag", "repeatable", *(() if option["required"] else ("default",))):
                    assert found[key] == option[key], where
                assert set(option["choices"]) <= set(found["choices"]) or not found["choices"], where
                assert option["required"] or not found["required"], where
        known = {name for option in options.values() for name in option["names"]}
        assert not [o for o in new.values() if o["required"] and not known.intersection(o["names"])], command


def understood(schema: type[Any], told: dict[str, Any]) -> None:
    """All settings of an earlier version are taken, mean what they meant, and are fingerprinted as they were."""
    with TemporaryDirectory() as folder:
        run = Directory(Path(folder))
        run.write_settings(told)
        correct_config(run)
        migrated = run.settings()
        config = schema.model_validate(migrated["settings"], context=STORED)
        assert config.identity() == migrated["fingerprinted"]
    today = dict(describe.choices(schema))
    for path, words in told["choices"].items():
        assert path not in today or set(words) - {"legacy"} <= set(today[path]), path


@every_release
def test_every_kind_takes_the_settings_that_it_took(told: dict[str, Any]) -> None:
    for family, kinds in told["kinds"].items():
        for kind, settings in kinds.items():
            understood(resolve(family, kind).Config, settings)


@every_release
def test_every_configuration_is_read_as_it_was(told: dict[str, Any]) -> None:
    for job, settings in told["jobs"].items():
        understood(describe.JOBS[job][0], settings)


def test_every_entry_point_of_a_cluster_s_job_is_there(told: dict[str, Any]) -> None:
    jobs = Path(rayflow.__file__).parents[1] / "jobs"
    assert [name for name in told["entries"] if not (jobs / name).exists()] == []


def test_the_package_and_its_image_tell_one_version():
    project = tomllib.loads((HERE.parents[1] / "pyproject.toml").read_text())["project"]
    assert project["version"] == rayflow.__version__
    assert f":{rayflow.__version__}-" in ClusterOptions(gpus=1).image
