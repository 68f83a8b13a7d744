"""KL(start || policy) at each token, from the starting model's stored distributions: it need not be in memory.

A distribution is stored as its most likely tokens and one entry for all others. The result is therefore a lower bound.

`stay_close` uses this KL, and not replay of the starting model's responses: in one trial, replay lowered the drift less
and cost more accuracy.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import torch

from rayflow.training.pack import Batch, pack

NUM_TOP_TOKENS = 256


def top_logprobs(logits: torch.Tensor) -> tuple[torch.Tensor, torch.Tensor]:
    """The k most likely tokens [n, k] of `logits` [n, vocabulary], and log-probabilities [n, k + 1] with the rest's."""
    token_ids = logits.topk(min(NUM_TOP_TOKENS, logits.shape[1] - 1)).indices
    return token_ids, _partition(logits, token_ids)


def token_kl(logits: torch.Tensor, token_ids: torch.Tensor, start_logprobs: torch.Tensor) -> torch.Tensor:
    """[n] float32, nats, from the policy's `logits` and the starting model's `top_logprobs`."""
    token_ids, start_logprobs = token_ids.to(logits.device), start_logprobs.to(logits.device)
    return (start_logprobs.exp() * (start_logprobs - _partition(logits, token_ids))).sum(dim=1)


def _partition(logits: torch.Tensor, token_ids: torch.Tensor) -> torch.Tensor:
    logprobs = logits.float().log_softmax(dim=1).clamp_min(-1e4)  # a model may mask tokens with -inf
    rest = logprobs.scatter(1, token_ids, -1e4).logsumexp(dim=1, keepdim=True)
    return torch.cat([logprobs.gather(1, token_ids), rest], dim=1)


def kl_batch(row: Any) -> Batch:
    """The pass over a `StartResponse` for which a `ResponseScorer` returns the summed KL."""
    num_tokens = len(row.token_ids[0])
    return replace(
        pack([(row.prompt_token_ids, row.token_ids)], shared=False),
        top_token_ids=torch.tensor(row.top_token_ids, dtype=torch.int64).view(num_tokens, -1),
        top_logprobs=torch.tensor(row.top_logprobs).view(num_tokens, -1),
    )
