"""Responses to several prompts as one batch: the decoding loop of the transformers engine, and its attention.

A prompt is computed once, however many responses it gets; rows that ended leave the batch. Which token a row
takes follows from numbers that are given with it, so not from what else is in the batch.

As soon as there is a mask, transformers copies every cached key and value for each of the query heads that
share it: in every layer, for every token. `grouped_attention` lets these heads stand as the rows of one
block, and copies nothing.
"""

from __future__ import annotations

import inspect
import math
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import torch
from torch import Tensor
from torch.nn.utils.rnn import pad_sequence

from rayflow.engines.base import SamplingOptions
from rayflow.engines.structured import GrammarMask
from rayflow.errors import DataError, ModelError
from rayflow.models.encoder_decoder import EncodedPrompts, decoder_start_token_id
from rayflow.runtime.activity import count_step

_CACHES = ("past_key_values", "cache_params", "cache")
"""What models call their cache."""

NAME = "rayflow_grouped"
"""Name of this attention in transformers."""

Stops = Callable[[Tensor], Tensor]
"""Tells which rows of token ids [b, T] end with a stop string: [b] bool."""


@dataclass(frozen=True)
class Decoded:
    """Responses, each from the first token to its EOS; what lies behind has no meaning.

    Attributes:
        tokens: [b, R] int64.
        logprobs: [b, R] float32, nats, under the model's own distribution: neither tempered nor truncated.
        lengths: [b] int64, tokens of each response, EOS included.
        ended: [b] bool, which came to an end before max_tokens cut them: by EOS, or by a stop string.
    """

    tokens: Tensor
    logprobs: Tensor
    lengths: Tensor
    ended: Tensor


class Decoder:
    """A causal language model that continues prompts.

    Args:
        model: from transformers, on its device, in evaluation mode.
        eos_ids: every id that ends a response.

    Raises:
        ModelError: the model keeps no cache between tokens.
    """

    _first_token: int | None = None

    def __init__(self, model: Any, eos_ids: list[int]) -> None:
        parameters = inspect.signature(model.forward).parameters
        self._cache = next((name for name in _CACHES if name in parameters), "")
        if not self._cache:
            raise ModelError(
                f"{type(model).__name__} has no KV cache, which the transformers engine needs. Use the vllm "
                "engine."
            )
        self._model = model
        self._eos = torch.tensor(eos_ids, dtype=torch.int64, device=model.device)
        self._takes = {name for name in ("position_ids", "logits_to_keep") if name in parameters}

    @torch.inference_mode()
    def decode(
        self,
        prompts: list[Tensor],
        owners: Tensor,
        uniforms: Tensor,
        sampling: SamplingOptions,
        stops: Stops | None = None,
        grammar: GrammarMask | None = None,
    ) -> Decoded:
        """One response for every row.

        Args:
            prompts: token ids [P_i] int64, P_i >= 1.
            owners: [b] int64, the position of each row's prompt.
            uniforms: [b, R] float64 in [0, 1), R = max_tokens: what each token of each row is drawn with.
            sampling: how.
            stops: finds `sampling.stop`; None where there is none.
            grammar: applies `sampling.structured_outputs`. As in vLLM, the log-probabilities are those after it.

        Raises:
            DataError: the model's output is not finite.
        """
        device = self._model.device
        owners, uniforms = owners.to(device), uniforms.to(device)
        tokens = torch.zeros(uniforms.shape, dtype=torch.int64, device=device)
        logprobs = torch.zeros(uniforms.shape, dtype=torch.float32, device=device)
        lengths = torch.zeros(len(owners), dtype=torch.int64, device=device)
        ended = torch.zeros(len(owners), dtype=torch.bool, device=device)
        ids, mask, cache = self._inputs(prompts)
        logits, cache = self._forward(ids, mask, cache)
        cache.reorder_cache(owners)
        seen = None if sampling.repetition_penalty == 1 else _seen(ids, mask, logits.shape[-1])[owners]
        logits, mask, rows = logits[owners], mask[owners], torch.arange(len(owners), device=device)
        for step in range(sampling.max_tokens):
            banned = self._eos if step < sampling.min_tokens else None
            if step == 0 and self._first_token is not None:
                vocabulary = torch.arange(logits.shape[-1], device=device)
                banned = vocabulary[vocabulary != self._first_token]
            if grammar is not None:
                grammar.apply(logits, rows)
            token, logprob = draw(
                logits, uniforms[rows, step], sampling, None if seen is None else seen[rows], banned
            )
            tokens[rows, step], logprobs[rows, step], lengths[rows] = token, logprob, step + 1
            if seen is not None:
                seen[rows, token] = True
            if grammar is not None:
                grammar.advance(token, rows)
            stopped = torch.isin(token, self._eos)
            if stops is not None:
                stopped |= stops(tokens[rows, : step + 1])
            ended[rows] = stopped
            count_step(step, len(rows), len(rows) if step + 1 == sampling.max_tokens else int(stopped.sum()))
            if step + 1 == sampling.max_tokens or stopped.all():
                break
            if stopped.any():
                kept = (~stopped).nonzero()[:, 0]
                rows, token, mask = rows[kept], token[kept], mask[kept]
                cache.reorder_cache(kept)
            mask = torch.cat([mask, mask.new_ones(len(rows), 1)], dim=1)
            logits, cache = self._forward(token[:, None], mask, cache)
        return Decoded(tokens, logprobs, lengths, ended)

    @torch.inference_mode()
    def next_logits(self, prompts: list[Tensor]) -> Tensor:
        """[p, V] float32, the logits of the token after each prompt [P_i] int64."""
        return self._forward(*self._inputs(prompts))[0]

    def _inputs(self, prompts: list[Tensor]) -> tuple[Tensor, Tensor, Any]:
        """The arguments of the first `_forward`."""
        ids, mask = (each.to(self._model.device) for each in left_padded(prompts))
        return ids, mask, None

    def _forward(self, ids: Tensor, mask: Tensor, cache: Any) -> tuple[Tensor, Any]:
        """Logits [b, V] float32 behind the last of `ids` [b, T]; `mask` [b, ..T] covers what is cached, too."""
        positions = (mask.cumsum(-1) - 1).clamp(min=0)[:, -ids.shape[1] :]
        known = {"position_ids": positions, "logits_to_keep": 1}
        output = self._model(
            input_ids=ids,
            attention_mask=mask,
            use_cache=True,
            **{self._cache: cache},
            **{name: known[name] for name in self._takes},
        )
        return output.logits[:, -1].float(), output[self._cache]


class Seq2SeqDecoder(Decoder):
    """The same for an encoder-decoder. As in transformers, the repetition penalty ignores the prompt."""

    def __init__(self, model: Any, eos_ids: list[int]) -> None:
        super().__init__(model, eos_ids)
        self._start = decoder_start_token_id(model)
        self._first_token = model.generation_config.forced_bos_token_id

    def _inputs(self, prompts: list[Tensor]) -> tuple[Tensor, Tensor, Any]:
        ids = pad_sequence(prompts, batch_first=True, padding_value=-1).to(self._model.device)
        start = ids.new_full((len(prompts), 1), self._start)
        return start, torch.ones_like(start), EncodedPrompts.of(self._model, ids, (ids >= 0).long())

    def _forward(self, ids: Tensor, mask: Tensor, cache: Any) -> tuple[Tensor, Any]:
        return cache.logits(self._model, ids, use_cache=True)[:, -1].float(), cache


def left_padded(prompts: list[Tensor]) -> tuple[Tensor, Tensor]:
    """Prompts [P_i] as (ids [p, max P] int64, mask [p, max P] int64), so that all end in the last column."""
    width = max(map(len, prompts))
    ids = torch.zeros(len(prompts), width, dtype=torch.int64)
    mask = torch.zeros_like(ids)
    for row, prompt in enumerate(prompts):
        ids[row, width - len(prompt) :] = prompt
        mask[row, width - len(prompt) :] = 1
    return ids, mask


def _seen(ids: Tensor, mask: Tensor, vocabulary: int) -> Tensor:
    """[p, V] bool, which tokens each of the left-padded prompts holds."""
    counts = torch.zeros(len(ids), vocabulary, dtype=mask.dtype, device=ids.device)
    return counts.scatter_add_(1, ids, mask) > 0


def draw(
    logits: Tensor,
    uniforms: Tensor,
    sampling: SamplingOptions,
    seen: Tensor | None = None,
    banned: Tensor | None = None,
) -> tuple[Tensor, Tensor]:
    """A token for every row, by the inverse of its distribution function over the vocabulary in its own order.

    Rounding of the logits then moves a token only where its number lies as close to a border between two.

    Args:
        logits: [b, V] float32.
        uniforms: [b] float64 in [0, 1).
        sampling: how.
        seen: [b, V] bool, the tokens that the repetition penalty is for; None without one.
        banned: [k] int64, tokens that are never drawn; ids outside of the vocabulary are ignored.

    Returns:
        (tokens [b] int64, their log-probability [b] float32 before temperature and truncation).

    Raises:
        DataError: a logit is not a number, or infinitely large.
    """
    total = logits.logsumexp(-1)
    if not total.isfinite().all():
        raise DataError("The model's output is not finite. Use dtype bfloat16 or float32.")
    changed = logits
    if seen is not None:
        penalty = sampling.repetition_penalty
        changed = torch.where(seen, torch.where(logits > 0, logits / penalty, logits * penalty), logits)
    if banned is not None:
        is_banned = torch.isin(torch.arange(logits.shape[-1], device=logits.device), banned)
        changed = changed.masked_fill(is_banned, -math.inf)
    token = _drawn(changed, uniforms, sampling) if sampling.temperature > 0 else changed.argmax(-1)
    return token, logits.gather(-1, token[:, None])[:, 0] - total


def _drawn(logits: Tensor, uniforms: Tensor, sampling: SamplingOptions) -> Tensor:
    """Tokens [b] int64 out of `logits` [b, V], tempered, then cut by min_p, by top_k and by top_p."""
    logits, ids = logits / sampling.temperature, None
    if sampling.min_p > 0:
        least = logits.amax(-1, keepdim=True) + math.log(sampling.min_p)
        logits = logits.masked_fill(logits < least, -math.inf)
    if 0 < sampling.top_k < logits.shape[-1]:
        ids = logits.topk(sampling.top_k, dim=-1).indices.sort(dim=-1).values
        logits = logits.gather(-1, ids)
    probabilities = logits.double().softmax(-1)
    if sampling.top_p < 1:
        values, order = probabilities.sort(dim=-1, descending=True)
        cut = values.cumsum(-1) - values >= sampling.top_p
        probabilities = probabilities.masked_fill(cut.scatter(-1, order, cut), 0)
    below = probabilities.cumsum(-1)
    wanted = uniforms[:, None] * below[:, -1:]
    place = torch.searchsorted(below, wanted, right=True)
    return (place if ids is None else ids.gather(-1, place))[:, 0]


def use_grouped_attention(model: Any) -> None:
    """Let a transformers model that attends by SDPA do so for single tokens; others stay as they are."""
    from transformers import AttentionInterface, AttentionMaskInterface
    from transformers.masking_utils import sdpa_mask

    if model.config._attn_implementation == "sdpa" and not model.config.is_encoder_decoder:
        AttentionInterface.register(NAME, grouped_attention)
        AttentionMaskInterface.register(NAME, sdpa_mask)
        model.set_attn_implementation(NAME)


def grouped_attention(
    module: torch.nn.Module,
    query: torch.Tensor,
    key: torch.Tensor,
    value: torch.Tensor,
    attention_mask: torch.Tensor | None,
    *,
    scaling: float | None = None,
    **kwargs: Any,
) -> tuple[torch.Tensor, None]:
    """What transformers calls in every layer, with rotated queries and keys.

    Args:
        module: the layer's attention.
        query: [b, h, t, d]; with t > 1 transformers' own SDPA goes on.
        key: [b, g, s, d], g dividing h.
        value: [b, g, s, d].
        attention_mask: [b, 1, t, s], or none; with one for each head transformers' own SDPA goes on.
        scaling: of the scores; None is 1 / sqrt(d).
        **kwargs: what else transformers passes.

    Returns:
        [b, t, h, d], and no weights.
    """
    from torch.nn.functional import scaled_dot_product_attention
    from transformers.integrations.sdpa_attention import sdpa_attention_forward

    one_mask = attention_mask is None or attention_mask.shape[1] == 1  # for all heads
    plain = kwargs.get("position_bias") is None and kwargs.get("cache") is None and one_mask
    if query.shape[2] > 1 or query.shape[1] == key.shape[1] or not plain:
        return sdpa_attention_forward(module, query, key, value, attention_mask, scaling=scaling, **kwargs)
    rows = query[:, :, 0].unflatten(1, (key.shape[1], -1))  # [b, g, h / g, d]
    found = scaled_dot_product_attention(rows, key, value, attn_mask=attention_mask, scale=scaling)
    return found.flatten(1, 2)[:, None], None
