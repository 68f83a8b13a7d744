"""The three forms of a pairwise ranker, and the forward passes that training and scoring share.

form      transformers class                verdict
causal    AutoModelForCausalLM              the letter that follows the text
seq2seq   AutoModelForSeq2SeqLM, as in RSO  the decoder's first token
encoder   AutoModelForTokenClassification   the mean logit of A's tokens minus that of B's

A small encoder does not learn the comparison from one logit at [CLS]. Pooling each response is the idea of PairRanker
(arXiv:2306.02561).

Training reshuffles the order of the responses every epoch. The prompt and both responses must fit the context; T5's
is its tokenizer's `model_max_length`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from rayflow.models.loading import has_token_types

if TYPE_CHECKING:
    from torch import Tensor


def encoder_log_odds(model: Any, tokenizer: Any, input_ids: Tensor, mask: Tensor) -> Tensor:
    """[b] float32, that A is better, for right-padded rows [b, t] that end in `[SEP] A [SEP] B [SEP]`."""
    is_separator = (input_ids == tokenizer.sep_token_id) & mask.bool()
    # Counted from the end, because RoBERTa has two separators behind the prompt.
    segments = is_separator.flip(1).cumsum(1).flip(1)
    # RoBERTa counts positions by the pad token, and not by the mask.
    inputs = {"input_ids": input_ids.masked_fill(mask == 0, model.config.pad_token_id or 0)}
    if has_token_types(model.config, tokenizer):
        inputs["token_type_ids"] = (segments <= 2).long()
    logits: Tensor = model(**inputs, attention_mask=mask).logits[..., 0].float()
    first, second = (
        (logits * span).sum(1) / span.sum(1).clamp(min=1) for span in (segments == 2, segments == 1)
    )
    return first - second


def first_logits(model: Any, input_ids: Tensor, mask: Tensor) -> Tensor:
    """[b, vocabulary] float32, of an encoder-decoder's first output token."""
    start = input_ids.new_full((len(input_ids), 1), model.config.decoder_start_token_id)
    logits: Tensor = model(
        input_ids=input_ids, attention_mask=mask, decoder_input_ids=start, use_cache=False
    ).logits
    return logits[:, 0].float()
