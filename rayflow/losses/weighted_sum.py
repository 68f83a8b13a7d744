"""Several losses as one: a weighted sum, in which each part is averaged over its own items."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pydantic import Field, model_validator

from rayflow.core.options import KindOptions, LossOptions, Options, build
from rayflow.losses.base import (
    Loss,
    LossInputs,
    LossResult,
    implicit_rewards,
    items_and_metrics,
    loss_items,
    needs,
)
from rayflow.losses.groups import sum_by_group

if TYPE_CHECKING:
    from torch import Tensor


class Part(Options):
    """One term of a `weighted_sum`.

    Attributes:
        loss: any loss, with its settings.
        weight: multiplies the mean of that loss.
    """

    loss: LossOptions
    weight: float = Field(default=1.0, gt=0)


class WeightedSum(Loss):
    """sum_k w_k mean(items of loss k), each mean over the pairs, responses or groups of the whole batch.

    So a weight means the same however many pairs a prompt has, and a sum of one part is that part. It reads what any
    part reads. The metrics rank responses as the first part does, and give each part's own mean as `loss/KIND`.

    Sources: DPO with a likelihood term, Iterative RPO (arXiv:2404.19733); a sum of three, MPO (arXiv:2411.10442).
    """

    class Config(KindOptions):
        """A weighted sum of several losses.

        Attributes:
            parts: the losses and their weights, at least one. The default is DPO plus `chosen_likelihood` with Llama
                3's weight of 0.2.
        """

        kind: str = "weighted_sum"
        parts: tuple[Part, ...] = Field(
            default=({"loss": "sigmoid_norm"}, {"loss": "chosen_likelihood", "weight": 0.2}),
            validate_default=True,
            min_length=1,
        )

        @model_validator(mode="after")
        def _imitates_no_rejected_response(self) -> WeightedSum.Config:
            losses = {part.loss.kind: build("loss", part.loss) for part in self.parts}
            imitating = [kind for kind, loss in losses.items() if not needs(loss).rejected]
            if imitating and any(loss.unit == "pairs" for loss in losses.values()):
                raise ValueError(
                    f"combined with a pairwise loss, '{imitating[0]}' would imitate the rejected responses too: use "
                    "'chosen_likelihood', which is TRL's sft"
                )
            return self

    part_units: dict[str, str]
    separable = False

    def __init__(self, options: Config) -> None:
        super().__init__(options)
        self.losses: tuple[Loss, ...] = tuple(build("loss", part.loss) for part in options.parts)
        self.weights = tuple(part.weight for part in options.parts)
        self._gamma = getattr(options.parts[0].loss, "gamma", 1.0)
        units = {loss.unit for loss in self.losses}
        self.unit = "pairs" if "pairs" in units else units.pop() if len(units) == 1 else "groups"
        kinds = [part.loss.kind for part in options.parts]
        self.part_units = {
            f"{kind}-{place}" if kinds.count(kind) > 1 else kind: loss.unit
            for place, (kind, loss) in enumerate(zip(kinds, self.losses, strict=True), start=1)
        }
        read = [needs(loss) for loss in self.losses]
        self.uses_reference = any(each.reference for each in read)
        self.uses_rewards = any(each.rewards for each in read)
        self.uses_quantiles = any(each.quantiles for each in read)
        self.uses_tokens = any(each.tokens for each in read)
        self.uses_sampler = any(each.sampler for each in read)
        self.uses_rejected = any(each.rejected for each in read)
        self.imitates = any(each.imitates for each in read)
        self.imitates_chosen = any(each.imitates_chosen for each in read)
        self.uses_targets = any(each.targets for each in read)
        self.uses_unpaired = any(each.unpaired for each in read)
        self.separable = all(each.separable for each in read)
        self.top_margin_fraction = next(filter(None, (each.top_margin_fraction for each in read)), None)

    def __call__(self, inputs: LossInputs) -> LossResult:
        """Loss of every item of `unit`: float32. With the parts' own metrics, if they have any."""
        terms: list[Tensor] = []
        metrics: dict[str, Tensor] = {}
        for part, weight, loss in zip(self.part_units, self.weights, self.losses, strict=True):
            items, own = items_and_metrics(loss, inputs)
            terms.append(weight * self._by_own_unit(items, loss.unit, inputs))
            metrics |= {f"{part}/{name}": values for name, values in own.items()}
        total = sum(terms[1:], start=terms[0])
        return (total, metrics) if metrics else total

    def part_sums(self, inputs: LossInputs) -> Tensor:
        """[q]: the sum of each part's items, in the order of `part_units`, without a gradient."""
        import torch

        return torch.stack([loss_items(loss, inputs).detach().sum() for loss in self.losses])

    def implicit_rewards(self, inputs: LossInputs) -> Tensor:
        """[m] float32: those of the first part."""
        return implicit_rewards(self.losses[0], inputs, self._gamma)

    def _by_own_unit(self, items: Tensor, unit: str, inputs: LossInputs) -> Tensor:
        """A part's items as items of the sum, so that their sum over the sum's units is their mean over their own."""
        if unit == self.unit:
            return items
        owner = {
            "pairs": inputs.groups[inputs.pairs[:, 0]],
            "responses": inputs.groups,
            "groups": inputs.groups.new_tensor(range(inputs.num_groups)),
        }
        of_groups = sum_by_group(items, owner[unit], inputs.num_groups)
        own = owner[self.unit]
        count = sum_by_group(items.new_ones(len(own)), own, inputs.num_groups)
        batch = inputs.batch_units or inputs.units
        return (of_groups / count.clamp(min=1))[own] * (batch[self.unit] / max(1, batch[unit]))
