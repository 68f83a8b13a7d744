"""The RSO paper's hinge-norm loss: a support vector machine on reference-normalised margins."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pydantic import Field

from rayflow.core.options import KindOptions
from rayflow.losses.base import LossInputs, PairLoss

if TYPE_CHECKING:
    from torch import Tensor


class HingeNorm(PairLoss):
    """max(0, 1 - gamma D) for every pair, D = (L_w - R_w) - (L_l - R_l).

    Source: RSO (arXiv:2309.06657) section 3.3.
    """

    class Config(KindOptions):
        """RSO's hinge loss relative to the reference model.

        Attributes:
            gamma: a pair has no loss once the chosen response's log-probability ratio exceeds the rejected one's by 1
                / gamma nats.
        """

        kind: str = "hinge_norm"
        gamma: float = Field(default=0.05, gt=0)

    options: Config
    separable = True

    def __call__(self, inputs: LossInputs) -> Tensor:
        """Loss of every pair: [p] float32. The gradient with respect to L_w is -gamma while D < 1 / gamma."""
        return (1 - self.options.gamma * inputs.margins(inputs.log_ratios)).clamp(min=0)
