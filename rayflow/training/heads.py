"""What language models make of their last hidden states: logits, and of these log-probabilities of tokens.

The logits are the largest tensors of a pass. Where it is known how a family computes them, they exist for a part of
the response tokens at a time only.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import torch
from torch import nn
from torch.utils.checkpoint import checkpoint

KEPT_BYTES = 2**30
"""Of logits that a pass on a CPU keeps for its backward pass; those of further chunks are recomputed."""
_CACHED_LOGITS = 2**20
_SLICE = 1024


@dataclass(frozen=True)
class _Scaling:
    """What a family does to the head's output: Cohere multiplies, Granite divides, and Gemma caps it."""

    factor: float | None
    divisor: float | None
    cap: float | None

    @classmethod
    def of(cls, model: Any) -> _Scaling:
        config = model.config.get_text_config()
        names = ("logit_scale", "logits_scaling", "final_logit_softcapping")
        return cls(*(getattr(config, name, None) for name in names))

    def __call__(self, found: torch.Tensor) -> torch.Tensor:
        if self.factor:
            found = found * self.factor
        if self.divisor:
            found = found / self.divisor
        return torch.tanh(found / self.cap) * self.cap if self.cap else found


def head_logits(model: Any, hidden: torch.Tensor) -> torch.Tensor:
    """[n, vocabulary] of hidden states [n, h] of a model with a plain head."""
    return _Scaling.of(model)(model.get_output_embeddings()(hidden))


def token_logprobs(logits: torch.Tensor, targets: torch.Tensor) -> torch.Tensor:
    """Log-probabilities [n] float32 of `targets` [n] under `logits` [n, vocabulary]."""
    return -nn.functional.cross_entropy(logits.float(), targets.to(logits.device), reduction="none")


def chunked_logprobs(
    model: Any, hidden: torch.Tensor, targets: torch.Tensor, num_chunks: int
) -> torch.Tensor:
    """The same of hidden states [n, h] of a model with a plain head, in chunks, some perhaps empty."""
    head, scaling, parts = model.get_output_embeddings(), _Scaling.of(model), max(1, num_chunks)
    # An adapter, a quantized weight or accelerate's hook changes what the head's `forward` does.
    if type(head) is nn.Linear and head.bias is None and "forward" not in vars(head):
        # On a CPU a fourth product with the head costs more than the memory that it saves.
        keep = hidden.device.type == "cpu" and not model.is_gradient_checkpointing
        room = KEPT_BYTES if keep and torch.is_grad_enabled() else 0
        # One call of the module, whatever the number of chunks: ZeRO-3 gathers its weight for each call, and
        # prefetches only while every pass calls the same modules in the same order.
        head.forward = lambda states: _HeadLogprobs.apply(states, head.weight, targets, scaling, parts, room)
        try:
            return head(hidden)
        finally:
            del head.forward

    def score(states: torch.Tensor, ids: torch.Tensor) -> torch.Tensor:
        return token_logprobs(scaling(head(states)), ids)

    chunks = list(zip(hidden.tensor_split(parts), targets.tensor_split(parts), strict=True))
    if not torch.is_grad_enabled():
        return torch.cat([score(*chunk) for chunk in chunks])
    return torch.cat([checkpoint(score, *chunk, use_reentrant=False) for chunk in chunks])


class _HeadLogprobs(torch.autograd.Function):
    """The head and the log-softmax as one operation, which works in place and adds up one gradient for the weight."""

    @staticmethod
    def forward(
        ctx: Any,
        hidden: torch.Tensor,
        weight: torch.Tensor,
        targets: torch.Tensor,
        scaling: _Scaling,
        parts: int,
        room: int,
    ) -> torch.Tensor:
        chunks = zip(hidden.tensor_split(parts), targets.tensor_split(parts), strict=True)
        logprobs, kept = [], []
        for states, ids in chunks:
            room -= len(states) * len(weight) * weight.element_size()
            values, slopes = _chunk(states, weight, ids, scaling, with_slopes=room > 0)
            logprobs.append(values)
            kept.append(slopes)
        ctx.save_for_backward(hidden, weight, targets, *kept)
        ctx.scaling = scaling
        return torch.cat(logprobs)

    @staticmethod
    @torch.autograd.function.once_differentiable
    def backward(ctx: Any, gradient: torch.Tensor) -> tuple[torch.Tensor | None, ...]:
        hidden, weight, targets, *kept = ctx.saved_tensors
        factor = -(ctx.scaling.factor or 1) / (ctx.scaling.divisor or 1)
        of_hidden, of_weight = [], None
        chunks = (each.tensor_split(len(kept)) for each in (hidden, targets, gradient[:, None] * factor))
        for states, ids, scale, slopes in zip(*chunks, kept, strict=True):
            if slopes is None:
                slopes = _chunk(states, weight, ids, ctx.scaling, with_slopes=True)[1]
            of_hidden.append(((slopes @ weight) * scale).to(hidden.dtype))
            if ctx.needs_input_grad[1]:
                scaled = (states * scale).to(weight.dtype)
                of_weight = slopes.T @ scaled if of_weight is None else of_weight.addmm_(slopes.T, scaled)
        return torch.cat(of_hidden), of_weight, None, None, None, None


def _chunk(
    states: torch.Tensor, weight: torch.Tensor, ids: torch.Tensor, scaling: _Scaling, with_slopes: bool
) -> tuple[torch.Tensor, Any]:
    """Log-probabilities [n] float32, and the derivative of their negatives in the scaled logits [n, vocabulary]."""
    logits = scaling(_logits(states, weight))
    # On a CPU a few rows at a time stay in the cache, and no float32 copy of the chunk is allocated.
    rows = max(1, _CACHED_LOGITS // len(weight) if logits.device.type == "cpu" else len(logits))
    blocks = zip(logits.split(rows), ids[:, None].split(rows), strict=True)
    values = torch.cat([_block(*block, scaling.cap, with_slopes) for block in blocks])
    return values, logits if with_slopes else None


def _logits(states: torch.Tensor, weight: torch.Tensor) -> torch.Tensor:
    """`states @ weight.T`. MKL is a sixth faster with one slice of the vocabulary at a time."""
    if not (states.is_cpu and states.dtype == torch.float32 and len(states)):
        return states @ weight.T
    logits = states.new_empty(len(states), len(weight))
    for rows, columns in zip(weight.split(_SLICE), logits.split(_SLICE, dim=1), strict=True):
        torch.mm(states, rows.T, out=columns)
    return logits


def _block(logits: torch.Tensor, places: torch.Tensor, cap: float | None, with_slopes: bool) -> torch.Tensor:
    """Log-probabilities [n] float32 at `places` [n, 1]. The logits are overwritten, with the slopes if asked for."""
    widened = logits.float()
    through_cap = 1 - (widened / cap).square_() if with_slopes and cap else None
    logprobs = torch.log_softmax(widened, dim=1, out=widened)
    values = logprobs.gather(1, places)
    if with_slopes:
        slopes = logprobs.exp_().scatter_(1, places, values.expm1())
        logits.copy_(slopes if through_cap is None else slopes.mul_(through_cap))
    return values[:, 0]
