"""DPO that knows by how much the chosen response is better: the reward margin as an offset or as a weight."""

from __future__ import annotations

from typing import TYPE_CHECKING, Literal

from pydantic import Field

from rayflow.core.options import KindOptions
from rayflow.losses.base import LossInputs, PairLoss

if TYPE_CHECKING:
    from torch import Tensor


class MarginWeighted(PairLoss):
    """`sigmoid_norm` with the margin M = r_w - r_l of every pair; D = (L_w - R_w) - (L_l - R_l).

    offset: log(1 + exp(-(gamma D - alpha M))): a pair must win by more, the larger its margin. A margin below 0
    (a label that contradicts the rewards) asks for less.
    log_offset: the same with alpha log M for alpha M. A pair without a positive margin counts nothing, which is
    the limit of M to 0.
    weight: alpha max(0, M) log(1 + exp(-gamma D)).

    M comes from the stored rewards, which under a pairwise ranker are RSO's Eq 7 against one response of the prompt,
    while labels come from new calls: M is then not the pair's stored `margins`, and is below 0 where the two disagree.

    Source: ODPO (arXiv:2402.10571), whose offset is alpha f(r_w - r_l) with an increasing f, such as log; weight:
    the scaled losses of HelpSteer2-Preference (arXiv:2410.01257), there with the strength of a human preference.
    """

    class Config(KindOptions):
        """DPO that uses the reward difference of each pair (ODPO).

        Attributes:
            gamma: scales the log-probability ratios, in nats. It is `beta` in TRL's DPO.
            alpha: scales the reward difference.
            margin: how the reward difference is used. "offset" makes it the margin to exceed, "log_offset" does so
                with its logarithm, and "weight" multiplies the pair's loss by it.
        """

        kind: str = "margin_weighted"
        gamma: float = Field(default=0.05, gt=0)
        alpha: float = Field(default=1.0, ge=0)
        margin: Literal["offset", "log_offset", "weight"] = "offset"

    options: Config
    uses_rewards = True
    separable = True

    def __call__(self, inputs: LossInputs) -> Tensor:
        """Loss of every pair: [p] float32."""
        import torch
        from torch.nn.functional import softplus

        scaled = self.options.gamma * inputs.margins(inputs.log_ratios)
        margin = inputs.margins(inputs.rewards)
        if self.options.margin == "weight":
            return self.options.alpha * margin.clamp(min=0) * softplus(-scaled)
        if self.options.margin == "offset":
            return softplus(self.options.alpha * margin - scaled)
        log = margin.clamp(min=torch.finfo(margin.dtype).tiny).log()
        return softplus(self.options.alpha * log - scaled) * (margin > 0)
