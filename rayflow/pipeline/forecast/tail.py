"""How much longer the responses get that have outlasted all finished ones.

A few finished responses fit many distributions, so the prediction is a posterior mean over a grid of them. Each one is
log-normal, with a fraction of responses that end about three times as early. Lengths are fractions of `max_tokens`.
"""

from __future__ import annotations

import math

import numpy as np

_MEDIAN, _SIGMA, _EARLY = (
    each.reshape(-1, 1)
    for each in np.meshgrid(np.geomspace(0.0005, 4, 80), np.geomspace(0.2, 1.6, 7), (0, 0.05, 0.15))
)
_LOG_PRIOR = (-2.5 * np.log1p(np.log(_MEDIAN / 0.25) ** 2) - 0.5 * (np.log(_SIGMA / 0.42) / 0.4) ** 2)[:, 0]
"""A median near a quarter of `max_tokens`, with the heavy tails of Student's t, and a sigma near 0.4."""
_MAX_RESPONSES = 200
"""More responses count as so many: real lengths are not log-normal, and the candidates of a prompt are correlated."""
_Z = np.linspace(-8, 24, 641)
_LOG_SURVIVAL = np.log([math.erfc(z / 2**0.5) / 2 for z in _Z])
"""The log of the standard normal's survival function, as a table: NumPy has none."""


def predict_tail(
    points: np.ndarray, survival: np.ndarray, num_responses: float, lengths: np.ndarray
) -> np.ndarray:
    """[m] the fraction of the responses longer than `points[-1]` that are also longer than each of `lengths` [m].

    Args:
        points: [k] lengths, ascending.
        survival: [k] the observed fraction of responses that are longer than each.
        num_responses: from which `survival` was estimated.
        lengths: ascending, from `points[-1]` on.
    """
    expected = _survival(points)
    observed, bins = (-np.diff(each, prepend=1, append=0) for each in (survival, expected))
    log_weights = _LOG_PRIOR + min(num_responses, _MAX_RESPONSES) * (np.log(bins + 1e-9) @ observed)
    weights = np.exp(log_weights - log_weights.max())
    return weights @ (_survival(lengths) / expected[:, -1:]) / weights.sum()


def _survival(lengths: np.ndarray) -> np.ndarray:
    """[distributions, n] the fraction of responses that are longer than each of `lengths` [n]."""
    ratios = lengths / _MEDIAN
    body = np.exp(np.interp(np.log(ratios) / _SIGMA, _Z, _LOG_SURVIVAL))
    return body * (1 - _EARLY + _EARLY / (1 + (3 * ratios) ** 1.5))
