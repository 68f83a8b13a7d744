"""Places the labels of a chart's points so that they cover no point, no curve and no other label.

A label stands next to its point where there is room, or further off with a leader line, or is left to the tooltip.
The labels claim room greedily, in the order of their points. Positions are the drawing's, with y downwards.
"""

from __future__ import annotations

import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import pairwise, product

import numpy as np

CHARACTER_WIDTH, TEXT_HEIGHT = 6.2, 11.0
"""Estimates, because the reader's browser chooses the font."""
POINT_SIZE = 9.0
_STROKE_WIDTH = 3.0
_DISTANCES = (8.0, 16.0, 26.0, 38.0, 52.0)
"""From a point to its label, nearest first. Beyond the first, the label gets a leader line."""
_ANGLES = (0, 180, 315, 225, 45, 135, 270, 90, 337, 203, 23, 157)
"""In degrees, clockwise from the right, in the order in which labels read best."""


@dataclass(frozen=True)
class Label:
    """`centre` is [2]. `leader` is [2, 2], from the point to the edge of the text."""

    text: str
    centre: np.ndarray
    leader: np.ndarray | None


def place_labels(
    points: np.ndarray, texts: Sequence[str], curves: Sequence[np.ndarray], area: np.ndarray
) -> Iterator[Label]:
    """The labels that find room.

    Args:
        points: [n, 2], including those without a label.
        texts: one for each point; "" for none.
        curves: the corners of each, [m, 2].
        area: [2, 2], the corners between which labels stay.
    """
    taken = [_box(point, POINT_SIZE) for point in points]
    for start, end in (segment for curve in curves for segment in pairwise(curve)):
        along = np.linspace(start, end, math.ceil(math.dist(start, end) / _STROKE_WIDTH) + 1)
        taken += [_box(position, _STROKE_WIDTH) for position in along]
    for point, text in zip(points, texts, strict=True):
        if not text:
            continue
        size, obstacles = np.array([CHARACTER_WIDTH * len(text), TEXT_HEIGHT]), np.array(taken)
        for distance, angle in product(_DISTANCES, map(math.radians, _ANGLES)):
            centre = point + np.array([math.cos(angle), math.sin(angle)]) * (distance + size / 2)
            low, high = box = _box(centre, size)
            is_inside = np.all((area[0] <= low) & (high <= area[1]))
            if is_inside and not np.all((low < obstacles[:, 1]) & (obstacles[:, 0] < high), axis=1).any():
                taken.append(box)
                leader = np.array([point, point.clip(low, high)]) if distance > _DISTANCES[0] else None
                yield Label(text, centre, leader)
                break


def _box(centre: np.ndarray, size: np.ndarray | float) -> np.ndarray:
    """[2, 2]: the upper left and the lower right corner."""
    return np.array([centre - size / 2, centre + size / 2])
