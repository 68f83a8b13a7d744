"""Which losses have a likelihood term on the best response of a group, or on the chosen response of a pair."""

from __future__ import annotations

from rayflow.losses.chosen_likelihood import ChosenLikelihood
from rayflow.losses.rrhf import Rrhf
from rayflow.losses.sft_dpo import SftDpo
from rayflow.losses.slic import Slic
from rayflow.losses.weighted_sum import WeightedSum


def imitates_best(loss: object) -> bool:
    """Whether the loss raises the likelihood of the preferred response, however low its reward is."""
    if isinstance(loss, WeightedSum):
        return any(
            weight > 0 and imitates_best(part) for weight, part in zip(loss.weights, loss.losses, strict=True)
        )
    if isinstance(loss, Slic):
        return loss.regularization > 0 and loss.y_ref == "best"
    return isinstance(loss, ChosenLikelihood | Rrhf | SftDpo)
