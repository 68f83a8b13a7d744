"""vLLM's CPU worker for one LoRA adapter, which it applies with two matrix multiplications for each layer.

vLLM's own CPU kernels serve many adapters at once by copying an adapter's matrices for every token. At rank 32 that is
half a megabyte for each token of a small model's layer, and gigabytes for a batch of prompts.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import torch
from torch.nn.functional import linear
from vllm.lora.punica_wrapper.punica_cpu import PunicaWrapperCPU
from vllm.platforms import current_platform

from rayflow.models.vllm.cpu_worker import ReproducibleWorker


class LoraWorker(ReproducibleWorker):
    """For `worker_cls`. With room for several adapters it keeps vLLM's kernels."""

    def load_model(self, *args: Any, **kwargs: Any) -> None:
        if self.vllm_config.lora_config.max_loras == 1:
            # vLLM has no setting for the kernels: it asks the platform when it wraps the model's layers.
            current_platform.get_punica_wrapper = lambda: f"{__name__}.{SingleLoraKernels.__name__}"
        super().load_model(*args, **kwargs)


class SingleLoraKernels(PunicaWrapperCPU):
    """vLLM's interface for LoRA kernels. "Shrink" is the product with A, and "expand" the product with B."""

    def add_shrink(
        self,
        y: Sequence[torch.Tensor],
        x: torch.Tensor,
        lora_a_stacked: Sequence[torch.Tensor],
        scale: float,
        **kwargs: Any,
    ) -> None:
        for output, a in zip(y, lora_a_stacked, strict=True):
            _rows(output).copy_(_product(x, a)).mul_(scale)

    def add_expand(
        self,
        y: torch.Tensor,
        x: Sequence[torch.Tensor],
        lora_b_stacked: Sequence[torch.Tensor],
        output_slices: Sequence[int],
        offset_start: int = 0,
        add_inputs: bool = True,
        **kwargs: Any,
    ) -> None:
        for shrunk, b, width in zip(x, lora_b_stacked, output_slices, strict=True):
            output = _rows(y)[:, offset_start : offset_start + width]
            _expand(output, shrunk, b, self.token_lora_indices, add_inputs)
            offset_start += width

    def add_lora_embedding(
        self,
        y: torch.Tensor,
        x: torch.Tensor,
        lora_b_stacked: torch.Tensor,
        add_inputs: bool = True,
        **kwargs: Any,
    ) -> None:
        _expand(_rows(y), x, lora_b_stacked, self.token_lora_indices, add_inputs)

    def add_lora_logits(
        self,
        y: torch.Tensor,
        x: torch.Tensor,
        lora_a_stacked: torch.Tensor,
        lora_b_stacked: torch.Tensor,
        scale: float,
        **kwargs: Any,
    ) -> None:
        _expand(_rows(y), _product(x, lora_a_stacked) * scale, lora_b_stacked, self.sampler_indices, True)


def _rows(tensor: torch.Tensor) -> torch.Tensor:
    return tensor.view(-1, tensor.shape[-1])


def _product(x: torch.Tensor, stacked: torch.Tensor) -> torch.Tensor:
    """With the only adapter's matrix."""
    return linear(_rows(x).to(stacked.dtype), _rows(stacked))


def _expand(y: torch.Tensor, x: torch.Tensor, b: torch.Tensor, slots: torch.Tensor, add_inputs: bool) -> None:
    """`slots` is -1 for each row of a request without the adapter."""
    x = _rows(x)
    change = _product(x * (slots[: len(x), None] >= 0), b)
    width = min(y.shape[1], change.shape[1])  # the model and the adapter pad the vocabulary differently
    if not add_inputs:
        y[:, :width] = 0
    y[:, :width] += change[:, :width]
