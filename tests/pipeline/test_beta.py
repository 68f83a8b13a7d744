"""A beta that follows from the scores: found once, stored, and used by whatever selects."""

from __future__ import annotations

import json

import numpy as np
import pytest

from rayflow.config import load_config
from rayflow.config.refresh import RefreshConfig
from rayflow.errors import ConfigError
from rayflow.report.run_report import report
from rayflow.results.diagnose.read import diagnose_run
from rayflow.selection.beta import estimate
from rayflow.workflows import job
from rayflow.workflows.refresh.table.recipe import settings_of
from tests.pipeline.conftest import NUM_PROMPTS
from tests.pipeline.helpers import run_data, tables, with_settings
from tests.pipeline.test_resample import finish

TARGET = {"beta": {"ess": 8}, "num_accepted": 4}


def accepted(plan) -> list[list[int]]:
    return [row["accepted"] for row in tables(plan)["select"]]


def test_it_is_found_from_all_scores_stored_and_selects_as_the_number_does(settings: dict) -> None:
    plan, _ = run_data(with_settings(settings, select=TARGET))
    found = plan.artifacts["beta"].manifest().extra
    rewards = np.array([row["rewards"] for row in tables(plan)["score"]])
    assert estimate(rewards, found["beta"]).ess.mean() == pytest.approx(8, abs=1e-3)
    typed, _ = run_data(
        with_settings(settings, name="typed", select={"beta": found["beta"], "num_accepted": 4})
    )
    assert "beta" not in typed.stages and accepted(typed) == accepted(plan)
    _, told = run_data(with_settings(settings, select=TARGET))
    assert [line for line in told.splitlines() if "beta" in line] and "stored" in told


def test_the_report_and_diagnose_tell_the_number(settings: dict) -> None:
    plan, _ = run_data(with_settings(settings, select=TARGET))
    found = plan.artifacts["beta"].manifest().extra
    report(plan)
    summary = json.loads((plan.config.root / "summary.json").read_text())
    assert summary["selection"]["solved_beta"] == found
    assert (
        f"Beta was solved from the scores: {found['beta']:g}"
        in (plan.config.root / "report.html").read_text()
    )
    assert diagnose_run(plan, (), None, None).own_beta == found["beta"]


def test_further_draws_leave_it_as_it_was(settings: dict) -> None:
    """Solved from what every prompt has, not from the prompts that have more."""
    rule = {**TARGET, "num_accepted": 20, "shortfall": "resample", "max_resamples": 1}
    plan = finish(with_settings(settings, select=rule))
    first = np.array([row["rewards"][:16] for row in tables(plan)["score"]])
    assert {len(row["rewards"]) for row in tables(plan)["score"]} == {32}
    found = plan.artifacts["beta"].manifest().extra["beta"]
    assert estimate(first, found).ess.mean() == pytest.approx(8, abs=1e-3)
    names = ["score", "beta", "resample-1", "rescore-1", "select"]
    assert [name for name in plan.stages if name in names] == names


def test_a_prompt_without_a_number_for_a_reward_does_not_count(settings: dict) -> None:
    reward = {"kind": "rule", "function": "tests.pipeline.conftest:not_a_number"}
    plan, _ = run_data(with_settings(settings, select=TARGET, reward=reward, max_failed_fraction=0.5))
    assert np.isfinite(plan.artifacts["beta"].manifest().extra["beta"])
    assert len(accepted(plan)) == NUM_PROMPTS - 1


def test_another_selection_solves_it_anew_or_takes_a_number(settings: dict) -> None:
    plan, _ = run_data(with_settings(settings, select=TARGET))
    job.reselect(plan.config.root, ["select.beta={kl: 0.2}"], "nearer")
    job.reselect(plan.config.root, ["select.beta=0.3"], "typed")
    runs = plan.config.root.parent
    betas = {path.parent.name: json.loads(path.read_text()) for path in runs.glob("*/*-beta/manifest.json")}
    assert set(betas) == {f"{number:02d}-beta" for number in (4,)}
    assert len(list(runs.glob("*/*-beta"))) == 2 and not list(runs.glob("typed/*-beta"))


def test_a_nightly_refresh_wants_a_number(settings: dict) -> None:
    with pytest.raises(ConfigError, match=r"select.beta: give it as a number, or as auto"):
        settings_of(RefreshConfig.model_validate(settings | {"select": TARGET, "refresh": {}}))


@pytest.mark.parametrize(
    ("given", "told"),
    [
        ("select.beta=-1", "select.beta: Input should be greater than or equal to 0"),
        ("select.beta={es: 24}", "select.beta.es: unknown key. Did you mean 'ess'?"),
        (
            "select.beta={ess: 24, kl: 1}",
            "select.beta: give a number, auto, or one of {ess: 24} and {kl: 0.5}",
        ),
        ("select.beta={ess: 16}", "select.beta.ess=16 must be below sample.num_candidates=16"),
    ],
)
def test_mistakes_are_named_by_their_key(settings: dict, tmp_path, given: str, told: str) -> None:
    path = tmp_path / "run.yaml"
    path.write_text(json.dumps(settings))
    with pytest.raises(ConfigError) as error:
        job.run(load_config(path, [given]), dry_run=True)
    assert told in str(error.value)
