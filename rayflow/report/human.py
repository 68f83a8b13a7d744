"""Ratings by people: the page that raters open, and what they said as a page and as a table for the terminal."""

from __future__ import annotations

import base64
import hashlib
import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass
from typing import TYPE_CHECKING, Any

from rayflow import __version__
from rayflow.core import formatting as words
from rayflow.core.events import Finding, Notice, Table
from rayflow.core.stats import excludes_half
from rayflow.report.page import TEMPLATES, Card, Fact, Page, Section, attributes, render_template, strict
from rayflow.report.win_rate import FEW_PROMPTS
from rayflow.storage.paths import Place

if TYPE_CHECKING:
    from rayflow.evaluation.human_result import HumanResult, Rating, SystemResult


LETTERS = "ABCDEFGH"
"""Names of the responses of a task; the page's other keys are j, k, n and u."""
INSTRUCTIONS = (
    "Read the prompt, then every response. Rate each response on its own, then choose the best one: correct, "
    "clear, and what the prompt asked for. The order of the responses changes between tasks. Your ratings stay "
    "in this browser until you save them to a file; nothing is uploaded."
)
LOW_AGREEMENT = 0.4


@dataclass(frozen=True)
class Task:
    """What a rater sees of one prompt: its name, the prompt, and the responses in the order of their letters."""

    name: str
    prompt: str
    responses: tuple[str, ...]

    @property
    def shown(self) -> list[tuple[str, str]]:
        """(letter, response)."""
        return list(zip(LETTERS, self.responses, strict=False))


def rating_page(tasks: Sequence[Task], export: str, instructions: str = INSTRUCTIONS) -> str:
    """The page as text. Its only script is our own, by its hash; what a model wrote is text, never markup.

    Args:
        tasks: at least one; each with the same number of responses.
        export: names these tasks, so that answers to others are not mixed in.
        instructions: what raters read first.
    """
    from markupsafe import Markup

    script = (TEMPLATES / "rating.js").read_text(encoding="utf-8")
    digest = base64.b64encode(hashlib.sha256(script.encode()).digest()).decode()
    return render_template(
        "rating.html.j2",
        tasks=tasks,
        letters=LETTERS[: len(tasks[0].responses)],
        export=export,
        instructions=instructions,
        script=Markup(script),
        script_hash=f"sha256-{digest}",
    )


def write_human_report(
    result: HumanResult, facts: Mapping[str, Any], commented: Sequence[Rating], folder: Place
) -> Place:
    """Write `report.html` and `summary.json`; returns the page's path.

    Args:
        result: the aggregated ratings.
        facts: further entries of the summary, such as the export's name.
        commented: the ratings that have a comment.
        folder: where they go.
    """
    numbers = {"rayflow_version": __version__, **facts, **asdict(result), "notes": notes(result)}
    feedback = facts.get("feedback", {})
    sections = [Section("human/systems", "Systems"), Section("human/pairs", "Pairwise")]
    if commented:
        comments = [attributes(each, "task", "rater", "comment") for each in commented]
        sections.append(Section("human/comments", "Comments", {"commented": comments}))
    raters, tasks = words.count(result.num_raters, "rater"), words.count(result.num_tasks, "task")
    return Page(
        kind="human",
        name="Human ratings",
        when=facts["export"],
        lead=lead(result),
        facts=[
            Fact("Systems", ", ".join(each.name for each in result.systems)),
            Fact("Ratings", f"{result.num_ratings:,} by {raters} on {tasks}"),
        ],
        cards=cards(result),
        notes=[*feedback.get("warnings", ()), *feedback.get("sentences", ()), *notes(result)],
        sections=sections,
        summary=strict(numbers),
    ).write(folder)


def lead(result: HumanResult) -> str:
    """The result in a sentence or two."""
    raters, tasks = words.count(result.num_raters, "rater"), words.count(result.num_tasks, "task")
    preferred = _preferred(result)
    said = f"{raters} on {tasks}: {_said_of(preferred, result.num_voted)}"
    if len(result.systems) == 2:
        return f"{said}. {_by_quality(result)}"
    if not preferred:
        return f"{said}."
    return f"{said}, no system on {words.percent(result.no_preference + result.no_majority)}."


def _by_quality(result: HumanResult) -> str:
    """Which of two systems is better by mean quality: its win rate, and whether that settles it."""
    (pair,) = result.pairs
    rate = pair.win_rate
    if math.isnan(rate.mean):
        return "No task has quality ratings for both systems."
    name, mean, low, high = pair.first, rate.mean, rate.low, rate.high
    if mean < 0.5:
        name, mean, low, high = pair.second, 1 - mean, 1 - high, 1 - low
    decided = round((pair.win + pair.loss) * pair.num_tasks)
    settled = excludes_half(low, high, pair.num_tasks, decided, result.confidence)
    return (
        f"By mean quality {name} wins {words.percent(mean)} (ties count half, "
        f"{words.percent(result.confidence, 0)} interval {words.percent(low)} to {words.percent(high)}): "
        + ("it is better." if settled else "the difference is not significant.")
    )


def _preferred(result: HumanResult) -> list[SystemResult]:
    """The systems that most raters prefer on the most tasks: several share that, none has any."""
    most = max((each.majority for each in result.systems if each.majority > 0), default=None)
    return [each for each in result.systems if each.majority == most]


def _said_of(preferred: Sequence[SystemResult], num_voted: int) -> str:
    """Whom most raters prefer, and on how many of the tasks that have a vote."""
    if not preferred:
        return "no system is preferred on any of them"
    majority = preferred[0].majority
    share = f"{round(majority * num_voted)} of {words.count(num_voted, 'task')} ({words.percent(majority)})"
    if len(preferred) == 1:
        return f"{preferred[0].name} is preferred on {share}"
    return f"no system is ahead, {len(preferred)} are each preferred on {share}"


def _card_of(preferred: Sequence[SystemResult], num_voted: int) -> Card:
    """Names a system only where it alone is preferred most often."""
    name = preferred[0].name if len(preferred) == 1 else "no single system" if preferred else "none"
    share, tasks = preferred[0].majority if preferred else 0.0, words.count(num_voted, "task")
    detail = f"of {tasks}" if len(preferred) < 2 else f"of {tasks}, for each of {len(preferred)} systems"
    return Card(
        f"Preferred by most raters: {name}", words.percent(share) if num_voted else words.NONE, detail=detail
    )


def _card_of_quality(result: HumanResult) -> Card:
    """Names a system only where no other one has the same mean."""
    rated = [each for each in result.systems if not math.isnan(each.quality.mean)]
    if not rated:
        return Card("Best quality: none", words.NONE, detail="no response was rated")
    quality = max(rated, key=lambda each: each.quality.mean).quality
    equal = [each.name for each in rated if math.isclose(each.quality.mean, quality.mean)]
    between = f"{words.fixed(quality.low, 2)} – {words.fixed(quality.high, 2)}"
    return Card(
        f"Best quality: {equal[0] if len(equal) == 1 else 'no single system'}",
        words.fixed(quality.mean, 2),
        detail=f"of 5; {between if len(equal) == 1 else f'the mean of {len(equal)} systems'}",
    )


def cards(result: HumanResult) -> list[Card]:
    """The headline numbers: the best system's quality, how often one is preferred, and the agreement."""
    fixed = words.fixed
    return [
        _card_of_quality(result),
        _card_of(_preferred(result), result.num_voted),
        Card("Agreement on quality", fixed(result.quality_agreement, 2), detail="Agreement on quality"),
        Card(
            "Agreement on the best", fixed(result.best_agreement, 2), detail="Agreement on the best response"
        ),
    ]


def notes(result: HumanResult) -> list[str]:
    """What a reader must know before quoting the numbers."""
    found = [
        f"Intervals are {words.percent(result.confidence, 0)} percentile bootstraps over tasks "
        f"({result.num_resamples:,} resamples); they do not cover the choice of raters. A task has a majority if "
        "one choice has more votes than any other; a tie for the most votes is not a majority."
    ]
    if result.num_raters < 2:
        found.append("With one rater there is no agreement to measure. Three raters per task are typical.")
    elif result.quality_agreement < LOW_AGREEMENT:
        found.append(
            "Raters hardly agree on quality. Check that the instructions are clear and that the systems differ "
            "visibly."
        )
    fewest = min((pair.num_tasks for pair in result.pairs if pair.num_tasks), default=result.num_tasks)
    if fewest < FEW_PROMPTS:
        tasks = words.count(fewest, "task")
        both = " with ratings for both systems" if fewest < result.num_tasks else ""
        found.append(
            f"With {tasks}{both} the intervals understate the uncertainty; use at least {FEW_PROMPTS}."
        )
    return found


def human_findings(result: HumanResult) -> Iterator[Finding]:
    """Every system, what raters preferred, how far they agree, and the result."""
    rows = []
    for each in result.systems:
        quality = each.quality
        span = f"{words.fixed(quality.low, 2)} – {words.fixed(quality.high, 2)}"
        shares = words.percent(each.votes), words.percent(each.majority)
        rows.append((each.name, words.fixed(quality.mean, 2), span, *shares))
    shares = words.percent(result.no_preference_votes), words.percent(result.no_preference)
    rows += [
        ("no preference", "", "", *shares),
        ("no majority", "", "", "", words.percent(result.no_majority)),
    ]
    numeric = ("quality", f"{words.percent(result.confidence, 0)} interval", "votes", "majority")
    yield Table(("system", *numeric), rows, numeric)
    yield Notice(
        f"\n{result.num_ratings:,} ratings by {words.count(result.num_raters, 'rater')} on "
        f"{words.count(result.num_tasks, 'task')}. Krippendorff's alpha: quality (ordinal) "
        f"{words.fixed(result.quality_agreement, 2)}, best (nominal) {words.fixed(result.best_agreement, 2)}",
        "paragraph",
    )
    yield Notice(f"\n{lead(result)}", "paragraph")
