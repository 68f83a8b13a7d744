"""The dry run finds a checkpoint that would not load, for the stages that would load it."""

from __future__ import annotations

from pathlib import Path

import pytest
from transformers import AutoModelForCausalLM

from rayflow.config import RunConfig
from rayflow.errors import ModelError
from rayflow.pipeline.checks.models import check_served
from rayflow.pipeline.checks.preflight import preflight
from rayflow.plans.run import build_run_plan
from tests.models.checkpoints import changed_copy, renamed, save_adapter, without
from tests.pipeline.checks.test_preflight import check


def test_missing_weights_are_found_where_they_would_be_read(
    settings: dict, tiny_model: str, tmp_path: Path
) -> None:
    broken = changed_copy(tiny_model, tmp_path / "broken", without("model.norm"))
    for changes in ({"model": broken}, {"model": tiny_model, "reference": {"model": broken}}):
        with pytest.raises(ModelError, match="lack 1 of its weights, such as model.norm.weight"):
            check(settings, **changes)
    plan = build_run_plan(RunConfig.model_validate({**settings, "model": broken}))
    preflight(plan, only=["prompts", "sample", "score"])  # the fake engine reads no weights


def test_a_reward_model_with_another_head_is_refused(settings: dict, tiny_model: str, tmp_path: Path) -> None:
    config = {"architectures": ["LlamaForSequenceClassification"], "id2label": {"0": "LABEL_0"}}
    judge = changed_copy(tiny_model, tmp_path / "judge", renamed("lm_head", "reward_head"), **config)
    with pytest.raises(ModelError, match="no trained head.*reward_head.weight"):
        check(settings, model=tiny_model, reward={"kind": "classifier", "model": judge})


def test_vllm_is_not_given_a_head_that_it_would_drop(settings: dict, tiny_model: str, tmp_path: Path) -> None:
    model = changed_copy(tiny_model, tmp_path / "model", tie_word_embeddings=True)
    check(settings, model=model)
    sample = {**settings["sample"], "engine": {"kind": "vllm"}}
    with pytest.raises(ModelError, match="Set tie_word_embeddings to false"):
        check(settings, model=model, sample=sample, compute={**settings["compute"], "address": "elsewhere"})


def test_vllm_is_not_given_an_adapter_with_saved_modules(tiny_model: str, tmp_path: Path) -> None:
    save_adapter(AutoModelForCausalLM.from_pretrained(tiny_model), tmp_path, modules_to_save=["lm_head"])
    with pytest.raises(ModelError, match="modules_to_save.*lm_head.*Merge it"):
        check_served(str(tmp_path))
