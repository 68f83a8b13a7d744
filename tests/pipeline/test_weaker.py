"""Two models answer, and the stronger one's answers are preferred: no reward decides."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from rayflow.config import RunConfig
from rayflow.engines.fake import FakeEngine
from rayflow.errors import ConfigError
from rayflow.pipeline.checks.settings import check_method
from rayflow.plans.run import build_run_plan
from tests.pipeline.helpers import run_data, tables, with_settings

TWO = {"select": {"kind": "all"}, "pair": {"kind": "delta"}}


def delta(settings: dict, **changes: object) -> RunConfig:
    models = {"model": settings["model"] + "-strong", "weaker_model": settings["model"] + "-weak"}
    sample = {**settings["sample"], "num_candidates": 3, **models}
    return with_settings(settings, **{"sample": sample, **TWO, **changes})


@pytest.fixture
def settings(settings: dict, tiny_model: str, tmp_path: Path) -> dict:
    """With a policy, and two models with its tokens."""
    for name in ("policy", "policy-strong", "policy-weak"):
        shutil.copytree(tiny_model, tmp_path / name)
    return {**settings, "model": str(tmp_path / "policy")}


def test_each_answer_of_the_stronger_model_is_preferred_to_one_of_the_weaker(
    settings: dict, monkeypatch: pytest.MonkeyPatch
) -> None:
    started: list[str] = []
    real = FakeEngine.setup
    monkeypatch.setattr(FakeEngine, "setup", lambda self, model: (started.append(model), real(self, model)))
    plan, _ = run_data(delta(settings))
    stored = tables(plan)
    assert [Path(model).name for model in started] == [
        "policy-strong",
        "policy-weak",
    ] and "score" not in plan.stages
    three = {**settings["sample"], "num_candidates": 3}
    alone, _ = run_data(with_settings(settings, name="alone", sample=three, select="all"))
    for both, strong, one, paired in zip(
        *(stored[name] for name in ("sample", "sample-stronger")),
        tables(alone)["sample"],
        stored["pair"],
        strict=True,
    ):
        assert both["responses"][:3] == strong["responses"] == one["responses"]
        assert len(both["responses"]) == len(both["token_ids"]) == len(both["logprobs"]) == 6
        assert both["responses"][3:] != both["responses"][:3]
        assert paired["pairs"] == [[0, 3], [1, 4], [2, 5]]


def test_what_does_not_go_with_two_models_is_refused(settings: dict) -> None:
    def check(config: RunConfig) -> None:
        check_method(config, build_run_plan(config).method)

    check(delta(settings))
    with pytest.raises(ConfigError, match="name the other one with sample.weaker_model"):
        check(with_settings(settings, **TWO))
    with pytest.raises(ConfigError, match="and set select: all"):
        check(delta(settings, select={"kind": "first_k", "num_accepted": 4}))
    with pytest.raises(ConfigError, match="would resample only one of the two sampling models"):
        check(delta(settings, pair={"kind": "first_round"}, select={"shortfall": "resample"}))
    with pytest.raises(ValueError, match="needs one sampling policy"):
        delta(settings, reference={"source": "sampler"})
