"""The DPO loss, sigmoid-norm in the RSO paper: logistic regression on reference-normalised margins."""

from __future__ import annotations

from typing import TYPE_CHECKING, Literal

from pydantic import Field, model_validator

from rayflow.core.options import KindOptions
from rayflow.losses.base import LossInputs

if TYPE_CHECKING:
    from torch import Tensor


class SigmoidNorm:
    """sp(-gamma D) for every pair, D = (L_w - R_w) - (L_l - R_l), sp(z) = log(1 + exp(z)).

    Labels may be wrong, or hardly certain. A label that holds with probability p only has the loss
    p sp(-gamma D) + (1 - p) sp(gamma D), whose minimum is no endless margin but gamma D = logit(p).

    Source: RSO (arXiv:2309.06657) section 3.3; DPO (arXiv:2305.18290) Eq 7 with gamma for its beta. `correct`: robust
    DPO (arXiv:2403.00409).
    """

    class Config(KindOptions):
        """The DPO loss.

        Attributes:
            gamma: DPO's beta. A higher value keeps the policy closer to the reference model.
            noise: the assumed fraction of wrong labels (conservative DPO). It is `label_smoothing` in TRL.
            correct: with `noise`, use the unbiased loss of robust DPO. That loss has no lower bound, so train
                briefly.
            label_temperature: use soft labels, sigmoid((chosen reward - rejected reward) / label_temperature). Use 1
                for rewards that are log-odds, such as a ranker's or a Bradley-Terry model's. It cannot be combined
                with `noise`.
        """

        kind: str = "sigmoid_norm"
        gamma: float = Field(default=0.05, gt=0)
        noise: float = Field(default=0.0, ge=0, lt=0.5)
        correct: bool = False
        label_temperature: float | None = Field(default=None, gt=0)

        @model_validator(mode="after")
        def _go_together(self) -> SigmoidNorm.Config:
            if self.correct and not self.noise:
                raise ValueError("'correct' needs the fraction of wrong labels: set 'noise', such as 0.1")
            if self.noise and self.label_temperature is not None:
                raise ValueError("'noise' and 'label_temperature' are two ways to soften the labels: set one")
            return self

    unit: Literal["pairs"] = "pairs"
    uses_reference = True
    uses_rewards = False
    uses_targets = False
    uses_unpaired = False
    separable = True

    def __init__(self, options: Config) -> None:
        self.gamma, self.noise, self.correct = options.gamma, options.noise, options.correct
        self.label_temperature = options.label_temperature
        self.uses_rewards = options.label_temperature is not None

    def __call__(self, inputs: LossInputs) -> Tensor:
        """Loss of every pair: [p] float32. For certain labels its gradient in L_w is -gamma sigmoid(-gamma D)."""
        from torch.nn.functional import softplus

        ratio = inputs.logprobs - inputs.ref_logprobs.detach()
        chosen, rejected = inputs.pairs.unbind(dim=1)
        z = self.gamma * (ratio[chosen] - ratio[rejected])
        right, wrong = softplus(-z), softplus(z)  # stable for any finite margin
        if self.label_temperature is not None:
            margin = inputs.rewards[chosen] - inputs.rewards[rejected]
            certainty = (margin / self.label_temperature).sigmoid()
            return certainty * right + (1 - certainty) * wrong
        if self.correct:
            return ((1 - self.noise) * right - self.noise * wrong) / (1 - 2 * self.noise)
        return (1 - self.noise) * right + self.noise * wrong if self.noise else right
