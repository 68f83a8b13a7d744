"""The distribution of response lengths, while the longest responses are still running.

Short responses end first, so the finished ones are a biased sample. The Kaplan-Meier estimator also uses the running
ones, as lengths that are known to be exceeded. Beyond the greatest length so far, responses that loop are expected to
reach `max_tokens`, and the others to follow the tail that `tail.py` predicts.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from rayflow.pipeline.forecast.tail import predict_tail

Histogram = Sequence[tuple[int, float]]
"""(length, number of responses)."""

_ENOUGH_ENDED = 0.005
"""From this fraction of ended responses on, the tail is extrapolated."""
_RECENT = 0.6
"""The fraction of responses that loop is taken from those beyond this fraction of the greatest length."""
_FITTED_POINTS = np.array([0.5, 0.75, 1.0])
"""The fractions of the greatest length at which the tail's model is compared with the data."""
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
        points = greatest * _FITTED_POINTS
        observed = (_survival_at(values, survival, points) - endless) / (1 - endless)
        num_begun = numbers[lengths > 0].sum()
        further = predict_tail(points / max_tokens, observed, num_begun, tail / max_tokens)
        beyond = endless + (unseen - endless) * further
    beyond[-1] = 0
    return Lengths(np.append(values, tail.round()), np.append(survival, beyond), upper_bound)


def _survival_at(values: np.ndarray, survival: np.ndarray, lengths: np.ndarray) -> np.ndarray:
    return np.append(1.0, survival)[np.searchsorted(values, lengths, "right")]
