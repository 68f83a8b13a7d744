"""Averages of a trained model and its start, as transformers and PEFT load them."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest
import torch
from transformers import AutoModelForCausalLM

from rayflow.models.loading import load_model
from rayflow.models.resolve import check_model_folder, damaged_files
from rayflow.training.averaging import why_not_averaged, write_average, write_start
from rayflow.training.backends.rounding import master_of
from rayflow.training.checkpoints import write_checksums
from tests.conftest import build_tiny_model
from tests.training.helpers import write_adapter


def weights(folder) -> torch.Tensor:
    return torch.cat([each.flatten() for each in AutoModelForCausalLM.from_pretrained(folder).parameters()])


def test_the_average_lies_between_the_two_models(tmp_path: Path, tiny_model: str) -> None:
    build_tiny_model(tmp_path / "trained", seed=1)
    assert why_not_averaged(tiny_model, tmp_path / "trained") == ""
    write_average(tiny_model, tmp_path / "trained", 0.3, tmp_path / "average")
    expected = 0.7 * weights(tiny_model) + 0.3 * weights(tmp_path / "trained")
    torch.testing.assert_close(weights(tmp_path / "average"), expected)
    assert damaged_files(tmp_path / "average") == []


def test_updates_of_one_bfloat16_step_are_kept_in_proportion(tmp_path: Path, tiny_model: str) -> None:
    model = AutoModelForCausalLM.from_pretrained(tiny_model, dtype=torch.bfloat16)
    model.save_pretrained(tmp_path / "start")
    for each in model.parameters():
        each.data.view(torch.int16).add_(1)
    model.save_pretrained(tmp_path / "trained")
    write_average(str(tmp_path / "start"), tmp_path / "trained", 0.3, tmp_path / "average")
    moved = weights(tmp_path / "average") != weights(tmp_path / "start")
    assert float(moved.float().mean()) == pytest.approx(0.3, abs=0.01)


def test_an_average_rounds_independently_of_training(tmp_path: Path, tiny_model: str) -> None:
    model = AutoModelForCausalLM.from_pretrained(tiny_model, dtype=torch.bfloat16)
    model.save_pretrained(tmp_path / "start")
    for each in model.parameters():
        each.data = (master_of(each, "stochastic") + 2e-5).bfloat16()
    model.save_pretrained(tmp_path / "trained")
    write_average(str(tmp_path / "start"), tmp_path / "trained", 0.3, tmp_path / "average")
    start, trained, average = (
        weights(tmp_path / each).detach().float() for each in ("start", "trained", "average")
    )
    assert float((average - start).sum() / (trained - start).sum()) == pytest.approx(0.3, abs=0.03)


def test_the_average_of_a_new_adapter_scales_its_update(tmp_path: Path, tiny_model: str) -> None:
    adapter = write_adapter(tiny_model, tmp_path / "adapter")
    write_average(tiny_model, Path(adapter), 0.5, tmp_path / "average")
    full, half = (
        load_model(str(each), "float32").model.layers[0].mlp.up_proj.get_delta_weight("default")
        for each in (adapter, tmp_path / "average")
    )
    assert full.abs().max() > 0
    torch.testing.assert_close(half, full / 2)
    assert "DoRA" in why_not_averaged(
        tiny_model, Path(write_adapter(tiny_model, tmp_path / "d", kind="dora"))
    )


def test_a_copy_of_the_starting_model_loads_with_the_runs_own_card(tmp_path: Path, tiny_model: str) -> None:
    start, copy = shutil.copytree(tiny_model, tmp_path / "start"), tmp_path / "copy"
    (start / "README.md").write_text("The publisher's card.")
    write_start(str(start), copy)
    assert not (copy / "README.md").exists()
    shutil.copy(start / "README.md", copy)
    write_checksums(copy)  # as in stored runs
    (copy / "README.md").write_text("No better model was found.")
    check_model_folder(str(copy))
    (copy / "config.json").write_text("{}")
    assert damaged_files(copy) == ["config.json"]
