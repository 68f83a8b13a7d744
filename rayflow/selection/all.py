"""Every candidate, in the order of sampling: what RS-DPO and RRHF pair or rank.

Rows in: rewards [p, n]. Rows out: all n indices of each.

Source: RS-DPO, arXiv:2402.10038, section 3.
"""

from __future__ import annotations

from typing import Literal

import numpy as np
from pydantic import Field

from rayflow.selection.base import MinRewardOptions, Selections, at_once, finite


class All:
    """Nothing is left out; the pairing decides."""

    class Config(MinRewardOptions):
        """Accepts every candidate.

        Attributes:
            shortfall: what happens to a prompt with too few pairs, or with no response to imitate. "keep" uses the
                candidates that it has. "resample" samples `sample.num_candidates` more.
            max_resamples: maximum number of additional sampling passes for a prompt, with `shortfall: resample`.
        """

        kind: str = "all"
        shortfall: Literal["keep", "resample"] = "keep"
        max_resamples: int = Field(default=2, gt=0)

    uses_rewards = False
    draws = False

    def __init__(self, options: Config) -> None:
        self.options = options

    def select(self, rewards: np.ndarray, seeds: np.ndarray) -> Selections:
        """Choose candidates of p prompts (see `selection.base.Selector`)."""
        num_prompts, n = finite(rewards).shape
        return at_once(np.broadcast_to(np.arange(n), (num_prompts, n)), num_visits=n)
