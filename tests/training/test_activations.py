"""The estimate of a pass's activations against the tensors that autograd saves on the meta device, at real widths."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import pytest
import torch
from transformers import AutoConfig, AutoModelForCausalLM

from rayflow.models.loading import disable_dropout, keep_soft_caps
from rayflow.models.prefix_sharing import SHARED_FAMILIES, why_not_shared
from rayflow.models.resolve import StoredTensor
from rayflow.training import memory
from rayflow.training.adapters import add_adapter
from rayflow.training.options import TrainOptions
from rayflow.training.pack import KNOWN_HEADS, pack
from rayflow.training.pass_sizes import PassSizes
from rayflow.training.scorers import response_logprobs


def widths(hidden, inner, heads, key_heads, head=None, **more):
    names = ("hidden_size", "intermediate_size", "num_attention_heads", "num_key_value_heads", "head_dim")
    given = zip(names, (hidden, inner, heads, key_heads, head), strict=True)
    return {name: value for name, value in given if value} | more


WINDOWS = {"layer_types": ["sliding_attention", "full_attention"]}
LINEAR = {
    "layer_types": ["linear_attention", "full_attention"],
    **{"linear_num_key_heads": 16, "linear_num_value_heads": 32},
    **{"linear_key_head_dim": 128, "linear_value_head_dim": 128},
}
GRANITE = {"num_local_experts": 0, "num_experts_per_tok": 0, "position_embedding_type": "rope"}
MODELS = {
    "Llama-3.1-8B": ("llama", widths(4096, 14336, 32, 8)),
    "Llama-3.2-1B": ("llama", widths(2048, 8192, 32, 8)),
    "Qwen2.5-7B": ("qwen2", widths(3584, 18944, 28, 4)),
    "Qwen3-0.6B": ("qwen3", widths(1024, 3072, 16, 8, 128)),
    "Qwen3-4B": ("qwen3", widths(2560, 9728, 32, 8, 128)),
    "Qwen3-8B": ("qwen3", widths(4096, 12288, 32, 8, 128)),
    "Qwen3-32B": ("qwen3", widths(5120, 25600, 64, 8, 128)),
    "Qwen3-30B-A3B": (
        "qwen3_moe",
        widths(2048, 6144, 32, 4, 128, num_experts=128, moe_intermediate_size=768),
    ),
    "Qwen3.5-4B": ("qwen3_5_text", widths(2560, 9216, 16, 4, 256, **LINEAR)),
    "Qwen3.5-35B-A3B": ("qwen3_5_moe_text", LINEAR),
    "Gemma-2-9B": ("gemma2", widths(3584, 14336, 16, 8, 256, **WINDOWS)),
    "Gemma-3-12B": ("gemma3_text", widths(3840, 15360, 16, 8, 256, sliding_window=1024, **WINDOWS)),
    "Gemma-4": ("gemma4_text", WINDOWS),
    "Mistral-7B": ("mistral", widths(4096, 14336, 32, 8, sliding_window=4096)),
    "Ministral-8B": ("ministral", widths(4096, 12288, 32, 8, 128, **WINDOWS)),
    "Granite-3.3-8B": ("granite", widths(4096, 12800, 32, 8)),
    "Granite-4.0-micro": (
        "granitemoehybrid",
        widths(2560, 8192, 40, 8, shared_intermediate_size=8192, layer_types=["attention"] * 2, **GRANITE),
    ),
    "Granite-4.0-h-micro": (
        "granitemoehybrid",
        widths(
            2048, 8192, 32, 8, shared_intermediate_size=8192, layer_types=["mamba", "attention"], **GRANITE
        )
        | {"mamba_n_heads": 64, "mamba_d_state": 128, "mamba_d_head": 64},
    ),
    "gpt-oss-20b": ("gpt_oss", WINDOWS | {"num_local_experts": 32}),
}
_WITH_VISION = {"gemma3", "gemma4", "mistral3", "qwen3_5", "qwen3_5_moe"}
"""Their language models are among the others."""
OTHERS = sorted(KNOWN_HEADS - _WITH_VISION - {family for family, _ in MODELS.values()})
"""The defaults of transformers' configurations are the widths of a released model."""

LONG_RESPONSES, LONG_PROMPTS = (200, 1080, 2), (4096, 256, 8)
"""Tokens of the prompt and of each response, and the number of responses."""
REPEATS = 20


class FusedAttention(torch.autograd.Function):
    """Saves what CUDA's fused kernels save. On the meta device SDPA would save all attention scores."""

    @staticmethod
    def forward(ctx, query, key, value, mask):
        output = query.new_empty(len(query), query.shape[2], query.shape[1], value.shape[-1]).transpose(1, 2)
        bias = None if mask is None else mask.to(query.dtype)
        ctx.save_for_backward(
            query, key, value, output, query.new_empty(query.shape[:3], dtype=torch.float32), bias
        )
        return output


class FusedDeltaRule(torch.autograd.Function):
    """Saves what `fla.ops.gated_delta_rule.chunk_gated_delta_rule` saves, which needs a GPU."""

    @staticmethod
    def forward(ctx, query, key, value, g, beta):
        normalized = [torch.empty_like(each) for each in (query, key)]
        scales = [g.new_empty(g.shape, dtype=torch.float32) for _ in range(3)]
        ctx.save_for_backward(
            *normalized, *scales, value.contiguous(), beta, key.new_empty(*key.shape[:3], 64)
        )
        return value.new_empty(value.shape)


@pytest.fixture(autouse=True)
def as_on_a_gpu(monkeypatch):
    from transformers import masking_utils

    from rayflow.models.attention import masked

    def attention(query, key, value, attn_mask=None, *_, **__):
        return FusedAttention.apply(query, key, value, attn_mask)

    monkeypatch.setattr(torch.nn.functional, "scaled_dot_product_attention", attention)
    monkeypatch.setattr(masked, "scaled_dot_product_attention", attention)
    monkeypatch.setattr(masking_utils, "find_packed_sequence_indices", lambda positions: None)
    monkeypatch.setattr(memory, "has_fla", lambda: False)


def counted_and_estimated(family, settings, shape, **options):
    """Bytes of one pass over a whole group, through 40 layers: two are counted, and repeated."""
    options = TrainOptions(micro_batch_tokens=2**20, **options)
    config = AutoConfig.for_model(family, **{"num_hidden_layers": 2} | settings)
    with torch.device("meta"):
        model = AutoModelForCausalLM.from_config(
            config, dtype=getattr(torch, options.precision or "bfloat16")
        ).train()
        headers = {name: StoredTensor(tuple(w.shape), 2 * w.numel()) for name, w in model.named_parameters()}
        if options.adapter:
            add_adapter(model, ".", options.adapter, seed=0)
    if options.adapter and options.adapter.base != "4bit":
        model.to(torch.bfloat16)  # PEFT casts a new adapter to its base's dtype, but not on the meta device
    keep_soft_caps(model)
    disable_dropout(model)
    if options.gradient_checkpointing:
        model.gradient_checkpointing_enable(gradient_checkpointing_kwargs={"use_reentrant": False})
    prompt, response, number = shape
    shared = options.share_prompt is not False and why_not_shared(config) is None
    batch = pack([(np.ones(prompt, np.int32), [np.ones(response, np.int32)] * number)], shared=shared).to(
        "meta"
    )
    weights = {each.untyped_storage()._cdata for each in (*model.parameters(), *model.buffers())}
    saved = {}

    def save(tensor):
        storage = tensor.untyped_storage()
        if storage._cdata not in weights:
            saved[storage._cdata] = storage
        return tensor

    def so_far():
        return sum(each.nbytes() for each in saved.values())

    marks, layers = [], model.base_model.layers
    layers[0].register_forward_pre_hook(lambda *_: marks.append(so_far()))
    layers[-1].register_forward_hook(lambda *_: marks.append(so_far()))
    with torch.autograd.graph.saved_tensors_hooks(save, lambda tensor: tensor):
        response_logprobs(model, batch)
    counted = so_far() + (REPEATS - 1) * (marks[1] - marks[0])
    deep = config.to_dict() | {"num_hidden_layers": 2 * REPEATS}
    if deep.get("layer_types"):
        deep["layer_types"] = deep["layer_types"] * REPEATS
    size = memory._size(deep, headers)
    size = replace(size, edges=size.edges * REPEATS, linear=size.linear * REPEATS)
    sizes = PassSizes.assumed(prompt, response, number, number, shared)
    sizes = replace(sizes, step_tokens=batch.input_ids.numel())
    return counted, memory.activation_bytes(size, options, sizes)


@pytest.mark.parametrize("shape", [LONG_RESPONSES, LONG_PROMPTS], ids=["long responses", "long prompts"])
@pytest.mark.parametrize("name", MODELS)
def test_the_estimate_is_above_the_count_and_near_it(name, shape):
    counted, estimated = counted_and_estimated(*MODELS[name], shape)
    assert counted <= estimated <= 1.6 * counted


@pytest.mark.parametrize("family", OTHERS)
def test_the_estimate_is_above_the_count_in_every_other_family(family):
    assert family in SHARED_FAMILIES
    counted, estimated = counted_and_estimated(family, {}, LONG_RESPONSES)
    assert counted <= estimated <= 1.6 * counted


@pytest.mark.parametrize(
    "options",
    [
        {"adapter": {"rank": 32}},
        {"adapter": {"rank": 256}},
        {"adapter": {"kind": "dora"}},
        {"adapter": {"base": "4bit"}},  # a float32 adapter on bfloat16 weights stands for it
        {"precision": "float32"},
        {"share_prompt": False},
        {"gradient_checkpointing": True},
    ],
    ids=str,
)
@pytest.mark.parametrize("name", ["Qwen3-4B", "Gemma-3-12B"])
def test_the_estimate_is_above_the_count_with_other_settings(name, options):
    for shape in (LONG_RESPONSES, LONG_PROMPTS):
        counted, estimated = counted_and_estimated(*MODELS[name], shape, **options)
        assert counted <= estimated


def test_the_estimate_knows_flash_linear_attention(monkeypatch):
    from transformers.models.qwen3_5 import modeling_qwen3_5

    def kernel(query, key, value, g, beta, **_):
        return FusedDeltaRule.apply(query, key, value, g, beta), None

    without = counted_and_estimated(*MODELS["Qwen3.5-4B"], LONG_RESPONSES)
    monkeypatch.setattr(modeling_qwen3_5, "torch_chunk_gated_delta_rule", kernel)
    monkeypatch.setattr(memory, "has_fla", lambda: True)
    counted, estimated = counted_and_estimated(*MODELS["Qwen3.5-4B"], LONG_RESPONSES)
    assert counted <= estimated < without[0]
