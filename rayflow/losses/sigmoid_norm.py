"""The DPO loss, sigmoid-norm in the RSO paper: logistic regression on reference-normalised margins."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pydantic import Field, model_validator

from rayflow.core.options import KindOptions
from rayflow.losses.base import LossInputs, PairLoss

if TYPE_CHECKING:
    from torch import Tensor


class SigmoidNorm(PairLoss):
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

    options: Config
    separable = True

    def __init__(self, options: Config) -> None:
        super().__init__(options)
        self.uses_rewards = options.label_temperature is not None

    def __call__(self, inputs: LossInputs) -> Tensor:
        """Loss of every pair: [p] float32. For certain labels its gradient in L_w is -gamma sigmoid(-gamma D)."""
        from torch.nn.functional import softplus

        z = self.options.gamma * inputs.margins(inputs.log_ratios)
        right, wrong = softplus(-z), softplus(z)  # stable for any finite margin
        if self.options.label_temperature is not None:
            margin = inputs.margins(inputs.rewards)
            certainty = (margin / self.options.label_temperature).sigmoid()
            return certainty * right + (1 - certainty) * wrong
        noise = self.options.noise
        if self.options.correct:
            return ((1 - noise) * right - noise * wrong) / (1 - 2 * noise)
        return (1 - noise) * right + noise * wrong if noise else right
