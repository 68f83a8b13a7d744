"""The rivals' selection, pairing and losses, and a reward that only carries guards."""

from __future__ import annotations

from itertools import product
from typing import TYPE_CHECKING

import numpy as np

from rayflow.core.options import KindOptions
from rayflow.losses.base import LossInputs
from rayflow.losses.dpo_per_token import DpoPerToken
from rayflow.pairing.base import Prefer, ResponseInfo
from rayflow.selection.base import Selections
from rayflow.selection.beta import in_own_betas
from rayflow.selection.rejection import RejectionSampling

if TYPE_CHECKING:
    from torch import Tensor


class Quarter(RejectionSampling):
    """`beta: auto` for an effective quarter of the candidates."""

    class Config(RejectionSampling.Config):
        """The rewards come in units of beta."""

        beta: float = 1.0

    def select(self, rewards: np.ndarray, seeds: np.ndarray, keys: np.ndarray | None = None) -> Selections:
        """The accepted candidates of each prompt."""
        return super().select(in_own_betas(rewards, 0.25), seeds, keys)


class ImitateBoth(DpoPerToken):
    """`sft_dpo` with SFT on the rejected response too."""

    separable = True

    def __call__(self, inputs: LossInputs) -> Tensor:
        """Loss of every pair."""
        return 0.1 * super().__call__(inputs) - (inputs.logprobs / inputs.num_tokens)[inputs.pairs].mean(
            dim=1
        )


class Ends:
    """Each of the best few distinct responses against each of the worst few."""

    needs_responses = True

    class Config(KindOptions):
        """How many on each side."""

        count: int = 4

    def __init__(self, options: Config) -> None:
        self.count = options.count

    def pair(
        self,
        accepted: np.ndarray,
        rewards: np.ndarray,
        rng: np.random.Generator,
        prefer: Prefer,
        responses: ResponseInfo,
    ) -> np.ndarray:
        """Pairs of one prompt."""
        order = accepted[np.argsort(-rewards[accepted], kind="stable")]
        order = order[np.sort(np.unique(responses.keys[order], return_index=True)[1])]
        count = min(self.count, len(order) // 2)
        pairs = np.array(list(product(order[:count], order[len(order) - count :])), np.int32).reshape(-1, 2)
        return pairs[rewards[pairs[:, 0]] > rewards[pairs[:, 1]]]


class DpoNll:
    """DPO and the chosen response's NLL, with equal gradients at the start. Both are divided by the pair's length."""

    unit = "pairs"
    uses_unpaired = False
    separable = True

    class Config(KindOptions):
        """At 25 tokens, 8 is DPO's beta of 0.32."""

        gamma: float = 8.0

    def __init__(self, options: Config) -> None:
        self.gamma = options.gamma

    def __call__(self, inputs: LossInputs) -> Tensor:
        """Loss of every pair."""
        from torch.nn.functional import softplus

        beta = self.gamma / inputs.num_tokens[inputs.pairs].float().mean(dim=1)
        chosen, rejected = (inputs.logprobs - inputs.ref_logprobs)[inputs.pairs].unbind(dim=1)
        return softplus(beta * (rejected - chosen)) - 0.5 * beta * inputs.logprobs[inputs.pairs[:, 0]]


def zero(response: str) -> float:
    """A ranker has no guards of its own, so it gets them from this member of an ensemble."""
    return 0.0
