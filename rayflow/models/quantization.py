"""Quantized checkpoints: which are dequantized when they are loaded, and why the others are refused.

Everything here is decided from config.json and the safetensors headers.

FP8 may have a scale per block, row or tensor. Loading fails if an FP8 weight has no scale or is no multiple of the
block size, and on quantized tensors that config.json does not declare. A model is saved in the training's dtype, with
the tensor names of an unquantized checkpoint.
"""

from __future__ import annotations

import math
import re
from collections.abc import Mapping
from importlib.util import find_spec
from typing import Any

from rayflow.errors import ModelError
from rayflow.models.resolve import ADAPTER, StoredTensor, Tensors, base_of, config_path
from rayflow.storage.files import read_json

_FP8 = ("fp8", "mxfp8")
DEQUANTIZED = (*_FP8, "mxfp4")
"""Methods whose weights become ordinary floating-point parameters, which can be trained."""

_INFERENCE_PACKAGES = {
    "awq": "gptqmodel",
    "bitsandbytes": "bitsandbytes",
    "compressed-tensors": "compressed_tensors",
    "gptq": "gptqmodel",
    "hqq": "hqq",
    "torchao": "torchao",
}
"""With these packages transformers runs a checkpoint as it is stored. Its weights get no gradients."""

_SETTINGS_FILES = {
    "hf_quant_config.json": "modelopt",
    "quantize_config.json": "gptq",
    "quant_config.json": "awq",
}
"""Where older quantizers put their settings. vLLM reads them, and transformers does not."""

_TENSOR_SIGNS = {
    r"\.g_idx$": "gptq",
    r"\.qweight$": "gptq or awq",
    r"\.weight_packed$": "compressed-tensors",
    r"\.(absmax|SCB)$": "bitsandbytes",
    r"\.weight_scale_2$": "modelopt",
    r"\.trellis$|\.q_weight$": "exllama",
    r"\.biases$": "mlx",
    r"_proj_blocks$": "mxfp4",
    r"\.weight_scale_inv$": "fp8",
}
_FP8_SCALES = ("weight_scale_inv", "weight_scale", "scale")
_FP8_BLOCK = (128, 128)  # transformers' default


def quantization_config(model: str) -> dict[str, Any]:
    """The quantization settings of a model or an adapter's base model, with `quant_method`; empty if it has none."""
    path = config_path(model)
    config = {} if path is None else read_json(path)
    if isinstance(config.get("quantization"), dict) and "group_size" in config["quantization"]:
        return {"quant_method": "mlx"}
    stored = (
        config.get("quantization_config")
        or (config.get("text_config") or {}).get("quantization_config")
        or config.get("compression_config")
    )
    if not stored:
        beside = (
            method for name, method in _SETTINGS_FILES.items() if path and path.with_name(name).is_file()
        )
        return {"quant_method": method} if (method := next(beside, None)) else {}
    is_bitsandbytes = stored.get("load_in_4bit") or stored.get("load_in_8bit")
    method = "bitsandbytes" if is_bitsandbytes else stored.get("quant_method") or stored.get("quant_algo")
    return {**stored, "quant_method": str(method or "unnamed method").lower()}


def needs_own_kernels(model: str) -> bool:
    """Whether a model is quantized by a method that is not dequantized here."""
    stored = quantization_config(model)
    return bool(stored) and stored["quant_method"] not in DEQUANTIZED


def check_quantization(model: str, *, for_training: bool) -> None:
    """Refuse a quantization method that cannot be loaded for this purpose.

    Raises:
        ModelError: names the method.
    """
    if not needs_own_kernels(model):
        return
    method = quantization_config(model)["quant_method"]
    # transformers would ignore settings outside config.json, which are known by the method's name alone.
    package = _INFERENCE_PACKAGES.get(method) if len(quantization_config(model)) > 1 else None
    if not for_training and package is not None and find_spec(package) is not None:
        return
    advice = _unquantized_advice(model)
    if for_training and method == "bitsandbytes":
        advice += " For QLoRA, set train.adapter.base=4bit: that quantizes the weights when they are loaded."
    elif not for_training and package is not None:
        advice += f" Or install the package {package}, which lets transformers run it quantized."
    raise ModelError(
        f"The weights of model '{base_of(model) or model}' are stored quantized ({method}), and only "
        f"FP8 and MXFP4 checkpoints can be dequantized. {advice}"
    )


def _unquantized_advice(model: str) -> str:
    if base_of(model) is None:
        return "Use the unquantized model that it was made from."
    return f"Set base_model_name_or_path in the {ADAPTER} of '{model}' to the unquantized model."


def dequantize_arguments(model: str) -> dict[str, Any]:
    """Arguments for `from_pretrained` that dequantize a checkpoint; empty where there is nothing of the kind to do."""
    stored = quantization_config(model)
    # compressed-tensors unpacks its weights, but keeps them frozen and goes on quantizing activations.
    if stored.get("quant_method") not in (*DEQUANTIZED, "compressed-tensors"):
        return {}
    from transformers.quantizers.auto import AutoQuantizationConfig

    arguments = {"quantization_config": AutoQuantizationConfig.from_dict(stored | {"dequantize": True})}
    if stored["quant_method"] in _FP8:
        # AutoFP8 and vLLM store the same multiplier under this name. transformers would load the weights unscaled.
        arguments["key_mapping"] = {r"\.weight_scale$": ".weight_scale_inv"}
    return arguments


def dequantized_tensors(model: str, tensors: Tensors) -> Tensors:
    """The names and shapes that a checkpoint's tensors have after dequantization.

    Raises:
        ModelError: a quantized tensor has no scale that fits it, or config.json does not declare the quantization.
    """
    stored = quantization_config(model)
    found = dict(tensors)
    if stored.get("quant_method") in _FP8:
        _apply_fp8_scales(model, found, stored)
    elif stored.get("quant_method") == "mxfp4":
        _unpack_mxfp4(model, found)
    signs = (
        (name, method) for sign, method in _TENSOR_SIGNS.items() for name in found if re.search(sign, name)
    )
    narrow = (
        (name, tensor.dtype)
        for name, tensor in found.items()
        if tensor.dtype.startswith(("F8", "F4"))
        or (name.endswith(".weight") and tensor.dtype[:1] in ("I", "U"))
    )
    if leftover := next(signs, None) or next(narrow, None):
        raise ModelError(
            f"Model '{base_of(model) or model}' has quantized tensors ({leftover[1]}), such as {leftover[0]}, that no "
            f"quantization_config in its config.json describes. {_unquantized_advice(model)} If config.json was "
            "edited, restore it."
        )
    return found


def _apply_fp8_scales(model: str, tensors: Tensors, stored: Mapping[str, Any]) -> None:
    for name, weight in list(tensors.items()):
        if not weight.dtype.startswith("F8") and weight.dtype != "I8" or name not in tensors:
            continue
        if name.endswith(".weight"):
            candidates = [name.removesuffix("weight") + suffix for suffix in _FP8_SCALES]
        elif "scale" not in name.rpartition(".")[2]:
            candidates = [f"{name}_scale_inv"]
        else:
            continue
        scale = next((tensors.pop(each) for each in candidates if each in tensors), None)
        if scale is None:
            raise ModelError(
                f"Model '{model}' is stored quantized (fp8) and lacks {candidates[0]}, the scale of that weight. "
                "Download it again, or use the unquantized model."
            )
        # Two FP4 values share an int8.
        shape = (*weight.shape[:-1], weight.shape[-1] * 2) if weight.dtype == "I8" else weight.shape
        if not _scale_fits(shape, scale, stored.get("weight_block_size") or _FP8_BLOCK):
            raise ModelError(
                f"Model '{model}' is stored quantized (fp8), and transformers cannot dequantize {name} of shape "
                f"{list(shape)} with scales of shape {list(scale.shape)}. {_unquantized_advice(model)}"
            )
        tensors[name] = StoredTensor(shape, weight.num_bytes, "BF16")


def _scale_fits(shape: tuple[int, ...], scale: StoredTensor, block: tuple[int, int]) -> bool:
    """transformers divides a matrix evenly among its scales, which misplaces them where the last block is shorter."""
    if scale.numbers == 1:
        return True
    if len(scale.shape) < 2 or len(shape) < 2:
        return False
    return all(
        count == 1 or (size % count == 0 and (size % width == 0 or count != math.ceil(size / width)))
        for size, count, width in zip(shape[-2:], scale.shape[-2:], block, strict=True)
    )


def _unpack_mxfp4(model: str, tensors: Tensors) -> None:
    for name in [name.removesuffix("_blocks") for name in tensors if name.endswith("_proj_blocks")]:
        blocks, scales = tensors.pop(f"{name}_blocks"), tensors.pop(f"{name}_scales", None)
        if scales is None or len(blocks.shape) != 4 or scales.shape != blocks.shape[:-1]:
            raise ModelError(
                f"Model '{model}' is stored quantized (mxfp4), and {name}_scales is missing or does not match "
                f"{name}_blocks. Download it again."
            )
        experts, outputs, groups, num_bytes = blocks.shape
        tensors[name] = StoredTensor((experts, groups * num_bytes * 2, outputs), blocks.num_bytes, "BF16")
