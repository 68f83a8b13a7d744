"""R-DPO: DPO with a term for the difference in length, so that length is not what is learned."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pydantic import Field

from rayflow.core.options import KindOptions
from rayflow.losses.base import LossInputs, PairLoss

if TYPE_CHECKING:
    from torch import Tensor


class RDpo(PairLoss):
    """log(1 + exp(-(gamma D + alpha (|y_w| - |y_l|)))) for every pair; D = (L_w - R_w) - (L_l - R_l).

    The sign: the policy that maximises E[r - alpha |y|] - gamma KL has r = gamma log(pi / pi_ref) + alpha |y| + c,
    and Bradley-Terry on that r adds the length difference. So a chosen response that is longer needs less of a
    margin, and pairs whose chosen response is shorter pull harder.

    Source: Park et al. (arXiv:2403.19159).
    """

    class Config(KindOptions):
        """R-DPO: DPO with a length regularizer.

        Attributes:
            gamma: scales the log-probability ratios, in nats. It is `beta` in TRL's DPO.
            alpha: penalty per token of length difference, in reward units.
        """

        kind: str = "r_dpo"
        gamma: float = Field(default=0.05, gt=0)
        alpha: float = Field(default=0.01, ge=0)

    options: Config
    separable = True

    def __call__(self, inputs: LossInputs) -> Tensor:
        """Loss of every pair: [p] float32."""
        from torch.nn.functional import softplus

        score = self.options.gamma * inputs.log_ratios + self.options.alpha * inputs.num_tokens
        return softplus(-inputs.margins(score))
