"""A tiny model that says fixed tokens, and the responses that every engine must make of them."""

from __future__ import annotations

from pathlib import Path

import numpy as np

from rayflow.engines.base import Engine, SamplingOptions
from tests.models.chat.tokenizers import CHATML, sentence_piece

SAID = ["▁", "f", "<answer>", ".", "</answer>", "<|im_end|>", "c", "</s>"]
PROMPT = ["<s>", "t", "h"]


def write_scripted_model(directory: Path) -> str:
    """A base model tuned on chats: its EOS is not the end of a turn, and it has tags as special tokens.

    After `PROMPT` it says `SAID`. Its layers are zero, so each token follows from the embedding of the one before it.
    """
    import torch
    from transformers import LlamaConfig, LlamaForCausalLM

    tokenizer = sentence_piece("first")
    tokenizer.add_tokens(["<|im_start|>", "<|im_end|>", "<answer>", "</answer>"], special_tokens=True)
    tokenizer.chat_template = CHATML
    tokenizer.save_pretrained(directory)
    config = LlamaConfig(
        vocab_size=448,
        hidden_size=64,
        intermediate_size=64,
        num_hidden_layers=1,
        num_attention_heads=2,
        max_position_embeddings=512,
        eos_token_id=tokenizer.eos_token_id,
    )
    model = LlamaForCausalLM(config).requires_grad_(False)
    for name, weight in model.named_parameters():
        weight.fill_(1.0 if "norm" in name else 0.0)
    ids = torch.tensor([tokenizer.get_vocab()[token] for token in (PROMPT[-1], *SAID)])
    steps = torch.arange(len(SAID))
    model.model.embed_tokens.weight[ids[:-1], steps] = 1.0
    model.lm_head.weight[ids[1:], steps] = 9.0
    model.save_pretrained(directory)
    return str(directory)


async def check_scripted_responses(engine: Engine) -> None:
    """The leading space and the tags stay; the end of the turn stops the response, as does a tag as a stop string."""
    prompt = np.array(engine.tokenizer.convert_tokens_to_ids(PROMPT), np.int32)
    for stop, text, num_tokens in (
        ((), " f<answer>.</answer>", 6),
        (("</answer>",), " f<answer>.", 5),
    ):
        sampling = SamplingOptions(num_candidates=2, max_tokens=12, stop=stop)
        made = await engine.generate(prompt, sampling, 0)
        assert made.responses == (text, text) and made.finish_reasons == ("stop", "stop")
        assert engine.tokenizer.convert_ids_to_tokens(made.token_ids[0].tolist()) == SAID[:num_tokens]
