"""APO-zero: good responses should become likelier than they were, bad ones less likely, each for itself."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pydantic import Field

from rayflow.core.options import KindOptions
from rayflow.losses.base import LossInputs, PairLoss

if TYPE_CHECKING:
    from torch import Tensor


class ApoZero(PairLoss):
    """1 - s(gamma a) + s(gamma b) for every pair, a = L_w - R_w, b = L_l - R_l, s the logistic function.

    DPO looks at a - b alone; here both likelihoods are anchored to the reference's. That is right where the chosen
    responses are better than what the policy writes on average, as after rejection sampling. The two terms know nothing
    of each other, so they also learn from answers that are only called good or bad.

    Source: APO (arXiv:2408.06266) Eq 7.
    """

    class Config(KindOptions):
        """APO-zero: raises the likelihood of good responses and lowers that of bad ones.

        Attributes:
            gamma: scales the log-probability ratios, in nats. It is `beta` in TRL's DPO.
            good_above: train on single responses instead of pairs. A response with a reward above this value is good,
                and the others are bad. Use 0.5 for labels of 1 and 0.
        """

        kind: str = "apo_zero"
        gamma: float = Field(default=0.05, gt=0)
        good_above: float | None = None

    options: Config
    uses_rejected = True
    separable = True

    def __init__(self, options: Config) -> None:
        super().__init__(options)
        if options.good_above is not None:
            self.unit = "responses"
            self.uses_rewards = self.uses_unpaired = True

    def __call__(self, inputs: LossInputs) -> Tensor:
        """Loss of every pair [p] or response [m]: float32."""
        import torch

        likelier = (self.options.gamma * inputs.log_ratios).sigmoid()
        if self.options.good_above is None:
            chosen, rejected = inputs.pairs.unbind(dim=1)
            return 1 - likelier[chosen] + likelier[rejected]
        is_good = inputs.rewards > self.options.good_above
        if inputs.unfinished is not None:
            is_good = is_good & ~inputs.unfinished
        losses = torch.where(is_good, 1 - likelier, likelier)
        return torch.where(inputs.rewards.isnan(), torch.nan, losses)
