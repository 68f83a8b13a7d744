"""What becomes of a chart in its SVG."""

import re
from dataclasses import replace
from itertools import combinations
from typing import get_args
from xml.etree import ElementTree

import pytest

from rayflow.report.charts import Axis, Chart, Figure, Guide, Point, Series, Shape
from rayflow.report.drawing import draw
from rayflow.report.page import TEMPLATES

POINTS = [Point(1, 0.2, "first", "one", 0.1, 0.3), Point(2, 0.6, "second", "two", 0.5, 0.7)]
CHART = Chart(
    "Two points", Axis("x"), Axis("y"), [Series(POINTS, "after", "circle", line="solid", interval="band")]
)


def marks(svg: str, classes: str) -> list[ElementTree.Element]:
    """The shapes that a series has drawn."""
    group = ElementTree.fromstring(svg).find(f".//g[@class='{classes}']")
    return [each for each in group.iter() if each.tag == "path"]


def count_marks(svg: str, classes: str) -> int:
    return len(marks(svg, classes))


def texts(svg: str) -> list[str]:
    return [each.text for each in ElementTree.fromstring(svg).iter("text")]


def tick_labels(x: Axis) -> list[str]:
    return texts(draw(Chart("", x, Axis(ticks={0: ""}), [])))


@pytest.mark.parametrize(
    ("axis", "labels"),
    [
        (Axis("", -3.1, 4.4), "−2 0 2 4"),
        (Axis("", -0.3, 0.3), "−0.3 −0.2 −0.1 0.0 0.1 0.2 0.3"),
        (Axis("", 0, 1e-5), "0 2e-6 4e-6 6e-6 8e-6 1e-5"),
        (Axis("", 0, 0.25, is_percent=True), "0% 5% 10% 15% 20% 25%"),
        (Axis("", 0.5, 2.5, is_integer=True), "1 2"),
        (Axis("", 0.045, 2.2, scale="log"), "0.05 0.1 0.2 0.5 1 2"),
        (Axis("", 1e-3, 10, scale="log"), "0.001 0.01 0.1 1 10"),
        (Axis(scale="log", ticks={0.05: "a", 5: "b"}), "a b"),
        (Axis("", 0, 0.06, scale="sqrt"), "0 0.001 0.002 0.005 0.01 0.02 0.05"),
        (Axis.of_categories("", "abcdefgh"), "b d f h"),
    ],
)
def test_ticks_are_round_and_have_the_digits_that_they_need(axis, labels):
    assert tick_labels(axis) == labels.split()


def test_each_marker_has_its_own_tooltip_even_after_a_point_that_cannot_be_drawn():
    points = [Point(0, float("nan"), "absent"), *(Point(x, x, f"at {x}") for x in range(1, 9))]
    svg = ElementTree.fromstring(draw(replace(CHART, series=[Series(points, "after", "square")])))

    def x_of(marker: ElementTree.Element) -> float:
        return float(re.search(r"[\d.]+", marker.get("d"))[0])

    drawn = sorted((x_of(each[1]), each[0].text) for each in svg.findall(".//g[title]"))
    assert [tooltip for _, tooltip in drawn] == [f"at {x}" for x in range(1, 9)]


@pytest.mark.parametrize(
    "text", ["<script>1</script>", 'a "b" & c', r"$\frac{$ and $x^2$", "正确 🙂", "a\x00b\ud83d\nc"]
)
def test_a_users_text_stays_text(text):
    series = Series([Point(1, 1, text, text), Point(9, 9)], "after", "circle")
    chart = Chart(text, Axis(text, ticks={1: text}), Axis(text), [series], guides=[Guide("y", 5, text)])
    svg = draw(chart)
    expected = re.sub("[\x00\ud83d\n]", " ", text)
    assert texts(svg).count(expected) == 5 and "<script" not in svg
    root = ElementTree.fromstring(svg)
    assert root.get("aria-label") == root.findtext(".//title") == expected


def test_the_style_sheet_alone_colours_a_chart():
    lines = [Series(POINTS, "before", line=line, interval="bars") for line in ("dotted", "faint", "steps")]
    shapes = [Series(POINTS, "chosen", shape) for shape in get_args(Shape)]
    chart = replace(
        CHART,
        series=[*CHART.series, *lines, *shapes],
        guides=[Guide("x", 1.5, "here")],
        ring=POINTS[0],
        bins=[(1, 2, "bin")],
    )
    svg, style = draw(chart), (TEMPLATES / "style.css").read_text()
    assert not re.search(r"style|fill|stroke|font|http|url\(", svg)
    for name in {name for classes in re.findall('class="(.*?)"', svg) for name in classes.split()}:
        assert re.search(rf"\.{name}\b", style), name
    assert all(f".swatch.{shape} {{" in style for shape in get_args(Shape))


def test_crowded_labels_do_not_cover_each_other():
    points = [Point(50 + 0.2 * i, 0.5, "", f"name {i:02}") for i in range(12)]
    svg = draw(
        Chart("", Axis("", 0, 100), Axis("", 0, 1), [Series(points, "after", "circle")], size=(820, 380))
    )
    labels = ElementTree.fromstring(svg).findall(".//g[@class='label']/text")
    assert sorted(each.text for each in labels) == [point.label for point in points]
    width, height, shift = 44, 9, {"start": 0.5, "middle": 0, "end": -0.5}
    centres = [
        (float(each.get("x")) + width * shift[each.get("text-anchor")], float(each.get("y")))
        for each in labels
    ]
    assert all(abs(a[0] - b[0]) >= width or abs(a[1] - b[1]) >= height for a, b in combinations(centres, 2))


def test_a_label_without_room_is_left_to_the_tooltip(capsys):
    svg = draw(replace(CHART, series=[Series([Point(1, 1, "its tooltip", "long " * 40)], "after", "circle")]))
    assert "long" not in svg and "<title>its tooltip</title>" in svg
    assert not capsys.readouterr().out


def test_the_legend_has_each_drawn_series_once():
    series = [Series(POINTS, name="drawn"), Series([], name="empty"), Series(POINTS)]
    assert [each.name for each in Figure("", "", [replace(CHART, series=series)] * 2).legend] == ["drawn"]
