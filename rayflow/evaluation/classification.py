"""A classifier's accuracy, macro-F1, recall for each label, and confusions."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass

MAX_LABELS = 200
NO_LABEL = "(no label)"
"""The prediction of a response that is none of the labels."""


def is_closed(num_distinct: int, num_rows: int) -> bool:
    """Whether so many different answers in so many rows are a set of labels."""
    return 1 < num_distinct <= min(MAX_LABELS, num_rows / 3)


@dataclass(frozen=True)
class LabelScore:
    """One label's figures.

    Attributes:
        support: the responses to prompts with this gold label.
        precision: None if the model never gives it.
    """

    label: str
    support: int
    recall: float
    precision: float | None
    f1: float


@dataclass(frozen=True)
class Classification:
    """Of (gold label, prediction) pairs.

    Attributes:
        macro_f1: the mean over the gold labels that occur.
        labels: those, the commonest first.
        confusions: for each of them, the number of each prediction.
    """

    accuracy: float
    commonest_accuracy: float
    macro_f1: float
    labels: list[LabelScore]
    confusions: dict[str, dict[str, int]]


def classification(pairs: Iterable[tuple[str, str]]) -> Classification:
    """At least one pair."""
    confusions: dict[str, Counter[str]] = {}
    predicted: Counter[str] = Counter()
    for gold, prediction in pairs:
        confusions.setdefault(gold, Counter())[prediction] += 1
        predicted[prediction] += 1
    labels = []
    for label, row in sorted(confusions.items(), key=lambda item: (-item[1].total(), item[0])):
        right, support, given = row[label], row.total(), predicted[label]
        labels.append(
            LabelScore(
                label,
                support,
                right / support,
                right / given if given else None,
                2 * right / (support + given),
            )
        )
    return Classification(
        accuracy=sum(row[label] for label, row in confusions.items()) / predicted.total(),
        commonest_accuracy=labels[0].support / predicted.total(),
        macro_f1=sum(each.f1 for each in labels) / len(labels),
        labels=labels,
        confusions={each.label: dict(confusions[each.label]) for each in labels},
    )
