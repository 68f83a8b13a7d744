"""RMSNorm and SwiGLU that keep only their inputs for the backward pass.

Their outputs take one or two elementwise operations to compute again, so the linear layers that follow keep a recipe
in their place. A Llama layer then keeps less than half as much. The forward pass is transformers' own, bit for bit.

They are used on CPUs, where this was measured to cost no time, and not under gradient checkpointing, which keeps less.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from functools import cached_property, partial
from typing import Any

import torch
from torch import nn
from torch.nn.functional import silu

from rayflow.models.fused_layers import is_llama_mlp, is_llama_norm

_RECIPE = "_rayflow_recipe"


@contextlib.contextmanager
def lean_layers(model: Any, device: torch.device) -> Iterator[None]:
    """Around a forward pass of a transformers model. Modules whose code differs from Llama's are left as they are."""
    if device.type != "cpu" or not torch.is_grad_enabled() or model.is_gradient_checkpointing:
        yield
        return
    replaced = {module: lean for module in model.modules() if (lean := _lean_forward(module)) is not None}
    for module, lean in replaced.items():
        module.forward = partial(lean, module)
    try:
        with torch.autograd.graph.saved_tensors_hooks(_pack, _unpack):
            yield
    finally:
        for module in replaced:
            del module.forward


def _lean_forward(module: nn.Module) -> Callable[..., torch.Tensor] | None:
    if "forward" in vars(module):
        return None
    return _norm if is_llama_norm(module) else _mlp if is_llama_mlp(module) else None


class _Recipe:
    """Computes a tensor again, once for all operations that have kept it."""

    def __init__(
        self, output: torch.Tensor, compute: Callable[..., torch.Tensor], *inputs: torch.Tensor
    ) -> None:
        self._compute, self._inputs = compute, [each.detach() for each in inputs]
        self.version = output._version

    @cached_property
    def value(self) -> torch.Tensor:
        return self._compute(*self._inputs)


def _pack(tensor: torch.Tensor) -> Any:
    base = tensor if tensor._base is None else tensor._base
    recipe = vars(base).get(_RECIPE)
    if recipe is not None and recipe.version == base._version:  # not changed in place since
        return recipe, tensor.shape, tensor.stride(), tensor.storage_offset()
    # An output would keep its own graph alive. A parameter must stay itself: ZeRO-3 swaps its data.
    return tensor if tensor.grad_fn is None else tensor.detach()


def _unpack(packed: Any) -> torch.Tensor:
    return packed if isinstance(packed, torch.Tensor) else packed[0].value.as_strided(*packed[1:])


def _norm(module: Any, hidden_states: torch.Tensor) -> torch.Tensor:
    # A copy, because ZeRO-3 has released the weight when the next layer's backward pass needs it.
    weight = module.weight.clone()
    output, inverse_rms = _RMSNorm.apply(hidden_states, weight, module.variance_epsilon)
    vars(output)[_RECIPE] = _Recipe(output, _normalized, hidden_states, inverse_rms, weight)
    return output


def _normalized(states: torch.Tensor, inverse_rms: torch.Tensor, weight: torch.Tensor) -> torch.Tensor:
    return weight * (states * inverse_rms).to(states.dtype)


class _RMSNorm(torch.autograd.Function):
    @staticmethod
    def forward(
        ctx: Any, states: torch.Tensor, weight: torch.Tensor, epsilon: float
    ) -> tuple[torch.Tensor, ...]:
        inverse_rms = torch.rsqrt(states.float().pow(2).mean(-1, keepdim=True) + epsilon).contiguous()
        ctx.save_for_backward(states, inverse_rms, weight)
        ctx.mark_non_differentiable(inverse_rms)
        return _normalized(states, inverse_rms, weight), inverse_rms

    @staticmethod
    @torch.autograd.function.once_differentiable
    def backward(ctx: Any, gradient: torch.Tensor, _: torch.Tensor) -> tuple[torch.Tensor | None, ...]:
        """LayerNorm's fused kernel with a mean of 0. Its term for the gradient through the mean is then taken back."""
        states, inverse_rms, weight = ctx.saved_tensors
        gradient, factors = gradient.float().contiguous(), weight.float()
        of_states, of_weight, _ = torch.ops.aten.native_layer_norm_backward(
            gradient,
            states.float().contiguous(),
            weight.shape,
            torch.zeros_like(inverse_rms),
            inverse_rms,
            factors,
            None,
            [True, ctx.needs_input_grad[1], False],
        )
        of_states += (gradient @ factors)[..., None] * inverse_rms / len(weight)
        return of_states.to(states.dtype), None if of_weight is None else of_weight.to(weight.dtype), None


def _mlp(module: Any, x: torch.Tensor) -> torch.Tensor:
    gate, up = module.gate_proj(x), module.up_proj(x)
    product = _SwiGLU.apply(gate, up)
    vars(product)[_RECIPE] = _Recipe(product, _gated, gate, up)
    return module.down_proj(product)


def _gated(gate: torch.Tensor, up: torch.Tensor) -> torch.Tensor:
    return silu(gate).mul_(up)


class _SwiGLU(torch.autograd.Function):
    @staticmethod
    def forward(ctx: Any, gate: torch.Tensor, up: torch.Tensor) -> torch.Tensor:
        ctx.save_for_backward(gate, up)
        return _gated(gate, up)

    @staticmethod
    @torch.autograd.function.once_differentiable
    def backward(ctx: Any, gradient: torch.Tensor) -> tuple[torch.Tensor, torch.Tensor]:
        gate, up = ctx.saved_tensors
        return torch.ops.aten.silu_backward(gradient * up, gate), _gated(gate, gradient)
