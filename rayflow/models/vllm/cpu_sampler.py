"""vLLM's sampler with fewer passes over the logits, for CPUs. From equal logits and seeds it draws the same tokens."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import torch
from vllm.v1.outputs import LogprobsTensors
from vllm.v1.sample.sampler import Sampler

from rayflow.models.cpu.logits import MAX_TOP_K, keep_top_k, logsumexp, supports


class CpuSampler(Sampler):
    """Penalties, temperature, top-p and the random draw remain vLLM's."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.topk_topp_sampler.register_forward_pre_hook(_apply_top_k)

    def forward(self, logits: torch.Tensor, sampling_metadata: Any, **kwargs: Any) -> Any:
        """The drawn token's log-probability needs no log-softmax of the whole vocabulary. Its rank is given as 1."""
        wants_drawn_only = sampling_metadata.max_num_logprobs == 0 and not sampling_metadata.logprob_token_ids
        if kwargs or self.logprobs_mode != "raw_logprobs" or not wants_drawn_only or not supports(logits):
            return super().forward(logits, sampling_metadata, **kwargs)
        normalizer = logsumexp(logits)[:, None]
        processed = logits.to(torch.float32, copy=True)  # vLLM changes them in place
        output = super().forward(processed, replace(sampling_metadata, max_num_logprobs=None))
        drawn = output.sampled_token_ids
        logprobs = logits.gather(1, drawn.long()) - normalizer
        output.logprobs_tensors = LogprobsTensors(drawn, logprobs, torch.ones(len(drawn), dtype=torch.long))
        return output


def _apply_top_k(module: torch.nn.Module, arguments: tuple[Any, ...]) -> tuple[Any, ...]:
    logits, generators, k, p = arguments
    if k is None or not supports(logits) or ((k > MAX_TOP_K) & (k < logits.shape[1])).any():
        return arguments
    keep_top_k(logits, k)
    return logits, generators, None, p
