"""IPO: the margin should be one fixed number, however certain the label is."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pydantic import Field

from rayflow.core.options import KindOptions
from rayflow.losses.base import LossInputs, PairLoss

if TYPE_CHECKING:
    from torch import Tensor


class Ipo(PairLoss):
    """(D - 1 / (2 gamma))^2 for every pair, D = (L_w - R_w) - (L_l - R_l).

    DPO widens the margin of a pair whose label is certain without end; here it stops at 1 / (2 gamma) nats.

    Source: IPO (arXiv:2310.12036) Eq 17.
    """

    class Config(KindOptions):
        """IPO: trains towards a fixed margin.

        Attributes:
            gamma: sets the target margin, 1 / (2 gamma) nats. It is the paper's tau.
            length_normalized: use log-probability ratios per token, as TRL's `ipo` does. The margin is then in nats
                per token. A gamma below 1 makes it unreachable, and the loss becomes nearly linear.
        """

        kind: str = "ipo"
        gamma: float = Field(default=0.05, gt=0)
        length_normalized: bool = False

    options: Config
    separable = True

    def __call__(self, inputs: LossInputs) -> Tensor:
        """Loss of every pair: [p] float32. The gradient with respect to L_w is 2 (D - 1 / (2 gamma))."""
        return (inputs.margins(self._ratio(inputs)) - 1 / (2 * self.options.gamma)) ** 2

    def implicit_rewards(self, inputs: LossInputs) -> Tensor:
        """[m] float32: gamma times the log-ratio, per token where the loss takes it so."""
        return self.options.gamma * self._ratio(inputs)

    def _ratio(self, inputs: LossInputs) -> Tensor:
        """[m]: L - R, or its mean over the tokens."""
        return inputs.log_ratios / (inputs.num_tokens if self.options.length_normalized else 1)
