"""A check as a table and sentences."""

from __future__ import annotations

from collections.abc import Iterator

from rayflow.core.events import Finding, Notice, Table
from rayflow.core.formatting import count, fixed, number, percent
from rayflow.workflows.check_judge.summary import SLOPE_CHARACTERS, Accuracy, Summary

_SHOWN_REASONS = 3


def summary_findings(summary: Summary) -> Iterator[Finding]:
    """The accuracies, then what else was found."""
    if summary.accuracy is not None:
        rows = []
        for name, each in (("all pairs", summary), *summary.groups.items()):
            for label, accuracy in _rows(name, each):
                interval = f"{percent(accuracy.low)} – {percent(accuracy.high)}"
                shares = percent(accuracy.accuracy), interval, percent(accuracy.tie_rate)
                rows.append((label, f"{accuracy.num_pairs:,}", *shares))
        numeric = ("pairs", "accuracy", "95% interval", "ties")
        yield Table(("", *numeric), rows, numeric, numeric)
    yield from map(Notice, sentences(summary))


def _rows(name: str, summary: Summary) -> Iterator[tuple[str, Accuracy]]:
    if summary.accuracy is not None:
        yield name, summary.accuracy
    if summary.likeliest is not None:
        yield "  by the likeliest rating", summary.likeliest.accuracy


def sentences(summary: Summary) -> Iterator[str]:
    """What the table does not say."""
    if (accuracy := summary.accuracy) is not None:
        side = (
            "better than"
            if accuracy.low > 0.5
            else "worse than"
            if accuracy.high < 0.5
            else "not distinguishable from"
        )
        yield f"Accuracy: {side} chance on these pairs. Ties count half."
    if (likeliest := summary.likeliest) is not None:
        gain, low, high = (
            fixed(100 * each, 1) for each in (likeliest.difference, likeliest.low, likeliest.high)
        )
        yield f"Expected value against the likeliest rating: {gain} points (95% interval {low} to {high})."
    if (length := summary.length) is not None and length.num_unequal:
        slope = f" {SLOPE_CHARACTERS:,} more characters add {number(summary.length_slope)} to a response's margin."
        yield (
            f"Length: the judge prefers the longer response in {percent(length.longer_preferred)} of the pairs, "
            f"the labels in {percent(length.longer_chosen)}. Accuracy is {percent(length.accuracy_longer)} where the "
            f"chosen response is longer, and {percent(length.accuracy_shorter)} where it is shorter."
            + (slope if summary.length_slope is not None else "")
        )
    if (order := summary.order) is not None:
        yield (
            f"Order: the response shown first gets {percent(order.first_preferred)} of the preference, and the verdict "
            f"changes with the order in {percent(order.changed)} of the pairs. Accuracy is "
            f"{percent(order.accuracy_first)} with the chosen response first, and {percent(order.accuracy_second)} "
            "with it second."
        )
    elif accuracy is not None:
        yield "Order: responses are scored one at a time, so there is no position bias."
    if summary.missing:
        lost = sum(summary.missing.values())
        yield f"No verdict for {lost:,} of {count(summary.num_pairs, 'pair')}, excluded from the figures above:"
        for reason, pairs in list(summary.missing.items())[:_SHOWN_REASONS]:
            yield f"  {pairs:,}: {reason}"
