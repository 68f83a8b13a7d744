"""A diagnosis as a page and as JSON.

The charts show reward against KL, and what each beta costs.
"""

from __future__ import annotations

import math
import shlex
from collections.abc import Callable
from dataclasses import asdict, dataclass
from datetime import datetime
from typing import TYPE_CHECKING, Any

from rayflow import __version__
from rayflow.core import formatting as words
from rayflow.report.charts import Axis, Chart, Figure, Guide, Point, Series, Shape
from rayflow.report.diagnose import pass_page
from rayflow.report.page import SCHEMA_VERSION, Card, Fact, Page, Section, moment, strict
from rayflow.report.win_rate import LENGTH_WARNING, few_notes
from rayflow.storage.paths import Place

if TYPE_CHECKING:
    from rayflow.results.diagnose.estimate import BetaPoint, CountPoint, Diagnosis
    from rayflow.results.diagnose.pass_rates import PassRates


PAGE, NUMBERS = "diagnose.html", "diagnose.json"
RANK_WARNING = 0.3
"""Rank correlation with length, within prompts, from which on the page says so."""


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
        `rayflow.results.diagnose.estimate.Diagnosis` (intervals as `mean`, `low`, `high`; KL in nats; the `beta`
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
            "rates": pass_page.content(rates),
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
        f"starting model (KL {words.number(point.kl.mean)}), and the mean reward goes from {before} to {after} "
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
            detail="starting model → target policy",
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
        "KL and reward are relative to the starting model as it was sampled, including temperature, top-k and top-p. "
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
    betas = [_beta_point(found, point) for point in (found.sft, *found.points)]
    num_trusted = sum(
        point.trusted for point in (found.sft, *found.points)
    )  # the sample size falls with beta
    best_of = [_count_point(point, "best of N", f"N={point.count}") for point in found.best_of]
    # The ends of top-k are those of best-of-N. Only the run's own k has a label, since the others lie close by.
    top_k = [
        _count_point(point, "top k", f"k={point.count}" if point.count == found.num_accepted else "")
        for point in found.top_k
        if 1 < point.count < found.num_candidates
    ]
    guides = [
        Guide("x", found.max_kl, f"log n = {found.max_kl:.2f}, the largest KL measurable with n candidates")
    ]
    if found.kl_budget <= found.max_kl:
        guides.append(Guide("x", found.kl_budget, f"budget {words.number(found.kl_budget)}"))
    bound = "KL is an upper bound"
    chart = Chart(
        f"Mean reward against KL from the starting model: {words.number(found.sft.reward.mean)} at no selection, "
        f"{words.number(found.choice.reward.mean)} with {words.number(found.choice.kl.mean)} nats at the recommended "
        f"beta {found.recommended:g}",
        Axis("KL from the starting model (nats)", 0),
        Axis("mean reward"),
        [
            Series(betas[:num_trusted], line="solid"),
            Series(betas[max(num_trusted - 1, 0) :], line="dotted"),
            Series(
                betas,
                "after",
                "circle",
                name="pi_beta",
                value=f"beta {found.recommended:g} is circled",
                interval="band",
            ),
            Series(best_of, "before", "square", name="best of N", value=bound),
            Series(top_k, "chosen", "triangle", name="top k", value=f"of {found.num_candidates}, {bound}"),
        ],
        guides=guides,
        ring=_beta_point(found, found.choice),
        size=(820, 400),
    )
    return Figure(
        "Mean reward against KL",
        "Up is more reward, right is further from the starting model. The curve runs from no selection (left) to "
        "taking the best candidates (beta 0). It is dotted where the effective sample size is too small: there "
        "the true KL is larger. The band is the interval of the gain over the starting model. Points have tooltips.",
        [chart],
    )


def _beta_point(found: Diagnosis, point: BetaPoint) -> Point:
    name, label = f"beta {point.beta:g}", f"{point.beta:g}"
    if point is found.sft:
        name, label = "starting model", ""
    elif point.beta == found.recommended:
        name, label = f"{name}, recommended", name
    tooltip = (
        f"{name}: reward {words.number(point.reward.mean)}, KL {words.number(point.kl.mean)}, "
        f"effective sample size {words.number(point.ess.mean)}"
    )
    start = found.sft.reward.mean
    return Point(
        point.kl.mean, point.reward.mean, tooltip, label, start + point.gain.low, start + point.gain.high
    )


def _count_point(point: CountPoint, name: str, label: str) -> Point:
    tooltip = (
        f"{name}, {name[-1]} = {point.count}: reward {words.number(point.reward.mean)}, "
        f"KL at most {words.number(point.kl_bound)}"
    )
    return Point(point.kl_bound, point.reward.mean, tooltip, label)


def acceptance(found: Diagnosis) -> Figure:
    """Acceptance rate, distinct responses and effective sample size against beta, as shares."""
    k, n = found.num_accepted, found.num_candidates
    series = [
        _by_beta(found, "expected acceptance", lambda p: p.acceptance.mean, "after", "circle"),
        _by_beta(
            found, f"distinct of {k} accepted", lambda p: p.outcome.distinct.mean / k, "chosen", "triangle"
        ),
        _by_beta(found, "effective sample size / n", lambda p: p.ess.mean / n, "neutral", "square"),
    ]
    return Figure(
        "Acceptance and diversity against beta",
        "Expected acceptance rate in the first pass of rejection sampling, distinct responses among those "
        "accepted, and effective sample size as a fraction of the candidates. The numbers are for the "
        "recommended beta (dashed line). An acceptance rate near 100% barely selects. Near zero, later passes "
        "accept the best candidates in order.",
        [_against_beta(found, Axis("share", 0, 1, is_percent=True), series)],
    )


def divergence(found: Diagnosis) -> Figure:
    """KL against beta, with the budget that beta was chosen by."""
    series = _by_beta(
        found, "KL estimate", lambda p: p.kl.mean, "after", "circle", lambda kl: f"{words.number(kl)} nats"
    )
    budget = Guide("y", found.kl_budget, f"budget {words.number(found.kl_budget)}")
    return Figure(
        "KL against beta",
        "The recommended beta is the smallest value, to two significant digits, whose KL estimate is within the "
        f"budget. The estimate cannot exceed log n = {found.max_kl:.2f} nats and levels off before it.",
        [_against_beta(found, Axis("KL (nats)", 0), [series], budget)],
    )


def _by_beta(
    found: Diagnosis,
    name: str,
    measure: Callable[[BetaPoint], float],
    color: str,
    shape: Shape,
    word: Callable[[float], str] = words.percent,
) -> Series:
    """The legend has the measure of the recommended beta."""
    points = [
        Point(p.beta, measure(p), f"beta {p.beta:g}: {name} {word(measure(p))}")
        for p in found.points
        if p.beta > 0
    ]
    return Series(points, color, shape, name=name, value=word(measure(found.choice)), line="solid")


def _against_beta(found: Diagnosis, y: Axis, series: list[Series], *guides: Guide) -> Chart:
    described = ", ".join(f"{each.name} {each.value}" for each in series)
    return Chart(
        f"Against beta; at the recommended {found.recommended:g}: {described}",
        Axis("beta (log scale)", scale="log"),
        y,
        series,
        guides=[*guides, Guide("x", found.recommended)] if found.recommended else guides,
    )
