"""Encoder-decoder policies, such as T5 and BART. The encoder reads a prompt once for all its responses.

The position limit of BART, or of LED's encoder, applies to prompt and response together. LED's decoder also limits
`sample.max_tokens`.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from rayflow.errors import ModelError

if TYPE_CHECKING:
    from torch import Tensor


@dataclass
class EncodedPrompts:
    """The encoder's output for each row of a batch, and the decoder's cache while it samples.

    Attributes:
        states: [b, P, hidden].
        mask: [b, P], 0 at padding.
    """

    states: Tensor
    mask: Tensor
    cache: Any = None

    @classmethod
    def of(cls, model: Any, ids: Tensor, mask: Tensor) -> EncodedPrompts:
        """From prompts [b, P] with padding on the right. Equal rows are computed once."""
        distinct, rows = ids.masked_fill(mask == 0, -1).unique(dim=0, return_inverse=True)
        output = model.get_encoder()(input_ids=distinct.clamp(min=0), attention_mask=(distinct >= 0).long())
        states = output.last_hidden_state
        return cls(states.index_select(0, rows.to(states.device)), mask)

    def reorder_cache(self, rows: Tensor) -> None:
        """Keep or repeat rows, as transformers' caches do."""
        self.states, self.mask = self.states[rows.to(self.states.device)], self.mask[rows]
        self.cache.reorder_cache(rows)

    def logits(self, model: Any, decoder_input_ids: Tensor, use_cache: bool) -> Tensor:
        """[b, T, vocabulary], after each of the decoder's inputs [b, T]."""
        from transformers.modeling_outputs import BaseModelOutput

        output = model(
            encoder_outputs=BaseModelOutput(self.states),  # type: ignore[arg-type]
            attention_mask=self.mask,
            decoder_input_ids=decoder_input_ids,
            past_key_values=self.cache,
            use_cache=use_cache,
        )
        self.cache = output.past_key_values
        return output.logits


def decoder_start_token_id(model: Any) -> int:
    """The decoder's first input, as transformers' `generate` chooses it."""
    settings = model.generation_config
    for token_id in (settings.decoder_start_token_id, settings.bos_token_id):
        if token_id is not None:
            return int(token_id)
    raise ModelError(f"Set decoder_start_token_id in the generation_config.json of '{model.name_or_path}'.")


def response_logits(model: Any, ids: Tensor, mask: Tensor, num_tokens: Tensor) -> Tensor:
    """[n, vocabulary], before each response token.

    Args:
        model: from transformers.
        ids, mask: [m, t], each row a prompt, a response and padding.
        num_tokens: [m], the length of each response.
    """
    import torch

    columns = torch.arange(ids.shape[1], device=ids.device)
    prompt_lengths = (mask.sum(dim=1) - num_tokens)[:, None]
    width = int(prompt_lengths.max())
    prompts = EncodedPrompts.of(model, ids[:, :width], (columns[:width] < prompt_lengths).long())
    steps = columns[: max(1, int(num_tokens.max()))]
    inputs = ids.gather(1, (prompt_lengths - 1 + steps).clamp(max=len(columns) - 1))
    inputs[:, 0] = decoder_start_token_id(model)
    is_response = steps < num_tokens[:, None]

    def without_padding(_: Any, arguments: tuple[Tensor, ...]) -> Tensor:
        return arguments[0][is_response.to(arguments[0].device)]

    # The model calls its own head, because each family scales or shifts the logits differently.
    with model.get_output_embeddings().register_forward_pre_hook(without_padding):
        return prompts.logits(model, inputs, use_cache=False)


def text_settings(config: Mapping[str, Any]) -> Mapping[str, Any]:
    """The language model's part of a config.json, for estimates of memory and time.

    An encoder-decoder counts as a decoder with the layers of both stacks, which overestimates it.
    """
    if not config.get("is_encoder_decoder"):
        return config.get("text_config") or config
    stack = config.get("decoder") or config

    def setting(*names: str) -> int:
        return next((stack[name] for name in names if stack.get(name)), 0)

    encoder_layers = setting("num_layers", "encoder_layers", "num_hidden_layers")
    return {
        **stack,
        "num_hidden_layers": encoder_layers
        + (setting("num_decoder_layers", "decoder_layers") or encoder_layers),
        "num_attention_heads": setting("num_heads", "decoder_attention_heads", "num_attention_heads"),
        "intermediate_size": setting("d_ff", "decoder_ffn_dim", "intermediate_size"),
        "head_dim": setting("d_kv", "head_dim"),
        "layer_types": None,
    }
