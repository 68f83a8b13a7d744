"""A tiny checkpoint of each model family in the form in which it is released, and one training step on it."""

from __future__ import annotations

import json
import re
from pathlib import Path
from typing import Any

import numpy as np
import torch
from safetensors.torch import load_file, save_file
from transformers import AutoConfig, AutoModelForCausalLM, AutoModelForImageTextToText

from rayflow.training.backends.single import PlainBackend
from rayflow.training.checkpoints import FolderStore
from rayflow.training.loop import train
from rayflow.training.pack import pack
from tests.conftest import tiny_tokenizer
from tests.training.helpers import random_branches, small_job, tiny_config, write_groups_of

GROUPS = random_branches(2)
"""Trained on, and compared on."""

_VISION = {"hidden_size": 32, "intermediate_size": 32, "num_hidden_layers": 1, "num_attention_heads": 2}
_QWEN_VISION = {
    "hidden_size": 32,
    "intermediate_size": 32,
    "depth": 1,
    "num_heads": 2,
    "out_hidden_size": 128,
}
MULTIMODAL = {
    "gemma3": ("gemma3_text", _VISION | {"image_size": 28, "patch_size": 14}),
    "gemma4": (
        "gemma4_text",
        _VISION | {"num_key_value_heads": 2, "head_dim": 16, "position_embedding_size": 16},
    ),
    "mistral3": ("ministral3", _VISION | {"image_size": 28, "patch_size": 14, "head_dim": 16}),
    "qwen3_5": ("qwen3_5_text", _QWEN_VISION),
    "qwen3_5_moe": ("qwen3_5_moe_text", _QWEN_VISION),
}
"""The language model of each, and the settings of a small vision tower."""
DENSE = (
    *(
        "llama",
        "qwen2",
        "qwen3",
        "qwen3_5",
        "gemma",
        "gemma2",
        "gemma3_text",
        "gemma3",
        "gemma4",
        "olmo2",
        "olmo3",
    ),
    *(
        "glm4",
        "mistral",
        "ministral",
        "mistral3",
        "phi3",
        "seed_oss",
        "granite",
        "granitemoehybrid",
        "cohere",
        "cohere2",
        "smollm3",
    ),
)
EXPERTS = ("gpt_oss", "mixtral", "qwen3_moe", "qwen3_5_moe", "glm4_moe")
"""Mixtures of experts, which are not trained with adapters."""
QUANTIZED = (
    ("gpt_oss", "mxfp4"),
    ("qwen3", "fp8_block"),
    ("qwen3_moe", "fp8_block"),
    ("mistral3", "fp8_tensor"),
)
"""Families that are released quantized, each with its scheme (see `quantize`)."""

# vLLM's CPU kernels take heads of 32 and more.
_SIZES = {
    "vocab_size": 320,
    "hidden_size": 128,
    "intermediate_size": 128,
    "head_dim": 32,
    "initializer_range": 0.08,
}
_TOKENS = {"bos_token_id": 1, "eos_token_id": 2, "max_position_embeddings": 128}
_QWEN3_5 = {
    "linear_key_head_dim": 128,  # as released; vLLM's CPU kernel refuses 32
    "linear_value_head_dim": 128,
    "rope_parameters": {"rope_type": "default", "rope_theta": 1e6, "partial_rotary_factor": 0.5}
    | {"mrope_section": [3, 3, 2], "mrope_interleaved": True},
}
_EXPERT_SIZES = {"moe_intermediate_size": 64, "shared_expert_intermediate_size": 64}
_SETTINGS: dict[str, dict[str, Any]] = {
    "gemma2": {"query_pre_attn_scalar": 32},
    "gemma3_text": {"final_logit_softcapping": None, "query_pre_attn_scalar": 32},
    # As the large Gemma 4 models, whose full-attention layers use their keys as values.
    "gemma4_text": {"vocab_size_per_layer_input": 320, "global_head_dim": 64, "attention_k_eq_v": True},
    "glm4_moe": _EXPERT_SIZES,
    # Normalized routing weights, as released. With the default routing of four experts vLLM's CPU build gives NaN.
    # Given a size, vLLM would add a shared expert that transformers lacks, and compute with uninitialized weights.
    "qwen3_moe": {"moe_intermediate_size": 64, "shared_expert_intermediate_size": 0}
    | {"norm_topk_prob": True, "num_experts": 8, "num_local_experts": 8},
    "qwen3_5_text": _QWEN3_5,
    "qwen3_5_moe_text": _QWEN3_5 | _EXPERT_SIZES,
}


def write_checkpoint(family: str, directory: Path, **settings: Any) -> Path:
    """A random two-layer model in float32, with a tokenizer."""
    text, vision = MULTIMODAL.get(family, (family, None))
    config = tiny_config(text, **_SIZES | _TOKENS | _SETTINGS.get(text, {}) | settings)
    auto: Any = AutoModelForCausalLM
    if vision is not None:
        config = AutoConfig.for_model(family, text_config=config.to_dict(), vision_config=vision)
        auto = AutoModelForImageTextToText
    with torch.random.fork_rng():
        torch.manual_seed(0)
        auto.from_config(config, dtype=torch.float32).save_pretrained(directory)
    tiny_tokenizer().save_pretrained(directory)
    return directory


def quantize(directory: Path, scheme: str) -> None:
    """Store a checkpoint as gpt-oss ("mxfp4"), Qwen3-FP8 ("fp8_block") or Ministral 3 ("fp8_tensor") are released."""
    weights = load_file(directory / "model.safetensors")
    generator = torch.Generator().manual_seed(0)
    for name, weight in list(weights.items()):
        if scheme == "mxfp4" and re.search(r"experts\.\w+_proj$", name):
            experts, inner, outer = weights.pop(name).shape
            shape = (experts, outer, inner // 32)
            weights[f"{name}_blocks"] = torch.randint(
                256, (*shape, 16), dtype=torch.uint8, generator=generator
            )
            weights[f"{name}_scales"] = torch.full(shape, 122, dtype=torch.uint8)
        elif scheme != "mxfp4" and name.endswith("_proj.weight") and "vision" not in name:
            scale = weight.abs().max() / 448
            weights[name] = (weight / scale).to(torch.float8_e4m3fn)
            blocks = [size // 32 for size in weight.shape] if scheme == "fp8_block" else []
            weights[f"{name}_scale_inv"] = torch.full(blocks, float(scale))
    save_file(weights, directory / "model.safetensors", {"format": "pt"})
    config = json.loads((directory / "config.json").read_text())
    fp8 = {"quant_method": "fp8", "activation_scheme": "dynamic"}
    config["quantization_config"] = {
        "mxfp4": {"quant_method": "mxfp4"},
        "fp8_block": fp8 | {"weight_block_size": [32, 32]},
        "fp8_tensor": fp8 | {"weight_block_size": None},
    }[scheme]
    (directory / "config.json").write_text(json.dumps(config))


def train_one_step(source: Path, output: Path, adapter: bool) -> tuple[Path, np.ndarray]:
    """The saved model, and the trainer's log-probabilities of the responses in `GROUPS` after the step."""
    output.mkdir()
    groups = write_groups_of(output / "groups.arrow", str(source), GROUPS)
    options = {"adapter": {"rank": 8}, "learning_rate": 3e-3} if adapter else {"learning_rate": 3e-4}
    job = small_job(str(source), groups, output, num_epochs=1, micro_batch_tokens=512, **options)
    backend = PlainBackend()
    train(job, backend, FolderStore(output / "checkpoints", 1))
    with torch.no_grad():
        return Path(job.model_dir), backend.logprobs(pack(GROUPS, shared=False)).cpu().numpy()


def load_plain(directory: Path) -> Any:
    """A whole model as plain transformers loads it; no weight may be missing."""
    is_mistral3 = AutoConfig.from_pretrained(directory).model_type == "mistral3"
    auto = AutoModelForImageTextToText if is_mistral3 else AutoModelForCausalLM
    model, info = auto.from_pretrained(
        directory, dtype=torch.float32, attn_implementation="eager", output_loading_info=True
    )
    assert not info["missing_keys"]
    return model.float()


def plain_logprobs(model: Any) -> np.ndarray:
    """Summed log-probabilities of the responses in `GROUPS`, by one plain forward pass for each."""
    sums = []
    for prompt, responses in GROUPS:
        for response in responses:
            ids = torch.from_numpy(np.concatenate([prompt, response])).long()
            with torch.no_grad():
                logits = model(input_ids=ids[None]).logits[0, len(prompt) - 1 : -1]
            sums.append(float(logits.log_softmax(-1).gather(1, ids[len(prompt) :, None]).sum()))
    return np.array(sums)
