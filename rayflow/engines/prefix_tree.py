"""Next-token logits of many sequences on transformers, with every shared prefix computed once.

The sorted sequences form a trie in depth-first order. A forward pass takes a stretch of it as one row, under a mask
that lets each token see its ancestors. Between passes the KV cache keeps only the last sequence.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

import numpy as np
import torch
from transformers import DynamicCache

ROW_TOKENS = 512
"""A row ends with the sequence that reaches this many tokens. Its masked-out attention grows with the square."""


def tree_logits(model: Any, sequences: Sequence[np.ndarray]) -> Iterator[tuple[list[int], torch.Tensor]]:
    """Batches of (indices into `sequences`, their logits [b, V] float32).

    Args:
        model: a causal language model for which `why_not_shared` has no objection.
        sequences: token ids [T_i], T_i >= 1.
    """
    order = sorted(range(len(sequences)), key=lambda index: sequences[index].tolist())
    cache, previous = DynamicCache(), np.empty(0, np.int32)
    while order:
        row = _Row(previous)
        while len(row.paths) < len(order) and row.num_tokens < ROW_TOKENS:
            row.add(sequences[order[len(row.paths)]])
        done, order, previous = order[: len(row.paths)], order[len(row.paths) :], row.last
        yield done, row.forward(model, cache)


class _Row:
    """The new tokens of consecutive sequences, after a cache that holds the sequence `cached`.

    Attributes:
        paths: for each sequence, the position of each of its tokens among the keys: the cache's, then the row's.
        tails: for each sequence, its tokens that no earlier one has.
    """

    def __init__(self, cached: np.ndarray) -> None:
        self.last, self.num_cached, self.num_tokens = cached, len(cached), 0
        self.paths: list[np.ndarray] = []
        self.tails: list[np.ndarray] = []

    def add(self, ids: np.ndarray) -> None:
        limit = min(len(self.last), len(ids) - 1)  # the last token gives the logits, so it is always computed
        differ = np.flatnonzero(self.last[:limit] != ids[:limit])
        shared = int(differ[0]) if len(differ) else limit
        before = self.paths[-1] if self.paths else np.arange(self.num_cached)
        own = self.num_cached + self.num_tokens + np.arange(len(ids) - shared)
        self.paths.append(np.concatenate([before[:shared], own]))
        self.tails.append(ids[shared:])
        self.last, self.num_tokens = ids, self.num_tokens + len(own)

    @torch.inference_mode()
    def forward(self, model: Any, cache: DynamicCache) -> torch.Tensor:
        """The logits [b, V] float32 after each sequence; `cache` then holds the last one."""
        visible = np.zeros((self.num_tokens, self.num_cached + self.num_tokens), bool)
        positions = []
        for path, tail in zip(self.paths, self.tails, strict=True):
            shared = len(path) - len(tail)
            queries = path[shared:, None] - self.num_cached
            visible[queries, path] = np.tri(len(tail), len(path), shared, dtype=bool)
            positions.append(np.arange(shared, len(path)))

        def tensor(values: Any) -> torch.Tensor:
            return torch.as_tensor(values, dtype=torch.int64, device=model.device)

        mask = torch.zeros(visible.shape, dtype=model.dtype, device=model.device)
        mask.masked_fill_(torch.from_numpy(~visible).to(model.device), torch.finfo(model.dtype).min)
        logits = model(
            input_ids=tensor(np.concatenate(self.tails))[None],
            position_ids=tensor(np.concatenate(positions))[None],
            attention_mask=mask[None, None],
            past_key_values=cache,
            use_cache=True,
            # A list: accelerate would move a tensor to the first GPU, and it indexes states on the last.
            logits_to_keep=[int(path[-1]) - self.num_cached for path in self.paths],
        ).logits
        for layer in cache.layers:
            kept = tensor(self.paths[-1]).to(layer.keys.device)
            layer.keys, layer.values = layer.keys[:, :, kept], layer.values[:, :, kept]
        return logits[0].float()
