"""Per-token DPO, the loss of Tulu 3 and OLMo 3: logistic regression on log-ratios divided by their lengths."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pydantic import Field

from rayflow.core.options import KindOptions
from rayflow.losses.base import LossInputs, PairLoss

if TYPE_CHECKING:
    from torch import Tensor


class DpoPerToken(PairLoss):
    """log(1 + exp(-gamma ((L_w - R_w) / |y_w| - (L_l - R_l) / |y_l|))) for every pair.

    A long response counts no more than a short one, and the margin of thousands of tokens does not saturate the
    sigmoid. TRL calls this loss `sigmoid_norm`, which is plain DPO here.

    Source: Tulu 3 (arXiv:2411.15124) section 5; Meng et al. (arXiv:2405.14734) on dividing by the length.
    """

    class Config(KindOptions):
        """Length-normalized DPO.

        Attributes:
            gamma: scales the mean log-probability ratio per token. Tulu 3 uses 5, with a learning rate of 5e-7.
        """

        kind: str = "dpo_per_token"
        gamma: float = Field(default=5.0, gt=0)

    options: Config
    separable = True

    def __call__(self, inputs: LossInputs) -> Tensor:
        """Loss of every pair: [p] float32."""
        from torch.nn.functional import softplus

        score = self.implicit_rewards(inputs)
        return softplus(-inputs.margins(score))

    def implicit_rewards(self, inputs: LossInputs) -> Tensor:
        """[m] float32: gamma (L - R) / |y|."""
        return self.options.gamma * inputs.log_ratios / inputs.num_tokens
