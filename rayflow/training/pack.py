"""From groups to tensors: the prompt once, its responses as branches of one sequence.

Shared layout, all groups in one row (`models.prefix_sharing`), P + R_1 + ... + R_k tokens instead of k P + R_1 + ...
+ R_k for each, without padding:

    tokens     [ prompt | response 1 | response 2 | ... | next prompt | ... ]
    positions    0..P-1   P..P+R_1-1   P..P+R_2-1         each response continues the prompt
    attention    a response token sees its prompt and its own branch up to itself, no other branch

It computes the same numbers as one sequence per response (prefix sharing, arXiv:2410.20305). The unshared
layout, one padded row per response, is for models whose attention is not known to follow branches. `Layout`
says which one a model allows, which one is cheaper, and what one forward pass holds, from lengths alone.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from typing import TYPE_CHECKING, Any

import numpy as np

from rayflow.errors import DataError, ModelError
from rayflow.models.chat.multi_turn import as_read, is_own
from rayflow.models.prefix_attention import leave_branch_attention, use_branch_attention
from rayflow.models.prefix_sharing import (
    SHARED_FAMILIES,
    common_prefix,
    forked_row,
    is_causal,
    why_not_shared,
)
from rayflow.models.resolve import num_positions
from rayflow.training.dataset import GroupLengths

if TYPE_CHECKING:
    import torch


KNOWN_HEADS = SHARED_FAMILIES | {
    *("gemma2", "gemma3", "gemma4", "gpt_oss", "mistral3"),
    *("qwen3_5", "qwen3_5_text", "qwen3_5_moe", "qwen3_5_moe_text"),
}
"""Model types for which tests show that `heads.chunked_logprobs` gives the model's own log-probabilities."""

HEAD_TOKENS = 512
"""Response tokens whose logits exist at a time: 512 x 50k x 4 bytes = 100 MiB in float32."""

Branches = tuple[np.ndarray, Sequence[np.ndarray]]
"""A prompt [P] int32 and its k responses, each [R_i] int32."""

Forks = tuple[tuple[int, tuple[int, ...]], ...]
"""Tokens of each prompt of a row and of its responses, those without tokens left out."""

_log = logging.getLogger(__name__)

MOST_PADDING = 0.1
"""Of a pass with several groups: padded tokens at most, as a share of the others."""


@dataclass(frozen=True)
class Batch:
    """One forward pass over b rows of at most t tokens with m responses that hold n tokens together.

    Attributes:
        input_ids: [b, t] int64; b is 1 where prompts are shared.
        position_ids: [b, t] int64.
        predictors: [n] int64, the position, in the flattened b * t, that predicts each response token. A
            response's first token is predicted by the LAST PROMPT token, the others by their predecessor.
        targets: [n] int64, the response tokens.
        owners: [n] int64, the response, 0..m-1, of each target.
        num_tokens: [m] int64, tokens of each response.
        ends: [m] int64, the position, in the flattened b * t, of each response's last token; of an empty
            response, the last prompt token.
        attention_mask: [b, t] int64, 0 at padding; None where prompts are shared, which needs none.
        forks: the prompts and branches of the only row, where prompts are shared; None otherwise.
        head_chunks: in how many pieces the logits are computed.
        top_token_ids, top_logprobs: the starting model's distribution at each target, for a KL term (see `kl`).
        by_token: a policy returns the log-probability of each target, and not their sums.
        gives_top_tokens: a policy returns its `kl.top_logprobs` side by side, [n, 2k + 1] float32.
    """

    input_ids: torch.Tensor
    position_ids: torch.Tensor
    predictors: torch.Tensor
    targets: torch.Tensor
    owners: torch.Tensor
    num_tokens: torch.Tensor
    ends: torch.Tensor
    attention_mask: torch.Tensor | None
    forks: Forks | None
    head_chunks: int
    top_token_ids: torch.Tensor | None = None
    top_logprobs: torch.Tensor | None = None
    by_token: bool = False
    gives_top_tokens: bool = False

    def inputs(self, model: Any) -> dict[str, Any]:
        """What a transformers model is called with. The model is told to attend to such rows."""
        inputs = {"input_ids": self.input_ids, "position_ids": self.position_ids, "use_cache": False}
        if self.forks is not None:
            use_branch_attention(model)
            return inputs | {"branches": forked_row(self.forks, self.input_ids.device)}
        leave_branch_attention(model)
        # Padding is on the right, where a causal model never sees it. A mask would rule out the flash kernel.
        if has_plain_head(model.config) and is_causal(model.config):
            return {"input_ids": self.input_ids, "use_cache": False}
        return inputs | {"attention_mask": self.attention_mask}

    def to(self, device: torch.device | str) -> Batch:
        """The same batch on another device."""
        tensors = {name: value for name, value in vars(self).items() if hasattr(value, "device")}
        return replace(self, **{name: value.to(device) for name, value in tensors.items()})


@dataclass(frozen=True)
class _Row:
    """A prompt with its responses as one sequence; [len] the first two, [scored tokens] the next three."""

    tokens: np.ndarray
    positions: np.ndarray
    predictors: np.ndarray
    targets: np.ndarray
    owners: np.ndarray  # response within this row
    ends: np.ndarray  # [responses of this row]


def pack(groups: Sequence[Branches], *, shared: bool, head_chunks: int | None = None) -> Batch:
    """Lay groups out as one batch; responses keep their order, group by group.

    Args:
        groups: prompts with their responses.
        shared: all groups one after the other in one row (True), or one padded row per response.
        head_chunks: in how many pieces the logits are computed; None: as many as memory asks for.
    """
    units = groups if shared else [(prompt, [r]) for prompt, responses in groups for r in responses]
    rows = [_row(prompt, responses) for prompt, responses in units]
    sizes = np.array([len(row.tokens) for row in rows])
    width = int(sizes.sum() if shared else sizes.max())
    starts = np.cumsum(sizes) - sizes if shared else np.arange(len(rows)) * width
    if head_chunks is None:
        head_chunks = math.ceil(sum(len(row.targets) for row in rows) / HEAD_TOKENS)
    counts = [len(responses) for _, responses in units]
    return _batch(rows, starts, width, counts, _forks(units, shared), head_chunks)


def share_common_prefix(groups: Sequence[Branches]) -> Sequence[Branches]:
    """Groups of one response each, as in SFT, become branches of their prompts' common prefix.

    That prefix is a system message or an instruction. Other groups stay as they are: a branch cannot fork again.
    """
    if any(len(responses) != 1 for _, responses in groups):
        return groups
    size = common_prefix([prompt.tolist() for prompt, _ in groups])
    if not size:
        return groups
    # The complement of an id marks a token that is read and not scored (see `multi_turn`).
    branches = [np.concatenate([~prompt[size:], response]) for prompt, (response,) in groups]
    return [(groups[0][0][:size], branches)]


def _forks(units: Sequence[Branches], shared: bool) -> Forks | None:
    if not shared:
        return None
    return tuple((len(prompt), tuple(len(r) for r in responses if len(r))) for prompt, responses in units)


def _row(prompt: np.ndarray, responses: Sequence[np.ndarray]) -> _Row:
    size = len(prompt)
    lengths = np.array([len(r) for r in responses], dtype=np.int64)
    starts = size + np.cumsum(lengths) - lengths  # where each response begins in the row
    steps = [np.arange(n) for n in lengths]
    before = [
        np.where(step == 0, size - 1, start + step - 1) for step, start in zip(steps, starts, strict=True)
    ]
    answers = _join(responses)
    own = is_own(answers)
    return _Row(
        tokens=_join([prompt, as_read(answers)]),
        positions=_join([np.arange(size), *[size + step for step in steps]]),
        predictors=_join(before)[own],
        targets=answers[own],
        owners=np.repeat(np.arange(len(lengths)), lengths)[own],
        ends=np.where(lengths > 0, starts + lengths, size) - 1,
    )


def _join(arrays: Sequence[np.ndarray]) -> np.ndarray:
    return np.concatenate([np.zeros(0), *arrays]).astype(np.int64)


def _batch(
    rows: list[_Row],
    starts: np.ndarray,
    width: int,
    counts: list[int],
    forks: Forks | None,
    head_chunks: int,
) -> Batch:
    """Sequences, each from its place in the flattened [b, width] on."""
    import torch

    shape = (1 if forks is not None else len(rows), width)
    tokens = np.zeros(shape, dtype=np.int64)  # any id: padding is never attended to or scored
    positions, filled = np.zeros_like(tokens), np.zeros_like(tokens)
    for start, row in zip(starts, rows, strict=True):
        place = slice(start, start + len(row.tokens))
        tokens.flat[place], positions.flat[place], filled.flat[place] = row.tokens, row.positions, 1
    first = np.cumsum(counts) - counts
    owners = _join([row.owners + offset for row, offset in zip(rows, first, strict=True)])
    moved = list(zip(rows, starts, strict=True))
    return Batch(
        input_ids=torch.from_numpy(tokens),
        position_ids=torch.from_numpy(positions),
        predictors=torch.from_numpy(_join([row.predictors + start for row, start in moved])),
        targets=torch.from_numpy(_join([row.targets for row in rows])),
        owners=torch.from_numpy(owners),
        num_tokens=torch.from_numpy(np.bincount(owners, minlength=sum(counts)).astype(np.int64)),
        ends=torch.from_numpy(_join([row.ends + start for row, start in moved])),
        attention_mask=None if forks is not None else torch.from_numpy(filled),
        forks=forks,
        head_chunks=head_chunks,
    )


def tokens_of(prompt: int, responses: Sequence[int], shared: bool) -> int:
    """Tokens that a pass computes of a prompt with responses of these lengths, padding included."""
    return prompt + sum(responses) if shared else len(responses) * (prompt + max(responses))


def first_equal(responses: Sequence[np.ndarray]) -> np.ndarray:
    """[k] int64, the position of the first response with the same tokens as each."""
    seen: dict[bytes, int] = {}
    keys = (np.asarray(ids, np.int32).tobytes() for ids in responses)
    return np.array([seen.setdefault(key, place) for place, key in enumerate(keys)], dtype=np.int64)


def has_plain_head(config: Any) -> bool:
    """Whether a model's logits are known to follow from its last hidden states alone: they can be made in pieces."""
    return config.model_type in KNOWN_HEADS


def lengths_of(groups: Sequence[Branches]) -> GroupLengths:
    """Sizes of groups in memory; they have no pairs yet."""
    sizes = [[len(r) for r in responses] for _, responses in groups]
    columns = [
        [len(prompt) for prompt, _ in groups],
        [len(s) for s in sizes],
        [sum(s) for s in sizes],
        [max(s, default=0) for s in sizes],
        [0] * len(groups),
    ]
    flat = np.array([length for s in sizes for length in s], dtype=np.int32)
    return GroupLengths(*np.asarray(columns, dtype=np.int64), flat)


@dataclass(frozen=True)
class MicroBatch:
    """What one forward pass holds: whole groups, or a part of one group that is longer than the budget.

    Attributes:
        groups: indices of the groups.
        part: of the only group, which responses; None: all responses of all groups.
    """

    groups: tuple[int, ...]
    part: tuple[int, ...] | None = None

    def branches(self, read: Callable[[int], Branches]) -> list[Branches]:
        """What `pack` lays out; `read` gives a group's prompt and responses."""
        found = [read(index) for index in self.groups]
        if self.part is None:
            return found
        ((prompt, responses),) = found
        return [(prompt, [responses[i] for i in self.part])]


@dataclass(frozen=True)
class Layout:
    """The rows that each group takes in a forward pass.

    Attributes:
        shared: the prompt of each group computed once, all groups in one row without padding; else one padded
            row per response.
        lengths: sizes of the groups.
    """

    shared: bool
    lengths: GroupLengths

    @cached_property
    def rows(self) -> np.ndarray:
        """[g] int64, sequences of each group."""
        return np.ones_like(self.lengths.prompt) if self.shared else self.lengths.num_responses

    @cached_property
    def width(self) -> np.ndarray:
        """[g] int64, tokens of a group's longest sequence."""
        own = self.lengths.response_total if self.shared else self.lengths.response_max
        return self.lengths.prompt + own

    @classmethod
    def choose(cls, config: Any, lengths: GroupLengths, share_prompt: str | bool) -> Layout:
        """The layout for a model and a data set.

        Args:
            config: the model's transformers configuration.
            lengths: sizes of the groups.
            share_prompt: "auto", True or False (see `TrainOptions`).

        Raises:
            DataError: a prompt with its longest response does not fit the model's context.
            ModelError: `share_prompt` is True and the model does not allow it.
        """
        _check_context(config, lengths)
        if share_prompt is False:
            return cls(False, lengths)
        reason = why_not_shared(config)
        if reason is None:
            return cls(True, lengths)  # also with one response for each prompt: the row has no padding
        if share_prompt is True:
            raise ModelError(f"share_prompt: true cannot be used: {reason}. Set it to auto or false.")
        if not getattr(config, "is_encoder_decoder", False):
            _log.info("Every response is computed with its own copy of the prompt (slower): %s.", reason)
        return cls(False, lengths)

    def padded_tokens(self, batch: MicroBatch) -> int:
        """Tokens of one forward pass, padding included."""
        if batch.part is not None:
            (index,) = batch.groups
            lengths = self.lengths.responses_of(index)
            return tokens_of(int(self.lengths.prompt[index]), [lengths[i] for i in batch.part], self.shared)
        chosen = np.asarray(batch.groups, dtype=np.int64)
        if self.shared:
            return int(self.width[chosen].sum())
        return int(self.rows[chosen].sum() * self.width[chosen].max(initial=0))

    def micro_batches(self, members: Iterable[int], budget: int) -> list[MicroBatch]:
        """Split groups into passes of similar length whose padded size stays within `budget` tokens.

        A pass ends before padding would add more than `MOST_PADDING` to it: another pass costs less than computing
        padding, and workers whose shares are of equal tokens take equally long only without it.

        A group that is longer is split by response, each part with its own copy of the prompt. A response that
        is longer with its prompt alone is a pass of its own.
        """
        batches: list[list[int]] = []
        parts: list[MicroBatch] = []
        for index in sorted(members, key=lambda i: (-int(self.width[i]), i)):
            if self.rows[index] * self.width[index] > budget and self.lengths.num_responses[index] > 1:
                parts += self._parts(index, budget)
            elif batches and self._fits([*batches[-1], index], budget):
                batches[-1].append(index)
            else:
                batches.append([index])
        return parts + [MicroBatch(tuple(groups)) for groups in batches]

    def _fits(self, groups: Sequence[int], budget: int) -> bool:
        """Whether groups make one pass: within the budget, and with little padding."""
        padded = self.padded_tokens(MicroBatch(tuple(groups)))
        own = int((self.rows[groups] * self.width[groups]).sum())
        return padded <= min(budget, (1 + MOST_PADDING) * own)

    def _parts(self, index: int, budget: int) -> list[MicroBatch]:
        """The parts of one group: longest response first, each into the first part that has room."""
        prompt, lengths = int(self.lengths.prompt[index]), self.lengths.responses_of(index)
        parts: list[list[int]] = []
        for i in sorted(range(len(lengths)), key=lambda i: (-lengths[i], i)):
            room = (
                p for p in parts if tokens_of(prompt, [lengths[j] for j in (*p, i)], self.shared) <= budget
            )
            part = next(room, None)
            if part is None:
                parts.append([i])
            else:
                part.append(i)
        return [MicroBatch((index,), tuple(sorted(part))) for part in parts]


def _check_context(config: Any, lengths: GroupLengths) -> None:
    """Refuse a prompt that does not fit the model's context with one of its responses."""
    # Branches restart at the prompt's end, so what counts is the longest position, not the row's length.
    limit = num_positions(config)
    longest = lengths.prompt + lengths.response_max
    if limit is None or not (longest > limit).any():
        return
    worst = int(longest.argmax())
    raise DataError(
        f"{int((longest > limit).sum())} of {len(longest)} groups are longer than the model's context of "
        f"{limit} tokens; the longest (number {worst}) has {lengths.prompt[worst]} prompt tokens and a response "
        f"of {lengths.response_max[worst]}. Shorten max_tokens or drop long prompts before sampling."
    )
