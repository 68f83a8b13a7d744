"""What a loss sees of an optimizer step's groups, from the numbers that the passes of all workers have computed."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace

import numpy as np
import torch

from rayflow.losses.base import LossInputs
from rayflow.losses.groups import sum_by_group
from rayflow.models.chat.multi_turn import is_own
from rayflow.training.dataset import TrainingGroup
from rayflow.training.pack import first_equal
from rayflow.training.shares import Share


class GlobalBatch:
    """The groups of one optimizer step, and the places of their responses' numbers in one vector.

    A response has one number, or with `by_token` one for each token. Equal responses read the first one's.

    Attributes:
        size: the vector's length.
    """

    def __init__(self, groups: dict[int, TrainingGroup], by_token: bool = False) -> None:
        self.groups, self.by_token, self.size = groups, by_token, 0
        self._num_tokens = {
            index: [int(is_own(ids).sum()) for ids in group.response_token_ids]
            for index, group in groups.items()
        }
        self._borders: dict[int, np.ndarray] = {}
        self._sources: dict[int, np.ndarray] = {}
        for index, group in groups.items():
            sizes = self._num_tokens[index] if by_token else [1] * len(group.response_token_ids)
            self._borders[index] = self.size + np.cumsum([0, *sizes])
            self._sources[index] = self._places(index, first_equal(group.response_token_ids))
            self.size += sum(sizes)

    def places(self, shares: Sequence[Share]) -> np.ndarray:
        """Of the numbers that a pass computes, in its order."""
        return np.concatenate([self._places(share.group, np.array(share.responses)) for share in shares])

    def _places(self, index: int, responses: np.ndarray) -> np.ndarray:
        starts, sizes = self._borders[index][responses], np.diff(self._borders[index])[responses]
        return np.repeat(starts - (np.cumsum(sizes) - sizes), sizes) + np.arange(sizes.sum())

    def loss_inputs(
        self, shares: Sequence[Share], own: torch.Tensor, known: torch.Tensor, units: Mapping[str, int]
    ) -> LossInputs:
        """The whole groups of a pass: its `own` numbers, and `known` [size] for their other responses."""
        values = known.index_copy(0, torch.from_numpy(self.places(shares)).to(own.device), own)
        return self.whole([share.group for share in shares], values, units)

    def whole(self, members: Sequence[int], values: torch.Tensor, units: Mapping[str, int]) -> LossInputs:
        """What a loss sees of these groups, given the numbers of all responses [size]."""
        groups, device = [self.groups[index] for index in members], values.device
        sources = torch.from_numpy(np.concatenate([self._sources[index] for index in members]))
        values = values.index_select(0, sources.to(device))
        num_tokens = torch.tensor([number for index in members for number in self._num_tokens[index]])
        if not self.by_token:
            return loss_inputs(groups, values, num_tokens, units)
        responses = torch.repeat_interleave(num_tokens).to(device)
        sums = sum_by_group(values, responses, len(num_tokens))
        sampled = [each.sampler_logprobs for each in groups if each.sampler_logprobs is not None]
        return replace(
            loss_inputs(groups, sums, num_tokens, {**units, "tokens": self.size}),
            token_logprobs=values,
            token_responses=responses,
            sampler_logprobs=torch.from_numpy(np.concatenate(sampled)).to(device) if sampled else None,
        )


def loss_inputs(
    groups: list[TrainingGroup],
    logprobs: torch.Tensor,
    num_tokens: torch.Tensor,
    units: Mapping[str, int] | None = None,
) -> LossInputs:
    """What a loss sees of a batch of groups, on the device of `logprobs` [m]; `units` are the optimizer step's."""
    sizes = np.array([len(g.response_token_ids) for g in groups])
    offsets = np.cumsum(sizes) - sizes
    pairs = [g.pairs + offset for g, offset in zip(groups, offsets, strict=True)]
    arrays = {
        "ref_logprobs": np.concatenate([g.ref_logprobs for g in groups]).astype(np.float32),
        "rewards": np.concatenate([g.rewards for g in groups]).astype(np.float32),
        "groups": np.repeat(np.arange(len(groups)), sizes),
        "pairs": np.concatenate(pairs).astype(np.int64),
    }
    quantiles = [g.quantiles for g in groups if g.quantiles is not None]
    if len(quantiles) == len(groups):  # of all, or of none
        arrays["quantiles"] = np.concatenate(quantiles).astype(np.float32)
    silent = [
        g.unfinished + offset for g, offset in zip(groups, offsets, strict=True) if g.unfinished is not None
    ]
    if silent:
        arrays["unfinished"] = np.isin(np.arange(sizes.sum()), np.concatenate(silent))
    targets = [g.target + offset if g.target >= 0 else -1 for g, offset in zip(groups, offsets, strict=True)]
    arrays["targets"] = np.array(targets, dtype=np.int64)
    tensors = {name: torch.from_numpy(array).to(logprobs.device) for name, array in arrays.items()}
    return LossInputs(
        logprobs=logprobs, num_tokens=num_tokens.to(logprobs.device), batch_units=units, **tensors
    )
