"""A diagnosis as a page, as JSON, and as tables for the terminal.

The charts show reward against KL, and what each beta costs.
"""

from __future__ import annotations

import math
import shlex
from collections.abc import Callable
from dataclasses import asdict, dataclass
from datetime import datetime
from typing import TYPE_CHECKING, Any

from rich.console import Console
from rich.table import Table

from rayflow import __version__
from rayflow.core import formatting as words
from rayflow.report import plane
from rayflow.report.charts import Figure, Frame, percents, plain
from rayflow.report.page import SCHEMA_VERSION, Card, Fact, Page, Section, moment, strict
from rayflow.report.plane import Mark, labels
from rayflow.report.win_rate import LENGTH_WARNING, few_notes
from rayflow.storage.paths import Place
from rayflow.tools.diagnose import pass_page

if TYPE_CHECKING:
    from rayflow.tools.diagnose.estimate import BetaPoint, CountPoint, Diagnosis
    from rayflow.tools.diagnose.pass_rates import PassRates


PAGE, NUMBERS = "diagnose.html", "diagnose.json"
RANK_WARNING = 0.3
"""Rank correlation with length, within prompts, from which on the page says so."""

Series = tuple[str, str, str, Callable[["BetaPoint"], float]]
"""Style, name, shape of the points, and what is drawn of each beta."""


@dataclass(frozen=True, kw_only=True)
class Subject:
    """What was diagnosed.

    Attributes:
        name: the run's name.
        created: when the diagnosis was made.
        model: the SFT model.
        sampling: how its candidates were drawn, such as "64 candidates, temperature 0.7, top_k 40".
        reward: what scored them.
        folder: the run's, as a command names it.
    """

    name: str
    created: datetime
    model: str
    sampling: str
    reward: str
    folder: str = "RUN"


def write_diagnosis(
    found: Diagnosis, subject: Subject, folder: Place, rates: PassRates | None = None, remark: str = ""
) -> Place:
    """Write `diagnose.html` and `diagnose.json`, each whole or not at all; returns the page's path."""
    return page(found, subject, rates, remark).write(folder)


def header(subject: Subject) -> dict[str, Any]:
    """The keys that every `diagnose.json` begins with."""
    return {
        "schema_version": SCHEMA_VERSION,
        "rayflow_version": __version__,
        **asdict(subject),
        "created": subject.created.isoformat(timespec="seconds"),
    }


def content(found: Diagnosis, subject: Subject, rates: PassRates | None = None) -> dict[str, Any]:
    """The content of `diagnose.json`. Keys are stable within a schema version; absent numbers are null.

    Returns:
        `schema_version`, `rayflow_version`, the fields of `Subject` (`created` in ISO 8601), the fields of
        `rayflow.tools.diagnose.estimate.Diagnosis` (intervals as `mean`, `low`, `high`; KL in nats; the `beta`
        of `sft`, which is infinite, as null), `max_kl` and `notes`; `pass_rates` for rewards of right and wrong.
    """
    return strict(
        {
            **header(subject),
            "max_kl": found.max_kl,
            **asdict(found),
            **({"pass_rates": pass_page.content(rates)} if rates else {}),
            "notes": notes(found),
        }
    )


def page(found: Diagnosis, subject: Subject, rates: PassRates | None = None, remark: str = "") -> Page:
    """The page of a run with one reward. `remark` follows its first sentences."""
    figures = {"frontier": frontier(found), "figures": [acceptance(found), divergence(found)]}
    sections = [Section("diagnose/frontier", "Reward against KL", figures, place="above notes")]
    if rates:
        values = {
            "text": pass_page.lead(rates),
            "rates": rates,
            "figures": pass_page.figures(rates),
            "caption": " ".join(pass_page.NOTES),
            "frontier": None,
        }
        sections.append(Section("diagnose/task", "Right and wrong", values, anchor="right"))
    steps = [
        (
            f"To select with beta {found.recommended:g}, from the stored scores:",
            command(found, subject.folder),
        )
    ]
    if enough := candidates(found):
        steps.append((enough, ""))
    sections += [
        Section("diagnose/betas", "Every beta", {"digits": digits(found)}),
        Section("diagnose/counts", "Best of N and top k", {"digits": digits(found)}, link="Best of N"),
        Section("diagnose/length", "Reward and length", link="Length"),
        Section("diagnose/next", "What to run", {"steps": steps}),
    ]
    return diagnosis_page(
        subject,
        lead=f"{lead(found)} {remark}".strip(),
        facts=[Fact("Prompts", f"{found.num_prompts:,}")],
        cards=cards(found),
        sections=sections,
        summary=content(found, subject, rates),
    )


def diagnosis_page(
    subject: Subject,
    *,
    lead: str,
    facts: list[Fact],
    cards: list[Card],
    sections: list[Section],
    summary: dict[str, Any],
) -> Page:
    """The page of any diagnosis. The subject's facts follow `facts`."""
    return Page(
        kind="diagnose",
        name=subject.name,
        when=moment(subject.created),
        lead=lead,
        facts=[
            *facts,
            Fact("Sampling", subject.sampling),
            Fact("Starting model", subject.model),
            Fact("Reward", subject.reward),
        ],
        cards=cards,
        notes=summary["notes"],
        notes_heading="Before you choose by these numbers",
        sections=sections,
        summary=summary,
        page_file=PAGE,
        summary_file=NUMBERS,
    )


def digits(found: Diagnosis) -> int:
    """Decimals of rewards: three digits of the largest gain, so that the betas can be told apart."""
    gain = max(point.gain.mean for point in (*found.points, *found.best_of))
    return min(max(2 - math.floor(math.log10(gain)), 0), 6) if gain > 0 else 2


def lead(found: Diagnosis) -> str:
    """The recommendation in two sentences."""
    point, places = found.choice, digits(found)
    gain = point.gain
    before, after, mean, low, high = (
        words.fixed(value, places)
        for value in (found.sft.reward.mean, point.reward.mean, gain.mean, gain.low, gain.high)
    )
    return (
        f"With beta {point.beta:g} the target policy stays within {words.number(found.kl_budget)} nats of the "
        f"SFT policy (KL {words.number(point.kl.mean)}), and the mean reward goes from {before} to {after} "
        f"(gain {mean}, {_interval(found)} {low} to {high}). Rejection sampling is then expected "
        f"to accept {words.percent(point.acceptance.mean)} of the candidates in its first pass, and "
        f"{words.number(point.outcome.distinct.mean)} of {found.num_accepted} accepted responses are distinct."
    )


def command(found: Diagnosis, run: str) -> str:
    """What selects with the recommended beta, also in a run whose own rule has none, or does not take it (0)."""
    if found.own_beta is not None and (found.recommended > 0 or found.own_kind == "rejection"):
        number = "" if found.num_accepted == found.own_accepted else f" --num-accepted {found.num_accepted}"
        return f"rayflow select {shlex.quote(run)} --beta {found.recommended:g}{number}"
    rule = f"{{kind: rejection, beta: {found.recommended:g}, num_accepted: {found.num_accepted}}}"
    return f"rayflow select {shlex.quote(run)} --set 'select={rule}'"


def candidates(found: Diagnosis) -> str:
    """How many candidates to draw for each prompt, with the recommended beta and with the run's own."""
    return " ".join(
        _enough(found, point)
        for point in found.points
        if point.beta > 0 and point.beta in (found.recommended, found.own_beta)
    )


def _enough(found: Diagnosis, point: BetaPoint) -> str:
    n, at = found.num_candidates, f"At beta {point.beta:g}"
    if point.enough_candidates is None:
        return (
            f"{at} {n} candidates per prompt are too few to accept {found.num_accepted} from pi_beta: the "
            "accepted responses still change with more candidates. Sample more, accept fewer, or choose a larger "
            "beta."
        )
    if point.enough_candidates == n:
        return f"{at} all {n} candidates per prompt are needed."
    return f"{at} {point.enough_candidates} candidates per prompt are enough (sample.num_candidates)."


def cards(found: Diagnosis) -> list[Card]:
    """The four headline numbers."""
    point, own = found.choice, found.own_beta
    return [
        Card(
            "Recommended beta",
            f"{point.beta:g}",
            detail=f"for {words.number(found.kl_budget)} nats"
            + ("" if own is None else f"; this run uses {own:g}"),
        ),
        Card(
            "Mean reward",
            words.fixed(point.reward.mean, digits(found)),
            before=words.fixed(found.sft.reward.mean, digits(found)),
            detail="SFT policy → target policy",
        ),
        Card(
            "Expected acceptance",
            words.percent(point.acceptance.mean),
            detail=f"in the first pass; {words.number(point.outcome.rounds.mean)} passes on average",
        ),
        Card(
            "Distinct responses",
            f"{words.number(point.outcome.distinct.mean)} of {found.num_accepted}",
            detail=f"of {words.number(found.distinct_candidates)} distinct among "
            f"{found.num_candidates} candidates",
        ),
    ]


def notes(found: Diagnosis) -> list[str]:
    """What a reader must know before choosing by these numbers."""
    point, n = found.choice, found.num_candidates
    remarks = []
    if not point.trusted:
        remarks.append(
            f"At beta {point.beta:g} the effective sample size is only {words.number(point.ess.mean)} of {n} "
            f"candidates; a reliable estimate needs {words.number(found.trusted_ess)}. The KL and the reward of "
            "the target policy are underestimated: sample more candidates, or choose a smaller budget."
        )
    if point.beta == 0:
        remarks.append(
            f"The budget of {words.number(found.kl_budget)} nats does not bind: even selecting the highest "
            f"rewards stays within it. The KL estimate cannot exceed log n = {found.max_kl:.2f}."
        )
    return [
        *remarks,
        "Nothing was trained: these figures describe the target policy pi_beta, which training only "
        "approximates. They use the same reward that defines pi_beta, so they are optimistic.",
        "KL and reward are relative to the SFT policy as it was sampled, including temperature, top-k and top-p. "
        f"Both are estimated from {n} candidates per prompt and biased low when the effective sample size is "
        "small. The KL of best of N and top k is an analytic upper bound that holds for any reward.",
        *_length_notes(found),
        f"Intervals are {_interval(found)}s over prompts: they cover the choice of prompts, not the sampling of "
        "candidates. Passes, distinct responses and lengths come from running the selection rule on "
        f"{words.count(found.num_sampled, 'prompt')}.",
        *few_notes(found.num_prompts),
    ]


def _length_notes(found: Diagnosis) -> list[str]:
    within, before = found.length.spearman_within.mean, found.sft.outcome.tokens.mean
    after = found.choice.outcome.tokens.mean
    if not abs(within) >= RANK_WARNING and abs(after / before - 1) <= LENGTH_WARNING:
        return []
    return [
        f"Length: the rank correlation of reward and length within a prompt is {words.fixed(within, 2)}, and "
        f"the responses accepted at beta {found.recommended:g} have {words.fixed(after, 1)} tokens on average, "
        f"against {words.fixed(before, 1)} without selection."
    ]


def _interval(found: Diagnosis) -> str:
    return f"{words.percent(found.confidence, 0)} interval"


def frontier(found: Diagnosis) -> Figure:
    """Mean reward against KL: the curve of beta, with best-of-N and top-k on the same plane."""
    return Figure(
        "Mean reward against KL",
        _plane(found),
        (
            ("after circle", "pi_beta", f"beta {found.recommended:g} is circled"),
            ("before square", "best of N", "KL is an upper bound"),
            ("chosen triangle", "top k", f"of {found.num_candidates}, KL is an upper bound"),
        ),
        "Up is more reward, right is further from the SFT policy. The curve runs from no selection (left) to "
        "taking the best candidates (beta 0). It is dashed where the effective sample size is too small: there "
        "the true KL is larger. The band is the interval of the gain over the SFT policy. Points have tooltips.",
    )


def _plane(found: Diagnosis) -> str:
    curve, start = [found.sft, *found.points], found.sft.reward.mean
    top_k = [p for p in found.top_k if 1 < p.count < found.num_candidates]  # its ends are best-of-N's
    heights = [start + e for p in (*curve, *found.best_of, *top_k) for e in (p.gain.low, p.gain.high)]
    room = 0.08 * (max(heights) - min(heights)) or 1.0
    frame = Frame((0.0, 1.03 * found.max_kl), (min(heights) - room, max(heights) + room), 820.0, 400.0)
    kls = [p.kl.mean for p in curve]
    line = [(p.kl.mean, p.reward.mean) for p in curve]
    trusted = sum(p.trusted for p in curve)  # the first ones: the sample size falls with beta
    best = [_count_mark(p, "best of N", f"N={p.count}") for p in found.best_of]
    top, betas = _top_marks(top_k, found.num_accepted), _beta_marks(found)
    limit = f"log n = {found.max_kl:.2f}, the largest KL measurable with n candidates"
    parts = [
        frame.axes("KL from the SFT policy (nats)", num_rows=7, y_label="mean reward"),
        plane.upright(frame, found.kl_budget, f"budget {words.number(found.kl_budget)}"),
        plane.upright(frame, found.max_kl, limit),
        plane.band(
            frame, kls, [start + p.gain.low for p in curve], [start + p.gain.high for p in curve], "after"
        ),
        plane.line(frame, line[:trusted], "after"),
        plane.line(frame, line[max(trusted - 1, 0) :], "after weak"),
        plane.marks(frame, best, "before", "square"),
        plane.marks(frame, top, "chosen", "triangle"),
        plane.marks(frame, betas, "after", "circle"),
        labels(frame, [*betas, *best, *top], line),
        plane.ring(frame, found.choice.kl.mean, found.choice.reward.mean),
    ]
    said = (
        f"Mean reward against KL from the SFT policy: {words.number(start)} at no selection, "
        f"{words.number(found.choice.reward.mean)} with {words.number(found.choice.kl.mean)} nats at the recommended "
        f"beta {found.recommended:g}"
    )
    return frame.wrap("".join(parts), said)


def acceptance(found: Diagnosis) -> Figure:
    """Acceptance rate, distinct responses and effective sample size against beta, as shares."""
    k, n = found.num_accepted, found.num_candidates
    series: list[Series] = [
        ("after", "expected acceptance", "circle", lambda p: p.acceptance.mean),
        ("chosen", f"distinct of {k} accepted", "triangle", lambda p: p.outcome.distinct.mean / k),
        ("neutral", "effective sample size / n", "square", lambda p: p.ess.mean / n),
    ]
    return Figure(
        "Acceptance and diversity against beta",
        _against_beta(found, series, 1.04, shares=True),
        tuple(
            (f"{style} {shape}", name, words.percent(value(found.choice)))
            for style, name, shape, value in series
        ),
        "Expected acceptance rate in the first pass of rejection sampling, distinct responses among those "
        "accepted, and effective sample size as a fraction of the candidates. The numbers are for the "
        "recommended beta (dashed line). An acceptance rate near 100% barely selects. Near zero, later passes "
        "accept the best candidates in order.",
    )


def divergence(found: Diagnosis) -> Figure:
    """KL against beta, with the budget that beta was chosen by."""
    top = max([found.kl_budget, *(p.kl.mean for p in found.points if p.beta > 0)])
    series: list[Series] = [("after", "KL estimate", "circle", lambda p: p.kl.mean)]
    return Figure(
        "KL against beta",
        _against_beta(found, series, 1.08 * top, budget=found.kl_budget),
        (("after circle", "KL estimate", f"{words.number(found.choice.kl.mean)} nats"),),
        "The recommended beta is the smallest value, to two significant digits, whose KL estimate is within the "
        f"budget. The estimate cannot exceed log n = {found.max_kl:.2f} nats and levels off before it.",
    )


def _against_beta(
    found: Diagnosis, series: list[Series], top: float, *, shares: bool = False, budget: float | None = None
) -> str:
    """Curves over beta on a log scale, from zero to `top`."""
    points = [point for point in found.points if point.beta > 0]
    logs = [math.log10(point.beta) for point in points] or [0.0]
    room = 0.04 * (max(logs) - min(logs)) or 0.3
    frame = Frame((min(logs) - room, max(logs) + room), (0.0, top))
    word = words.percent if shares else words.number
    body = [
        frame.axes(
            "beta (log scale)",
            x_ticks=plane.log_ticks(*frame.x_range),
            x_words=plane.powers,
            y_words=percents if shares else plain,
            y_label="share" if shares else "KL (nats)",
        )
    ]
    if budget is not None:
        body.append(plane.level(frame, budget, f"budget {words.number(budget)}"))
    if found.recommended:
        body.append(plane.upright(frame, math.log10(found.recommended), ""))
    for style, name, shape, value in series:
        spots = [
            Mark(x, value(p), "", f"beta {p.beta:g}: {name} {word(value(p))}")
            for x, p in zip(logs, points, strict=False)
        ]
        body.append(plane.line(frame, [(spot.x, spot.y) for spot in spots], style))
        body.append(plane.marks(frame, spots, style, shape))
    said = ", ".join(f"{name} {word(value(found.choice))}" for _, name, _, value in series)
    return frame.wrap("".join(body), f"Against beta; at the recommended {found.recommended:g}: {said}")


def _beta_marks(found: Diagnosis) -> list[Mark]:
    """The recommended point first, so that its label has room, then the others from no selection on."""

    def mark(point: BetaPoint, label: str, name: str) -> Mark:
        tip = (
            f"{name}: reward {words.number(point.reward.mean)}, KL {words.number(point.kl.mean)}, "
            f"effective sample size {words.number(point.ess.mean)}"
        )
        return Mark(point.kl.mean, point.reward.mean, label, tip)

    others = [point for point in found.points if point.beta != found.recommended]
    named = [mark(found.choice, f"beta {found.recommended:g}", f"beta {found.recommended:g}, recommended")]
    named += [mark(point, f"{point.beta:g}", f"beta {point.beta:g}") for point in others]
    return [*named, mark(found.sft, "", "SFT policy")]


def _top_marks(points: list[CountPoint], num_accepted: int) -> list[Mark]:
    """Only the run's own k has a label: the others lie between those of best-of-N."""
    labels = [f"k={p.count}" if p.count == num_accepted else "" for p in points]
    return [_count_mark(p, "top k", label) for p, label in zip(points, labels, strict=True)]


def _count_mark(point: CountPoint, name: str, label: str) -> Mark:
    tip = (
        f"{name}, {name[-1]} = {point.count}: reward {words.number(point.reward.mean)}, "
        f"KL at most {words.number(point.kl_bound)}"
    )
    return Mark(point.kl_bound, point.reward.mean, label, tip)


def print_diagnosis(found: Diagnosis, console: Console, run: str = "RUN") -> None:
    """Every beta, best-of-N and top-k beside each other, the correlation with length, and what to do.

    Args:
        found: what was found.
        console: where to.
        run: the run's folder, as a command names it.
    """
    console.print(beta_table(found))
    console.print(
        f"[dim]→ recommended; passes: needed to accept {found.num_accepted}; distinct: among those accepted[/]"
    )
    if not all(point.trusted for point in found.points):
        console.print(
            f"[dim]* effective sample size below {words.number(found.trusted_ess)}: KL and reward are "
            f"underestimated (KL cannot exceed log {found.num_candidates} = {found.max_kl:.2f})[/]"
        )
    console.print()
    console.print(count_table(found))
    length = found.length
    console.print(
        "\nReward and length in tokens, Pearson and Spearman correlation: within prompts "
        f"{words.fixed(length.pearson_within.mean, 2)} and {words.fixed(length.spearman_within.mean, 2)}, "
        f"over all responses {words.fixed(length.pearson, 2)} and {words.fixed(length.spearman, 2)}"
    )
    if enough := candidates(found):
        console.print(f"\n{enough}")
    purpose = "To select with it" if found.own_kind else "This run uses no beta. To try rejection sampling"
    console.print(f"\n{purpose}: {command(found, run)}", soft_wrap=True, markup=False, highlight=False)


def beta_table(found: Diagnosis) -> Table:
    """One row per beta, from no selection down to the highest rewards; fits a line of 80 characters."""
    table, places = Table(box=None, pad_edge=False), digits(found)
    interval = f"{words.percent(found.confidence, 0)} interval"
    for heading in ("beta", "reward", "gain", interval, "KL", "ESS", "accept", "passes", "distinct"):
        table.add_column(heading, justify="right")
    table.add_row("SFT", *_cells(found.sft, places))
    for point in found.points:
        picked = point.beta == found.recommended
        name = "→ " * picked + f"{point.beta:g}" + " (run)" * (point.beta == found.own_beta)
        table.add_row(
            name, *_cells(point, places), style="bold" if picked else "" if point.trusted else "dim"
        )
    return table


def _cells(point: BetaPoint, places: int) -> list[str]:
    outcome, gain = point.outcome, point.gain
    return [
        words.fixed(point.reward.mean, places),
        words.fixed(gain.mean, places),
        f"{words.fixed(gain.low, places)} – {words.fixed(gain.high, places)}",
        f"{point.kl.mean:.2f}",
        f"{point.ess.mean:.1f}{' ' if point.trusted else '*'}",
        words.percent(point.acceptance.mean),
        f"{outcome.rounds.mean:.1f}",
        f"{outcome.distinct.mean:.1f}",
    ]


def count_table(found: Diagnosis) -> Table:
    """Best-of-N on the left, top-k on the right."""
    table = Table(box=None, pad_edge=False)
    for heading in ("best of", "reward", "KL at most", "   top", "reward", "KL at most"):
        table.add_column(heading, justify="right")
    columns = [
        [(str(p.count), words.fixed(p.reward.mean, digits(found)), f"{p.kl_bound:.2f}") for p in points]
        for points in (found.best_of, found.top_k)
    ]
    for i in range(max(map(len, columns))):
        table.add_row(*(cell for side in columns for cell in (side[i] if i < len(side) else ("", "", ""))))
    return table
