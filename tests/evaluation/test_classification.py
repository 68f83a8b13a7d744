import pytest

from rayflow.evaluation.classification import NO_LABEL, classification


def test_the_figures_of_a_small_confusion_matrix():
    found = classification([("ham", "ham")] * 7 + [("ham", NO_LABEL), ("spam", "ham"), ("spam", "spam")])
    assert (found.accuracy, found.commonest_accuracy) == (0.8, 0.8)
    assert [(each.label, each.recall, each.precision) for each in found.labels] == [
        ("ham", 7 / 8, 7 / 8),
        ("spam", 0.5, 1),
    ]
    assert found.macro_f1 == pytest.approx((7 / 8 + 2 / 3) / 2)
