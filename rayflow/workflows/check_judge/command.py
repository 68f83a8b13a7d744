"""A check from its settings to its stored summary."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict
from typing import Any

from rayflow.core.events import Notice, emit, emit_all, inform
from rayflow.core.formatting import count
from rayflow.core.rows import Example
from rayflow.endpoints.estimate import summed
from rayflow.endpoints.ledger import read_ledger, total
from rayflow.endpoints.options import check_prices
from rayflow.errors import ConfigError
from rayflow.pipeline.checks.spend import StageCalls, call_findings
from rayflow.report.page import strict
from rayflow.runtime.signals import stoppable
from rayflow.storage.artifact import fingerprint
from rayflow.storage.files import write_json
from rayflow.storage.paths import Place, as_place
from rayflow.workflows.check_judge.execute import (
    STAGE,
    grade_rows,
    identity_of,
    opened,
    stored_results,
    write_lines,
)
from rayflow.workflows.check_judge.graders import Grader, make_grader
from rayflow.workflows.check_judge.output import summary_findings
from rayflow.workflows.check_judge.pairs import labelled_rows
from rayflow.workflows.check_judge.settings import CheckSettings
from rayflow.workflows.check_judge.summary import summarize

MAX_GROUPS = 50


def check_judge(
    settings: CheckSettings,
    *,
    limit: int,
    by: str | None = None,
    output: Place | None = None,
    force: bool = False,
    dry_run: bool = False,
) -> dict[str, Any]:
    """Judge the first `limit` labelled rows, emit the findings, and store it.

    Args:
        settings: the judge and the data.
        limit: rows; those that an earlier call has judged are not judged again.
        by: a column, for each of whose values the numbers are given too.
        output: the check's directory; None is one under runs/ that the settings name.
        force: judge stored rows again.
        dry_run: only say what would be sent.

    Returns:
        The content of `summary.json`; of a dry run, the estimate.

    Raises:
        RayflowError: with what to change. What was judged is kept.
    """
    check_prices(settings, settings.budget)
    grader = make_grader(settings)
    data = labelled_rows(settings.data, limit, settings.seed)
    groups = _groups(data.rows, by) if by else None
    identity = identity_of(settings, grader)
    directory = output or as_place("runs") / STAGE / fingerprint(identity)
    pairs = count(sum(len(row.pairs) for row in data.rows), "labelled pair")
    emit(Notice(f"The {grader.title} on {pairs} of {settings.data.name}", "heading"))
    if data.has_more:
        inform(
            f"These are the first {count(limit, 'row')}; a higher --limit judges only the additional rows."
        )
    for reason, rows in data.unusable.most_common():
        inform(f"Skipped: {count(rows, 'row')} ({reason}).")
    about = {"judge": grader.title, "pairwise": grader.pairwise, "source": settings.data.name}
    about |= {"num_rows": len(data.rows), "unusable": dict(data.unusable), "directory": str(directory)}
    if dry_run:
        stored = stored_results(directory, identity, force)
        estimate = _estimate(
            [row for row in data.rows if row.prompt_id not in stored], grader, len(data.rows)
        )
        inform("Nothing was judged.")
        return about | {"estimate": estimate}
    with stoppable(), opened(directory, identity, force) as stored:
        left = [row for row in data.rows if row.prompt_id not in stored]
        _estimate(left, grader, len(data.rows))
        found = stored | grade_rows(data.rows, stored, grader, settings, directory)
        results = [result for row in data.rows for result in found[row.prompt_id]]
        summary, spent = summarize(results, settings.seed, groups), total(read_ledger(directory))
        numbers = strict(about | asdict(summary) | {"spend": spent.numbers() if spent.requests else None})
        texts = (
            _texts(row, each.chosen, each.rejected) for row in data.rows for each in found[row.prompt_id]
        )
        write_lines(directory / "pairs.jsonl", [asdict(a) | b for a, b in zip(results, texts, strict=True)])
        write_json(directory / "summary.json", numbers)
    emit_all(summary_findings(summary))
    if spent.requests:
        inform(f"Spent on endpoints: {spent.sentence()}.")
    inform(f"Each pair: {directory / 'pairs.jsonl'}")
    return numbers


def _estimate(rows: Sequence[Example], grader: Grader, num_rows: int) -> list[dict[str, Any]]:
    if len(rows) < num_rows:
        inform(f"{count(num_rows - len(rows), 'row')} judged earlier; --force judges them again.")
    calls = summed(each for row in rows for each in grader.calls(row))
    if calls:
        emit_all(call_findings([StageCalls(STAGE, each) for each in calls]))
    return [{"source": each.source, **each.usage.numbers()} for each in calls]


def _texts(row: Example, chosen: int, rejected: int) -> dict[str, str]:
    return {
        "prompt": row.text,
        "chosen_text": row.responses[chosen],
        "rejected_text": row.responses[rejected],
    }


def _groups(rows: Sequence[Example], column: str) -> dict[str, str]:
    """Each row's value of a column, by the row's id.

    Raises:
        ConfigError: no row has the column, or it has too many values.
    """
    columns = {row.prompt_id: row.columns for row in rows}
    known = sorted({name for each in columns.values() for name in each})
    if column not in known:
        raise ConfigError(
            f"--by: no row has the column '{column}'. The columns are: {', '.join(known) or 'none'}."
        )
    groups = {name: str(each.get(column, "(none)")) for name, each in columns.items()}
    if (size := len(set(groups.values()))) > MAX_GROUPS:
        raise ConfigError(f"--by: '{column}' has {size:,} values, and at most {MAX_GROUPS} groups are shown.")
    return groups
