"""The picture of `online`: each side's accuracy against its drift, with a point for each learning rate."""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import Any

_COLORS = ("#d9620f", "#1b8a5a", "#2a6fbb", "#9c4dcc", "#c2185b", "#8a9a1b", "#555555", "#00838f")
_WIDTH, _HEIGHT, _TOP, _LEFT = 480, 260, 40, 50
_DRIFTS = (0.001, 0.003, 0.01, 0.03, 0.1, 0.3, 1)
_MAX_ACCURACY = 0.8


def drawing(found: dict[str, Any], max_drift: float) -> str:
    """An SVG of the benchmark's result."""
    size = f'width="{_LEFT + _WIDTH + 140}" height="{_TOP + _HEIGHT + 46}"'
    body = "\n".join(_parts(found, max_drift))
    return f'<svg xmlns="http://www.w3.org/2000/svg" {size} font-family="sans-serif" font-size="12">\n{body}\n</svg>\n'


def _x(drift: float) -> int:
    low, high = _DRIFTS[0], _DRIFTS[-1]
    return _LEFT + round(_WIDTH * math.log(min(high, max(low, drift)) / low, high / low))


def _y(accuracy: float) -> int:
    return _TOP + round(_HEIGHT * (1 - accuracy / _MAX_ACCURACY))


def _parts(found: dict[str, Any], max_drift: float) -> Iterator[str]:
    bottom, dashed = _TOP + _HEIGHT, 'stroke="#888" stroke-dasharray="4"'
    yield '<rect width="100%" height="100%" fill="#fff"/>'
    yield '<text x="12" y="22" font-size="14">Right responses to the validation prompts, for each learning rate</text>'
    for percent in range(0, round(100 * _MAX_ACCURACY) + 1, 20):
        yield f'<path d="M{_LEFT} {_y(percent / 100)}h{_WIDTH}" stroke="#ddd"/>'
        yield f'<text x="{_LEFT - 6}" y="{_y(percent / 100) + 4}" text-anchor="end">{percent}%</text>'
    for drift in _DRIFTS:
        yield f'<text x="{_x(drift)}" y="{bottom + 16}" text-anchor="middle">{drift}</text>'
    yield f'<text x="{_LEFT + _WIDTH // 2}" y="{bottom + 36}" text-anchor="middle">drift, in nats per token</text>'
    before, limit = _y(found["before"]["validation"]), _x(max_drift)
    yield f'<path d="M{_LEFT} {before}h{_WIDTH}M{limit} {_TOP}V{bottom}" {dashed}/>'
    yield f'<text x="{_LEFT + 4}" y="{before + 14}">before</text><text x="{limit + 4}" y="{_TOP + 14}">limit</text>'
    for index, (side, result) in enumerate(found["sides"].items()):
        places = [(_x(each["drift"]), _y(each["validation"])) for each in result["search"]]
        line, color = " ".join(f"{x},{y}" for x, y in places), _COLORS[index]
        yield f'<polyline points="{line}" fill="none" stroke="{color}"/>'
        yield from (f'<circle cx="{x}" cy="{y}" r="4" fill="{color}"/>' for x, y in places)
        yield f'<text x="{_LEFT + _WIDTH + 16}" y="{_TOP + 14 + 18 * index}" fill="{color}">● {side}</text>'
