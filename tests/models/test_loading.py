"""Models of today: they load as they are released, and give the log-probabilities of transformers' eager pass."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest
import torch
from safetensors.torch import load_file, save_file
from transformers import AutoConfig
from transformers.integrations.mxfp4 import convert_moe_packed_tensors

from rayflow.errors import ModelError
from rayflow.models.loading import disable_dropout, load_model, loader_of
from rayflow.models.prefix_sharing import SHARED_FAMILIES
from rayflow.training.pack import KNOWN_HEADS, has_plain_head, pack
from rayflow.training.scorers import response_logprobs
from tests.training.helpers import gradients, random_branches, tiny_config, tiny_model_of
from tests.training.test_scorers import one_by_one

GROUPS = random_branches(3, k=3, vocabulary=120)
TEXT_ONLY = sorted(KNOWN_HEADS - SHARED_FAMILIES - {"gemma3", "gemma4", "mistral3", "qwen3_5", "qwen3_5_moe"})


@pytest.mark.parametrize("family", TEXT_ONLY)
def test_families_that_share_no_prompt_give_the_numbers_of_an_eager_pass(family: str, tmp_path: Path) -> None:
    eager = tiny_model_of(family, "eager")
    eager.save_pretrained(tmp_path)
    model = load_model(str(tmp_path), "float32")
    assert has_plain_head(model.config)
    expected = one_by_one(eager, GROUPS)
    found = response_logprobs(model, pack(GROUPS, shared=False))
    assert torch.allclose(found, expected, atol=1e-4)
    wanted = gradients(eager, expected)
    assert (gradients(model, found) - wanted).norm() / wanted.norm() < 1e-3


def test_capped_attention_scores_are_capped(tmp_path: Path) -> None:
    """transformers' SDPA would leave the cap out, here by nats."""
    eager = tiny_model_of("gemma2", "eager", attn_logit_softcapping=2.0)
    eager.save_pretrained(tmp_path)
    with torch.no_grad():
        expected = one_by_one(eager, GROUPS)
        found = response_logprobs(load_model(str(tmp_path), "float32"), pack(GROUPS, shared=False))
        eager.set_attn_implementation("sdpa")
        assert (one_by_one(eager, GROUPS) - expected).abs().max() > 0.1
    assert torch.allclose(found, expected, atol=1e-4)


def test_gpt_oss_loads_from_the_four_bits_that_it_is_released_in(tmp_path: Path) -> None:
    whole = tiny_model_of("gpt_oss", "eager")
    whole.save_pretrained(tmp_path)
    weights = load_file(tmp_path / "model.safetensors")
    for name in [name for name in weights if name.endswith("_proj") and "experts" in name]:
        experts, inner, outer = weights.pop(name).shape
        weights[f"{name}_blocks"] = torch.randint(
            0, 256, (experts, outer, inner // 32, 16), dtype=torch.uint8
        )
        weights[f"{name}_scales"] = torch.randint(122, 126, (experts, outer, inner // 32), dtype=torch.uint8)
        packed = weights[f"{name}_blocks"], weights[f"{name}_scales"]
        whole.get_parameter(name).data.copy_(convert_moe_packed_tensors(*packed))
    save_file(weights, tmp_path / "model.safetensors", {"format": "pt"})
    config = json.loads((tmp_path / "config.json").read_text())
    config["quantization_config"] = {"quant_method": "mxfp4"}
    (tmp_path / "config.json").write_text(json.dumps(config))
    model = load_model(str(tmp_path), "float32")
    assert all(parameter.is_floating_point() for parameter in model.parameters())
    with torch.no_grad():
        expected = one_by_one(whole, GROUPS)
        assert torch.allclose(response_logprobs(model, pack(GROUPS, shared=False)), expected, atol=1e-3)
    model.save_pretrained(tmp_path / "trained")
    assert "quantization_config" not in json.loads((tmp_path / "trained" / "config.json").read_text())


@pytest.mark.parametrize(
    ("config", "message"),
    [
        ({"quantization_config": {"quant_method": "gptq", "bits": 4}}, r"stored quantized \(gptq\)"),
        ({"model_type": "vit"}, "is not a causal language model"),
    ],
)
def test_what_cannot_be_trained_is_named(config: dict[str, Any], message: str, tmp_path: Path) -> None:
    (tmp_path / "config.json").write_text(json.dumps({"model_type": "llama"} | config))
    with pytest.raises(ModelError, match=message):
        load_model(str(tmp_path), "float32")


_SMALL = {"hidden_size": 32, "intermediate_size": 32, "num_hidden_layers": 1, "num_attention_heads": 2}
SEEING = {
    "gemma3": ("gemma3_text", _SMALL | {"image_size": 28, "patch_size": 14}),
    "mistral3": ("ministral3", _SMALL | {"image_size": 28, "patch_size": 14, "head_dim": 16}),
    "gemma4": (
        "gemma4_text",
        _SMALL | {"num_key_value_heads": 2, "head_dim": 16, "position_embedding_size": 16},
    ),
    "qwen3_5": ("qwen3_5_text", {"hidden_size": 32, "depth": 1, "num_heads": 2, "out_hidden_size": 64}),
    "qwen3_5_moe": (
        "qwen3_5_moe_text",
        {"hidden_size": 32, "depth": 1, "num_heads": 2, "out_hidden_size": 64},
    ),
}
"""Multimodal families: their language model, and the settings of a small image tower."""


@pytest.mark.parametrize("family", sorted(SEEING))
def test_a_model_that_reads_images_too_is_trained_on_texts(family: str, tmp_path: Path) -> None:
    text, vision = SEEING[family]
    settings = tiny_config(text).to_dict() | {"final_logit_softcapping": None, "rope_parameters": None}
    AutoConfig.for_model(family, text_config=settings, vision_config=vision).save_pretrained(tmp_path)
    kind, _ = loader_of(str(tmp_path))
    torch.manual_seed(0)
    made = kind.from_config(AutoConfig.from_pretrained(tmp_path), dtype=torch.float32)
    made.save_pretrained(tmp_path)
    model = load_model(str(tmp_path), "float32").eval()
    assert has_plain_head(model.config)
    with torch.no_grad():
        expected = one_by_one(model, GROUPS)
        model.train()
        disable_dropout(model)
        assert torch.allclose(response_logprobs(model, pack(GROUPS, shared=False)), expected, atol=1e-4)


@pytest.mark.parametrize(
    ("family", "dropping"),
    [
        ("seed_oss", {"residual_dropout": 0.5, "attention_dropout": 0.5}),
        ("starcoder2", {"residual_dropout": 0.5, "embedding_dropout": 0.5}),
        ("phimoe", {"router_jitter_noise": 0.5, "input_jitter_noise": 0.5, "hidden_dropout": 0.5}),
    ],
)
def test_nothing_is_drawn_in_training(family: str, dropping: dict[str, float]) -> None:
    model = tiny_model_of(family, **dropping)
    batch = pack(GROUPS, shared=False)
    with torch.no_grad():
        expected = response_logprobs(model, batch)
        model.train()
        assert not torch.allclose(response_logprobs(model, batch), expected, atol=0.1)
        disable_dropout(model)
        assert response_logprobs(model, batch).equal(expected)


def test_activations_are_still_recomputed() -> None:
    model = tiny_model_of("llama")
    model.gradient_checkpointing_enable()
    model.train()
    disable_dropout(model)
    layer, passes = model.model.layers[0].self_attn, []
    layer.register_forward_hook(lambda *_: passes.append(1))
    response_logprobs(model, pack(GROUPS, shared=False)).sum().backward()
    assert len(passes) == 2
