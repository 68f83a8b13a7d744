"""SimPO: logistic regression on length-normalised log-probabilities with a target margin and no reference."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pydantic import Field

from rayflow.core.options import KindOptions
from rayflow.losses.base import LossInputs, PairLoss

if TYPE_CHECKING:
    from torch import Tensor


class SimPo(PairLoss):
    """log(1 + exp(-(gamma L_w / |y_w| - gamma L_l / |y_l| - target_margin))) for every pair.

    Naming: `gamma` scales log-probabilities here as in every other loss of this project. The paper calls that
    beta, and calls the target margin gamma.

    Source: SimPO (arXiv:2405.14734) section 2.
    """

    class Config(KindOptions):
        """SimPO: a length-normalized loss without a reference model.

        Attributes:
            gamma: scales the mean log-probability per token. It is the paper's beta.
            target_margin: the margin that the scaled difference should exceed. It is the paper's gamma.
        """

        kind: str = "simpo"
        gamma: float = Field(default=2.0, gt=0)
        target_margin: float = Field(default=1.0, ge=0)

    options: Config
    uses_reference = False
    separable = True

    def __call__(self, inputs: LossInputs) -> Tensor:
        """Loss of every pair: [p] float32."""
        from torch.nn.functional import softplus

        score = self.implicit_rewards(inputs)
        return softplus(self.options.target_margin - inputs.margins(score))

    def implicit_rewards(self, inputs: LossInputs) -> Tensor:
        """[m] float32: gamma L / |y|."""
        return self.options.gamma * inputs.logprobs / inputs.num_tokens
