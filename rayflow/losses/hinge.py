"""The SLiC loss as the RSO paper writes it: a hinge on the policy's own margin, without a reference."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pydantic import Field

from rayflow.core.options import KindOptions
from rayflow.losses.base import LossInputs, PairLoss

if TYPE_CHECKING:
    from torch import Tensor


class Hinge(PairLoss):
    """max(0, 1 - gamma (L_w - L_l)) for every pair; TRL's `hinge` is `hinge_norm` here.

    Source: RSO (arXiv:2309.06657) Eq 9.
    """

    class Config(KindOptions):
        """The reference-free SLiC loss.

        Attributes:
            gamma: a pair has no loss once the chosen response's log-probability exceeds the rejected one's by 1 /
                gamma nats.
        """

        kind: str = "hinge"
        gamma: float = Field(default=0.05, gt=0)

    options: Config
    uses_reference = False
    separable = True

    def __call__(self, inputs: LossInputs) -> Tensor:
        """Loss of every pair: [p] float32. The gradient with respect to L_w is -gamma while it is positive."""
        return (1 - self.options.gamma * inputs.margins(inputs.logprobs)).clamp(min=0)
