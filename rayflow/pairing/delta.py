"""Pairs of a stronger and a weaker model's answers: no reward is asked.

Row in: the accepted indices, and the origin of each candidate. Row out: pairs in which each of them occurs.

What the policy learns from is the difference of the two, so it may end up better than both.

The side with fewer responses repeats them. A pair of equal texts is dropped.

Source: delta learning, arXiv:2507.06187.
"""

from __future__ import annotations

from typing import Annotated

import numpy as np
from pydantic import BeforeValidator, model_validator

from rayflow.core.options import KindOptions
from rayflow.pairing.base import Prefer, ResponseInfo

_Names = Annotated[
    tuple[str, ...], BeforeValidator(lambda value: (value,) if isinstance(value, str) else value)
]


class Delta:
    """The stronger model's candidates, one by one against the weaker model's.

    With `sample.weaker_model` these are the first and the second half. With `sample.sources` they go by name, and the
    responses of the side that has fewer are used in several pairs.
    """

    class Config(KindOptions):
        """Pairs a stronger model's responses with a weaker model's.

        Attributes:
            chosen: the name, or names, of the `sample.sources` whose responses are chosen.
            rejected: the name, or names, of the `sample.sources` whose responses are rejected. If unset, all other
                sources.
        """

        kind: str = "delta"
        chosen: _Names = ()
        rejected: _Names = ()

        @model_validator(mode="after")
        def _has_two_sides(self) -> Delta.Config:
            if self.rejected and not self.chosen:
                raise ValueError("rejected needs chosen, the name of the preferred source")
            if both := set(self.chosen) & set(self.rejected):
                raise ValueError(f"'{min(both)}' is both chosen and rejected")
            return self

    asks = False
    uses_rewards = False

    def __init__(self, options: Config) -> None:
        self.options = options
        self.needs_responses = self.keeps_sides = bool(options.chosen)
        self.leaves_out = bool(options.rejected)

    def pair(
        self,
        accepted: np.ndarray,
        rewards: np.ndarray,
        rng: np.random.Generator,
        prefer: Prefer,
        responses: ResponseInfo | None = None,
    ) -> np.ndarray:
        """Pairs of one prompt (see `pairing.base.Pairing`): [p, 2] int32, (chosen, rejected)."""
        ordered, options = np.sort(accepted), self.options
        if responses is None or not options.chosen:
            half = len(ordered) // 2
            return np.stack([ordered[:half], ordered[half:][:half]], axis=1).astype(np.int32)
        origins = np.array(responses.origins)[ordered]
        is_chosen = np.isin(origins, options.chosen)
        sides = (
            ordered[is_chosen],
            ordered[np.isin(origins, options.rejected) if options.rejected else ~is_chosen],
        )
        num_pairs = max(map(len, sides)) if all(map(len, sides)) else 0
        pairs = np.stack([np.resize(side, num_pairs) for side in sides], axis=1).astype(np.int32)
        return pairs[responses.keys[pairs[:, 0]] != responses.keys[pairs[:, 1]]]  # equal texts teach nothing
