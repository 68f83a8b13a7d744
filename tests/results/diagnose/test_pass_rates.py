"""`rayflow diagnose` for rewards of right and wrong, and by task."""

from __future__ import annotations

import io
import json
import shlex
from itertools import combinations

import numpy as np
import pytest
from rich.console import Console

from rayflow.config import RunConfig, load_config
from rayflow.core.events import emit_all
from rayflow.report.diagnose.command import diagnose
from rayflow.results.diagnose.pass_rates import pass_rates
from rayflow.terminal.listener import printing_to
from tests.pipeline.conftest import prompt_file, settings  # noqa: F401
from tests.pipeline.helpers import tables
from tests.pipeline.test_resample import finish
from tests.pipeline.test_right_wrong import VERIFIER, by_task, rule, verified


def test_estimates_are_the_means_over_all_subsets() -> None:
    rewards = (np.random.default_rng(0).random((40, 6)) < np.linspace(0, 1, 40)[:, None]).astype(float)
    rates = pass_rates([rewards[:15], rewards[15:]], 0.2)
    assert [(point.k, point.extrapolated) for point in rates.points] == [
        *((k, False) for k in (1, 2, 4, 6)),
        *((k, True) for k in (12, 24)),
    ]
    for point in rates.points[:4]:
        subsets = rewards[:, list(combinations(range(6), point.k))]
        assert point.pass_at_k == pytest.approx(subsets.max(axis=2).mean())
        assert point.mixed == pytest.approx(np.ptp(subsets, axis=2).mean())


@pytest.mark.parametrize("shape", [(0.3, 4.0), (0.5, 0.5), (3.0, 0.3)])
def test_the_extrapolation_foresees_further_draws(shape: tuple[float, float]) -> None:
    rng = np.random.default_rng(1)
    rewards = (rng.random((5000, 32)) < rng.beta(*shape, (5000, 1))).astype(float)
    foreseen, drawn = pass_rates([rewards[:, :8]], 0.2), pass_rates([rewards], 0.2).stored
    assert foreseen.points[-1].pass_at_k == pytest.approx(drawn.pass_at_k, abs=0.02)
    assert foreseen.points[-1].mixed == pytest.approx(drawn.mixed, abs=0.02)
    assert drawn.mixed > foreseen.stored.mixed + 0.1


def test_partly_right_answers_are_wrong_but_may_give_a_pair() -> None:
    rates = pass_rates([np.array([[0.5, 0.0], [0.5, 0.4]])], 0.2)
    assert (rates.histogram, rates.with_margin, rates.binary) == ((2, 0, 0), 1, False)
    assert not any(point.extrapolated for point in rates.points)


def diagnosed(config: RunConfig) -> tuple[dict, str, str]:
    """The numbers, the page and what was printed."""
    text = io.StringIO()
    with printing_to(Console(file=text, width=200)):
        emit_all(diagnose(config.root))
    page = (config.root / "diagnose.html").read_text()
    return json.loads((config.root / "diagnose.json").read_text()), page, text.getvalue()


@pytest.mark.parametrize(("reward", "has_beta"), [(VERIFIER, False), (rule("right"), True)])
def test_right_and_wrong_are_shown(settings: dict, reward: dict, has_beta: bool) -> None:  # noqa: F811
    plan = finish(verified(settings, reward=reward))
    numbers, page, printed = diagnosed(plan.config)
    counts = [int(sum(row["rewards"])) for row in tables(plan)["score"]]
    assert numbers["pass_rates"]["histogram"] == np.bincount(counts, minlength=33).tolist()
    assert ("recommended" in numbers) == has_beta == ("right_wrong" in printed) == ("right_wrong" in page)
    assert "128 (extrapolated)" in page and "Right responses per prompt" in page and "pass@32" in printed


def test_all_wrong_is_a_finding(settings: dict) -> None:  # noqa: F811
    numbers, _, printed = diagnosed(finish(verified(settings, reward=VERIFIER | {"always": 0})).config)
    assert numbers["pass_rates"]["histogram"][0] == 10 and "All wrong: 10." in printed


def test_each_task_has_its_own_beta(settings: dict) -> None:  # noqa: F811
    plan = finish(by_task(settings, VERIFIER, select={"beta": {"ess": 8}, "beta_by_task": {"large": 0.4}}))
    numbers, page, printed = diagnosed(plan.config)
    large, small = numbers["tasks"]["large"], numbers["tasks"]["small"]
    assert small["beta"]["own_beta"] == plan.artifacts["beta"].manifest().extra["tasks"]["small"]["beta"]
    assert (large["beta"]["own_beta"], large["pass_rates"]["num_prompts"], small["pass_rates"]) == (
        0.4,
        5,
        None,
    )
    own = [row["rewards"] for row in tables(plan)["score"] if row["task"] == "small"]
    assert small["beta"]["sft"]["outcome"]["reward"]["mean"] == pytest.approx(np.mean(own), abs=0.15)
    assert small["beta"]["sft"]["reward"]["mean"] == pytest.approx(np.mean(own)) and "Task small" in page
    setting = shlex.split(next(line for line in printed.splitlines() if "--set" in line))[-1]
    betas = load_config(plan.config.root / "config.yaml", [setting]).select.beta_by_task
    assert betas == {"large": large["beta"]["recommended"], "small": small["beta"]["recommended"]}
