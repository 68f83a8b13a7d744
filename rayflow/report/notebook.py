"""What a notebook shows of a job: the lead, the cards and the main curve of its stored report."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from rayflow.pipeline.verdict.decision import Decision
from rayflow.report.page import CONTENT, render_template
from rayflow.results.result import result_run
from rayflow.storage.files import read_json
from rayflow.storage.paths import Place

_WITH_CURVES = ("rounds/progress", "run/training")


def lead_of(report: Place) -> str:
    """A report's result in words. The lead of rounds gets the verdict's objections, which its page has below."""
    page = read_json(report.with_name(CONTENT))
    verdict = Decision.read(result_run(report.parent)) if page["kind"] == "rounds" else None
    return f"{page['lead']}\n{verdict.objections if verdict else ''}".strip()


def notebook_html(reports: Sequence[Place]) -> str:
    """An HTML fragment of the first report. The curve comes from the last one, such as that of a round's job."""
    page, last = (read_json(each.with_name(CONTENT)) for each in (reports[0], reports[-1]))
    return render_template(
        "notebook.html.j2", page=page, lead=lead_of(reports[0]), curve=_curve(last), report=str(reports[-1])
    )


def _curve(page: dict[str, Any]) -> dict[str, Any] | None:
    sections = (each for name in _WITH_CURVES for each in page["sections"] if each["template"] == name)
    figures = (figure for section in sections for figure in section["values"].get("figures", ()))
    return next((figure for figure in figures if figure["charts"]), None)
