"""A transformers model for inference on CPUs: fused RMSNorm and SwiGLU, and packed weights.

`torch.nn.Linear` packs its weight at every call, which takes a tenth of a product in bfloat16.
"""

from __future__ import annotations

from functools import partial
from typing import Any

import torch
from torch import nn

from rayflow.models.cpu import linear, rms_norm, swiglu
from rayflow.models.llama_modules import is_rms_norm, is_swiglu
from rayflow.runtime.hardware import processor_has


class PackedLinear(nn.Module):
    """Computes what `layer` does, without gradients: in oneDNN, or in rayflow's kernel if that supports it."""

    def __init__(self, layer: nn.Linear) -> None:
        super().__init__()
        pack = (
            linear.PackedWeight if linear.supports(layer.weight) else torch.ops.mkldnn._reorder_linear_weight
        )
        self._weight = pack(layer.weight.detach())
        self.bias = layer.bias

    def forward(self, states: torch.Tensor) -> torch.Tensor:
        """[..., out] from [..., in]."""
        if isinstance(self._weight, linear.PackedWeight):
            return self._weight.linear(states, self.bias)
        return torch.ops.mkldnn._linear_pointwise(states, self._weight, self.bias, "none", [], "")


def optimize_for_inference(model: nn.Module) -> None:
    """Change the model in place. It cannot be trained or saved afterwards."""
    _pack_weights(model)
    for module in model.modules():
        if is_rms_norm(module):
            module.forward = partial(_norm, module)
        elif is_swiglu(module):
            module.forward = partial(_mlp, module)


def _norm(module: Any, hidden_states: torch.Tensor) -> torch.Tensor:
    if rms_norm.supports(hidden_states, module.weight):
        return rms_norm.rms_norm(hidden_states, module.weight, module.variance_epsilon)
    return type(module).forward(module, hidden_states)


def _mlp(module: Any, x: torch.Tensor) -> torch.Tensor:
    gate, up = module.gate_proj(x), module.up_proj(x)
    return module.down_proj(
        swiglu.swiglu(gate, up) if swiglu.supports(gate, up) else module.act_fn(gate) * up
    )


def _pack_weights(model: nn.Module) -> None:
    """Replace the attention and MLP projections."""
    # The list has no leaves, so that each original weight is freed when its layer is replaced.
    for parent in [module for module in model.modules() if any(module.children())]:
        for name, child in list(parent.named_children()):
            if _is_projection(name, child) and _gains_by_packing(child.weight):
                setattr(parent, name, PackedLinear(child))


def _is_projection(name: str, module: nn.Module) -> bool:
    """Routers and adapters are left out by their names: their parents read the weights themselves."""
    return type(module) is nn.Linear and name.endswith("_proj") and "forward" not in vars(module)


def _gains_by_packing(weight: Any) -> bool:
    if weight.is_cpu and weight.dtype == torch.bfloat16:
        return torch.backends.mkldnn.is_available() and processor_has(torch.bfloat16)
    return linear.supports(weight)
