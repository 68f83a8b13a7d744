"""A directory without `roles.json` gets the roles that today's plans give to stages of the same names."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from rayflow.config import RunConfig
from rayflow.config.evaluate import EvaluateConfig
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.stored_roles import read_roles
from rayflow.plans.evaluation import build_evaluation_plan
from rayflow.plans.run import build_run_plan
from rayflow.report.compared import ComparedStages, compared_stages
from tests.pipeline.conftest import prompt_file  # noqa: F401
from tests.test_whole import small_settings


@pytest.fixture
def settings(tmp_path: Path, prompt_file: Path, tiny_model: str) -> dict[str, Any]:  # noqa: F811
    settings = small_settings(tmp_path, prompt_file, tiny_model)
    benchmark = {"name": "x-score-result", "path": str(prompt_file), "reward": settings["reward"]}
    settings["evaluate"] = settings.get("evaluate", {}) | {
        "rewards": {"score-policy": settings["reward"]},
        "benchmarks": [benchmark],
        "original_model": tiny_model,
    }
    return settings


def assert_names_give_the_roles(plan: Plan, but: str = "") -> None:
    """The viewer and the reports read no stage that only measures."""
    roles = {name: role for name, role in plan.roles.items() if role.task != "measure" and name != but}
    assert read_roles(plan.config.root, roles) == roles
    subjects = {name: role.subject for name, role in read_roles(plan.config.root, roles).items()}
    assert subjects == {name: role.subject for name, role in roles.items()}


def test_the_stages_of_a_run(settings: dict[str, Any]) -> None:
    plan = build_run_plan(RunConfig.model_validate(settings))
    assert_names_give_the_roles(plan)
    assert compared_stages(plan.roles, "evaluation") == ComparedStages(
        "eval-prompts",
        {"baseline": "eval-sample-sft", "policy": "eval-sample-policy"},
        {"baseline": "eval-score-sft", "policy": "eval-score-policy"},
        ["evaluate"],
    )


def test_the_stages_of_an_evaluation(settings: dict[str, Any]) -> None:
    own = {key: settings[key] for key in ("name", "runs_dir", "model")} | {
        "policy": {"model": settings["model"]},
        "prompts": settings["prompts"]["evaluation"],
        "rewards": settings["evaluate"]["rewards"],
        "benchmarks": settings["evaluate"]["benchmarks"],
    }
    assert_names_give_the_roles(build_evaluation_plan(EvaluateConfig.model_validate(own)), but="prompts")
