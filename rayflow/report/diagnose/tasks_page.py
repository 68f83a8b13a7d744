"""The diagnosis of a run with a verifier, or with a reward for each task: as a page and as JSON."""

from __future__ import annotations

import json
import shlex
from collections.abc import Sequence
from dataclasses import asdict
from typing import Any

from rayflow.core import formatting as words
from rayflow.report.diagnose import page, pass_page
from rayflow.report.page import Section, strict
from rayflow.results.diagnose.read import TaskDiagnosis
from rayflow.storage.paths import Place

_RESAMPLE = (
    "To sample more candidates only for the prompts that lack their pairs or right answers, add to the configuration:",
    "select: {shortfall: resample, max_resamples: 3}",
)


def text(task: TaskDiagnosis) -> str:
    """A task's findings in a few sentences."""
    parts = task.rates and pass_page.lead(task.rates), task.beta and page.lead(task.beta), task.remark
    return " ".join(part for part in parts if part)


def lead(tasks: Sequence[TaskDiagnosis]) -> str:
    """The first sentences of the page."""
    if not tasks[0].name:
        return text(tasks[0])
    return (
        f"This run has {words.count(len(tasks), 'task')}. Each is diagnosed on the scale of its own reward."
    )


def command(tasks: Sequence[TaskDiagnosis], run: str) -> str:
    """What selects with each task's recommended beta; "" where none has one."""
    chosen = {task.name: task.beta for task in tasks if task.beta is not None}
    if not chosen:
        return ""
    betas = json.dumps({name: each.recommended for name, each in chosen.items()}, ensure_ascii=False)
    first = next(iter(chosen.values()))
    if first.own_kind == "rejection" and first.num_accepted == first.own_accepted:
        setting = f"select.beta_by_task={betas}"
    else:
        setting = f"select={{kind: rejection, num_accepted: {first.num_accepted}, beta_by_task: {betas}}}"
    return f"rayflow select {shlex.quote(run)} --set {shlex.quote(setting)}"


def notes(tasks: Sequence[TaskDiagnosis]) -> list[str]:
    """Those of pass rates, then each task's own; a note that all tasks share comes once."""
    own = {task.name: page.notes(task.beta) for task in tasks if task.beta is not None}
    result = list(pass_page.NOTES) if any(task.rates for task in tasks) else []
    for name, remarks in own.items():
        result += [
            note if all(note in other for other in own.values()) else f"{name}: {note}" for note in remarks
        ]
    return list(dict.fromkeys(result))


def content(tasks: Sequence[TaskDiagnosis], subject: page.Subject) -> dict[str, Any]:
    """The content of `diagnose.json`.

    Returns:
        `page.header`, `notes`, and `pass_rates` under a single reward. Otherwise `tasks`: by name, `pass_rates` and
        `beta` (the fields of `Diagnosis`), each null where it does not apply.
    """
    found = {
        task.name: {
            "pass_rates": task.rates and pass_page.content(task.rates),
            "beta": task.beta and asdict(task.beta),
        }
        for task in tasks
    }
    body = {"tasks": found} if tasks[0].name else {"pass_rates": found[""]["pass_rates"]}
    return strict({**page.header(subject), **body, "notes": notes(tasks)})


def write_tasks(tasks: Sequence[TaskDiagnosis], subject: page.Subject, folder: Place) -> Place:
    """Write `diagnose.html` and `diagnose.json`; returns the page's path."""
    single = None if tasks[0].name else tasks[0].rates
    sections = [_section(task, f"task-{number}") for number, task in enumerate(tasks)]
    steps = [_RESAMPLE]
    if select := command(tasks, subject.folder):
        steps.insert(0, ("To select with each task's recommended beta, from the stored scores:", select))
    return page.diagnosis_page(
        subject,
        lead=lead(tasks),
        facts=[],
        cards=pass_page.cards(single) if single else [],
        sections=[*sections, Section("diagnose/next", "What to run", {"steps": steps})],
        summary=content(tasks, subject),
    ).write(folder)


def _section(task: TaskDiagnosis, anchor: str) -> Section:
    values = {
        "text": text(task) if task.name else "",  # a single reward's text is the page's lead
        "rates": task.rates and pass_page.content(task.rates),
        "figures": pass_page.figures(task.rates) if task.rates else [],
        "caption": "",
        "frontier": task.beta and page.frontier(task.beta),
    }
    title = f"Task {task.name}" if task.name else "Right and wrong"
    return Section("diagnose/task", title, values, anchor=anchor, place="above notes")
