"""QRPO: every response is moved to the likelihood that its reward deserves, without pairs."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

from pydantic import Field

from rayflow.core.options import KindOptions
from rayflow.losses.base import Loss, LossInputs

if TYPE_CHECKING:
    from torch import Tensor


class Qrpo(Loss):
    """(q - c - gamma (L - R))^2 for every response; q is the quantile of its reward among the reference's samples.

    The policy that maximises E[r] - gamma KL has gamma log(pi / pi_ref) = r - gamma log Z. Z is unknown for a reward
    and known for its quantile, which is uniform under the reference: gamma log Z = c = gamma log(gamma (e^(1/gamma) -
    1)). So the optimum can be aimed at directly.

    q is the share of the prompt's candidates with a reward of at most r, itself included. It is taken over all that
    were scored, before selection, so accept some at random (`first_k`), not the best.

    Source: QRPO (arXiv:2507.08068).
    """

    class Config(KindOptions):
        """QRPO: a regression on reward quantiles without pairs.

        Attributes:
            gamma: scales the log-probability ratio, summed over the response. It is the paper's beta, there 0.0003 to
                0.003.
        """

        kind: str = "qrpo"
        gamma: float = Field(default=0.003, gt=0)

    options: Config
    unit = "responses"
    uses_quantiles = True
    uses_rejected = True
    separable = True

    def __init__(self, options: Config) -> None:
        super().__init__(options)
        # The same as gamma log(gamma (e^(1/gamma) - 1)), whose exponential overflows below 0.0014.
        self.log_partition = (
            options.gamma * (math.log(options.gamma) + math.log1p(-math.exp(-1 / options.gamma))) + 1
        )

    def __call__(self, inputs: LossInputs) -> Tensor:
        """Loss of every response: [m] float32."""
        assert inputs.quantiles is not None  # since the loss declares them
        return (inputs.quantiles - self.log_partition - self.options.gamma * inputs.log_ratios) ** 2
