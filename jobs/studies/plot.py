"""A grid of line charts as one SVG file, for a study's page."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

import numpy as np

from rayflow.report.drawing import ticks

_WIDTH, _HEIGHT = 310, 150


@dataclass(frozen=True)
class Panel:
    """Each curve is a colour and points [n, 2]. Its first point is the starting model, at x = 0."""

    title: str
    x_label: str
    curves: list[tuple[str, np.ndarray]]


def plot(legend: dict[str, str], panels: list[Panel]) -> str:
    """Two panels in a row. `legend` maps a label to its colour."""
    parts, left = ['<rect width="100%" height="100%" fill="#fff"/>'], 50
    for label, color in legend.items():
        parts.append(f'<text x="{left}" y="18" text-anchor="start" fill="{color}">● {label}</text>')
        left += 40 + 6 * len(label)
    for number, panel in enumerate(panels):
        row, column = divmod(number, 2)
        parts += [f'<g transform="translate({50 + 380 * column} {60 + 220 * row})">', *_drawn(panel), "</g>"]
    size = f'width="780" height="{40 + 220 * ((len(panels) + 1) // 2)}"'
    style = 'font-family="sans-serif" font-size="12" text-anchor="middle"'
    return "\n".join([f'<svg xmlns="http://www.w3.org/2000/svg" {size} {style}>', *parts, "</svg>\n"])


def _drawn(panel: Panel) -> Iterator[str]:
    xs, ys = np.concatenate([curve for _, curve in panel.curves]).T
    across, up = ((0, 1.03 * xs.max()), (0, _WIDTH)), (np.array([ys.min(), ys.max()]), (_HEIGHT - 8, 8))
    yield f'<text x="{_WIDTH / 2}" y="-10" font-size="14">{panel.title}</text>'
    yield f'<text x="{_WIDTH / 2}" y="{_HEIGHT + 32}">{panel.x_label}</text>'
    for tick in ticks(*up[0], 4):
        y = np.interp(tick, *up)
        yield f'<path d="M0 {y:.1f}h{_WIDTH}" stroke="#ddd"/><text x="-20" y="{y + 4:.1f}">{tick:g}</text>'
    for tick in ticks(*across[0], 5):
        yield f'<text x="{np.interp(tick, *across):.1f}" y="{_HEIGHT + 14}">{tick:g}</text>'
    for color, curve in panel.curves:
        points = list(
            zip(np.interp(curve[:, 0], *across).round(1), np.interp(curve[:, 1], *up).round(1), strict=True)
        )
        yield f'<polyline points="{" ".join(f"{x},{y}" for x, y in points)}" fill="none" stroke="{color}"/>'
        yield from (f'<circle cx="{x}" cy="{y}" r="3" fill="{color}"/>' for x, y in points[1:])
