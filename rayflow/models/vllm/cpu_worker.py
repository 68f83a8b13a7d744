"""vLLM's CPU worker with faster linear layers, attention, sampling, RMSNorm and SwiGLU (see `models.cpu`).

The hooks and the cache's layout are not public in vLLM, whose version is pinned.
tests/engines/test_vllm_cpu_worker.py fails if they change.
"""

from __future__ import annotations

from contextlib import nullcontext
from functools import partial
from typing import Any

import numpy as np
import torch
from vllm.model_executor.layers import utils as layer_utils
from vllm.model_executor.layers.activation import SiluAndMul
from vllm.model_executor.layers.layernorm import RMSNorm
from vllm.v1.attention.backend import AttentionType
from vllm.v1.attention.backends.cpu_attn import CPUAttentionBackendImpl
from vllm.v1.sample.sampler import Sampler
from vllm.v1.worker.cpu_worker import CPUWorker

from rayflow.models.cpu import linear, paged_attention, rms_norm, swiglu
from rayflow.models.vllm.cpu_sampler import CpuSampler
from rayflow.runtime.threads import timer_slack

MIN_SEQUENCES = 16
"""In a smaller batch, vLLM's attention is as fast: it starts sooner, and splits a sequence between threads."""
_GLOO_SLACK_S = 0.1
_dispatch_gemm = layer_utils.dispatch_cpu_unquantized_gemm


class CpuWorker(CPUWorker):
    """For `worker_cls`."""

    def init_device(self) -> None:
        # Each of vLLM's Gloo groups has a thread that wakes up 100 times a second. In one process none is ever used.
        with timer_slack(_GLOO_SLACK_S) if self.parallel_config.world_size == 1 else nullcontext():
            super().init_device()

    def load_model(self, *args: Any, **kwargs: Any) -> None:
        if self.model_config.enforce_eager:
            # vLLM frees each weight when it has packed it, so `use_kernels` would come too late.
            layer_utils.dispatch_cpu_unquantized_gemm = _pack_weight
        super().load_model(*args, **kwargs)
        self.use_kernels()

    def use_kernels(self) -> None:
        """Put the kernels into a newly loaded model."""
        runner = self.model_runner
        if type(getattr(runner, "sampler", None)) is Sampler:
            runner.sampler = CpuSampler(runner.sampler.logprobs_mode, runner.sampler.use_fp64_gumbel)
        for module in runner.get_model().modules():
            if _is_plain_attention(getattr(module, "impl", None)):
                module.impl.__class__ = _Attention
            elif type(module) is RMSNorm and self.model_config.enforce_eager:  # compilation fuses it too
                module.forward = partial(_add_and_normalize, module)
            elif type(module) is SiluAndMul and self.model_config.enforce_eager:
                module.forward = _silu_and_mul


def _pack_weight(layer: Any, remove_weight: bool) -> None:
    if not linear.supports(layer.weight):
        _dispatch_gemm(layer, remove_weight)
        return
    packed = linear.PackedWeight(layer.weight)
    layer.cpu_linear = lambda x, weight, bias: packed.linear(x, bias)
    if remove_weight:
        layer.weight = torch.nn.Parameter(layer.weight.new_empty(0), requires_grad=False)


def _is_plain_attention(impl: Any) -> bool:
    return (
        type(impl) is CPUAttentionBackendImpl
        and impl.attn_type == AttentionType.DECODER
        and impl.sliding_window == -1
        and impl.alibi_slopes is None
        and impl.sinks is None
        and not impl.logits_soft_cap
    )


class _Attention(CPUAttentionBackendImpl):
    def forward(
        self,
        layer: Any,
        query: torch.Tensor,
        key: torch.Tensor,
        value: torch.Tensor,
        kv_cache: torch.Tensor,
        attn_metadata: Any,
        output: torch.Tensor,
        **kwargs: Any,
    ) -> torch.Tensor:
        batch = attn_metadata
        if not (
            batch is not None
            and len(batch.seq_lens) >= MIN_SEQUENCES
            and batch.causal
            and layer.isa == "vec"  # AMX has another layout
            and kv_cache.shape[2:] == (paged_attention.BLOCK, 2 * self.head_size)
            and paged_attention.supports(query, kv_cache, output)
            and output.is_contiguous()
        ):
            return super().forward(layer, query, key, value, kv_cache, batch, output, **kwargs)
        starts, lengths, blocks = (
            each.numpy() for each in (batch.query_start_loc, batch.seq_lens, batch.block_table)
        )
        sequences = paged_attention.Sequences(starts, lengths, np.zeros_like(lengths), blocks)
        paged_attention.paged_attention(query, kv_cache, sequences, self.scale, output)
        return output


def _add_and_normalize(norm: Any, x: torch.Tensor, residual: torch.Tensor | None = None) -> Any:
    """In eager mode, vLLM runs a dozen PyTorch operators for this."""
    is_plain = norm.variance_size_override is None and (residual is None or residual.dtype == x.dtype)
    if not (is_plain and rms_norm.supports(x, norm.weight)):
        return RMSNorm.forward(norm, x, residual)
    states = x if residual is None else x + residual
    normalized = rms_norm.rms_norm(states, norm.weight, norm.variance_epsilon)
    return normalized if residual is None else (normalized, states)


def _silu_and_mul(x: torch.Tensor) -> torch.Tensor:
    gate, up = x.chunk(2, dim=-1)
    return swiglu.swiglu(gate, up) if swiglu.supports(gate, up) else SiluAndMul.forward_native(x)
