"""The interval and the test of two models' paired differences, which also hold on few prompts.

Prompts with the same value of `split_by` are one unit: a customer's rows tend to be won or lost together.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from statistics import NormalDist

import numpy as np

from rayflow.core.stats import sign_flip_p, t_quantile

Units = Sequence[str] | None
"""The unit of each prompt; None where prompts are independent."""
_POWER = 0.8


def unit_sums(values: np.ndarray, units: Units) -> np.ndarray:
    """[units] from [prompts]."""
    return values if units is None else np.bincount(np.unique(units, return_inverse=True)[1], values)


def widened(
    bootstrap: tuple[float, float],
    differences: np.ndarray,
    confidence: float,
    units: Units = None,
    bound: float = 1.0,
) -> tuple[float, float]:
    """A mean difference's interval, within ±`bound`. It excludes 0 only if the sign-flip test does.

    A bootstrap cannot draw what it has not seen, so 22 wins of 22 give it no width. The second interval here adds one
    won and one lost unit, as in Bonett and Price, J. Educ. Behav. Stat. 37 (2012). The result covers both.
    """
    own, sizes = unit_sums(differences, units), unit_sums(np.ones(len(differences)), units)
    added = (np.abs(own / sizes).max() or (bound if math.isfinite(bound) else 0.0)) * sizes.mean()
    sums, sizes = np.append(own, [added, -added]), np.append(sizes, [sizes.mean()] * 2)
    mean = sums.sum() / sizes.sum()
    is_grouped = len(own) < len(differences)
    quantile = (
        t_quantile(len(sums) - 1, confidence) if is_grouped else NormalDist().inv_cdf((1 + confidence) / 2)
    )
    margin = quantile * np.linalg.norm(sums - mean * sizes) / sizes.sum()
    low, high = min(bootstrap[0], mean - margin), max(bootstrap[1], mean + margin)
    if (low > 0 or high < 0) and sign_flip_p(np.sign(mean) * own) > (1 - confidence) / 2:
        low, high = min(low, 0.0), max(high, 0.0)
    return float(max(low, -bound)), float(min(high, bound))


def prompts_needed(differences: np.ndarray, confidence: float, units: Units = None) -> int:
    """About how many prompts show a positive mean of this size in four of five evaluations."""
    sums, normal = unit_sums(differences, units), NormalDist()
    wanted = normal.inv_cdf((1 + confidence) / 2) + normal.inv_cdf(_POWER)
    factor = max(1.5, wanted**2 * float(sums @ sums) / float(sums.sum()) ** 2)
    return int(float(f"{math.ceil(factor * len(differences)):.2g}"))
