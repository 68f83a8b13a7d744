"""The forward pass of a forked row's attention on CPUs, in one call of `cpu.paged_attention`.

Every prompt and branch gets cache blocks of its own. A prompt is padded on the left, so that it ends with a block, and
each branch's block table is its prompt's followed by its own.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

import numpy as np
import torch

from rayflow.models.cpu.paged_attention import BLOCK, Sequences, paged_attention

if TYPE_CHECKING:
    from rayflow.models.prefix_sharing import ForkedRow


class _Pages(NamedTuple):
    """`sources` is the key in each slot of the cache, and 0 in an unused slot."""

    sequences: Sequences
    sources: torch.Tensor


def forward(
    query: torch.Tensor, key: torch.Tensor, value: torch.Tensor, row: ForkedRow, scale: float
) -> tuple[torch.Tensor, torch.Tensor]:
    """The output [t, h, d] and log-sum-exps [t, h], from queries [h, t, d] and keys and values [g, s, d]."""
    (sequences, sources), (kv_heads, _, width) = row.cached(_pages), key.shape
    keys, values = (
        each.transpose(0, 1).contiguous().index_select(0, sources).view(-1, BLOCK, kv_heads, width)
        for each in (key, value)
    )
    cache = key.new_empty(len(keys), kv_heads, 2, BLOCK * width)
    cache[:, :, 0].unflatten(-1, (width, BLOCK)).copy_(keys.permute(0, 2, 3, 1))
    cache[:, :, 1].unflatten(-1, (BLOCK, width)).copy_(values.transpose(1, 2))
    query = query.transpose(0, 1)
    output = query.new_empty(query.shape)
    return output, paged_attention(query, cache, sequences, scale, output)


def _pages(row: ForkedRow) -> _Pages:
    sources: list[int] = []
    blocks: dict[tuple[int, int], range] = {}

    def blocks_of(start: int, length: int, padding: int) -> range:
        if (start, length) not in blocks:
            first = len(sources) // BLOCK
            sources.extend(
                [*[0] * padding, *range(start, start + length), *[0] * (-(padding + length) % BLOCK)]
            )
            blocks[start, length] = range(first, len(sources) // BLOCK)
        return blocks[start, length]

    tables, paddings, lengths = [], [], []
    for piece in row.pieces:
        padding = -(piece.prompt or piece.length) % BLOCK
        prompt = blocks_of(piece.prompt_start, piece.prompt, padding) if piece.prompt else ()
        tables.append(
            [*prompt, *blocks_of(row.key_offset + piece.start, piece.length, 0 if prompt else padding)]
        )
        paddings.append(padding)
        lengths.append(padding + piece.prompt + piece.length)
    starts = [0, *(piece.start + piece.length for piece in row.pieces)]
    widest = max(map(len, tables))
    table = [each + [0] * (widest - len(each)) for each in tables]
    sequences = Sequences(*(np.array(each, np.int32) for each in (starts, lengths, paddings, table)))
    return _Pages(sequences, torch.tensor(sources))
