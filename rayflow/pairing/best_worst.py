"""The highest reward of a prompt against its lowest.

Row in: the accepted indices and the rewards. Row out: one pair unless tied responses count, and none if all are equal.
"""

from __future__ import annotations

from itertools import product
from typing import Literal

import numpy as np

from rayflow.pairing.base import Prefer
from rayflow.pairing.labels import LabelOptions, label

_MAX_TIED = 8


class BestWorst:
    """The responses are found by their rewards; which of two is chosen is asked, so a ranker may disagree."""

    class Config(LabelOptions):
        """Pairs the highest reward of each prompt with the lowest.

        Attributes:
            tied: of equally good or bad responses, "first" takes the one that was accepted first. "all" pairs each best
                response with each worst one, up to 8 of either. Under a reward of 0 or 1, those are all candidates.
        """

        kind: str = "best_worst"
        tied: Literal["first", "all"] = "first"

    def __init__(self, options: Config) -> None:
        self.options = options

    def pair(
        self, accepted: np.ndarray, rewards: np.ndarray, rng: np.random.Generator, prefer: Prefer
    ) -> np.ndarray:
        """Pairs of one prompt (see `pairing.base.Pairing`): [p, 2] int32, (chosen, rejected)."""
        kept = rewards[accepted]
        if len(kept) < 2 or kept.max() == kept.min():
            return np.empty((0, 2), dtype=np.int32)
        most = _MAX_TIED if self.options.tied == "all" else 1
        best, worst = (accepted[kept == each][:most] for each in (kept.max(), kept.min()))
        extremes = np.array([*product(best, worst)])
        pairs, tied = label(extremes, prefer, rng, self.options)
        return pairs[~tied]
