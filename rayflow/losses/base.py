"""The interface of a loss. It sees numbers per response or per token, and a pair list; never text, models or devices.

"norm" in a loss's name means normalised by the reference (SFT) policy, as in the RSO paper. It does not mean
length-normalised, which is what TRL's loss type `sigmoid_norm` is.

A loss declares what it reads (`uses_*`), so that the pipeline computes no more than that: what a loss does not
declare may be NaN. It must not turn an unknown number that it does read into a number: NaN in, NaN out.

An edit of a loss of your own outdates the training: see the setting `on_code_change`.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, TypeAlias, cast

from rayflow.core.options import declared
from rayflow.errors import StageError

if TYPE_CHECKING:
    from torch import Tensor

UNITS = ("pairs", "responses", "groups")
"""What one item of a loss may be."""

LossResult: TypeAlias = "Tensor | tuple[Tensor, Mapping[str, Tensor]]"
"""The loss of every item, alone or with metrics. A metric is logged as the mean of its values over the global batch."""


@dataclass(frozen=True)
class LossInputs:
    """Per-response numbers of a batch of groups, flattened over the batch.

    Attributes:
        logprobs: [m] float32, nats, summed response log-probabilities under the policy (EOS included).
            For the training of a reward model: its scores.
        ref_logprobs: [m] float32, nats, the same under the frozen reference; carries no gradient. NaN where it
            was not computed, which it is only for a loss with `uses_reference`.
        num_tokens: [m] int64, response lengths in tokens.
        rewards: [m] float32. NaN where unknown, as in pairs that people labelled; a loss that reads them
            declares it with `uses_rewards`.
        groups: [m] int64, which group (prompt) each response belongs to, 0..g-1. A group is never split
            between batches.
        pairs: [p, 2] int64, (chosen, rejected) as positions into the m responses.
        targets: [g] int64, position of each group's target response (the supervised answer) in the m
            responses; -1 where a group has none. Targets are only there for a loss with `uses_targets`.
        quantiles: [m] float32, the share of the prompt's scored candidates, those that selection left out included,
            whose reward is at most the response's. For a loss with `uses_quantiles`, NaN or None for others.
        unfinished: [m] bool, which responses never came to an answer; None: all did. Their reward is below those of
            the group's answers, however good these are, and their quantile is 0.
        batch_units: how many "pairs", "responses" and "groups" the optimizer step has, of which these inputs may be a
            part; None: these are all. For a loss with `uses_tokens`, also how many "tokens".
        token_logprobs: [n] float32, nats, the policy's log-probability of each response token, response after response.
            `logprobs` are their sums. None without `uses_tokens`.
        token_responses: [n] int64, which response, 0..m-1, each of these tokens belongs to.
        sampler_logprobs: [n] float32, nats, the same tokens' log-probabilities as the engine reported them, before
            temperature and truncation; NaN for a target. None without `uses_sampler`.
    """

    logprobs: Tensor
    ref_logprobs: Tensor
    num_tokens: Tensor
    rewards: Tensor
    groups: Tensor
    pairs: Tensor
    targets: Tensor
    quantiles: Tensor | None = None
    unfinished: Tensor | None = None
    batch_units: Mapping[str, int] | None = None
    token_logprobs: Tensor | None = None
    token_responses: Tensor | None = None
    sampler_logprobs: Tensor | None = None

    @property
    def log_ratios(self) -> Tensor:
        """[m] float32, nats: L - R, the policy's log-probabilities minus the reference's."""
        return self.logprobs - self.ref_logprobs.detach()

    def margins(self, values: Tensor) -> Tensor:
        """[p]: of `values` [m], each pair's chosen one minus its rejected one."""
        return values[self.pairs[:, 0]] - values[self.pairs[:, 1]]

    @property
    def num_groups(self) -> int:
        """g."""
        return len(self.targets)

    @property
    def units(self) -> dict[str, int]:
        """How many pairs, responses and groups there are here, by UNITS."""
        return {"pairs": len(self.pairs), "responses": len(self.logprobs), "groups": self.num_groups}


@dataclass(eq=False, repr=False)
class _Declaration:
    """What a loss may declare, as class attributes, or as instance attributes where an option decides.

    Attributes:
        unit: what one item of the result is. The trainer divides the sum of the items by the number of such
            units in the global batch, so the gradient does not depend on workers or accumulation.
        uses_reference: reads `ref_logprobs`.
        uses_rewards: reads `rewards`.
        uses_targets: reads `targets`.
        uses_unpaired: reads responses that are neither in a pair nor a target. The others' results do not depend
            on them, so they are left out of the batch, and the reference does not compute them.
        uses_quantiles: reads `quantiles`.
        uses_tokens: reads `token_logprobs` and `token_responses`.
        uses_sampler: reads `sampler_logprobs` too. The sample stage then stores them.
        uses_rejected: learns from rejected responses too. By default a loss over single responses does not: of given
            data with pairs it gets the preferred ones.
        imitates: learns to say whatever it gets, so that it gets no response without an answer. By default a loss does
            that does not learn from rejected ones.
        imitates_chosen: has a likelihood term on each pair's chosen response, or on each group's best one. By default
            it then gets no wrong answer as chosen, and no tie of two poor responses.
        mostly_imitates: that term outweighs the others. The loss then gets the default selection and pairing of
            `sft_dpo`, and the learning rates of SFT.
        top_margin_fraction: with `uses_rewards`, it gets only this fraction of the prompts (see `training.margins`).
            It then gets the default selection and pairing of `margin_dpo_nll`.
        separable: its items add up to terms that each read the log-probabilities of one pair or of one response. A
            large group is then split between its pairs, and over workers, without being read twice. The loss still gets
            whole groups; the log-probabilities of the other parts are constants then. By default it is not. A
            subclass does not inherit it, since it may read more.
        implicit_rewards: a method, where they are not gamma times the log-probabilities (see the function).
        part_units: of a loss with several parts, their names and units; each part's mean is then logged as
            `loss/NAME`, from the sums that a method `part_sums(inputs)` returns, [parts] without a gradient.
    """

    unit: str | None = None
    uses_reference: bool = True
    uses_rewards: bool = False
    uses_targets: bool = False
    uses_unpaired: bool = True
    uses_quantiles: bool = False
    uses_tokens: bool = False
    uses_sampler: bool = False
    uses_rejected: bool | None = None
    imitates: bool | None = None
    imitates_chosen: bool = False
    mostly_imitates: bool = False
    separable: bool = False
    part_units: Mapping[str, str] | None = None
    top_margin_fraction: float | None = None


class Loss(_Declaration):
    """A loss has its settings in a nested `Config`. A plugin gets these defaults also without this base class."""

    unit: str

    def __init__(self, options: Any) -> None:
        self.options = options

    def __call__(self, inputs: LossInputs) -> LossResult:
        """Loss of every item: [items] float32. It may come with metrics."""
        raise NotImplementedError


class PairLoss(Loss):
    """A loss with one item for each pair, which reads no other responses."""

    unit = "pairs"
    uses_unpaired = False


@dataclass(frozen=True)
class Needs:
    """What a loss reads besides log-probabilities, lengths, groups and pairs."""

    reference: bool
    rewards: bool
    targets: bool
    unpaired: bool
    quantiles: bool = False
    rejected: bool = True
    imitates: bool = False
    separable: bool = False
    unit: str | None = None
    part_units: Mapping[str, str] | None = None
    imitates_chosen: bool = False
    mostly_imitates: bool = False
    tokens: bool = False
    sampler: bool = False
    top_margin_fraction: float | None = None
    labels: bool = False

    @property
    def scores(self) -> bool:
        """Whether the responses must have been scored."""
        return self.rewards or self.quantiles


def needs(loss: Loss) -> Needs:
    """What must be computed for an instance of a loss.

    A plug-in that declares nothing gets the reference and every response, and neither rewards nor targets are
    guaranteed.
    """
    own = declared(_Declaration, loss)
    rejected = own.unit != "responses" if own.uses_rejected is None else own.uses_rejected
    return Needs(
        reference=own.uses_reference,
        rewards=own.uses_rewards,
        targets=own.uses_targets,
        unpaired=own.uses_unpaired,
        quantiles=own.uses_quantiles,
        rejected=rejected,
        imitates=not rejected if own.imitates is None else own.imitates,
        separable=own.separable and not _inherits(loss, "separable"),
        imitates_chosen=own.imitates_chosen or own.mostly_imitates,
        mostly_imitates=own.mostly_imitates,
        unit=own.unit,
        part_units=own.part_units,
        tokens=own.uses_tokens or own.uses_sampler,
        sampler=own.uses_sampler,
        top_margin_fraction=own.top_margin_fraction,
    )


def _inherits(loss: Loss, name: str) -> bool:
    """Whether a base class has an attribute that the loss's own class does not repeat."""
    own, *bases = type(loss).__mro__
    return name not in vars(own) and any(name in vars(base) for base in bases if base is not _Declaration)


def loss_items(loss: Loss, inputs: LossInputs) -> Tensor:
    """Loss of every item, as the trainer needs it, which divides their sum by the items of the whole batch.

    Raises:
        StageError: the loss gives another number of them, such as a mean over those that it happens to see.
    """
    return items_and_metrics(loss, inputs)[0]


def items_and_metrics(loss: Loss, inputs: LossInputs) -> tuple[Tensor, Mapping[str, Tensor]]:
    """`loss_items`, and the loss's own metrics."""
    name = type(loss).__name__
    items, metrics = split_result(name, loss(inputs))
    return checked_items(name, items, loss.unit, inputs.units[loss.unit]), metrics


def split_result(name: str, result: LossResult) -> tuple[Tensor, Mapping[str, Tensor]]:
    """The items and the metrics in what the loss of this name has returned. Raises StageError for anything else."""
    items, metrics = result if isinstance(result, tuple) and len(result) == 2 else (result, {})
    if not hasattr(items, "shape") or not isinstance(metrics, Mapping):
        raise StageError(
            f"{name} must return a tensor, or a tensor and a dict of metrics, but returned {type(result).__name__}."
        )
    return cast("Tensor", items), metrics


def checked_items(name: str, items: Tensor, unit: str, number: int) -> Tensor:
    """The items of the loss of this name. Raises StageError unless they are `number` many."""
    if tuple(items.shape) != (number,):
        raise StageError(
            f"{name} must return one number for each of the {number} {unit} in the batch, "
            f"but returned shape {tuple(items.shape)}. Do not sum or average: the trainer does that. "
            "If its items are something else, set its attribute `unit`."
        )
    return items


def implicit_rewards(loss: Loss, inputs: LossInputs, gamma: float) -> Tensor:
    """By what the loss ranks the responses: what the metrics call rewards.

    That is gamma (log pi - log pi_reference), or gamma log pi for a loss without a reference, unless the loss
    says otherwise with a method `implicit_rewards(inputs)`.

    Args:
        loss: the loss.
        inputs: what it saw.
        gamma: the loss's setting of that name; 1 for a loss without one.

    Returns:
        [m] float32, without a gradient.
    """
    own = getattr(loss, "implicit_rewards", None)
    if own is not None:
        return own(inputs).detach()
    if needs(loss).reference:
        return gamma * inputs.log_ratios.detach()
    return gamma * inputs.logprobs.detach()
