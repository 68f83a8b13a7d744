"""The recipe's loss: DPO and the chosen response's NLL, weighted by the pair's reward margin.

Most prompts' candidates differ by little more than noise. A few have a much better response, and those teach the task.

Source: DPO with NLL is Iterative RPO's loss (arXiv:2404.19733). RAGEN (arXiv:2504.20073) keeps the prompts whose
rewards vary most, and HelpSteer2-Preference (arXiv:2410.01257) weights a pair by its strength.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from pydantic import Field

from rayflow.core.options import KindOptions
from rayflow.losses.base import LossInputs, PairLoss

if TYPE_CHECKING:
    from torch import Tensor


class MarginDpoNll(PairLoss):
    """max(0, r_w - r_l) (log(1 + exp(-gamma ((L_w - R_w) - (L_l - R_l)))) - nll_weight L_w / n) for every pair.

    n is the chosen response's length, or `nll_tokens` if that is less. The train stage has divided the rewards by the
    median margin (see `training.margins`).
    """

    class Config(KindOptions):
        """DPO with an NLL term, on the prompts with the largest reward margins. It suits any reward scale.

        Attributes:
            gamma: scales the log-probability ratios, in nats. It is `beta` in TRL's DPO.
            nll_weight: multiplies the chosen response's NLL, which is divided by its length.
            nll_tokens: the most that the NLL is divided by. DPO is a sum over the tokens, so beside it a mean would
                vanish in long responses. null takes the mean at any length.
            top_fraction: the fraction of the prompts that is trained on. A prompt without a pair counts with a margin
                of 0, and equal margins are kept together. With `by_task`, each task keeps this fraction.
        """

        kind: str = "margin_dpo_nll"
        gamma: float = Field(default=0.3, gt=0)
        nll_weight: float = Field(default=1.0, ge=0)
        nll_tokens: int | None = Field(default=20, gt=0)
        top_fraction: float = Field(default=0.5, gt=0, le=1)

    options: Config
    uses_rewards = True
    imitates_chosen = True
    separable = True

    def __init__(self, options: Config) -> None:
        super().__init__(options)
        self.top_margin_fraction = options.top_fraction

    def __call__(self, inputs: LossInputs) -> Tensor:
        """Loss of every pair: [p] float32."""
        from torch.nn.functional import softplus

        margins = inputs.margins(inputs.rewards).clamp(min=0).to(inputs.logprobs.dtype)
        dpo = softplus(-self.options.gamma * inputs.margins(inputs.log_ratios))
        lengths = inputs.num_tokens.clamp(min=1, max=self.options.nll_tokens)
        return margins * (dpo - self.options.nll_weight * (inputs.logprobs / lengths)[inputs.pairs[:, 0]])
