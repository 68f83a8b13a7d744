"""vLLM's sampler with fewer passes over the logits, for CPUs. From equal logits and seeds it draws the same tokens."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import torch
from vllm.v1.outputs import LogprobsTensors, SamplerOutput
from vllm.v1.sample.logits_processor import builtin
from vllm.v1.sample.sampler import Sampler

from rayflow.models.cpu.logits import MAX_TOP_K, keep_top_k, logsumexp, sample_top_k, supports

_STATES = {
    builtin.MinPLogitsProcessor: "min_p_count",
    builtin.LogitBiasLogitsProcessor: "biases",
    builtin.MinTokensLogitsProcessor: "min_toks",
}
"""The attribute of each logits processor that is empty while no request uses it."""


class CpuSampler(Sampler):
    """Draws with only a temperature and top-k in one kernel. Penalties, top-p and their draws remain vLLM's."""

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.topk_topp_sampler.register_forward_pre_hook(_apply_top_k)

    def forward(self, logits: torch.Tensor, sampling_metadata: Any, **kwargs: Any) -> Any:
        """The drawn token's log-probability needs no log-softmax of the whole vocabulary. Its rank is given as 1."""
        wants_drawn_only = sampling_metadata.max_num_logprobs == 0 and not sampling_metadata.logprob_token_ids
        if kwargs or self.logprobs_mode != "raw_logprobs" or not wants_drawn_only or not supports(logits):
            return super().forward(logits, sampling_metadata, **kwargs)
        normalizer = logsumexp(logits)[:, None]
        if _is_top_k_only(sampling_metadata) and not self.use_fp64_gumbel:
            output = _sample(logits, sampling_metadata)
        else:
            processed = logits.to(torch.float32, copy=True)  # vLLM changes them in place
            output = super().forward(processed, replace(sampling_metadata, max_num_logprobs=None))
        drawn = output.sampled_token_ids
        logprobs = logits.gather(1, drawn.long()) - normalizer
        output.logprobs_tensors = LogprobsTensors(drawn, logprobs, torch.ones(len(drawn), dtype=torch.long))
        return output


def _is_top_k_only(batch: Any) -> bool:
    thinking = batch.thinking_budget_state_holder
    return (
        batch.all_random
        and batch.top_k is not None
        and bool((batch.top_k <= MAX_TOP_K).all())
        and batch.top_p is None
        and batch.no_penalties
        and batch.allowed_token_ids_mask is None
        and not batch.bad_words_token_ids
        and not (thinking is not None and thinking.has_tracked_requests())
        and all(
            type(each) in _STATES and not getattr(each, _STATES[type(each)]) for each in batch.logitsprocs.all
        )
    )


def _sample(logits: torch.Tensor, batch: Any) -> SamplerOutput:
    """Each generator advances as it does in vLLM, so a request keeps its tokens when its batch changes path."""
    seeds = torch.randint(2**31, (len(logits),))
    for row, generator in batch.generators.items():
        seeds[row] = torch.randint(2**31, (), generator=generator)
    tokens = sample_top_k(logits.float(), batch.temperature, batch.top_k, seeds)
    return SamplerOutput(sampled_token_ids=tokens.int()[:, None], logprobs_tensors=None)


def _apply_top_k(module: torch.nn.Module, arguments: tuple[Any, ...]) -> tuple[Any, ...]:
    logits, generators, k, p = arguments
    if k is None or not supports(logits) or ((k > MAX_TOP_K) & (k < logits.shape[1])).any():
        return arguments
    keep_top_k(logits, k)
    return logits, generators, None, p
