"""InfoNCA: the policy's share of each response of a group should be what the rewards say."""

from __future__ import annotations

from typing import TYPE_CHECKING

from pydantic import Field

from rayflow.core.options import KindOptions
from rayflow.losses.base import Loss, LossInputs
from rayflow.losses.groups import log_softmax_by_group, sum_by_group, target_shares

if TYPE_CHECKING:
    from torch import Tensor


class ContrastiveOptions(KindOptions):
    """Settings of `info_nca` and `nca`.

    Attributes:
        gamma: scales the log-probability ratios, in nats. It is `beta` in TRL's DPO.
        beta: temperature of the rewards, in reward units. Use it with `select: all` or `first_k`: rejection sampling
            would apply the rewards a second time.
    """

    gamma: float = Field(default=0.05, gt=0)
    beta: float = Field(default=0.5, gt=0)


class InfoNca(Loss):
    """-sum_i t_i log softmax(v)_i for every group, v = gamma (L - R), t = softmax(r / beta).

    With two responses and all of t on one of them it is DPO.

    Source: Chen et al. (arXiv:2402.05369) section 4.
    """

    class Config(ContrastiveOptions):
        """InfoNCA: a listwise form of DPO with soft labels from the rewards."""

        kind: str = "info_nca"

    options: Config
    unit = "groups"
    uses_rewards = True

    def __call__(self, inputs: LossInputs) -> Tensor:
        """Loss of every group: [g] float32."""
        v = self.options.gamma * inputs.log_ratios
        target = target_shares(inputs, self.options.beta).to(v.dtype)
        return sum_by_group(-target * log_softmax_by_group(v, inputs), inputs.groups, inputs.num_groups)
