"""Puts `fused_operations` into the modules of a transformers model that have Llama's code."""

from __future__ import annotations

import inspect
from functools import cache, partial
from types import FunctionType
from typing import TYPE_CHECKING, Any, Literal

if TYPE_CHECKING:
    from torch import Tensor

FusedLayers = bool | Literal["auto"]
_ROPE = "apply_rotary_pos_emb"
_setting: FusedLayers = "auto"


def set_fused_layers(setting: FusedLayers) -> None:
    """Apply `compute.fused_layers` to the models that this process loads from now on."""
    global _setting
    _setting = setting


def fuse_layers(model: Any) -> None:
    """Replace the forward passes, if the setting says so. Weights and their names stay."""
    import torch

    if not (torch.cuda.is_available() if _setting == "auto" else _setting):
        return
    for module in model.modules():
        if "forward" not in vars(module):
            forward = _norm if is_llama_norm(module) else _mlp if is_llama_mlp(module) else _attention(module)
            if forward is not None:
                module.forward = partial(forward, module)


def is_llama_norm(module: Any) -> bool:
    return _same_code(type(module).forward, _llama().LlamaRMSNorm.forward)


def is_llama_mlp(module: Any) -> bool:
    has_code = _same_code(type(module).forward, _llama().LlamaMLP.forward)
    return has_code and type(module.act_fn).__name__ in ("SiLU", "SiLUActivation")


@cache
def _llama() -> Any:
    from transformers.models.llama import modeling_llama

    return modeling_llama


@cache
def _same_code(function: Any, other: Any) -> bool:
    """transformers copies Llama's code into each family under another name, so its bytecode identifies it."""
    if not (isinstance(function, FunctionType) and isinstance(other, FunctionType)):
        return False
    one, two = (inspect.unwrap(each).__code__ for each in (function, other))
    return (one.co_code, one.co_names, one.co_consts) == (two.co_code, two.co_names, two.co_consts)


def _attention(module: Any) -> FunctionType | None:
    """The module's own forward pass with another rotary function. Other models of its family keep theirs."""
    own = type(module).forward
    if not isinstance(own, FunctionType) or _ROPE not in own.__code__.co_names:
        return None
    if not all(
        _same_code(own.__globals__.get(name), getattr(_llama(), name)) for name in (_ROPE, "rotate_half")
    ):
        return None
    forward = FunctionType(
        own.__code__, own.__globals__ | {_ROPE: _rope}, None, own.__defaults__, own.__closure__
    )
    forward.__kwdefaults__ = own.__kwdefaults__
    return forward


def _norm(module: Any, hidden_states: Tensor) -> Tensor:
    import torch

    from rayflow.models.fused_operations import RMS_NORM

    epsilon = hidden_states.new_full((), module.variance_epsilon, dtype=torch.float32)
    # A copy, because ZeRO-3 swaps the weight's data.
    return RMS_NORM(hidden_states.flatten(0, -2), module.weight.clone(), epsilon).view_as(hidden_states)


def _mlp(module: Any, x: Tensor) -> Tensor:
    from rayflow.models.fused_operations import SWIGLU

    gate, up = module.gate_proj(x), module.up_proj(x)
    return module.down_proj(SWIGLU(gate.flatten(0, -2), up.flatten(0, -2)).view_as(gate))


def _rope(q: Tensor, k: Tensor, cos: Tensor, sin: Tensor, unsqueeze_dim: int = 1) -> tuple[Tensor, ...]:
    """Queries and keys have their heads in `unsqueeze_dim`. The tables are [b or 1, t, d]."""
    from rayflow.models.fused_operations import ROPE

    tables = [each.expand(len(q), -1, -1).flatten(0, 1)[:, None] for each in (cos, sin)]
    by_token = (each.transpose(unsqueeze_dim, 2) for each in (q, k))
    return tuple(
        ROPE(each.flatten(0, 1), *tables).view_as(each).transpose(unsqueeze_dim, 2) for each in by_token
    )
