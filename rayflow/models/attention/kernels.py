"""Which kernel attends: the fast one of the device, once it has equalled the masked one on a small probe.

If the fast kernel differs or fails, a warning is logged and masked SDPA is used.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import cache, partial
from types import ModuleType

import torch

from rayflow.models.attention import masked, tiled, varlen
from rayflow.models.prefix_sharing import forked_row

logger = logging.getLogger(__name__)

Kernel = Callable[..., torch.Tensor]
"""(query, key, value, row, scale, window) to [t, h, d]: see `masked.attend`."""

USED: set[str] = set()
"""The names of the kernels that this process has computed with."""

_PROBE = ((7, (5, 1, 9)), (0, (4,)), (3, (2,)))
_PROBE_WINDOW = 4


def kernel_for(
    query: torch.Tensor, key: torch.Tensor, value: torch.Tensor, window: int | None, dropout: float
) -> Kernel:
    """The kernel for queries [h, t, d] and keys and values [g, s, d]. The meta device stands for a GPU."""
    device = query.device
    fast = {"cpu": tiled, "cuda": varlen, "meta": varlen}.get(device.type)
    if fast is not None and not dropout and fast.supports(query, value, window):
        shape = len(query), len(key), query.shape[-1]
        if device.type == "meta":
            return fast.attend
        if _passes_probe(fast, device, query.dtype, shape, window is not None):
            USED.add(fast.__name__.rpartition(".")[2])
            return fast.attend
    if device.type != "meta":
        USED.add("masked SDPA")
    return partial(masked.attend, dropout=dropout)


@cache
def _passes_probe(
    fast: ModuleType, device: torch.device, dtype: torch.dtype, shape: tuple[int, int, int], has_window: bool
) -> bool:
    try:
        error = probe_error(fast.attend, device, dtype, shape, has_window)
        problem = "" if error <= (1e-4 if dtype == torch.float32 else 0.03) else f"it differs by {error:.1%}"
    except torch.OutOfMemoryError:
        raise
    except Exception as failure:  # such as a GPU before Ampere, or another version's operator
        problem = f"{type(failure).__name__}: {str(failure).partition(chr(10))[0]}"
    if problem:
        name = fast.__name__.rpartition(".")[2]
        logger.warning(
            "The %s attention kernel failed its check (%s). Masked SDPA is used, which is slower.",
            name,
            problem,
        )
    return not problem


def probe_error(
    kernel: Kernel, device: torch.device, dtype: torch.dtype, shape: tuple[int, int, int], has_window: bool
) -> float:
    """The largest relative error of a kernel's output and gradients against the masked kernel's in float32.

    Args:
        kernel: what is checked.
        device, dtype: where and in what it computes.
        shape: query heads, key heads, and their width.
        has_window: whether it is checked with a sliding window.
    """
    heads, key_heads, width = shape
    # The caller may be in inference mode, or in a checkpointed layer, which must not see these saved tensors.
    hooks = torch.autograd.graph.saved_tensors_hooks(lambda tensor: tensor.detach(), lambda tensor: tensor)
    with torch.inference_mode(False), torch.enable_grad(), hooks:
        row, generator = forked_row(_PROBE, device), torch.Generator().manual_seed(0)
        tokens = row.position_ids.shape[1]
        *states, weights = (
            torch.randn(tokens, each, width, generator=generator).to(device, dtype)
            for each in (heads, key_heads, key_heads, heads)
        )
        results = []
        for attend, precision in ((kernel, dtype), (masked.attend, torch.float32)):
            leaves = [each.to(precision, copy=True).requires_grad_() for each in states]
            query, key, value = (each.transpose(0, 1) for each in leaves)
            output = attend(query, key, value, row, None, _PROBE_WINDOW if has_window else None)
            results.append((output.detach(), *torch.autograd.grad(output, leaves, weights.to(precision))))
    errors = [(found.float() - right).norm() / right.norm() for found, right in zip(*results, strict=True)]
    return float(torch.stack(errors).max())
