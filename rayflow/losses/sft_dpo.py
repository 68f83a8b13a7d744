"""A loss for the pairs of rejection sampling: SFT on the chosen responses, and a small DPO term.

DPO alone learns only the difference between two accepted responses, and nothing from their having been accepted.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from pydantic import Field

from rayflow.losses.base import LossInputs
from rayflow.losses.dpo_per_token import DpoPerToken

if TYPE_CHECKING:
    from torch import Tensor


class SftDpo(DpoPerToken):
    """-L_w / |y_w| + dpo_weight * `DpoPerToken` for every pair.

    Both terms are means over tokens, so their balance does not depend on the responses' length. With the defaults, the
    SFT term starts with four times the DPO term's gradient on the chosen response.
    """

    class Config(DpoPerToken.Config):
        """SFT on the chosen response of each pair, plus length-normalized DPO.

        Attributes:
            gamma: scales the mean log-probability ratio per token in the DPO term.
            dpo_weight: multiplies the DPO term.
        """

        kind: str = "sft_dpo"
        dpo_weight: float = Field(default=0.1, gt=0)

    options: Config
    imitates_chosen = True
    mostly_imitates = True
    separable = True

    def __call__(self, inputs: LossInputs) -> Tensor:
        """Loss of every pair: [p] float32."""
        likelihood = (inputs.logprobs / inputs.num_tokens)[inputs.pairs[:, 0]]
        return self.options.dpo_weight * super().__call__(inputs) - likelihood
