"""What one policy samples goes through one engine, for the training and for the evaluation."""

from __future__ import annotations

import io
import json
from dataclasses import replace
from pathlib import Path

import pytest
from rich.console import Console

from rayflow.config import RunConfig
from rayflow.engines.fake import FakeEngine
from rayflow.pipeline.execute import Pipeline
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.runners.base import Runner
from rayflow.pipeline.runners.local import LocalRunner
from rayflow.pipeline.stages.base import ShardWorker
from rayflow.plans.run import build_run_plan
from rayflow.terminal.listener import printing_to
from rayflow.training.reference import ReferenceScorer
from tests.pipeline.helpers import DATA_STAGES, tables

BASELINE = ("eval-prompts", "eval-sample-sft", "eval-score-sft")


@pytest.fixture
def evaluated(settings: dict, tmp_path: Path) -> dict:
    held_out = tmp_path / "held-out.jsonl"
    held_out.write_text("".join(json.dumps({"prompt": f"What of letter {c}?"}) + "\n" for c in "abcdefg"))
    return {**settings, "prompts": {**settings["prompts"], "evaluation": {"path": str(held_out)}}}


@pytest.fixture
def engines(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The models of the engines that were started."""
    started: list[str] = []
    real = FakeEngine.setup

    def setup(self: FakeEngine, model: str) -> None:
        started.append(model)
        real(self, model)

    monkeypatch.setattr(FakeEngine, "setup", setup)
    return started


def before_training(config: RunConfig) -> Plan:
    plan = build_run_plan(config)
    steps = tuple(step for step in plan.steps if step[0].name in (*DATA_STAGES, *BASELINE))
    return replace(plan, steps=steps)


def go(plan: Plan, *names: str, runner: Runner | None = None) -> str:
    text = io.StringIO()
    runner = runner or LocalRunner(plan.config.compute)
    with printing_to(Console(file=text, width=150)):
        Pipeline(plan, runner).run(only=names or None)
    return text.getvalue()


def test_one_engine_answers_both_and_stores_what_two_would(evaluated: dict, engines: list[str]) -> None:
    apart = before_training(RunConfig.model_validate({**evaluated, "name": "apart"}))
    go(apart, *DATA_STAGES)
    go(apart, *BASELINE)
    assert len(engines) == 2
    together = before_training(RunConfig.model_validate(evaluated))
    told = go(together)
    assert len(engines) == 3
    assert tables(together) == tables(apart)
    assert told.count("✓ evaluate: eval-prompts ") == 1


def test_another_policy_has_an_engine_of_its_own(evaluated: dict, engines: list[str]) -> None:
    go(before_training(RunConfig.model_validate({**evaluated, "evaluate": {"baseline_model": "another"}})))
    assert engines == ["fake", "another"]


def test_a_killed_stream_goes_on_with_what_an_attached_one_lacks(
    evaluated: dict, engines: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    whole = before_training(RunConfig.model_validate({**evaluated, "name": "whole"}))
    go(whole)
    plan, real, done = before_training(RunConfig.model_validate(evaluated)), ShardWorker.run, []

    async def killed_at_the_attached_ones_second(self: ShardWorker, index: int) -> None:
        if (self.stage.name, index) == ("eval-sample-sft", 1) and "killed" not in done:
            done.append("killed")
            raise KeyboardInterrupt
        await real(self, index)
        done.append((self.stage.name, index))

    monkeypatch.setattr(ShardWorker, "run", killed_at_the_attached_ones_second)
    with pytest.raises(KeyboardInterrupt):
        go(plan)
    go(before_training(plan.config))
    assert len(done) == len(set(done)) and ("eval-sample-sft", 1) in done
    assert tables(plan) == tables(whole)


def test_the_samplers_engine_serves_every_baseline_when_it_is_the_reference(evaluated, tiny_model):
    benchmark = {"name": "ifeval", "path": "jobs/prompts/instructions-eval.jsonl", "max_tokens": 8}
    changes = {
        "model": tiny_model,
        "sample": {"engine": "vllm"},
        "reference": {"source": "sampler"},
        "evaluate": {"benchmarks": [benchmark]},
    }
    stages = build_run_plan(RunConfig.model_validate(evaluated | changes)).stages
    for name in ("eval-sample-sft", "bench-ifeval-sample-baseline", "drift-sample-start"):
        assert stages["sample"].serves(stages[name]), name
    assert stages["eval-sample-policy"].engine_options == stages["eval-sample-sft"].engine_options


def test_the_reference_pass_lends_its_model_to_drift(evaluated, tiny_model, monkeypatch):
    loaded, setup = [], ReferenceScorer.setup
    monkeypatch.setattr(ReferenceScorer, "setup", lambda self: (loaded.append(self.model_name), setup(self)))

    def distributions(precision):
        loaded.clear()
        changes = {
            "name": precision,
            "model": tiny_model,
            "reference": {"precision": precision},
            "train": {"precision": "float32", "stay_close": 1},
            "evaluate": {"drift": {"max_tokens": 4, "prompts": evaluated["prompts"]["evaluation"]}},
        }
        plan = build_run_plan(RunConfig.model_validate(evaluated | changes))
        go(plan)
        stored = tables(plan)
        return loaded.count(tiny_model), [stored["stay-logprobs"], stored["drift-logprobs"]]

    (num_shared, shared), (num_apart, apart) = distributions("float32"), distributions("bfloat16")
    assert (num_shared, num_apart) == (1, 2) and shared == apart and all(shared)
