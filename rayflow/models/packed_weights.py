"""Linear layers for inference on CPUs, with their weights in oneDNN's blocked layout.

`torch.nn.Linear` converts its weight to that layout at every call, which takes a tenth of a product in bfloat16.
"""

from __future__ import annotations

import torch
from torch import nn

from rayflow.runtime.hardware import processor_has


class PackedLinear(nn.Module):
    """Computes what `linear` does, without gradients."""

    def __init__(self, linear: nn.Linear) -> None:
        super().__init__()
        self._weight = torch.ops.mkldnn._reorder_linear_weight(linear.weight.detach())
        self.bias = linear.bias

    def forward(self, states: torch.Tensor) -> torch.Tensor:
        """[..., out] from [..., in]."""
        return torch.ops.mkldnn._linear_pointwise(states, self._weight, self.bias, "none", [], "")


def pack_weights(model: nn.Module) -> None:
    """Replace the attention and MLP projections that are in bfloat16 on a CPU. The model cannot be saved afterwards."""
    if not (torch.backends.mkldnn.is_available() and processor_has(torch.bfloat16)):
        return
    # The list has no leaves, so that each original weight is freed when its layer is replaced.
    for parent in [module for module in model.modules() if any(module.children())]:
        for name, child in list(parent.named_children()):
            if _is_projection(name, child):
                setattr(parent, name, PackedLinear(child))


def _is_projection(name: str, module: nn.Module) -> bool:
    """Routers and adapters are left out by their names: their parents read the weights themselves."""
    if type(module) is not nn.Linear or not name.endswith("_proj") or "forward" in vars(module):
        return False
    return module.weight.device.type == "cpu" and module.weight.dtype == torch.bfloat16
