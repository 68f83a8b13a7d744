"""Accuracy against the fraction of responses that are kept, most confident first."""

from __future__ import annotations

import math
from dataclasses import dataclass

import numpy as np


@dataclass(frozen=True)
class Kept:
    """The responses with at least this confidence: their fraction, and their mean reward."""

    min_confidence: float
    fraction: float
    accuracy: float


def confidence_of(logprobs: np.ndarray) -> np.ndarray:
    """The probability of each entire response, with its EOS."""
    return np.exp(np.minimum(logprobs, 0.0), dtype=np.float64)


def confidence_curve(confidences: np.ndarray, rewards: np.ndarray) -> list[Kept]:
    """For each tenth, from all responses down. Equal confidences stay together. Empty if any is unknown."""
    if np.isnan(confidences).any():
        return []
    ordered = np.sort(confidences)[::-1]
    thresholds = sorted({float(ordered[math.ceil(len(ordered) * tenth / 10) - 1]) for tenth in range(1, 11)})
    kept = (confidences >= each for each in thresholds)
    return [Kept(t, float(k.mean()), float(rewards[k].mean())) for t, k in zip(thresholds, kept, strict=True)]
