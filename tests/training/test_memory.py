"""The size of a model and the memory of its training: against known models, DeepSpeed's shares, and PyTorch itself."""

from __future__ import annotations

import json
import math
import struct
from dataclasses import replace
from pathlib import Path

import pytest

from rayflow.runtime.gpu_specs import GIB, gpu_called
from rayflow.training.activations import Activations
from rayflow.training.backends.base import trained_weights
from rayflow.training.job import TrainJob
from rayflow.training.memory import (
    CHOSEN,
    ModelSize,
    checkpoint_bytes,
    chosen_for,
    model_size,
    saved_bytes,
    state_bytes,
    trained_parameters,
    training_bytes,
)
from rayflow.training.options import TrainOptions
from rayflow.training.pass_sizes import PassSizes
from rayflow.training.scorers import build_scorer

LLAMA_8B_CONFIG = {
    "model_type": "llama",
    "hidden_size": 4096,
    "intermediate_size": 14336,
    "num_hidden_layers": 32,
    "num_attention_heads": 32,
    "num_key_value_heads": 8,
    "vocab_size": 128256,
}
LLAMA_8B = ModelSize(
    parameters=8_030_261_248,
    active=8_030_261_248,
    stored=16_060_522_496,
    quantized=False,
    layers=32,
    hidden=4096,
    inner=14336,
    vocabulary=128256,
    linear=32 * (2 * 4096 * 4096 + 2 * 1024 * 4096 + 3 * 4096 * 14336),
    edges=32 * (2 * (4096 + 4096) + 2 * (1024 + 4096) + 3 * (4096 + 14336)),
    activations=Activations.of(LLAMA_8B_CONFIG),
)
LLAMA_70B = replace(
    LLAMA_8B,
    parameters=70_553_706_496,
    active=70_553_706_496,
    stored=141_107_412_992,
    layers=80,
    hidden=8192,
    linear=80 * (2 * 8192 * 8192 + 2 * 1024 * 8192 + 3 * 8192 * 28672),
    edges=80 * (2 * (8192 + 8192) + 2 * (1024 + 8192) + 3 * (8192 + 28672)),
    activations=Activations.of(
        LLAMA_8B_CONFIG
        | {
            "hidden_size": 8192,
            "intermediate_size": 28672,
            "num_hidden_layers": 80,
            "num_attention_heads": 64,
        }
    ),
)
H100 = 79 * GIB


def write_headers(folder: Path, config: dict, *files: dict[str, list[int]]) -> Path:
    """A model folder whose weights are holes in its files: what is read of them is the headers."""
    folder.mkdir()
    (folder / "config.json").write_text(json.dumps(config))
    places = {}
    for number, shapes in enumerate(files):
        name, header, end = f"model-{number}.safetensors", {}, 0
        for tensor, shape in shapes.items():
            begin, end = end, end + 2 * math.prod(shape)
            header[tensor] = {"dtype": "BF16", "shape": shape, "data_offsets": [begin, end]}
            places[tensor] = name
        text = json.dumps(header).encode()
        with (folder / name).open("wb") as file:
            file.write(struct.pack("<Q", len(text)) + text)
            file.truncate(8 + len(text) + end)
    index = {"metadata": {"total_size": 0}, "weight_map": places}
    (folder / "model.safetensors.index.json").write_text(json.dumps(index))
    return folder


def llama_shapes(config: dict) -> dict[str, list[int]]:
    hidden, inner, kept = config["hidden_size"], config["intermediate_size"], 1024
    found = {name: [config["vocab_size"], hidden] for name in ("model.embed_tokens.weight", "lm_head.weight")}
    found["model.norm.weight"] = [hidden]
    for layer in range(config["num_hidden_layers"]):
        at = f"model.layers.{layer}"
        found |= {f"{at}.self_attn.{name}_proj.weight": [hidden, hidden] for name in "qo"}
        found |= {f"{at}.self_attn.{name}_proj.weight": [kept, hidden] for name in "kv"}
        found |= {f"{at}.mlp.{name}_proj.weight": [inner, hidden] for name in ("gate", "up")}
        found[f"{at}.mlp.down_proj.weight"] = [hidden, inner]
        found |= {f"{at}.{name}_layernorm.weight": [hidden] for name in ("input", "post_attention")}
    return found


def test_a_model_of_eight_billion_parameters_is_measured_without_its_weights(tmp_path: Path) -> None:
    config = LLAMA_8B_CONFIG
    shapes = list(llama_shapes(config).items())
    folder = write_headers(tmp_path / "llama", config, dict(shapes[:100]), dict(shapes[100:]))
    assert model_size(str(folder)) == LLAMA_8B


def test_of_a_mixture_of_experts_those_count_that_one_token_passes(tmp_path: Path) -> None:
    config = {
        "model_type": "qwen3_moe",
        "hidden_size": 8,
        "num_hidden_layers": 1,
        "num_experts": 16,
        "num_experts_per_tok": 2,
        "moe_intermediate_size": 4,
        "vocab_size": 10,
    }
    shapes = {f"model.layers.0.mlp.experts.{i}.up_proj.weight": [4, 8] for i in range(16)}
    folder = write_headers(tmp_path / "moe", config, shapes | {"lm_head.weight": [10, 8]})
    size = model_size(str(folder))
    assert size is not None
    assert (size.parameters, size.active, size.inner) == (16 * 32 + 80, 2 * 32 + 80, 8)
    assert not size.whole_logits


def test_of_weights_in_four_bits_all_parameters_count(tmp_path: Path) -> None:
    """gpt-oss stores two in a number, and they are made whole where transformers reads it."""
    packed = "model.layers.0.mlp.experts.down_proj"
    shapes = {f"{packed}_blocks": [2, 8, 1, 16], f"{packed}_scales": [2, 8, 1], "lm_head.weight": [10, 8]}
    config = {"model_type": "gpt_oss", "quantization_config": {"quant_method": "mxfp4"}}
    size = model_size(str(write_headers(tmp_path / "packed", config, shapes)))
    assert size is not None and size.quantized
    assert size.loaded() == 2 * (2 * 2 * 8 * 16 + 80)
    assert size.loaded("auto") == 2 * (2 * 8 * 16 + 2 * 8 + 80)  # all of the files


def test_a_family_whose_head_is_not_known_holds_all_logits(tmp_path: Path) -> None:
    size = model_size(
        str(write_headers(tmp_path / "new", {"model_type": "new"}, {"lm_head.weight": [10, 8]}))
    )
    assert size is not None and size.whole_logits


def test_nothing_is_said_of_a_model_that_cannot_be_looked_at(tmp_path: Path) -> None:
    assert model_size(str(tmp_path)) is None
    (tmp_path / "without").mkdir()
    (tmp_path / "without" / "config.json").write_text("{}")
    assert model_size(str(tmp_path / "without")) is None


@pytest.mark.parametrize(("stage", "gigabytes"), [(1, 60.2), (2, 32.1), (3, 18.1)])
def test_each_stage_of_zero_splits_more(stage: int, gigabytes: float) -> None:
    held = state_bytes(LLAMA_8B, TrainOptions(zero_stage=stage), workers=8)
    assert held / 1e9 == pytest.approx(gigabytes, abs=0.1)
    assert state_bytes(LLAMA_8B, TrainOptions(zero_stage=stage), 1) == 18 * LLAMA_8B.parameters


@pytest.mark.parametrize(
    ("adapter", "gigabytes"), [({"rank": 32}, 16.1 + 1.5), ({"rank": 32, "base": "4bit"}, 5.7 + 1.5)], ids=str
)
def test_an_adapter_takes_the_weights_and_little_more(adapter: dict, gigabytes: float) -> None:
    options = TrainOptions(adapter=adapter)
    held = state_bytes(LLAMA_8B, options, workers=1)
    assert held / 1e9 == pytest.approx(gigabytes, abs=0.1)
    assert checkpoint_bytes(LLAMA_8B, options) == 14 * 32 * LLAMA_8B.edges
    assert saved_bytes(LLAMA_8B, options) < 0.02 * LLAMA_8B.stored


def test_an_adapter_has_as_many_parameters_as_peft_makes(tiny_model: str, tmp_path: Path) -> None:
    options = TrainOptions(adapter={"rank": 4})
    scorer = build_scorer(TrainJob(options, tiny_model, tmp_path / "none", tmp_path, seed=0))
    size = model_size(tiny_model)
    assert size is not None
    assert trained_parameters(size, options) == sum(weight.numel() for weight in trained_weights(scorer))


def chosen(size: ModelSize, workers: int, memory: float = H100, longest: int = 0, **given: object) -> tuple:
    options = TrainOptions.model_validate(given)
    names = [name for name in CHOSEN if name not in given]
    found = chosen_for(size, options, workers, memory, names, PassSizes(longest))
    assert list(found) == names
    return tuple(found.values())


def test_settings_follow_from_the_memory() -> None:
    widths = {"num_hidden_layers": 16, "hidden_size": 2048, "intermediate_size": 8192}
    activations = Activations.of(LLAMA_8B_CONFIG | widths)
    small = replace(LLAMA_8B, parameters=1_000_000_000, layers=16, hidden=2048, activations=activations)
    assert chosen(small, 8) == (1, False, 16384)
    assert chosen(LLAMA_8B, 8)[:2] == (2, False)
    assert chosen(LLAMA_8B, 8, longest=12_000)[:2] == (1, True)
    assert chosen(LLAMA_70B, 32) == (3, True, 13312)
    assert chosen(small, 1) == (1, False, 16384)


def test_four_bits_are_not_split() -> None:
    """A 70B in 4 bits, which ZeRO-3 could split, has no room beside a long pass on one GPU of 40 GiB."""
    assert chosen(LLAMA_70B, 8, memory=39 * GIB, adapter={"base": "4bit"})[0] == 2
    assert chosen(LLAMA_70B, 8, memory=39 * GIB, adapter={})[0] == 3


def test_a_checkpoint_that_is_tried_between_two_steps_needs_room_beside_the_state() -> None:
    options = TrainOptions()
    room = H100 - state_bytes(LLAMA_8B, options.model_copy(update={"zero_stage": 2}), 8)
    assert chosen_for(LLAMA_8B, options, 8, H100, beside=0.5 * room)["zero_stage"] == 2
    assert chosen_for(LLAMA_8B, options, 8, H100, beside=room)["zero_stage"] == 3


def test_what_is_given_stays_and_the_rest_fits_it() -> None:
    assert chosen(LLAMA_8B, 8, zero_stage=1) == (True, 16384)
    assert chosen(LLAMA_8B, 8, zero_stage=3, gradient_checkpointing=False)[0] >= 4096
    assert chosen(LLAMA_8B, 8, micro_batch_tokens=2048) == (2, False)
    assert chosen(LLAMA_8B, 8, micro_batch_tokens=16384) == (1, True)
    assert chosen(LLAMA_8B, 8, memory=60 * GIB, longest=12_000)[:2] == (2, True)


@pytest.mark.parametrize("workers", [1, 2, 4, 8, 32, 64])
@pytest.mark.parametrize("size", [LLAMA_8B, LLAMA_70B], ids=["8B", "70B"])
def test_what_is_chosen_fits_where_anything_does(size: ModelSize, workers: int) -> None:
    names = ("zero_stage", "gradient_checkpointing", "micro_batch_tokens")
    options = TrainOptions().model_copy(update=dict(zip(names, chosen(size, workers), strict=True)))
    least = TrainOptions(zero_stage=3, gradient_checkpointing=True, micro_batch_tokens=1024)
    assert (training_bytes(size, options, workers) <= H100) == (
        training_bytes(size, least, workers) <= 0.95 * H100
    )


@pytest.mark.parametrize(
    ("name", "kind"),
    [
        ("NVIDIA H100 80GB HBM3", "H100"),
        ("NVIDIA A100-SXM4-80GB", "A100-80GB"),
        ("NVIDIA A100 80GB PCIe", "A100-80GB"),
        ("NVIDIA A100-SXM4-40GB", "A100"),
        ("NVIDIA L40S", "L40S"),
        ("NVIDIA L4", "L4"),
        ("l4", "L4"),
        ("A100-80GB", "A100-80GB"),
        ("NVIDIA GeForce RTX 4090", None),
        (None, None),
    ],
)
def test_a_gpu_is_known_by_nvidias_names(name: str | None, kind: str | None) -> None:
    found = gpu_called(name)
    assert (found.name if found else None) == kind
