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
from dataclasses import replace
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
from rayflow.losses.base import Loss, implicit_rewards, items_and_metrics, loss_items, needs
from rayflow.storage.paths import local
from rayflow.training.backends.base import Backend, learning_rate
from rayflow.training.batches import Batching, MicroStep, OptimizerStep, epoch_plan
from rayflow.training.dataset import GroupFile, GroupLengths
from rayflow.training.global_batch import GlobalBatch
from rayflow.training.kl import kl_batch
from rayflow.training.metrics import PEAK_GPU, PEAK_RSS, Metrics, Totals, averages, part_means
from rayflow.training.pack import Batch, Layout, pack, share_common_prefix
from rayflow.training.shares import Share, components
from rayflow.training.step_size import StepSize, TaskKl, step_size_of

if TYPE_CHECKING:
    from rayflow.training.job import TrainJob


_NAMES = (PEAK_RSS, PEAK_GPU)
_MEASURED_GROUPS = (8, 32)
"""The least and the most prompts on which `target_kl` is measured."""
_GROUPS_AT_ONCE = 8
"""For the metrics. A listwise loss compares all responses that it gets with each other."""


class Steps:
    """The optimizer steps of a job on one worker.

    Args:
        job: what is trained on what.
        groups: the data.
        backend: set up, with the starting model's weights.

    Raises:
        DataError: no group gives the loss anything to work on.
    """

    def __init__(self, job: TrainJob, groups: GroupFile, backend: Backend) -> None:
        options = job.options
        self.options, self.groups, self.backend, self.objective = options, groups, backend, job.objective
        self.loss: Loss = build("loss", options.loss)
        self._has_metrics = False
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
        self.orders = job.orders
        num_prompts = len(self.members) // self.orders
        size = options.prompts_per_step(num_prompts)
        self.batching = Batching(
            size, backend.world_size, options.micro_batch_tokens, job.seed, self.layout.shared
        )
        self.per_epoch = options.steps_per_epoch(num_prompts)
        self.total = options.num_epochs * self.per_epoch
        path = job.ordinary_path
        self.ordinary = [] if path is None else from_table(pq.read_table(local(path)), StartResponse)
        self.step_size: StepSize | None = None
        if options.is_adaptive:
            # Those that are trained last: the KL of a response that has been trained on would overstate the others'.
            order = self.batching.shuffled(self._members_of(0), 0)
            last = order[-int(np.clip(len(order) // 8, *_MEASURED_GROUPS)) :]
            self._task_kl = TaskKl([groups[int(index)] for index in last], backend, self.layout.shared)
            self.step_size = step_size_of(job, self.total, self._task_kl.entropy)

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
        batch = GlobalBatch({index: self.groups[index] for index in plan.groups}, needs(self.loss).tokens)
        known = torch.zeros(batch.size)
        fractions = plan.fractions_done(rank, self.layout.shared)

        def forward(micro_step: MicroStep) -> torch.Tensor:
            logprobs = self.backend.logprobs(replace(self._pack(micro_step, batch), by_token=batch.by_token))
            on_pass(next(fractions))
            return logprobs

        if plan.looks[rank]:
            with torch.no_grad():
                looked = [(each, forward(each)) for each in plan.looks[rank]]
            known = torch.from_numpy(self._exchanged(looked, batch))
        micro_steps, scored = plan.micro_steps[rank], []
        for i, micro_step in enumerate(micro_steps):
            logprobs = forward(micro_step)
            loss = logprobs.sum() * 0
            if micro_step.weight:
                known = known.to(logprobs)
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
        control = self.step_size
        rate = control.rate(number) if control else learning_rate(self.options, number - 1, self.total)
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
        moved = self._measure_step(control, number) if control else {}
        return averages(totals, time.monotonic() - started, self.objective) | {
            **part_means(totals, self.part_units, units),
            # A worker without groups of its own has not seen whether the loss has metrics.
            **(self._own_metrics(plan.groups, batch, values, units) if self._has_metrics or not own else {}),
            **memory,
            **ordinary,
            **moved,
            "learning_rate": rate,
            "grad_norm": norm,
            "step": number,
            "epoch": number / self.per_epoch,
        }

    def _measure_step(self, control: StepSize, number: int) -> Metrics:
        kl = self._task_kl() if control.is_due(number) else None
        if number == 1 and kl is not None:
            control.check_first_step(kl)
        return control.record(number, kl)

    def _token_weight(
        self, members: Sequence[int], batch: GlobalBatch, values: torch.Tensor, units: Mapping[str, int]
    ) -> float:
        """The loss's absolute derivative in each token's log-probability, summed over these groups' tokens."""
        inputs = batch.whole(members, values.detach().requires_grad_(), units)
        read = inputs.logprobs if inputs.token_logprobs is None else inputs.token_logprobs
        (slopes,) = torch.autograd.grad(loss_items(self.loss, inputs).sum(), read)
        return (
            float((slopes.abs() * (1 if batch.by_token else inputs.num_tokens)).sum()) / units[self.loss.unit]
        )

    def _own_metrics(
        self, members: Sequence[int], batch: GlobalBatch, values: torch.Tensor, units: Mapping[str, int]
    ) -> Metrics:
        """What the loss returns beside its items. Each worker has all numbers, so no names have to be exchanged."""
        sums: dict[str, np.ndarray] = {}
        for begin in range(0, len(members), _GROUPS_AT_ONCE):
            inputs = batch.whole(members[begin : begin + _GROUPS_AT_ONCE], values, units)
            for name, each in items_and_metrics(self.loss, inputs)[1].items():
                numbers = torch.as_tensor(each).detach().double()
                sums[name] = sums.get(name, np.zeros(2)) + (float(numbers.sum()), numbers.numel())
        return {f"custom/{name}": float(total / number) for name, (total, number) in sums.items() if number}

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

    def _pack(self, micro_step: MicroStep, batch: GlobalBatch) -> Batch:
        groups = ((batch.groups[share.group], share.responses) for share in micro_step.shares)
        branches = [(g.prompt_token_ids, [g.response_token_ids[i] for i in own]) for g, own in groups]
        if self.layout.shared:
            return pack(share_common_prefix(branches), shared=True, head_chunks=micro_step.head_chunks)
        return pack(branches, shared=False, head_chunks=micro_step.head_chunks)

    def _exchanged(self, scored: Sequence[tuple[MicroStep, torch.Tensor]], batch: GlobalBatch) -> np.ndarray:
        """[size] float64, what all workers have computed in these passes; 0 for the other responses."""
        values = np.zeros(batch.size)
        for micro_step, logprobs in scored:
            if micro_step.weight:
                values[batch.places(micro_step.shares)] = logprobs.double().cpu().numpy()
        return self.backend.add_up(values)

    def _totals(
        self, members: Sequence[int], batch: GlobalBatch, values: torch.Tensor, units: Mapping[str, int]
    ) -> Totals:
        """The sums of whole groups for the metrics."""
        inputs = batch.whole(members, values, units)
        implicit = implicit_rewards(self.loss, inputs, getattr(self.options.loss, "gamma", 1.0))
        parts = self.loss.part_sums(inputs).tolist() if self.part_units else ()
        items, metrics = items_and_metrics(self.loss, inputs)
        self._has_metrics |= bool(metrics)
        return Totals.of(inputs, implicit, float(items.sum()), int(self.units[list(members)].sum()), parts)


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
