"""What a notebook shows of a job: the lead, the cards and the main curve of its stored report."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from rayflow.report.page import CONTENT, render_template
from rayflow.storage.files import read_json
from rayflow.storage.paths import Place

_WITH_CURVES = ("rounds/progress", "run/training")


def lead_of(report: Place) -> str:
    """A report's result in words."""
    return str(read_json(report.with_name(CONTENT))["lead"])


def notebook_html(reports: Sequence[Place]) -> str:
    """An HTML fragment of the first report. The curve comes from the last one, such as that of a round's job."""
    page, last = (read_json(each.with_name(CONTENT)) for each in (reports[0], reports[-1]))
    return render_template("notebook.html.j2", page=page, curve=_curve(last), report=str(reports[-1]))


def _curve(page: dict[str, Any]) -> dict[str, Any] | None:
    sections = (each for name in _WITH_CURVES for each in page["sections"] if each["template"] == name)
    figures = (figure for section in sections for figure in section["values"].get("figures", ()))
    return next((figure for figure in figures if figure["charts"]), None)
