"""Recognizes Llama's RMSNorm and MLP in any family.

transformers copies these two classes into each family under another name, so their bytecode identifies them.
"""

from __future__ import annotations

from functools import cache
from types import FunctionType
from typing import Any

from torch import nn


def is_rms_norm(module: nn.Module) -> bool:
    """Whether `module` computes as `LlamaRMSNorm` does."""
    return _llama_class(module) == "LlamaRMSNorm"


def is_swiglu(module: nn.Module) -> bool:
    """Whether `module` computes as `LlamaMLP` does with SiLU."""
    from transformers.activations import SiLUActivation

    return _llama_class(module) == "LlamaMLP" and type(module.act_fn) in (nn.SiLU, SiLUActivation)


def _llama_class(module: nn.Module) -> str | None:
    kind: Any = type(module)
    return None if "forward" in vars(module) else _by_code(kind)


@cache
def _by_code(kind: Any) -> str | None:
    from transformers.models.llama.modeling_llama import LlamaMLP, LlamaRMSNorm

    def code(each: type[nn.Module]) -> tuple[Any, ...]:
        found = each.forward.__code__
        return found.co_code, found.co_names, found.co_consts

    if not isinstance(kind.forward, FunctionType):
        return None
    return {code(each): each.__name__ for each in (LlamaRMSNorm, LlamaMLP)}.get(code(kind))
