"""The report of a reward model's training, as a page and as JSON: filled from its artifacts; whatever is committed is
shown.
"""

from __future__ import annotations

from dataclasses import asdict, dataclass
from typing import TYPE_CHECKING, Any

import numpy as np

from rayflow.core import formatting as words
from rayflow.core.stats import excludes_half, sigmoid, wilson
from rayflow.evaluation.reward_quality import Bin, LengthEffect, RewardQuality
from rayflow.pipeline.plan import Plan
from rayflow.pipeline.stages.reward_model import judged_pairs
from rayflow.report.charts import Axis, Chart, Figure, Guide, Point, Series, Shape
from rayflow.report.histograms import Layer, overlaid
from rayflow.report.job import (
    JobReport,
    committed,
    failure_notes,
    job_facts,
    job_sections,
    summary_of,
    time_card,
)
from rayflow.report.model_card import write_model_card
from rayflow.report.names import model_name
from rayflow.report.page import Card, Fact, Page, Section, moment, share_card
from rayflow.report.training import (
    OPTIMIZER_CURVES,
    CurveSpec,
    TrainingSection,
    training_figures,
    training_section,
    training_summary,
)
from rayflow.report.win_rate import few_notes
from rayflow.storage.paths import Place

if TYPE_CHECKING:
    from rayflow.evaluation.reward_quality import JudgedPairs


LENGTH_GAP = 0.1
"""Difference in accuracy between pairs whose better response is longer and shorter that the page remarks on."""

CURVES: tuple[CurveSpec, ...] = (
    (
        "Loss",
        (("loss", "after", "loss"),),
        {"reference": float(np.log(2))},
        "The training loss, in nats. The dashed line is log 2, the loss at chance.",
    ),
    (
        "Pair accuracy",
        (("rewards/accuracies", "after", "accuracy"),),
        {"reference": 0.5, "shares": True},
        "Fraction of each batch's pairs whose chosen response has the higher score, before the update. The "
        "dashed line is chance.",
    ),
    (
        "Scores",
        (("rewards/chosen", "chosen", "chosen"), ("rewards/rejected", "rejected", "rejected")),
        {},
        "Mean scores of chosen and rejected responses. Only their difference matters: the loss is invariant to "
        "an offset.",
    ),
    *OPTIMIZER_CURVES,
)


@dataclass(frozen=True, kw_only=True)
class RewardReport(JobReport):
    """What the page shows; a part is None while its stage has not run.

    Attributes:
        kind: "classifier" or "ranker".
        model: what training started from.
        num_rows, num_pairs: preferences to train on.
        trained: the folder of the reward model.
        training: the curves.
        quality: on the held-out pairs.
        pairs: what the quality was computed from.
    """

    kind: str
    model: str
    num_rows: int | None = None
    num_pairs: int | None = None
    trained: str | None = None
    training: TrainingSection | None = None
    quality: RewardQuality | None = None
    pairs: JudgedPairs | None = None


def content(data: RewardReport) -> dict[str, Any]:
    """The content of `summary.json`.

    Returns:
        What `job.summary_of` adds, and `kind`, `model`, `trained`, `num_rows`, `num_pairs`; `evaluation`, the fields
        of `rayflow.evaluation.reward_quality.RewardQuality`, with `bins` as the reliability diagram's data;
        `training` as in a run's summary.
    """
    names = ("kind", "model", "trained", "num_rows", "num_pairs")
    own = {name: getattr(data, name) for name in names}
    own["evaluation"] = data.quality and asdict(data.quality)
    own["training"] = data.training and training_summary(data.training)
    return summary_of(data, notes(data), own)


def page(data: RewardReport) -> Page:
    """The reward model's page."""
    facts = [Fact("Kind", data.kind), Fact("Started from", data.model)]
    if data.num_pairs:
        facts.append(Fact("Trained on", words.count(data.num_pairs, "pair")))
    if data.trained:
        facts.append(Fact("To use it", "", [f"reward: {{kind: {data.kind}, model: {data.trained}}}"]))
    held_out = quality(data.quality, data.pairs) if data.quality and data.pairs else []
    curves = training_figures(data.training, CURVES) if data.training else []
    sections = [
        Section("reward/evaluation", "Held-out pairs", {"figures": held_out}),
        Section("run/training", "Training", {"figures": curves}),
    ]
    return Page(
        kind="reward model",
        name=data.name,
        when=moment(data.created),
        lead=lead(data),
        facts=facts,
        cards=cards(data),
        notes=notes(data),
        sections=job_sections(data, sections),
        summary=content(data),
    )


def lead(data: RewardReport) -> str:
    """The result in one or two sentences."""
    found = data.quality
    if found is None:
        return "The reward model has not been measured on held-out pairs yet."
    percent = words.percent
    result = (
        f"On {words.count(found.num_pairs, 'held-out pair')} of {words.count(found.num_prompts, 'prompt')} the "
        f"{data.kind} prefers the better response in {percent(found.accuracy)} of cases "
        f"({percent(found.confidence, 0)} interval {percent(found.low)} to {percent(found.high)})."
    )
    if not excludes_half(found.low, found.high, found.num_prompts, found.num_decided, found.confidence):
        return f"{result} That does not show that it has learned anything."
    points = f"{words.fixed(100 * found.calibration_error, 1)} percentage points"
    return f"{result} Its probabilities are off by {points} on average."


def cards(data: RewardReport) -> list[Card]:
    """The four headline numbers."""
    found = data.quality
    if found is None:
        titles = ("Accuracy", "Calibration error", "Longer is preferred")
        return [*(Card(title) for title in titles), time_card(data)]
    length, percent = found.length, words.percent
    return [
        share_card("Accuracy", (found.low, found.accuracy, found.high), found.confidence),
        Card(
            "Calibration error",
            percent(found.calibration_error),
            detail=f"expected, {len(found.bins)} bins; log loss {words.number(found.log_loss)} nats, 0.693 at chance",
        ),
        Card(
            "Longer is preferred",
            percent(length.longer_preferred),
            detail=f"by the model; {percent(length.longer_chosen)} of the labels prefer the longer",
        ),
        time_card(data),
    ]


def notes(data: RewardReport) -> list[str]:
    """What a reader must know before quoting the numbers."""
    found = data.quality
    if found is None:
        return []
    percent, length, remarks = words.percent, found.length, []
    gap = length.accuracy_longer - length.accuracy_shorter
    if abs(gap) > LENGTH_GAP:
        remarks.append(
            f"Length: it is right on {percent(length.accuracy_longer)} of the pairs whose better response is "
            f"the longer one, and on {percent(length.accuracy_shorter)} of those whose better response is the "
            "shorter one. A policy trained on it can learn this length bias."
        )
    remarks.append(
        f"The interval is a {percent(found.confidence, 0)} percentile bootstrap over prompts "
        f"({found.num_resamples:,} resamples): it covers the choice of held-out prompts, not another training run. "
        "They come from the same source as the training pairs unless the configuration names another one, so "
        "it says nothing about responses of another policy."
    )
    remarks.append("The calibration error is inflated by noise when bins hold few pairs.")
    return remarks + few_notes(found.num_prompts) + failure_notes(data)


def report(plan: Plan) -> tuple[Place, str]:
    """Write `report.html` and `summary.json` into the run's folder, and the card of the reward model.

    Returns:
        The page's path, and the result in a sentence or two.
    """
    data = collect(plan)
    write_model_card(plan, f"{data.kind} of preferences", lead(data), notes(data))
    return page(data).write(plan.config.root), lead(data)


def collect(plan: Plan) -> RewardReport:
    """Everything that the report shows."""
    config, done = plan.config, committed(plan)
    trained = done["train"].manifest().extra if "train" in done else {}
    measured = "evaluate" in done
    sources = [plan.artifacts[name] for name in plan.stages["evaluate"].inputs]
    return RewardReport(
        **job_facts(plan),
        kind=config.kind,
        model=model_name(config.model),
        num_rows=done["encode"].manifest().num_rows if "encode" in done else None,
        num_pairs=(trained.get("num_pairs") or trained.get("num_groups")),
        trained=str(plan.artifacts["train"].folder / "model") if trained else None,
        training=training_section(plan, config.train.loss) if trained else None,
        quality=_quality(done["evaluate"].manifest().extra["quality"]) if measured else None,
        pairs=judged_pairs(sources) if measured else None,
    )


def _quality(stored: dict[str, Any]) -> RewardQuality:
    bins = tuple(Bin(**each) for each in stored["bins"])
    return RewardQuality(**{**stored, "bins": bins, "length": LengthEffect(**stored["length"])})


def quality(found: RewardQuality, pairs: JudgedPairs) -> list[Figure]:
    """Reliability, how far the two responses of a pair are apart, and scores against length."""
    chosen = sigmoid(pairs.margins)
    figures = [reliability(found.bins, found.calibration_error)]
    figures += overlaid(
        "Probability of the chosen response",
        [Layer("chosen", "pairs", chosen)],
        "predicted probability that the chosen response is better",
        "Right of 50% the model agrees with the label. Mass at the far left means that it is confidently "
        "wrong: label noise, or a flaw of the model.",
        span=(0.0, 1.0),
        counted="pairs",
    )
    if len(pairs.scores):
        figures += overlaid(
            "Scores of chosen and rejected responses",
            [
                Layer("chosen", "chosen", pairs.chosen_scores),
                Layer("rejected", "rejected", pairs.rejected_scores),
            ],
            "score",
            "Over all prompts. Scores of different prompts have different offsets, so the two may overlap more "
            "than the accuracy suggests.",
        )
    return [*figures, *by_length(pairs)]


def reliability(bins: tuple[Bin, ...], error: float) -> Figure:
    """Predicted probability against the share that came true, with a 95% interval for each bin."""
    observed = Series(
        [_bin_point(each) for each in bins if each.count],
        "after",
        "circle",
        name="observed frequency",
        value=f"expected calibration error {words.percent(error)}",
        line="solid",
        interval="bars",
    )
    chart = Chart(
        "Reliability diagram: predicted probability against observed frequency",
        Axis("predicted probability", 0, 1, is_percent=True),
        Axis("observed frequency", 0, 1, is_percent=True),
        [Series([Point(0, 0), Point(1, 1)], "neutral", line="dotted"), observed],
    )
    return Figure(
        "Reliability",
        "Observed frequency for each predicted probability, with the order within pairs randomized. The dotted "
        "line is perfect calibration. A flatter curve is overconfident, a steeper one underconfident. Thin "
        "lines are 95% intervals.",
        [chart],
    )


def by_length(pairs: JudgedPairs) -> list[Figure]:
    """The preference for the longer response against how much longer it is, in ten bins of equal size."""
    difference = np.abs(pairs.chosen_tokens - pairs.rejected_tokens)
    unequal = difference > 0
    if np.count_nonzero(unequal) < 2 or np.ptp(difference[unequal]) == 0:
        return []
    sign = np.where(pairs.chosen_tokens > pairs.rejected_tokens, 1, -1)[unequal]
    model, label = sigmoid(sign * pairs.margins[unequal]), (sign + 1) / 2
    parts = [p for p in np.array_split(np.argsort(difference[unequal], kind="stable"), 10) if len(p)]
    place = [float(difference[unequal][part].mean()) for part in parts]

    def series(name: str, values: np.ndarray, color: str, shape: Shape) -> Series:
        means = [float(values[part].mean()) for part in parts]
        points = [
            Point(x, y, f"{name}: {words.percent(y)} at {words.number(x)} tokens")
            for x, y in zip(place, means, strict=True)
        ]
        return Series(
            points, color, shape, name=name, value=f"mean {words.percent(float(values.mean()))}", line="solid"
        )

    chart = Chart(
        "Preference for the longer response by difference in length",
        Axis("tokens by which one response is longer (bin mean)", 0),
        Axis("preference for the longer", 0, 1, is_percent=True),
        [series("labels", label, "neutral", "square"), series("model", model, "after", "circle")],
        guides=[Guide("y", 0.5)],
    )
    caption = (
        "Fraction of labels, and mean probability of the model, in favour of the longer response. Where "
        "the model's curve is higher, it rewards length more than the labels do."
    )
    return [Figure("Preference for the longer response", caption, [chart])]


def _bin_point(each: Bin) -> Point:
    tip = (
        f"{words.percent(each.low, 0)} to {words.percent(each.high, 0)}: {words.count(each.count, 'pair')}, "
        f"predicted {words.percent(each.predicted)}, observed {words.percent(each.observed)}"
    )
    low, high = wilson(each.observed, each.count)
    return Point(each.predicted, each.observed, tip, low=low, high=high)
