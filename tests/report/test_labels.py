"""Labels next to the points of a chart."""

import numpy as np
from hypothesis import given
from hypothesis import strategies as st

from rayflow.report.labels import CHARACTER_WIDTH, POINT_SIZE, TEXT_HEIGHT, Label, place_labels

AREA = np.array([(0.0, 0.0), (800.0, 300.0)])


def placed(points, texts, curves=()) -> list[Label]:
    return list(place_labels(np.array(points, float), texts, curves, AREA))


def size_of(label: Label) -> np.ndarray:
    return np.array([CHARACTER_WIDTH * len(label.text), TEXT_HEIGHT])


def covers(label: Label, centre, size) -> bool:
    return bool(np.all(np.abs(label.centre - centre) < (size_of(label) + size) / 2 - 1e-6))


@given(
    st.lists(
        st.tuples(st.floats(0, 800), st.floats(0, 300), st.text("abc", max_size=24)), min_size=1, max_size=40
    )
)
def test_labels_cover_neither_points_nor_each_other_and_stay_inside(named):
    points = [(x, y) for x, y, _ in named]
    labels = placed(points, [text for *_, text in named])
    for i, label in enumerate(labels):
        assert not any(covers(label, other.centre, size_of(other)) for other in labels[:i])
        assert not any(covers(label, point, POINT_SIZE) for point in points)
        assert np.all(AREA[0] <= label.centre - size_of(label) / 2) and np.all(
            label.centre + size_of(label) / 2 <= AREA[1]
        )


def test_a_lonely_point_has_its_label_next_to_it_and_no_line():
    (label,) = placed([(400, 150)], ["alone"])
    assert label.leader is None and np.all(np.abs(label.centre - (400, 150)) < (25, 8))


def test_crowded_labels_stand_further_off_with_a_line():
    labels = placed([(400 + 1.5 * i, 150) for i in range(12)], [f"a long name {i}" for i in range(12)])
    assert len(labels) == 12 and 0 < sum(label.leader is not None for label in labels) < 12


def test_the_first_labels_get_the_room():
    labels = placed([(400, 150)] * 200, [f"a name of some length {i:03}" for i in range(200)])
    assert 0 < len(labels) < 200 and labels[0].text.endswith("000")


def test_labels_do_not_cross_a_curve():
    curve = np.array([(80.0, 270.0), (400.0, 150.0), (720.0, 240.0)])
    labels = placed(curve, ["corner"] * 3, [curve])
    assert len(labels) == 3
    assert not any(
        covers(label, spot, 1) for label in labels for spot in np.linspace(curve[0], curve[1], 101)
    )
