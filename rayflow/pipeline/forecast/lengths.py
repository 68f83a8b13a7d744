"""The distribution of response lengths, while the longest responses are still running.

Short responses end first, so the finished ones are a biased sample. The Kaplan-Meier estimator also uses the running
ones, as lengths that are known to be exceeded. Beyond the greatest length so far, responses that loop are expected to
reach `max_tokens`, and the others to follow a log-logistic tail.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

Histogram = Sequence[tuple[int, float]]
"""(length, number of responses)."""

_ENOUGH_ENDED = 0.02
"""From this fraction of ended responses on, the tail is extrapolated."""
_RECENT = 0.6
"""The tail is fitted from this fraction of the greatest length on."""
_SLOPES = (1.0, 4.0)
"""The range of the tail's shape parameter, which a few responses determine poorly."""
_TAIL_POINTS = 48
_GOLDEN_RATIO = (5**0.5 - 1) / 2
"""Its multiples modulo 1 cover the quantiles evenly, so a forecast has no sampling noise."""


@dataclass(frozen=True)
class Lengths:
    """A survival function.

    Attributes:
        values: [k] lengths, ascending, the last one `max_tokens`.
        survival: [k] the fraction of responses that are longer than each.
        is_upper_bound: responses that are longer than any seen so far count as `max_tokens` long.
    """

    values: np.ndarray
    survival: np.ndarray
    is_upper_bound: bool

    def draw(self, so_far: np.ndarray) -> np.ndarray:
        """[n] final lengths of responses that have `so_far` [n] tokens."""
        quantiles = (0.5 + _GOLDEN_RATIO * np.arange(len(so_far))) % 1
        reached = _survival_at(self.values, self.survival, so_far)
        found = self.values[np.searchsorted(-self.survival, -reached * (1 - quantiles))]
        return np.maximum(found, so_far + 1)


def fit_lengths(
    finished: Histogram, running: Histogram, looping: Histogram, max_tokens: int, upper_bound: bool = False
) -> Lengths:
    """`looping` is a part of `running`. `upper_bound` asks for one, even where the tail could be extrapolated."""
    seen = [*finished, *running]
    # One more response is taken to outlast all others, because the next one may.
    lengths, numbers = np.array([*seen, (max((length for length, _ in seen), default=0), 1)]).T
    values, places = np.unique(np.minimum(lengths, max_tokens), return_inverse=True)
    ended = np.bincount(places, numbers * (np.arange(len(lengths)) < len(finished)))
    survival = np.cumprod(1 - ended / np.bincount(places, numbers)[::-1].cumsum()[::-1])
    greatest, unseen = max(1, values[-1]), survival[-1]
    tail = np.geomspace(greatest, max_tokens, _TAIL_POINTS)[1:]
    upper_bound = bool(upper_bound or unseen > 1 - _ENOUGH_ENDED)
    beyond = np.full(len(tail), unseen)
    if not upper_bound:
        begin = _RECENT * greatest
        num_looping, num_running = (
            sum(n for length, n in each if length > begin) for each in (looping, running)
        )
        endless = unseen * num_looping / max(1, num_running)
        points = np.array([_survival_at(values, survival, begin), unseen])
        earlier, odds = np.maximum(1 - points, 1e-9) / np.maximum(points - endless, 1e-9)
        slope = np.clip(np.log(earlier / odds) / np.log(_RECENT), *_SLOPES)
        beyond = np.minimum(unseen, endless + (1 - endless) / (1 + odds * (tail / greatest) ** slope))
    beyond[-1] = 0
    return Lengths(np.append(values, tail.round()), np.append(survival, beyond), upper_bound)


def _survival_at(values: np.ndarray, survival: np.ndarray, lengths: np.ndarray) -> np.ndarray:
    return np.append(1.0, survival)[np.searchsorted(values, lengths, "right")]
