"""Pass rates as sentences, charts and JSON."""

from __future__ import annotations

from dataclasses import asdict
from typing import Any

import numpy as np

from rayflow.core import formatting as words
from rayflow.report.charts import Axis, Chart, Figure, Guide, Point, Series, Shape
from rayflow.report.histograms import Histogram, Layer, overlaid
from rayflow.report.page import Card
from rayflow.results.diagnose.pass_rates import PassRates

NOTES = (
    "pass@k is the fraction of prompts with a right response among k candidates, at the run's sampling "
    "settings. It is estimated from the initial samples, and is unbiased for k up to their number.",
    "Extrapolated values assume that the prompts' probabilities of a right response follow a beta "
    "distribution. They are too high if the policy can never solve some prompts.",
)


def lead(rates: PassRates) -> str:
    """The outcome of the prompts, and what more candidates would buy."""
    n, counts, last = rates.num_candidates, rates.histogram, rates.points[-1]
    text = (
        f"pass@1 is {words.percent(rates.points[0].pass_at_k)} and pass@{n} is "
        f"{words.percent(rates.stored.pass_at_k)}. Right and wrong responses, which give a pair: "
        f"{sum(counts[1:-1]):,} of {words.count(rates.num_prompts, 'prompt')}. All wrong: {counts[0]:,}. All "
        f"right: {counts[-1]:,}."
    )
    if not rates.binary:
        text += f" Counting partly right responses, {rates.with_margin:,} can give a pair."
    if not last.extrapolated:
        return f"{text} No prompt has both, so the benefit of more candidates cannot be estimated."
    return (
        f"{text} With {last.k} candidates about {words.percent(last.mixed, 0)} of the prompts would have both, against "
        f"{words.percent(rates.stored.mixed, 0)} now (extrapolated)."
    )


def cards(rates: PassRates) -> list[Card]:
    """The four headline numbers."""
    n, counts = rates.num_candidates, rates.histogram
    return [
        Card("pass@1", words.percent(rates.points[0].pass_at_k), detail="of the candidates are right"),
        Card(
            f"pass@{n}",
            words.percent(rates.stored.pass_at_k),
            detail="of the prompts have a right response",
        ),
        Card("Right and wrong", words.percent(rates.stored.mixed), detail="of the prompts have both"),
        Card(
            "All wrong",
            f"{counts[0]:,} of {rates.num_prompts:,}",
            detail=f"prompts; all right: {counts[-1]:,}",
        ),
    ]


def content(rates: PassRates) -> dict[str, Any]:
    """The fields of `PassRates`, with `num_prompts` and `num_candidates`."""
    return {"num_prompts": rates.num_prompts, "num_candidates": rates.num_candidates, **asdict(rates)}


def figures(rates: PassRates) -> list[Figure]:
    """The histogram of right answers, and the curves over k."""
    n = rates.num_candidates
    values = Histogram(np.arange(n + 2) - 0.5, np.array(rates.histogram), n * rates.points[0].pass_at_k)
    histogram = overlaid(
        "Right responses per prompt",
        [Layer("neutral", "prompts", values)],
        f"right responses of {n}",
        "Prompts in the first bar have only wrong responses, and those in the last bar only right ones. The "
        "others give pairs.",
        whole=True,
        counted="prompts",
    )
    return [*histogram, _curves(rates)]


def _curves(rates: PassRates) -> Figure:
    stored = rates.points.index(rates.stored)

    def curve(name: str, values: list[float], color: str, shape: Shape) -> list[Series]:
        points = [
            Point(
                each.k,
                value,
                f"k = {each.k}{' (extrapolated)' * each.extrapolated}: {name} {words.percent(value)}",
            )
            for each, value in zip(rates.points, values, strict=True)
        ]
        return [
            Series(points[: stored + 1], color, line="solid"),
            Series(points[stored:], color, line="dotted"),
            Series(points, color, shape, name=name, value=words.percent(values[stored])),
        ]

    powers = (2**exponent for exponent in range(rates.points[-1].k.bit_length()))
    chart = Chart(
        lead(rates),
        Axis("candidates per prompt, k (log scale)", scale="log", ticks={k: str(k) for k in powers}),
        Axis("fraction of prompts", 0, 1, is_percent=True),
        [
            *curve("pass@k", [each.pass_at_k for each in rates.points], "before", "square"),
            *curve("right and wrong", [each.mixed for each in rates.points], "after", "circle"),
        ],
        guides=[Guide("x", rates.stored.k)],
    )
    return Figure(
        "Benefit of more candidates",
        "Prompts with a right response, and with both a right and a wrong one. Beyond the "
        f"{rates.num_candidates} sampled candidates (vertical line) the curves are dotted: they are extrapolated.",
        [chart],
    )
