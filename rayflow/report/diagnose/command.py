"""`rayflow diagnose`: writes a run's diagnosis as a page, and returns it as findings for the terminal."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from datetime import UTC, datetime
from itertools import zip_longest
from pathlib import Path

from rayflow.config import RunConfig
from rayflow.core import formatting as words
from rayflow.core.events import Finding, Notice, Table, inform
from rayflow.pipeline.plan import Plan
from rayflow.plans.stored import open_plan
from rayflow.report.diagnose import tasks_page
from rayflow.report.diagnose.page import Subject, candidates, command, digits, lead, write_diagnosis
from rayflow.report.names import title_of
from rayflow.results.diagnose.estimate import BetaPoint, Diagnosis
from rayflow.results.diagnose.pass_rates import PassRates
from rayflow.results.diagnose.read import TaskDiagnosis, diagnose_tasks
from rayflow.results.result import source_note
from rayflow.storage.paths import Place


def diagnose(
    folder: Place,
    betas: Sequence[float] = (),
    num_accepted: int | None = None,
    kl_budget: float | None = None,
    output: Place | None = None,
) -> list[Finding]:
    """Estimate from stored scores what each beta would select, and write a page and its numbers.

    Rewards of right and wrong get their pass rates, and the tasks of a `by_task` reward are diagnosed apart.

    Raises:
        ArtifactError: not a run's folder, or its scores are not finished.
        ConfigError, DataError: a setting or the rewards leave nothing to choose.
    """
    plan, run = open_plan(folder), str(folder)
    inform(source_note(folder))
    tasks = diagnose_tasks(plan, betas, num_accepted, kl_budget)
    about, first = subject(plan, run), tasks[0]
    if first.name or first.beta is None:
        page = tasks_page.write_tasks(tasks, about, output or folder)
        findings = list(_task_findings(tasks, run))
    else:
        page = write_diagnosis(first.beta, about, output or folder, first.rates, first.remark)
        findings = list(_task_findings([replace(first, beta=None)], run)) if first.rates else []
        if first.beta.own_kind or betas or num_accepted is not None or kl_budget is not None:
            findings += [Notice(f"{lead(first.beta)}\n", "paragraph"), *beta_findings(first.beta, run)]
        else:  # the run uses no beta, so only the page lists them
            findings += [*_candidate_findings(first.beta), _advice(first.beta, run)]
    return [*findings, Notice(str(page), label="Diagnosis:")]


def subject(plan: Plan, folder: str) -> Subject:
    """What the page says about the run, whose folder a command names so."""
    assert isinstance(plan.config, RunConfig)
    config, sampling = plan.config, plan.config.sample
    drawn = [f"{sampling.num_candidates} candidates", f"temperature {sampling.temperature:g}"]
    drawn += [f"top_k {sampling.top_k}"] if sampling.top_k else []
    drawn += [f"top_p {sampling.top_p:g}"] if sampling.top_p < 1 else []
    models = [Path(each.model_name or config.model).name for each in sampling.resolved_sources]
    if models:
        drawn = [
            f"{each.sampling.num_candidates} candidates of {each.name}" for each in sampling.resolved_sources
        ]
    if config.source == "given":
        drawn = ["responses from the dataset"]
    return Subject(
        name=config.name,
        created=datetime.now(tz=UTC),
        model=", ".join(models) or Path(sampling.model or config.model).name,
        sampling=", ".join(drawn),
        reward=title_of(config.reward) if config.reward else "the dataset's",
        folder=folder,
    )


def _task_findings(tasks: Sequence[TaskDiagnosis], run: str) -> Iterator[Finding]:
    for task in tasks:
        yield Notice(f"{tasks_page.text(task)}\n", "paragraph", f"Task {task.name}." if task.name else "")
        if task.rates is not None:
            yield from (_pass_table(task.rates), Notice(""))
        if task.beta is not None:
            yield from (_beta_table(task.beta), Notice(""))
    if setting := tasks_page.command(tasks, run):
        yield Notice(f"To select with these betas: {setting}")


def beta_findings(diagnosis: Diagnosis, run: str = "RUN") -> Iterator[Finding]:
    """Every beta, best-of-N and top-k, the correlation with length, and the command that selects in `run`."""
    yield _beta_table(diagnosis)
    yield Notice(
        f"→ recommended; passes: needed to accept {diagnosis.num_accepted}; distinct: among those accepted",
        "paragraph",
    )
    if not all(point.trusted for point in diagnosis.points):
        yield Notice(
            f"* effective sample size below {words.number(diagnosis.trusted_ess)}: KL and reward are "
            f"underestimated (KL cannot exceed log {diagnosis.num_candidates} = {diagnosis.max_kl:.2f})",
            "paragraph",
        )
    yield Notice("")
    yield from _candidate_findings(diagnosis)
    if enough := candidates(diagnosis):
        yield Notice(f"\n{enough}", "paragraph")
    yield _advice(diagnosis, run)


def _candidate_findings(diagnosis: Diagnosis) -> Iterator[Finding]:
    """What holds for every selection: the gain from more candidates, and the correlation with length."""
    yield _count_table(diagnosis)
    length = diagnosis.length
    yield Notice(
        "\nReward and length in tokens, Pearson and Spearman correlation: within prompts "
        f"{words.fixed(length.pearson_within.mean, 2)} and {words.fixed(length.spearman_within.mean, 2)}, "
        f"over all responses {words.fixed(length.pearson, 2)} and {words.fixed(length.spearman, 2)}",
        "paragraph",
    )


def _advice(diagnosis: Diagnosis, run: str) -> Notice:
    purpose = (
        "To select with it" if diagnosis.own_kind else "This run uses no beta. To try rejection sampling"
    )
    return Notice(f"\n{purpose}: {command(diagnosis, run)}")


def _beta_table(diagnosis: Diagnosis) -> Table:
    """One row per beta, from no selection down to the highest rewards; fits a line of 80 characters."""
    places, interval = digits(diagnosis), f"{words.percent(diagnosis.confidence, 0)} interval"
    rows = [("SFT", *_cells(diagnosis.sft, places))]
    for point in diagnosis.points:
        mark = "→ " if point.beta == diagnosis.recommended else ""
        own = " (run)" if point.beta == diagnosis.own_beta else ""
        rows.append((f"{mark}{point.beta:g}{own}", *_cells(point, places)))
    headings = ("beta", "reward", "gain", interval, "KL", "ESS", "accept", "passes", "distinct")
    return Table(headings, rows, numeric=headings)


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


def _count_table(diagnosis: Diagnosis) -> Table:
    """Best-of-N on the left, top-k on the right."""
    places = digits(diagnosis)
    sides = [
        [(str(each.count), words.fixed(each.reward.mean, places), f"{each.kl_bound:.2f}") for each in points]
        for points in (diagnosis.best_of, diagnosis.top_k)
    ]
    rows = [(*left, *right) for left, right in zip_longest(*sides, fillvalue=("", "", ""))]
    headings = ("best of", "reward", "KL at most", "   top", "reward", "KL at most")
    return Table(headings, rows, numeric=headings)


def _pass_table(rates: PassRates) -> Table:
    rows = [
        (
            str(each.k),
            words.percent(each.pass_at_k),
            words.percent(each.mixed),
            "extrapolated" * each.extrapolated,
        )
        for each in rates.points
    ]
    headings = ("k", "pass@k", "right and wrong", "")
    return Table(headings, rows, numeric=headings)
