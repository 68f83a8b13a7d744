"""The one model of a page. Runs, rounds, evaluations, nights, studies, diagnoses and ratings each build a `Page`.

A page has a lead, headline cards, notes, and one list of sections. Each section is a template in `templates/`, with
numbers from the summary. The page's content, with its charts and example responses, is stored next to the summary,
which people share and notifications send. `render` makes the HTML from these two files alone.

To add a line to a run's report, find its section in `run_report.sections`. Add the number to that section's part of
the summary (`training_summary`, for instance), and the sentence to its template (`templates/run/training.html.j2`).
A warning needs no template: return it from `run_report.notes`.
"""

from __future__ import annotations

import json
import math
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, fields, is_dataclass
from datetime import datetime
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal

from rayflow import __version__
from rayflow.core import formatting as words
from rayflow.endpoints.usage import money
from rayflow.report.charts import Chart, Figure
from rayflow.report.drawing import draw
from rayflow.storage.files import replacing
from rayflow.storage.paths import Place

if TYPE_CHECKING:
    from jinja2 import Environment
    from markupsafe import Markup

PAGE, SUMMARY, CONTENT = "report.html", "summary.json", "report.page.json"
SCHEMA_VERSION = 1
"""Of every `summary.json`: its keys are stable within one, and absent numbers are null."""


_SURROGATE = re.compile("[\ud800-\udfff]")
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
        values: further variables of the template. They are stored as JSON, so a dataclass keeps only its fields.
        link: a shorter title for the page's navigation.
        anchor: needed only where the template's name is not unique on the page.
    """

    template: str
    title: str = ""
    values: Mapping[str, Any] = field(default_factory=dict)
    link: str = ""
    anchor: str = ""
    place: Literal["above cards", "above notes", "below notes"] = "below notes"


@dataclass(frozen=True, kw_only=True)
class Page:
    """A self-contained HTML page, and the summary that is stored next to it.

    Attributes:
        kind, when: shown above the name.
        day: follows the name in the heading.
        lead: the result in a sentence or two.
        notes: what a reader must know before relying on the numbers.
        summary: the numbers, as strict JSON (see `strict`).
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
        return render(*map(json.loads, self._stored()))

    def write(self, folder: Place) -> Place:
        """Write the summary, the content and the HTML, each atomically. Returns the HTML's path."""
        summary, content = self._stored()
        html = render(json.loads(summary), json.loads(content))
        folder.mkdir(parents=True, exist_ok=True)
        replace_file(folder / self.summary_file, summary)
        replace_file(folder / self.page_file.replace(".html", ".page.json"), content)
        replace_file(folder / self.page_file, html)
        return folder / self.page_file

    def _stored(self) -> tuple[str, str]:
        """The summary and the content, as JSON."""
        content = {
            each.name: _as_json(getattr(self, each.name)) for each in fields(self) if each.name != "summary"
        }
        return _json_text(self.summary, indent=2), _json_text(content)


def _json_text(value: object, indent: int | None = None) -> str:
    # A NaN would make the file unreadable for strict parsers, so it must not get this far.
    text = json.dumps(value, indent=indent, ensure_ascii=False, allow_nan=False)
    # Models do emit lone surrogates, which UTF-8 cannot encode.
    return _SURROGATE.sub("\ufffd", text) + "\n"


def render(summary: Mapping[str, Any], content: Mapping[str, Any]) -> str:
    """The HTML of a stored page."""
    from markupsafe import Markup

    def body_of(section: Mapping[str, Any]) -> Markup:
        template = _environment().get_template(f"{section['template']}.html.j2")
        return Markup(template.render(summary=summary, **section["values"]))

    return render_template("page.html.j2", page=content, body_of=body_of)


def attributes(source: object, *names: str) -> dict[str, Any]:
    """Some fields and properties of an object, as values for a section."""
    return {name: getattr(source, name) for name in names}


def _as_json(value: Any, is_in_chart: bool = False) -> Any:
    """A chart omits its defaults and spells out NaN, since the filter `as_figure` reads it back into its classes."""
    if value is None or isinstance(value, str | int):
        return value
    if isinstance(value, float):
        return value if math.isfinite(value) else str(value) if is_in_chart else None
    if is_dataclass(value):
        is_in_chart = is_in_chart or isinstance(value, Chart)
        items = ((each, _as_json(getattr(value, each.name), is_in_chart)) for each in fields(value))
        return {each.name: item for each, item in items if not (is_in_chart and item == each.default)}
    if isinstance(value, Mapping):
        return {_as_json(key): _as_json(item, is_in_chart) for key, item in value.items()}
    if isinstance(value, Sequence):
        return [_as_json(item, is_in_chart) for item in value]
    return _as_json(value.tolist(), is_in_chart)  # of NumPy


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
    from pydantic import TypeAdapter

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
        "money": money,
        "as_figure": TypeAdapter(Figure).validate_python,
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
