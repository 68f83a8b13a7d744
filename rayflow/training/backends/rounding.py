"""The float32 master weights of a bfloat16 model, set up so that rounding them loses no training.

An optimizer step moves a weight by about the learning rate. The next bfloat16 number is often farther away than all
steps together, so a master that starts at its weight is rounded back to it, and the update is lost.

Each master therefore starts at a random point of the interval that is rounded to its weight. Rounding to nearest is
then stochastic rounding with thresholds that are drawn once: a master that has moved a tenth of the way to the next
number is there with probability 0.1. It costs nothing in a step, and the weights of the forward pass are the ones
that are saved. Rounding stochastically only when saving would add updates that the loss has never seen.

The offsets depend only on the starting weights and the kind of device, not on the number of workers. At the same
small learning rate, `stochastic` moves the policy farther than `nearest`, as float32 does. So use `train.rounding:
nearest` to reproduce a recipe whose rate was tuned with DeepSpeed in bfloat16.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import torch

if TYPE_CHECKING:
    from rayflow.training.options import Rounding

_HALF = 2**15
"""Half the distance between two bfloat16 numbers, in units of the last place of float32."""
_INFINITY = 0x7F80
"""Its bits in bfloat16."""
_CPU_CHUNK = 2**18
"""Elements whose temporaries stay in a CPU's cache."""


def master_of(weight: torch.Tensor, rounding: Rounding, salt: int = 0) -> torch.Tensor:
    """The float32 master weight with which a weight starts. Rounded to nearest, it is that weight.

    Args:
        weight: any dtype; only bfloat16 gets an offset. Equal weights get equal offsets, on every worker.
        rounding: "nearest" adds no offset.
        salt: for offsets that are independent of training's.
    """
    weight = weight.detach()
    master = weight.to(torch.float32, copy=True, memory_format=torch.contiguous_format)
    if rounding == "nearest" or weight.dtype != torch.bfloat16:
        return master
    size = _CPU_CHUNK if weight.device.type == "cpu" else max(1, weight.numel())
    chunks = weight.flatten().view(torch.int16).split(size)
    # Seeded by the values: a later round, which starts from other weights, draws other offsets.
    generator = torch.Generator(weight.device).manual_seed(salt + sum(int(bits.sum()) for bits in chunks))
    for bits, part in zip(chunks, master.view(-1).view(torch.int32).split(size), strict=True):
        part.add_(_offsets(bits, generator))
    return master


def _offsets(bits: torch.Tensor, generator: torch.Generator) -> torch.Tensor:
    drawn = torch.empty((len(bits) + 3) // 4, dtype=torch.int64, device=bits.device)  # four offsets each
    offsets = drawn.random_(-(2**63), None, generator=generator).view(torch.int16)[: len(bits)]
    # Zero stays zero, so that an adapter starts as no change. Infinity and NaN stay as well.
    magnitude = bits & 0x7FFF
    return offsets.clamp_(min=1 - _HALF).mul_(magnitude.sign()).mul_((_INFINITY - magnitude).clamp_(0, 1))
