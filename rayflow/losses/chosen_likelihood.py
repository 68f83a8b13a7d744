"""The likelihood term: the chosen responses should stay likely while a preference loss pulls pairs apart.

DPO may lower the likelihood of both responses as long as the rejected one falls faster, most where the two texts are
nearly the same. So this is added to it, as a part of a `weighted_sum`.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from rayflow.core.options import KindOptions
from rayflow.losses.base import LossInputs, PairLoss
from rayflow.losses.groups import sum_by_group

if TYPE_CHECKING:
    from torch import Tensor


class ChosenLikelihood(PairLoss):
    """-L_w / |y_w| for every pair; where a prompt has several pairs, the mean over its different chosen responses.

    So a response that is chosen in seven pairs counts once, and the term's weight beside a loss over pairs does not
    depend on how many pairs a prompt has. TRL's `sft` takes the mean over all tokens of a micro-batch instead.

    Source: Iterative RPO (arXiv:2404.19733) Eq 1; Llama 3 (arXiv:2407.21783) section 4.1.4.
    """

    class Config(KindOptions):
        """An NLL term that keeps the chosen responses likely. Use it as a part of `weighted_sum`."""

        kind: str = "chosen_likelihood"

    uses_reference = False
    imitates_chosen = True
    separable = True

    def __call__(self, inputs: LossInputs) -> Tensor:
        """Loss of every pair: [p] float32."""
        chosen = inputs.pairs[:, 0].unique()
        per_token = -inputs.logprobs[chosen] / inputs.num_tokens[chosen]
        groups = inputs.groups[chosen]
        count = sum_by_group(per_token.new_ones(len(chosen)), groups, inputs.num_groups)
        mean = sum_by_group(per_token, groups, inputs.num_groups) / count.clamp(min=1)
        return mean[inputs.groups[inputs.pairs[:, 0]]]

    def implicit_rewards(self, inputs: LossInputs) -> Tensor:
        """[m] float32, nats per token: L / |y|."""
        return inputs.logprobs / inputs.num_tokens
