"""Right against wrong responses, matched in length: the pairing for verifiers.

Row in: the accepted indices, the rewards and the responses' lengths. Row out: at most `max_pairs` pairs.

The chosen responses are drawn at random before any length is looked at. Picking the closest pairs overall would favour
short right answers wherever wrong ones are short.

A truncated response counts as 10% further away in length.
"""

from __future__ import annotations

import numpy as np
from pydantic import Field

from rayflow.core.options import KindOptions
from rayflow.core.outcomes import TOLERANCE, reaches
from rayflow.pairing.base import Prefer, ResponseInfo

TRUNCATION_COST = 0.1
"""A truncated response counts as this much further away, as a fraction of the chosen response's length."""


class RightWrong:
    """The responses with the prompt's highest reward against clearly worse ones.

    Equal texts count once. A response is used again only after all others of its side, and every pair brings a response
    that no earlier pair has.
    """

    class Config(KindOptions):
        """Pairs right responses with wrong ones of similar length.

        Attributes:
            max_pairs: maximum number of pairs per prompt.
            min_reward: the lowest reward of a chosen response. 1 requires a right response. If unset, a partly right
                response is chosen where it is the prompt's best.
            min_margin: minimum reward difference between the chosen and the rejected response.
        """

        kind: str = "right_wrong"
        max_pairs: int = Field(default=4, gt=0)
        min_reward: float | None = None
        min_margin: float = Field(default=0.2, gt=0)

    asks = False
    needs_responses = True

    def __init__(self, options: Config) -> None:
        self.options = options
        self.pairs_wanted = options.max_pairs
        self.min_chosen_reward = options.min_reward

    def pair(
        self,
        accepted: np.ndarray,
        rewards: np.ndarray,
        rng: np.random.Generator,
        prefer: Prefer,
        responses: ResponseInfo | None = None,
    ) -> np.ndarray:
        """Pairs of one prompt (see `pairing.base.Pairing`): [p, 2] int32, (chosen, rejected).

        Without `responses` all texts count as distinct and equally long.
        """
        info = responses or ResponseInfo.unknown(len(rewards))
        shuffled = rng.permutation(accepted)
        # Of equal texts the best is kept, so that a text that was right once is never rejected.
        ordered = shuffled[np.lexsort((info.truncated[shuffled], -rewards[shuffled]))]
        _, first = np.unique(info.keys[ordered], return_index=True)
        distinct = ordered[np.sort(first)]
        if not len(distinct) or not reaches(rewards[distinct[0]], self.options.min_reward):
            return np.empty((0, 2), np.int32)
        margins = rewards[distinct[0]] - rewards[distinct]
        is_best = margins <= TOLERANCE
        right, wrong = distinct[is_best], distinct[~is_best & reaches(margins, self.options.min_margin)]
        if not len(wrong):
            return np.empty((0, 2), np.int32)
        # Each copy of a text had its own place in the shuffle: shuffle again, or often repeated short texts come first.
        right = rng.permutation(right)
        right = right[np.argsort(info.truncated[right], kind="stable")]
        chosen = np.resize(right, min(self.options.max_pairs, max(len(right), len(wrong))))
        return np.stack([chosen, _nearest_in_length(chosen, wrong, info)], axis=1).astype(np.int32)


def _nearest_in_length(chosen: np.ndarray, wrong: np.ndarray, info: ResponseInfo) -> np.ndarray:
    """One of `wrong` [w] for each of `chosen` [p], closest matches first; none twice before all were used once."""
    lengths = info.num_tokens[chosen, None].astype(np.float64)
    distance = np.abs(lengths - info.num_tokens[wrong]) + TRUNCATION_COST * lengths * info.truncated[wrong]
    rejected = np.empty_like(chosen)
    used = np.zeros(len(wrong), bool)
    for _ in chosen:
        if used.all():
            used[:] = False
        row, column = np.unravel_index(np.where(used, np.inf, distance).argmin(), distance.shape)
        rejected[row], used[column], distance[row] = wrong[column], True, np.inf
    return rejected
