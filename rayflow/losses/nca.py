"""NCA: as InfoNCA, but each response is held against the reference, so that good ones stay likely."""

from __future__ import annotations

from typing import TYPE_CHECKING

from rayflow.losses.base import Loss, LossInputs
from rayflow.losses.groups import sum_by_group, target_shares
from rayflow.losses.info_nca import ContrastiveOptions

if TYPE_CHECKING:
    from torch import Tensor


class Nca(Loss):
    """sum_i t_i log(1 + exp(-v_i)) + mean_i log(1 + exp(v_i)) for every group, with the v and t of InfoNCA.

    InfoNCA compares the responses with each other, and may lower the likelihood of all of them, as DPO does.

    Source: Chen et al. (arXiv:2402.05369) section 4.
    """

    class Config(ContrastiveOptions):
        """NCA: a listwise loss that also keeps good responses likely."""

        kind: str = "nca"

    options: Config
    unit = "groups"
    uses_rewards = True
    separable = True

    def __call__(self, inputs: LossInputs) -> Tensor:
        """Loss of every group: [g] float32."""
        from torch.nn.functional import softplus

        v = self.options.gamma * inputs.log_ratios
        target = target_shares(inputs, self.options.beta).to(v.dtype)
        size = sum_by_group(v.new_ones(len(v)), inputs.groups, inputs.num_groups)[inputs.groups]
        return sum_by_group(target * softplus(-v) + softplus(v) / size, inputs.groups, inputs.num_groups)
