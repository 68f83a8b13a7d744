"""Merging says what it loses, and small changes are lost in bfloat16."""

from __future__ import annotations

import io
from pathlib import Path

import pytest
import torch
from rich.console import Console

from rayflow.config import RunConfig
from rayflow.errors import ConfigError, ModelError
from rayflow.models.loading import load_policy
from rayflow.models.offload import offloaded
from rayflow.models.resolve import load_tokenizer
from rayflow.publish.merge import merge, merged
from rayflow.terminal.listener import printing_to
from rayflow.training.pack import pack
from rayflow.training.scorers import response_logprobs
from tests.test_whole import finished_run, prompt_file, small_settings  # noqa: F401
from tests.training.helpers import random_branches, write_adapter

BRANCHES = random_branches(4)


@pytest.mark.parametrize("kind", ["lora", "dora"])
def test_in_float32_nothing_is_lost(tiny_model: str, tmp_path: Path, kind: str) -> None:
    adapter = write_adapter(tiny_model, tmp_path / "adapter", kind=kind)
    model, lost = merged(adapter, BRANCHES, "float32")
    assert lost < 1e-3
    batch = pack(BRANCHES, shared=True)
    with torch.no_grad():
        expected = response_logprobs(load_policy(adapter, torch.float32), batch)
        assert torch.allclose(response_logprobs(model, batch), expected, atol=1e-3)
        assert not any(".lora_" in name for name, _ in model.named_parameters())


def test_the_smaller_the_changes_the_more_of_them_bfloat16_loses(tiny_model: str, tmp_path: Path) -> None:
    """The model itself has weights that bfloat16 holds exactly, as released models have."""
    base = tmp_path / "base"
    model = load_policy(tiny_model, torch.bfloat16)
    model.save_pretrained(base)
    load_tokenizer(tiny_model).save_pretrained(base)
    large, small = (
        merged(write_adapter(str(base), tmp_path / f"{size}", size=size), BRANCHES, "bfloat16")[1]
        for size in (0.1, 0.0002)
    )
    assert large < 0.1 < 0.3 < small


def test_an_adapter_is_merged_only_if_little_is_lost_and_says_so_on_its_card(
    tiny_model: str,
    tmp_path: Path,
    prompt_file: Path,  # noqa: F811
) -> None:
    settings = small_settings(tmp_path, prompt_file, tiny_model)
    settings["prompts"].pop("evaluation")
    settings["train"] |= {"adapter": {"rank": 4}, "learning_rate": 1e-5}
    root = finished_run(RunConfig.model_validate(settings)).config.root
    text = io.StringIO()
    with pytest.raises(ModelError, match=r"Not merged: .*% of the adapter's effect is lost in bfloat16"):
        merge(root, tmp_path / "merged", "bfloat16", 0.01)
    assert not (tmp_path / "merged").exists()
    with printing_to(Console(file=text, width=200)):
        merge(root, tmp_path / "merged", "float32", 0.01)
    assert "is lost in float32" in text.getvalue()
    card = (tmp_path / "merged" / "README.md").read_text()
    assert "library_name: transformers" in card and "is lost in float32" in card
    assert f"| Base model | {Path(tiny_model).name} |" in card
    with pytest.raises(ConfigError, match="exists: name a new directory"):
        merge(root, tmp_path / "merged", "float32", 0.01)


def test_offloading_leaves_the_model_as_it_was(tiny_model: str) -> None:
    """float64 stands for the GPU: only the running layer is there, and the weights come back untouched."""
    model, seen = load_policy(tiny_model, torch.float32), []
    before = {name: (weight, weight.data_ptr()) for name, weight in model.named_parameters()}
    first, second = (layer.mlp.up_proj for layer in model.model.layers[:2])
    first.register_forward_hook(lambda *_: seen.append((first.weight.dtype, second.weight.dtype)))
    batch = pack(BRANCHES, shared=False)
    with torch.inference_mode():
        expected = response_logprobs(model, batch)
    with offloaded(model, torch.float64), torch.inference_mode():
        assert torch.allclose(response_logprobs(model, batch), expected, atol=1e-3)
    assert seen[1] == (torch.float64, torch.float32)
    for name, weight in model.named_parameters():
        assert (
            weight is before[name][0] and weight.data_ptr() == before[name][1] and not weight.is_inference()
        )
