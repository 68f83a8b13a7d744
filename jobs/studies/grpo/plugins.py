"""The losses that the trials compared, as plain functions."""

from __future__ import annotations

import torch
from torch import Tensor
from torch.nn.functional import softplus


def dpo_nll(
    logprobs: Tensor,
    ref_logprobs: Tensor,
    num_tokens: Tensor,
    pairs: Tensor,
    rewards: Tensor,
    per: str = "sum",
    weighted: bool = True,
) -> Tensor:
    """DPO and the chosen response's NLL. `per` is "sum", or the length by which DPO is divided."""
    chosen, rejected = pairs.unbind(dim=1)
    ratios = logprobs - ref_logprobs
    if per == "response":
        ratios = ratios / num_tokens
    gamma = {"sum": 0.3, "response": 5.0, "pair": 10 / (num_tokens[chosen] + num_tokens[rejected])}[per]
    losses = softplus(gamma * (ratios[rejected] - ratios[chosen])) - (logprobs / num_tokens)[chosen]
    return losses * (rewards[chosen] - rewards[rejected]).float() if weighted else losses


def masked_gradient(
    token_logprobs: Tensor, sampler_logprobs: Tensor, token_responses: Tensor, rewards: Tensor
) -> tuple[Tensor, dict[str, Tensor]]:
    """A policy gradient on stale samples, with a wide mask on each token's ratio as in mu-GRPO (arXiv:2605.17570).

    The trial has replaced the rewards by advantages.
    """
    advantages = rewards[token_responses].float()
    ratios = (token_logprobs - sampler_logprobs).detach().exp()
    kept = torch.where(advantages > 0, ratios < 4, ratios > 0.2)
    weights = kept * torch.where(advantages > 0, 1.0, ratios.clamp(max=1))
    return -advantages * weights * token_logprobs, {"kept": kept}


dpo_nll.unit = "pairs"  # type: ignore[attr-defined]
masked_gradient.unit = "tokens"  # type: ignore[attr-defined]
