"""Attention of a forked row on CPUs: PyTorch's flash kernel on slices of the row, without masks or copies of keys.

Who sees whom is covered by tiles that are either causal or whole: all branches of a prompt see it in one tile. A
query's tiles are merged by their log-sum-exps. Given the merged output and log-sum-exp, the kernel's backward pass
computes each tile's part of the exact gradient, as in ring attention (arXiv:2310.01889).

The kernel computes in float32. The gradients of a bfloat16 model's large tiles come from `bfloat16_backward`.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import groupby
from typing import TYPE_CHECKING, Any, NamedTuple

import torch

from rayflow.models.attention.bfloat16_backward import Operands
from rayflow.runtime.hardware import processor_has

if TYPE_CHECKING:
    from rayflow.models.prefix_sharing import ForkedRow

CAUSAL_TILE = 256
"""The longest causal tile. The kernel computes all of a block of 512 keys that the diagonal crosses."""
_LARGE_TILE = 256 * 256
"""Queries times keys from which `bfloat16_backward` is faster than the flash kernel."""


class _Tile(NamedTuple):
    queries: slice
    keys: slice
    is_causal: bool

    @property
    def size(self) -> int:
        return (self.queries.stop - self.queries.start) * (self.keys.stop - self.keys.start)


def supports(query: torch.Tensor, value: torch.Tensor, window: int | None) -> bool:
    """The kernel has no sliding window."""
    return window is None and query.shape[-1] == value.shape[-1]


def attend(
    query: torch.Tensor,
    key: torch.Tensor,
    value: torch.Tensor,
    row: ForkedRow,
    scale: float | None,
    window: int | None,
) -> torch.Tensor:
    """[t, h, d] from queries [h, t, d] and keys and values [g, s, d]."""
    return _TiledAttention.apply(query, key, value, row, scale)


def _whole_tiles(row: ForkedRow) -> list[_Tile]:
    """A causal tile for each piece, which cover every query once; then one for each prompt and all its branches."""
    tiles = [_causal(p.start, p.length, row.key_offset) for p in row.pieces]
    for (start, size), found in groupby(row.pieces, key=lambda piece: (piece.prompt_start, piece.prompt)):
        if size:
            branches = list(found)
            queries = slice(branches[0].start, branches[-1].start + branches[-1].length)
            tiles.append(_Tile(queries, slice(start, start + size), False))
    return tiles


def _tiles(row: ForkedRow) -> list[_Tile]:
    """The same with short causal tiles, which still come first."""
    tiles = [tile for p in row.pieces for tile in _triangle(p.start, p.length, row.key_offset)]
    return sorted(tiles + _whole_tiles(row)[len(row.pieces) :], key=lambda tile: not tile.is_causal)


def _causal(start: int, length: int, offset: int) -> _Tile:
    return _Tile(slice(start, start + length), slice(offset + start, offset + start + length), True)


def _triangle(start: int, length: int, offset: int) -> Iterator[_Tile]:
    """A sequence that attends to itself: two halves that do, and the second sees all of the first."""
    if length <= CAUSAL_TILE:
        yield _causal(start, length, offset)
        return
    middle = start + length // 2
    yield from _triangle(start, length // 2, offset)
    yield from _triangle(middle, length - length // 2, offset)
    yield _Tile(slice(middle, start + length), slice(offset + start, offset + middle), False)


class _TiledAttention(torch.autograd.Function):
    @staticmethod
    def forward(
        ctx: Any,
        query: torch.Tensor,
        key: torch.Tensor,
        value: torch.Tensor,
        row: ForkedRow,
        scale: float | None,
    ) -> torch.Tensor:
        kernel = torch.ops.aten._scaled_dot_product_flash_attention_for_cpu
        given = query, key, value
        query, key, value = (each[None].float() for each in given)  # the kernel is slower in bfloat16
        _, heads, tokens, width = query.shape
        result = query.new_empty(tokens, heads, width)
        output, lse = result[None].transpose(1, 2), query.new_empty(1, tokens, heads).transpose(1, 2)
        for queries, keys, is_causal in row.cached(_tiles):
            part, part_lse = kernel(
                query[:, :, queries], key[:, :, keys], value[:, :, keys], 0.0, is_causal, scale=scale
            )
            if is_causal:
                output[:, :, queries], lse[:, :, queries] = part, part_lse
            else:
                merged = torch.logaddexp(lse[:, :, queries], part_lse)
                output[:, :, queries].lerp_(part, (part_lse - merged).exp_()[..., None])
                lse[:, :, queries] = merged
        result = result.to(given[0].dtype)
        ctx.save_for_backward(*given, result, lse)
        ctx.row, ctx.scale = row, width**-0.5 if scale is None else scale
        return result

    @staticmethod
    @torch.autograd.function.once_differentiable
    def backward(ctx: Any, gradient: torch.Tensor) -> tuple[torch.Tensor | None, ...]:
        kernel = torch.ops.aten._scaled_dot_product_flash_attention_for_cpu_backward
        query, key, value, result, lse = ctx.saved_tensors
        totals = [torch.zeros_like(each, dtype=torch.float32) for each in (query, key, value)]
        tiles = ctx.row.cached(_tiles)
        if query.dtype == torch.bfloat16 and processor_has(torch.bfloat16):
            whole = ctx.row.cached(_whole_tiles)
            tiles = [tile for tile in whole if tile.size < _LARGE_TILE]
            if len(tiles) < len(whole):
                operands = Operands(query.transpose(0, 1), key, value, result, gradient, lse[0].T, ctx.scale)
                for tile in whole:
                    if tile.size >= _LARGE_TILE:
                        operands.add_gradients(totals, *tile)
        output, gradient = result.transpose(0, 1), gradient.contiguous().transpose(0, 1)
        for queries, keys, is_causal in tiles:
            inputs = gradient[:, queries], query[:, queries], key[:, keys], value[:, keys], output[:, queries]
            widened = (each[None].float() for each in inputs)
            parts = kernel(*widened, lse[:, :, queries], 0.0, is_causal, scale=ctx.scale)
            for total, places, part in zip(totals, (queries, keys, keys), parts, strict=True):
                total[:, places] += part[0]
        return (*(total.to(query.dtype) for total in totals), None, None)
