"""A chart as data: its axes, and its series of points. `drawing.py` draws it.

A colour is a CSS class, and means the same on every page: `before` (blue: the baseline, or all candidates), `after`
(orange: the trained model, or accepted candidates), `chosen`, `rejected` and `neutral`. Give the series of a chart
different shapes too, so that it reads without colour.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import KW_ONLY, dataclass
from typing import Literal

LARGEST = 1e300
"""Values are drawn up to here, of either sign: the distance of two larger ones can be too large for a float."""

Shape = Literal["circle", "square", "diamond", "triangle"]


@dataclass(frozen=True)
class Point:
    """`label` is written next to it where there is room. `low` and `high` are the interval of `y`."""

    x: float
    y: float
    tooltip: str = ""
    label: str = ""
    low: float | None = None
    high: float | None = None


@dataclass(frozen=True)
class Series:
    """Points of one colour.

    Attributes:
        shape: of the marker at each point, which has the tooltip. None draws no markers.
        name, value: its entry in the legend. Without a name it has none.
        line: through the points. With "steps", the points are the edges of a histogram's bins.
        interval: how the points' intervals are drawn.
        is_on_axis: its markers stand on the x axis, for events that have no value. Their `y` is 0.
    """

    points: Sequence[Point]
    color: str = "after"
    shape: Shape | None = None
    _: KW_ONLY
    name: str = ""
    value: str = ""
    line: Literal["solid", "dotted", "faint", "steps"] | None = None
    interval: Literal["band", "bars"] | None = None
    is_on_axis: bool = False


@dataclass(frozen=True)
class Axis:
    """A limit that is None follows the data, and so do the `ticks` (position: label). Only an x axis has a `scale`."""

    label: str = ""
    low: float | None = None
    high: float | None = None
    _: KW_ONLY
    is_percent: bool = False
    is_integer: bool = False
    scale: Literal["linear", "log", "sqrt"] = "linear"
    ticks: Mapping[float, str] | None = None

    @classmethod
    def of_categories(cls, label: str, names: Sequence[str], max_ticks: int = 6) -> Axis:
        """The names stand at 0, 1, 2 and so on. The last name always has a tick."""
        step = math.ceil(len(names) / max_ticks)
        ticks = {float(place): names[place] for place in range((len(names) - 1) % step, len(names), step)}
        return cls(label, -0.4, len(names) - 0.6, ticks=ticks)


@dataclass(frozen=True)
class Guide:
    """A dashed line across the chart, at a value of one axis."""

    axis: Literal["x", "y"]
    value: float
    label: str = ""
    color: str = ""


@dataclass(frozen=True)
class Chart:
    """Series on one pair of axes.

    Attributes:
        description: for readers who do not see the chart.
        ring: the point that matters most.
        bins: ranges of x that have a tooltip, as (left, right, text).
        size: width and height. The page scales the chart to the room it has, so a larger size gives smaller text.
    """

    description: str
    x: Axis
    y: Axis
    series: Sequence[Series]
    _: KW_ONLY
    guides: Sequence[Guide] = ()
    ring: Point | None = None
    bins: Sequence[tuple[float, float, str]] = ()
    size: tuple[int, int] = (400, 226)


@dataclass(frozen=True)
class Figure:
    """Charts below each other, with a title, a legend and a caption. Without charts, the caption says it all."""

    title: str
    caption: str
    charts: Sequence[Chart] = ()

    @property
    def legend(self) -> list[Series]:
        """The series that have a name and are drawn. A series in several charts has one entry."""
        named = (series for chart in self.charts for series in chart.series if series.name and series.points)
        return list({(series.name, series.color): series for series in named}.values())
