"""From generated token ids to the text of a response, the same for every engine.

Generation stops at the tokenizer's EOS, at every `eos_token_id` of the generation config, and at the template's end
of turn. That is a token even if it is not EOS, or the token that opens the next turn (GLM), or a stop string if the
vocabulary has no token for it. A trained model's generation_config.json lists these tokens.

A response is the text that its tokens add to the prompt. Special tokens are kept, except BOS, EOS, padding and those
that delimit the turn. A leading space is kept, also with SentencePiece, and `clean_up_tokenization_spaces` is
ignored. An engine plugin gets all this from `ResponseDecoder`.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Any

import numpy as np

from rayflow.models.chat.special_tokens import added_token_ids, content_tags, decode, special_texts
from rayflow.models.chat.tokenizer import has_encoder
from rayflow.models.chat.turn_end import stop_token_ids, turn_end

_CONTEXT = 8
"""Prompt tokens that are decoded with a response: enough for a character of four bytes."""


class ResponseDecoder:
    """Knows where a model's responses end, and decodes them as the continuation of their prompt.

    Special tokens stay in the text, except BOS, EOS, padding and those that frame or end the turn.

    Args:
        tokenizer: of the model.
        eos_token_id: of the model's generation config.

    Attributes:
        stop_token_ids: every id that ends a response.
        stop_strings: the template's end of a turn, if that is no token.
    """

    def __init__(self, tokenizer: Any, eos_token_id: int | Collection[int] | None = None) -> None:
        end, added = turn_end(tokenizer), added_token_ids(tokenizer)
        self.stop_token_ids = stop_token_ids(tokenizer, eos_token_id)
        self.stop_strings = (end.text,) if end.text else ()
        self._tokenizer = tokenizer
        # A generation config may also stop at text, such as a line break or a closing tag.
        control = special_texts(tokenizer) - content_tags(tokenizer)
        hidden = {added[token] for token in control} & set(self.stop_token_ids)
        hidden |= {added[token] for token in end.stop_tokens}
        hidden |= {tokenizer.bos_token_id, tokenizer.eos_token_id} - {None}
        if tokenizer.pad_token in special_texts(tokenizer):
            hidden.add(tokenizer.pad_token_id)
        self._hidden = frozenset(hidden)
        self._framing = frozenset(added[token] for token in end.framing)

    def texts(self, prompt_token_ids: np.ndarray, token_ids: Sequence[np.ndarray]) -> list[str]:
        """The text that each response [R_i] adds to the prompt [P].

        Decoded alone, a response would lose its leading space with a SentencePiece tokenizer.
        """
        context = [] if has_encoder(self._tokenizer) else np.asarray(prompt_token_ids)[-_CONTEXT:].tolist()
        # Byte fallback replaces a whole run of bytes if it starts inside a character.
        while len(context) > 1 and decode(self._tokenizer, context).startswith("\ufffd"):
            context = context[1:]
        before = decode(self._tokenizer, context)
        texts = []
        for ids in token_ids:
            shown = [each for each in ids.tolist() if each not in self._hidden]
            while shown and shown[0] in self._framing:
                del shown[0]
            while shown and shown[-1] in self._framing:
                del shown[-1]
            whole = decode(self._tokenizer, context + shown)
            texts.append(whole[len(before) :] if whole.startswith(before) else decode(self._tokenizer, shown))
        return texts
