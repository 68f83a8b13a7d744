"""The one model of a page. Runs, rounds, evaluations, nights, studies, diagnoses and ratings each build a `Page`.

A page has a lead, headline cards, notes, and one list of sections. Each section is a template in `templates/`. It
takes its numbers from the page's summary, which is also stored as JSON. The summary is sent with notifications, so it
holds no example responses and no chart data: a section gets those as values of its own.

To add a line to a run's report, find its section in `run_report.sections`. Add the number to that section's part of
the summary (`training_summary`, for instance), and the sentence to its template (`templates/run/training.html.j2`).
A warning needs no template: return it from `run_report.notes`.
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal

from rayflow import __version__
from rayflow.core import formatting as words
from rayflow.report.drawing import draw
from rayflow.storage.files import replacing
from rayflow.storage.paths import Place

if TYPE_CHECKING:
    from jinja2 import Environment
    from markupsafe import Markup

PAGE, SUMMARY = "report.html", "summary.json"
SCHEMA_VERSION = 1
"""Of every `summary.json`: its keys are stable within one, and absent numbers are null."""


TEMPLATES = Path(__file__).with_name("templates")


@dataclass(frozen=True)
class Card:
    """One headline number.

    Attributes:
        title: what it is.
        value: the number; None shows that it is not there yet.
        before: an earlier value, shown before an arrow.
        detail: one line below.
        interval: (low, point, high) in [0, 1], drawn against 50%.
    """

    title: str
    value: str | None = None
    before: str | None = None
    detail: str = ""
    interval: tuple[float, float, float] | None = None


@dataclass(frozen=True)
class Fact:
    """A term below the lead, such as the model. `code` follows the text, each in a box."""

    term: str
    text: str
    code: Sequence[str] = ()
    tooltip: str | None = None


@dataclass(frozen=True)
class Section:
    """A part of a page.

    Attributes:
        template: "run/training" is `templates/run/training.html.j2`. It can use `summary`, and `macros.html.j2`.
        title: the heading. Without one, the section gets no frame and no link.
        values: further variables of the template.
        link: a shorter title for the page's navigation.
        anchor: needed only where the template's name is not unique on the page.
    """

    template: str
    title: str = ""
    values: Mapping[str, Any] = field(default_factory=dict)
    link: str = ""
    anchor: str = ""
    place: Literal["above cards", "above notes", "below notes"] = "below notes"

    @property
    def id(self) -> str:
        return self.anchor or self.template.rpartition("/")[2]


@dataclass(frozen=True, kw_only=True)
class Page:
    """A self-contained HTML page, and the summary that is stored next to it.

    Attributes:
        kind, when: shown above the name.
        day: follows the name in the heading.
        lead: the result in a sentence or two.
        notes: what a reader must know before relying on the numbers.
        summary: strict JSON (see `strict`).
        reloads: whether the browser reloads the page every minute.
    """

    kind: str
    name: str
    when: str = ""
    day: str | None = None
    lead: str
    facts: Sequence[Fact]
    cards: Sequence[Card]
    notes: Sequence[str]
    notes_heading: str = "Before you quote these numbers"
    sections: Sequence[Section]
    summary: Mapping[str, Any]
    page_file: str = PAGE
    summary_file: str = SUMMARY
    reloads: bool = False

    def html(self) -> str:
        return render_template("page.html.j2", page=self)

    def body_of(self, section: Section) -> Markup:
        """The section's HTML, without its heading."""
        from markupsafe import Markup

        template = _environment().get_template(f"{section.template}.html.j2")
        return Markup(template.render(summary=self.summary, **section.values))

    def write(self, folder: Place) -> Place:
        """Write the summary and the page, each atomically. Returns the page's path."""
        html = self.html()
        # A NaN would make the file unreadable for strict parsers, so it must not get this far.
        summary = json.dumps(self.summary, indent=2, ensure_ascii=False, allow_nan=False)
        folder.mkdir(parents=True, exist_ok=True)
        replace_file(folder / self.summary_file, summary + "\n")
        replace_file(folder / self.page_file, html)
        return folder / self.page_file


def moment(when: datetime) -> str:
    """A time as pages show it, with its zone if it has one."""
    return when.strftime("%-d %B %Y, %H:%M %Z").strip()


def render_template(name: str, **values: Any) -> str:
    """A template of a complete HTML file, with the style sheet as `style`."""
    from markupsafe import Markup

    style = Markup((TEMPLATES / "style.css").read_text(encoding="utf-8"))
    return _environment().get_template(name).render(style=style, version=__version__, **values)


@cache
def _environment() -> Environment:
    """One for the process, so that a template is compiled once."""
    from jinja2 import Environment, FileSystemLoader, StrictUndefined
    from markupsafe import Markup, escape

    environment = Environment(
        loader=FileSystemLoader(TEMPLATES),
        autoescape=True,  # model output and prompts are text, never markup
        undefined=StrictUndefined,
        trim_blocks=True,
        lstrip_blocks=True,
    )
    environment.filters |= {
        "percent": words.percent,
        "number": words.number,
        "reward": words.reward,
        "fixed": words.fixed,
        "duration": words.duration,
        "memory": words.memory,
        "general": lambda value: words.NONE if value is None else f"{value:g}",
        "first_upper": lambda text: text[:1].upper() + text[1:],
        "code": lambda text: Markup(re.sub("`([^`]+)`", r"<code>\1</code>", str(escape(text)))),
        "drawing": lambda chart: Markup(draw(chart)),  # `draw` escapes its text
    }
    environment.globals |= {"count": words.count, "the": words.the}
    macros = vars(environment.get_template("macros.html.j2").module)
    environment.globals |= {name: macro for name, macro in macros.items() if not name.startswith("_")}
    return environment


def share_card(
    title: str, shares: tuple[float, float, float], confidence: float = 0.95, more: str = ""
) -> Card:
    """A share with its interval: (low, point, high)."""
    low, point, high = shares
    detail = f"{words.percent(low)} – {words.percent(high)}, {words.percent(confidence, 0)} interval{more}"
    return Card(title, words.percent(point), detail=detail, interval=shares)


def strict(value: Any) -> Any:
    """Numpy scalars to Python's, and NaN or infinity to None: JSON has neither."""
    if isinstance(value, dict):
        return {key: strict(item) for key, item in value.items()}
    if isinstance(value, list | tuple):
        return [strict(item) for item in value]
    value = value.item() if hasattr(value, "item") else value
    return None if isinstance(value, float) and not math.isfinite(value) else value


def replace_file(path: Place, text: str) -> None:
    """Write whole or not at all. Lone surrogates, which models do emit, become character references."""
    with replacing(path) as pending:
        pending.write_bytes(text.encode("utf-8", "xmlcharrefreplace"))
