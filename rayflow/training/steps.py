"""The optimizer steps of a job on one worker.

The loss of an optimizer step is (sum of the loss's items) / (number of its units in the GLOBAL batch), so the
gradient does not depend on the number of workers, on the micro-batches or on padding.

A pass may hold a part of a group (see `training.shares`). The loss gets the whole group all the same, with constants
for the other parts' log-probabilities, so its gradient in this part's is the whole group's. That of a separable loss
does not depend on these constants; for any other loss they come from passes without gradients.
"""

from __future__ import annotations

import resource
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

import numpy as np
import pyarrow.parquet as pq
import torch

from rayflow.core.options import build
from rayflow.core.rows import StartResponse
from rayflow.core.schema import from_table
from rayflow.core.seeds import rng
from rayflow.errors import DataError, DivergedError
from rayflow.losses.base import Loss, LossInputs, implicit_rewards, loss_items, needs
from rayflow.models.chat.multi_turn import is_own
from rayflow.storage.paths import local
from rayflow.training.backends.base import Backend, learning_rate
from rayflow.training.batches import Batching, MicroStep, OptimizerStep, epoch_plan
from rayflow.training.dataset import GroupFile, GroupLengths, TrainingGroup
from rayflow.training.kl import kl_batch
from rayflow.training.metrics import PEAK_GPU, PEAK_RSS, Metrics, Totals, averages, part_means
from rayflow.training.pack import Batch, Layout, first_equal, pack, share_common_prefix
from rayflow.training.shares import Share, components

if TYPE_CHECKING:
    from rayflow.training.job import TrainJob


_NAMES = (PEAK_RSS, PEAK_GPU)
_GROUPS_AT_ONCE = 8
"""For the metrics. A listwise loss compares all responses that it gets with each other."""


class Steps:
    """The optimizer steps of a job on one worker.

    Args:
        job: what is trained on what.
        groups: the data.
        backend: set up.

    Raises:
        DataError: no group gives the loss anything to work on.
    """

    def __init__(self, job: TrainJob, groups: GroupFile, backend: Backend) -> None:
        options = job.options
        self.options, self.groups, self.backend, self.objective = options, groups, backend, job.objective
        self.loss: Loss = build("loss", options.loss)
        lengths = groups.lengths()
        self.counts = counts(lengths)
        self.units = self.counts[self.loss.unit]
        self.part_units: Mapping[str, str] = needs(self.loss).part_units or {}
        # A group without a pair has no gradient under a loss over pairs: it is left out of every batch.
        self.members = np.flatnonzero(self.units)
        if not len(self.members):
            raise DataError(
                f"None of the {len(groups)} groups has any {self.loss.unit}, so loss '{options.loss.kind}' has "
                "nothing to train on. Check how many candidates were accepted and paired."
            )
        self.layout = Layout.choose(backend.config, lengths, options.share_prompt)
        self.batching = Batching(
            options.batch_size, backend.world_size, options.micro_batch_tokens, job.seed, self.layout.shared
        )
        self.orders = job.orders
        self.per_epoch = self.batching.steps_per_epoch(len(self.members) // self.orders)
        self.total = options.num_epochs * self.per_epoch
        path = job.ordinary_path
        self.ordinary = [] if path is None else from_table(pq.read_table(local(path)), StartResponse)

    def plans(self, first: int) -> Iterator[tuple[int, OptimizerStep]]:
        """(1-based number, plan) of the optimizer steps after the first `first`."""
        for epoch in range(first // self.per_epoch, self.options.num_epochs):
            begin = epoch * self.per_epoch
            done = max(0, first - begin)
            plan = epoch_plan(self.batching, self._components, self._members_of(epoch), epoch, done)
            yield from enumerate(plan, start=begin + done + 1)

    def tokens_by_step(self) -> np.ndarray:
        """[total] int64, the tokens of each global batch."""
        lengths = self.groups.lengths()
        tokens = (
            lengths.prompt * (1 if self.layout.shared else lengths.num_responses) + lengths.response_total
        )
        starts = np.arange(self.per_epoch) * self.batching.batch_size
        orders = (self.batching.shuffled(self._members_of(i), i) for i in range(self.options.num_epochs))
        return np.concatenate([np.add.reduceat(tokens[order], starts) for order in orders])

    def _members_of(self, epoch: int) -> np.ndarray:
        """The groups of one epoch, [n] int64: one order of every item (see `TrainJob.orders`)."""
        items = np.arange(0, len(self.groups), self.orders)
        drawn = items + rng(self.batching.seed, "order", epoch).integers(0, self.orders, len(items))
        return drawn[self.units[drawn] > 0]

    def _components(self, index: int) -> list[Share]:
        group = self.groups[index]
        pairs = group.pairs if needs(self.loss).separable else None
        return components(index, len(group.prompt_token_ids), group.response_token_ids, pairs)

    def run(
        self, number: int, plan: OptimizerStep, on_pass: Callable[[float], None] = lambda _: None
    ) -> Metrics:
        """One optimizer step; the metrics are the same on every worker. `on_pass` gets the fraction that is done."""
        started, rank = time.monotonic(), self.backend.rank
        units = {unit: int(count[list(plan.groups)].sum()) for unit, count in self.counts.items()}
        batch = _GlobalBatch({index: self.groups[index] for index in plan.groups})
        known = np.zeros(batch.size)
        fractions = plan.fractions_done(rank, self.layout.shared)

        def forward(micro_step: MicroStep) -> torch.Tensor:
            logprobs = self.backend.logprobs(self._pack(micro_step, batch))
            on_pass(next(fractions))
            return logprobs

        if plan.looks[rank]:
            with torch.no_grad():
                looked = [(each, forward(each)) for each in plan.looks[rank]]
            known = self._exchanged(looked, batch)
        micro_steps, scored = plan.micro_steps[rank], []
        for i, micro_step in enumerate(micro_steps):
            logprobs = forward(micro_step)
            loss = logprobs.sum() * 0
            if micro_step.weight:
                inputs = batch.loss_inputs(micro_step.shares, logprobs, known, units)
                loss = loss + loss_items(self.loss, inputs).sum() / units[self.loss.unit]
            self.backend.backward(loss, i == len(micro_steps) - 1 and not self.ordinary)
            on_pass(next(fractions))
            scored.append((micro_step, logprobs.detach()))
        values = torch.from_numpy(self._exchanged(scored, batch)).to(logprobs)
        own = plan.groups[rank :: self.backend.world_size]
        chunks = [own[i : i + _GROUPS_AT_ONCE] for i in range(0, len(own), _GROUPS_AT_ONCE)]
        ordinary = {}
        if self.ordinary:
            weight = sum(self._token_weight(each, batch, values, units) for each in chunks)
            ordinary = {"stay_close/kl": self._stay_close(number, weight)}
        rate = learning_rate(self.options, number - 1, self.total)
        norm = self.backend.step(rate)
        parts = [self._totals(each, batch, values, units) for each in chunks]
        totals, memory = add_up_with_memory(self.backend, Totals.add(parts, len(self.part_units)))
        if not np.isfinite(totals[0]):
            wrong = [
                i for i in plan.groups if not np.isfinite(self._totals((i,), batch, values, units).values[0])
            ]
            raise _not_finite("loss", number, self.groups, wrong or plan.groups)
        if not np.isfinite(norm):
            raise _not_finite("gradient norm", number, self.groups, plan.groups)
        return averages(totals, time.monotonic() - started, self.objective) | {
            **part_means(totals, self.part_units, units),
            **memory,
            **ordinary,
            "learning_rate": rate,
            "grad_norm": norm,
            "step": number,
            "epoch": number / self.per_epoch,
        }

    def _token_weight(
        self, members: Sequence[int], batch: _GlobalBatch, values: torch.Tensor, units: Mapping[str, int]
    ) -> float:
        """The loss's absolute derivative in each token's log-probability, summed over these groups' tokens."""
        inputs = batch.whole(members, values.detach().requires_grad_(), units)
        (slopes,) = torch.autograd.grad(loss_items(self.loss, inputs).sum(), inputs.logprobs)
        return float((slopes.abs() * inputs.num_tokens).sum()) / units[self.loss.unit]

    def _stay_close(self, number: int, own_weight: float) -> float:
        """The step's last pass: one ordinary prompt on each worker. Returns their mean KL per token.

        The term is relative to the task's token weight, which differs a thousandfold between losses and lengths.
        """
        backend = self.backend
        row = self.ordinary[((number - 1) * backend.world_size + backend.rank) % len(self.ordinary)]
        nats = backend.logprobs(kl_batch(row))
        own = np.array([own_weight, len(row.token_ids[0]), float(nats.detach())])
        weight, num_tokens, total = backend.add_up(own).tolist()
        backend.backward(self.options.stay_close * weight * nats / num_tokens, True)
        return total / num_tokens

    def _pack(self, micro_step: MicroStep, batch: _GlobalBatch) -> Batch:
        groups = ((batch.groups[share.group], share.responses) for share in micro_step.shares)
        branches = [(g.prompt_token_ids, [g.response_token_ids[i] for i in own]) for g, own in groups]
        if self.layout.shared:
            return pack(share_common_prefix(branches), shared=True, head_chunks=micro_step.head_chunks)
        return pack(branches, shared=False, head_chunks=micro_step.head_chunks)

    def _exchanged(self, scored: Sequence[tuple[MicroStep, torch.Tensor]], batch: _GlobalBatch) -> np.ndarray:
        """[size] float64, what all workers have computed in these passes; 0 for the other responses."""
        values = np.zeros(batch.size)
        for micro_step, logprobs in scored:
            if micro_step.weight:
                values[batch.places(micro_step.shares)] = logprobs.double().cpu().numpy()
        return self.backend.add_up(values)

    def _totals(
        self, members: Sequence[int], batch: _GlobalBatch, values: torch.Tensor, units: Mapping[str, int]
    ) -> Totals:
        """The sums of whole groups for the metrics."""
        inputs = batch.whole(members, values, units)
        implicit = implicit_rewards(self.loss, inputs, getattr(self.options.loss, "gamma", 1.0))
        parts = self.loss.part_sums(inputs).tolist() if self.part_units else ()
        total = float(loss_items(self.loss, inputs).sum())
        return Totals.of(inputs, implicit, total, int(self.units[list(members)].sum()), parts)


class _GlobalBatch:
    """The groups of one optimizer step, and a place for each response in one vector; equal ones read the first's."""

    def __init__(self, groups: dict[int, TrainingGroup]) -> None:
        self.groups, self.size = groups, 0
        self._starts: dict[int, int] = {}
        self._sources: dict[int, np.ndarray] = {}
        for index, group in groups.items():
            self._starts[index], self._sources[index] = (
                self.size,
                self.size + first_equal(group.response_token_ids),
            )
            self.size += len(group.response_token_ids)

    def places(self, shares: Sequence[Share]) -> list[int]:
        """Of the responses of a pass, in its order."""
        return [self._starts[share.group] + i for share in shares for i in share.responses]

    def loss_inputs(
        self, shares: Sequence[Share], logprobs: torch.Tensor, known: np.ndarray, units: Mapping[str, int]
    ) -> LossInputs:
        """The whole groups of a pass: its own `logprobs` [m], and `known` [size] for their other responses."""
        places = torch.tensor(self.places(shares), device=logprobs.device)
        values = torch.from_numpy(known).to(logprobs).index_copy(0, places, logprobs)
        return self.whole([share.group for share in shares], values, units)

    def whole(self, members: Sequence[int], values: torch.Tensor, units: Mapping[str, int]) -> LossInputs:
        """What a loss sees of these groups, given the numbers of all responses [size]."""
        groups = [self.groups[index] for index in members]
        sources = torch.from_numpy(np.concatenate([self._sources[index] for index in members]))
        num_tokens = torch.tensor([int(is_own(ids).sum()) for g in groups for ids in g.response_token_ids])
        return loss_inputs(groups, values.index_select(0, sources.to(values.device)), num_tokens, units)


def _not_finite(what: str, number: int, groups: GroupFile, members: Sequence[int]) -> DivergedError:
    names = ", ".join(groups[i].prompt_id for i in members)
    return DivergedError(
        f"The {what} of optimizer step {number} is not finite (prompts {names}). "
        "Try a lower learning_rate, or precision: float32."
    )


def counts(lengths: GroupLengths) -> dict[str, np.ndarray]:
    """What every group has of each unit: [g] int64."""
    return {
        "pairs": lengths.num_pairs,
        "responses": lengths.num_responses,
        "groups": np.minimum(lengths.num_responses, 1),
    }


def units_of(loss: Loss, lengths: GroupLengths) -> np.ndarray:
    """Loss units of every group: [g] int64."""
    return counts(lengths)[loss.unit]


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


def peak_memory() -> np.ndarray:
    """[2] float64, bytes, of this process so far: resident memory, and what torch held on its GPU (0: none)."""
    gpu = torch.cuda.max_memory_allocated() if torch.cuda.is_available() else 0
    return np.array([_peak_resident(), gpu], dtype=np.float64)


def _peak_resident() -> int:
    """Bytes. Linux's own counter first: `getrusage` also counts what the process that started this one held."""
    status = Path("/proc/self/status")
    if status.exists():
        for line in status.read_text().splitlines():
            if line.startswith("VmHWM:"):
                return int(line.split()[1]) * 1024
    unit = 1 if sys.platform == "darwin" else 1024
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * unit


def add_up_with_memory(backend: Backend, totals: np.ndarray) -> tuple[np.ndarray, Metrics]:
    """Sums over the workers, and the largest worker's peak memory, in one exchange.

    Args:
        backend: set up.
        totals: [n] float64 of this worker.

    Returns:
        [n] float64, and the two metrics of memory; the GPU's only where there is one.
    """
    own = np.zeros((backend.world_size, len(_NAMES)))  # a sum is all that the backend offers: a row for each
    own[backend.rank] = peak_memory()
    summed = backend.add_up(np.concatenate([totals, own.ravel()]))
    most = summed[len(totals) :].reshape(own.shape).max(axis=0)
    return summed[: len(totals)], {name: float(v) for name, v in zip(_NAMES, most, strict=True) if v}
