"""The page of a refresh of the preference table, and its JSON: filled from the refresh's records, drawn, written."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict, dataclass, fields, replace
from datetime import UTC, datetime
from typing import Any

from rayflow.config.refresh import RefreshConfig
from rayflow.core import formatting as words
from rayflow.pipeline.plan import Plan
from rayflow.report.charts import Figure
from rayflow.report.histograms import Layer, Values, overlaid
from rayflow.report.job import (
    FailureCount,
    JobReport,
    job_sections,
    summary_of,
    time_card,
    timing_of,
    versions,
)
from rayflow.report.names import title_of
from rayflow.report.page import Card, Fact, Page, Section, moment
from rayflow.report.spend import spend_section
from rayflow.storage.paths import Place
from rayflow.workflows.refresh import text as night_text
from rayflow.workflows.refresh.folder import RefreshFolder, VersionRecord
from rayflow.workflows.refresh.history import Entry, entries
from rayflow.workflows.refresh.model.serving import read_pointer
from rayflow.workflows.refresh.pages.charts import night_figures
from rayflow.workflows.refresh.pages.failing_rows import FailingRows, failing_rows
from rayflow.workflows.refresh.pages.nights import Nights
from rayflow.workflows.refresh.pages.service_chart import service_figure
from rayflow.workflows.refresh.pages.version_details import Distributions, VersionDetails
from rayflow.workflows.refresh.table.changes import NEW, Attempt
from rayflow.workflows.refresh.table.delta import PreferenceTable
from rayflow.workflows.refresh.table.gate import Findings, Verdict, Z
from rayflow.workflows.refresh.table.known_rows import COLUMNS, PROMPT
from rayflow.workflows.refresh.table.measure import Drawn

WHY = {
    NEW: "computed: new prompt",
    PROMPT: "computed: the prompt's target changed",
    COLUMNS: "computed: a column that the reward reads changed",
    "held back": "computed: its row was held back",
    "rolled back": "computed: its row was rolled back",
    "recompute": "recomputed on request",
}
PACKAGES = ("deltalake", "datasketch")

MAX_HISTORY = 30
"""Versions that the page shows."""


@dataclass(frozen=True)
class RefreshOutcome:
    """What a refresh made.

    Attributes:
        record: the version.
        found: what the gate saw.
        plan: the run that computed it; None if nothing had to be computed.
        failures: its failed prompts.
    """

    record: VersionRecord
    found: Findings
    plan: Plan | None
    failures: list[FailureCount]


def write_report(config: RefreshConfig, folder: RefreshFolder, made: RefreshOutcome, attempt: Place) -> Place:
    """Write the version's page into the attempt's folder, and the table's page anew; returns the latter's path."""
    done = [] if made.plan is None else [a for a in made.plan.artifacts.values() if a.committed]
    details = VersionDetails(
        version=made.record.version,
        reward=title_of(config.reward) if config.reward else "none",
        rewards=_shown(made.found.rewards),
        tokens=_shown(made.found.tokens),
        failing=failing_rows(PreferenceTable(folder.table), made.record.version, made.found),
        failures=tuple(made.failures),
        timings=tuple(timing_of(artifact) for artifact in done),
        config_yaml=config.to_yaml(),
        versions=versions(PACKAGES),
    )
    details.store(folder)
    page(collect(folder, made.record, details)).write(attempt)
    return write_table_page(folder, entries(folder))


def write_table_page(folder: RefreshFolder, history: Sequence[Entry]) -> Place:
    """Write the table's own page and summary: its nights, and its newest version if it has one."""
    nights = Nights(folder.name, folder.root, tuple(history), folder.latest, read_pointer(folder))
    newest, data = max(folder.states(), default=None), None
    if newest is not None:
        data = collect(folder, folder.record(newest), VersionDetails.read(folder, newest))
    return table_page(nights, data).write(folder.root)


def collect(folder: RefreshFolder, record: VersionRecord, details: VersionDetails) -> RefreshReport:
    """Everything that the page shows of a version."""
    promoted, states = folder.promoted(), folder.states()
    known = {each.name for each in fields(Verdict)}
    return RefreshReport(
        name=folder.name,
        date=record.date,
        created=datetime.fromtimestamp(record.created, tz=UTC),
        version=record.version,
        promoted=record.version in promoted,
        latest=folder.latest,
        baseline=record.baseline,
        policy=record.recipe["policy"],
        reward=details.reward or record.recipe["reward"],
        outcome=outcome(record.counts),
        checks=tuple(Verdict(**{key: each[key] for key in known & each.keys()}) for each in record.verdicts),
        operation=record.operation,
        spend=spend_section(Attempt(folder.attempts / record.attempt).run),
        rewards=details.rewards,
        tokens=details.tokens,
        failing=details.failing,
        history=tuple(
            replace(past(each, each.version in promoted), state=states.get(each.version))
            for each in folder.records()
        ),
        failures=details.failures,
        timings=details.timings,
        config_yaml=details.config_yaml,
        versions=details.versions or {},
    )


def outcome(counts: dict[str, Any]) -> tuple[tuple[str, int], ...]:
    """What became of prompts, in the order in which it is decided; nothing that did not happen."""
    lines = [("read from the data", counts["read"])]
    lines += [(f"dropped: {reason}", number) for reason, number in counts["dropped"].items()]
    lines += [
        ("carried over", counts["carried"]),
        ("restored from the released version", counts["restored"]),
    ]
    lines += [
        (WHY.get(why, f"computed: the {why} changed"), number) for why, number in counts["todo"].items()
    ]
    lines += [("of those, failed", counts["failed"]), ("no longer in the data", counts["gone"])]
    return tuple((what, number) for what, number in lines if number or what == "read from the data")


def past(record: VersionRecord, promoted: bool) -> PastVersion:
    """A line of the history."""
    whole = record.measures["whole"]
    mean, error = whole["reward"]["value"], whole["reward"]["error"]
    ends = (None, None) if mean is None or error is None else (mean - Z * error, mean + Z * error)
    return PastVersion(
        version=record.version,
        date=record.date,
        rows=whole["rows"],
        pairs=whole["pairs"],
        computed=sum(record.counts["todo"].values()),
        failed=record.counts["failed"],
        reward=mean,
        reward_low=ends[0],
        reward_high=ends[1],
        promoted=promoted,
        readable=record.removed is None,
        reasons=tuple(record.reasons),
    )


def _shown(drawn: Drawn | None) -> Distributions | None:
    return None if drawn is None else (drawn.before, drawn.after)


@dataclass(frozen=True, kw_only=True)
class PastVersion:
    """One version in the history.

    Attributes:
        version, date: which, and the day it was made for.
        rows, pairs: in it.
        computed, failed: prompts that its refresh computed, and those of them that failed.
        reward, reward_low, reward_high: mean reward with its 95% interval; None where unknown.
        promoted: whether readers have had it.
        readable: whether its data is still there.
        reasons: why it was held back.
        state: see `folder.State`.
    """

    version: int
    date: str
    rows: int
    pairs: int
    computed: int
    failed: int
    reward: float | None
    reward_low: float | None
    reward_high: float | None
    promoted: bool
    readable: bool
    reasons: tuple[str, ...] = ()
    state: str | None = None


@dataclass(frozen=True, kw_only=True)
class RefreshReport(JobReport):
    """What the page shows.

    Attributes:
        date: the day it was made for.
        version: of the table.
        promoted: whether readers have it.
        latest: the version that they have; None before the first.
        baseline: the version it was compared with; None for the first.
        policy, reward: model and reward.
        outcome: (what became of prompts, how many), in order.
        checks: the gate's.
        rewards, tokens: (baseline or None, this version) distributions; None of an empty table.
        failing: rows that show why it was held back.
        history: every version, oldest first.
        operation: "rollback" or "discard" if an operator made it.
    """

    date: str
    version: int
    promoted: bool
    latest: int | None
    baseline: int | None
    policy: str
    reward: str
    outcome: tuple[tuple[str, int], ...]
    checks: tuple[Verdict, ...]
    rewards: tuple[Values | None, Values] | None = None
    tokens: tuple[Values | None, Values] | None = None
    failing: tuple[FailingRows, ...] = ()
    history: tuple[PastVersion, ...] = ()
    operation: str | None = None

    @property
    def reasons(self) -> tuple[str, ...]:
        """Why it was held back."""
        return tuple(check.reason for check in self.checks if not check.passed)

    @property
    def current(self) -> PastVersion:
        """This version's own line of the history."""
        return next(each for each in self.history if each.version == self.version)


def content(data: RefreshReport) -> dict[str, Any]:
    """The content of `summary.json`.

    Returns:
        What `job.summary_of` adds, the fields of `RefreshReport` but distributions and example rows (`outcome` as a
        mapping), and `reasons`.
    """
    common = {"rewards", "tokens", "failing", *(each.name for each in fields(JobReport))}
    own = {name: value for name, value in asdict(data).items() if name not in common}
    own |= {"outcome": dict(data.outcome), "reasons": data.reasons}
    return summary_of(data, (), own)


def page(data: RefreshReport) -> Page:
    """The page of one version."""
    return Page(
        kind="refresh",
        name=data.name,
        when=moment(data.created),
        day=data.date,
        lead=lead(data),
        facts=[_readers_fact(data.latest), *_recipe_facts(data)],
        cards=cards(data),
        notes=(),
        sections=_version_sections(data),
        summary=content(data),
    )


def table_page(nights: Nights, newest: RefreshReport | None) -> Page:
    """The page of a table: its nights, and then its newest version if it has one."""
    facts = [_readers_fact(nights.latest)]
    if pointer := nights.pointer:
        since = f"{night_text.model_label(pointer.version)}, since {night_text.moment(pointer.since)}"
        facts.append(Fact("Model in service", since, tooltip=pointer.exported))
    success = nights.last_success
    facts.append(Fact("Last successful refresh", str(success.date) if success else "none yet"))

    figures = {"service_figure": service_figure(nights.entries), "figures": night_figures(nights.entries)}
    sections = [
        Section("refresh/notices", values={"notices": nights.notices}, place="above cards"),
        Section("refresh/nights", "Refreshes", nights.table_values() | figures),
    ]
    if (trained := nights.trained) and (model := trained.model):
        values = {"model": model, "text": night_text.model_text(model), "report": nights.link(model.report)}
        sections.append(Section("refresh/model", f"The model of {trained.date}", values, link="Model"))
    summary = summary_of(JobReport(name=nights.name, created=nights.updated), (), {})
    day = nights.last.date if nights.last else None
    if newest:
        facts += _recipe_facts(newest)
        sections += _version_sections(newest)
        summary, day = content(newest), day or newest.date
    return Page(
        kind="refresh",
        name=nights.name,
        when=moment(nights.updated),
        day=day,
        lead=nights.lead(lead(newest) if newest else ""),
        facts=facts,
        cards=nights.cards(cards(newest) if newest else []),
        notes=nights.last.warnings if nights.last else (),
        notes_heading="Warnings of the last refresh",
        sections=sections,
        summary=nights.summary(summary),
    )


def _readers_fact(latest: int | None) -> Fact:
    return Fact("Readers get", "no version yet" if latest is None else f"version {latest}")


def _recipe_facts(data: RefreshReport) -> list[Fact]:
    return [Fact("Policy", data.policy), Fact("Reward", data.reward)]


def _version_sections(data: RefreshReport) -> list[Section]:
    version, sections = f"version {data.version}", []
    if data.reasons:
        notices = [(f"Why {version} was held back", data.reasons)]
        sections.append(Section("refresh/notices", values={"notices": notices}, place="above cards"))
    if data.failing:
        title = f"Rows that failed the checks of {version}"
        sections.append(Section("refresh/rows", title, {"failing": data.failing}, link="Failing rows"))
    sections += [
        Section("refresh/prompts", f"What became of the prompts of {version}", link="Prompts"),
        Section("refresh/gate", "The gate", {"figures": distributions(data)}, link="Gate"),
        Section("refresh/history", "Versions", {"num_shown": MAX_HISTORY}),
    ]
    return job_sections(data, sections)


def lead(data: RefreshReport) -> str:
    """The result in one or two sentences."""
    rows = f"{words.count(data.current.rows, 'prompt')} and {words.count(data.current.pairs, 'pair')}"
    if data.promoted:
        how = "was released manually" if data.reasons else "passed every check"
        how = f"was made by a {data.operation}" if data.operation else how
        return f"Version {data.version} with {rows} {how} and is what readers get."
    stays = (
        "Readers have no version yet." if data.latest is None else f"Readers stay with version {data.latest}."
    )
    if data.current.state == "discarded":
        return f"Version {data.version} with {rows} was discarded. {stays}"
    checks = words.count(len(data.reasons), "check")
    return f"Version {data.version} with {rows} was written but not released: {checks} failed. {stays}"


def cards(data: RefreshReport) -> list[Card]:
    """The four headline numbers."""
    now = data.current
    before = next((each for each in data.history if each.version == data.baseline), None)
    state = "released" if data.promoted else "held back"
    passed = sum(check.passed for check in data.checks)
    return [
        Card(
            "Prompts",
            f"{now.rows:,}",
            before=f"{before.rows:,}" if before else None,
            detail=f"{words.count(now.pairs, 'pair')}; {now.computed:,} computed by this refresh",
        ),
        Card(
            "Mean reward",
            words.reward(now.reward),
            before=words.reward(before.reward) if before else None,
            detail=f"version {before.version} → {now.version}" if before else "of all candidates",
        ),
        Card("Gate", f"{passed} of {len(data.checks)}", detail=f"checks passed; {state}"),
        time_card(data),
    ]


def distributions(data: RefreshReport) -> list[Figure]:
    """Rewards and lengths beside those of the last promoted version."""
    found: list[Figure] = []
    for values, title, axis, caption, options in (
        (
            data.rewards,
            "Rewards of the candidates",
            "reward",
            "Fraction of candidates in each reward bin. The gate compares the two distributions.",
            {},
        ),
        (
            data.tokens,
            "Lengths of the candidates",
            "tokens per response",
            "A peak at the right edge means responses truncated at the token limit.",
            {"whole": True},
        ),
    ):
        if values is not None:
            layers = [Layer("after", f"version {data.version}", values[1])]
            if values[0] is not None:
                layers.insert(0, Layer("before", f"version {data.baseline}", values[0]))
            found += overlaid(title, layers, axis, caption, **options)
    return found
