"""Tokens that a tokenizer has and the model's embeddings have no row for.

Some released models have such tokens and never meet them (Gemma 3 1B's image placeholder, an added pad token).

They are allowed only as special tokens that the chat template does not use. Data that contains one fails with an
error that names it.
"""

from __future__ import annotations

import re
from functools import partial
from typing import Any

from rayflow.errors import ModelError
from rayflow.models.resolve import base_of, chat_template, file_of, load_tokenizer, tokenizer_source
from rayflow.storage.files import read_json

_PLACEHOLDER = re.compile("image|audio|video|vision", re.IGNORECASE)


def check_vocabulary(model: str, num_embeddings: int) -> None:
    """Refuse a tokenizer that gives ids without an embedding for ordinary text or for its chat template.

    Raises:
        ModelError: names the token.
    """
    tokenizer = load_tokenizer(model)
    surplus = sorted((i, token) for token, i in tokenizer.get_vocab().items() if i >= num_embeddings)
    if not surplus:
        return
    template = f"{chat_template(model) or ''}{tokenizer.chat_template or ''}"
    special = {token.content for token in tokenizer.added_tokens_decoder.values() if token.special}
    for i, token in surplus:
        is_used = (
            token not in special or token in template or token in (tokenizer.bos_token, tokenizer.eos_token)
        )
        if is_used and not _PLACEHOLDER.search(token):
            raise _no_embedding(model, token, i, num_embeddings)


def guard_embeddings(loaded: Any, model: str) -> None:
    """Name a token without an embedding when the data has one; PyTorch would raise an IndexError or a CUDA assert."""
    path = file_of(tokenizer_source(model), "tokenizer.json")
    embeddings = loaded.get_input_embeddings()
    rows = embeddings.weight.shape[0]
    added = read_json(path).get("added_tokens", ()) if path is not None else ()
    # Only where it can happen: the test synchronizes with the GPU.
    if surplus := {token["id"]: token["content"] for token in added if token["id"] >= rows}:
        embeddings.register_forward_pre_hook(partial(_refuse_surplus, model, surplus, rows))


def _refuse_surplus(model: str, surplus: dict[int, str], rows: int, _: Any, inputs: tuple[Any, ...]) -> None:
    if inputs and (highest := int(inputs[0].max())) in surplus:
        raise _no_embedding(model, surplus[highest], highest, rows)


def _no_embedding(model: str, token: str, token_id: int, rows: int) -> ModelError:
    advice = (
        "Call model.resize_token_embeddings(len(tokenizer)) and save the model"
        if base_of(model) is None
        else "Save the adapter with its resized embeddings (save_embedding_layers=True)"
    )
    return ModelError(
        f"The tokenizer of model '{model}' has the token {token!r} with id {token_id}, and the model has only {rows} "
        f"embeddings. {advice}, or use the tokenizer that belongs to these weights."
    )
