"""The loss that a pointwise reward model is trained with: its scores should explain the labels."""

from __future__ import annotations

from typing import TYPE_CHECKING

from rayflow.core.options import KindOptions
from rayflow.losses.base import LossInputs, PairLoss

if TYPE_CHECKING:
    from torch import Tensor


class BradleyTerry(PairLoss):
    """log(1 + exp(-(s_w - s_l))) for every pair, s the score of the model that is trained (`logprobs` holds it).

    The negative log-likelihood of the labels if the chosen one wins with probability sigmoid(s_w - s_l).

    A response that is paired with itself has a label of 1 or 0 as its reward. It wins or loses against a score of 0.

    Source: Bradley and Terry, Biometrika 39 (1952); as a loss of language models: arXiv:2203.02155 Eq 1.
    """

    class Config(KindOptions):
        """The Bradley-Terry loss, which trains a reward classifier on pairs."""

        kind: str = "bradley_terry"

    uses_reference = False
    separable = True

    def __call__(self, inputs: LossInputs) -> Tensor:
        """Loss of every pair: [p] float32. The gradient with respect to s_w is -sigmoid(s_l - s_w)."""
        from torch.nn.functional import softplus

        chosen, rejected = inputs.pairs.unbind(dim=1)
        scores = inputs.logprobs
        against_zero = scores[chosen].where(inputs.rewards[chosen] > 0, -scores[chosen])
        return softplus(-against_zero.where(chosen == rejected, scores[chosen] - scores[rejected]))
