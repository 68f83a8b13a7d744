"""What the table's page and summary say of its nights, around the part on its newest version."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from urllib.parse import quote

from rayflow.core import formatting as words
from rayflow.report.page import Card, strict
from rayflow.storage.paths import Place
from rayflow.workflows.refresh.history import Entry
from rayflow.workflows.refresh.model.serving import Pointer
from rayflow.workflows.refresh.text import (
    UNFINISHED,
    headline,
    health_text,
    is_success,
    last_night,
    model_label,
    model_text,
    moment,
    reasons_of,
    status_text,
)


@dataclass(frozen=True)
class Nights:
    """A table's history and what is in service.

    Attributes:
        name, root: the table's.
        entries: nights and operator actions, oldest first.
        latest: the version that readers get; None before the first.
        pointer: to the model in service, if there is one.
        updated: when this was read.
    """

    name: str
    root: Place
    entries: tuple[Entry, ...]
    latest: int | None
    pointer: Pointer | None = None
    updated: datetime = field(default_factory=lambda: datetime.now(UTC))

    @property
    def last(self) -> Entry | None:
        """See `last_night`."""
        return last_night(self.entries)

    @property
    def last_success(self) -> Entry | None:
        """The newest night whose data readers got."""
        return next(filter(is_success, reversed(self.entries)), None)

    @property
    def trained(self) -> Entry | None:
        """The newest night that trained a model."""
        return next((each for each in reversed(self.entries) if each.model), None)

    @property
    def benchmarks(self) -> list[str]:
        """Every benchmark that a night has measured."""
        return list(
            dict.fromkeys(b.name for each in self.entries if each.model for b in each.model.benchmarks)
        )

    @property
    def notices(self) -> list[tuple[str, list[str]]]:
        """What needs attention, each as a heading and its sentences."""
        night, found = self.last, []
        if night is None:
            return []
        if night.status in UNFINISHED:
            found.append((headline(night).rstrip("."), reasons_of(night)))
        elif night.model is not None and night.model.reasons:
            verdict = "is worse than its baseline" if night.model.status == "worse" else "was held back"
            found.append((f"Why model {night.model.version} {verdict}", list(night.model.reasons)))
        if self.entries[-1].status == "busy":
            found.append((headline(self.entries[-1]).rstrip("."), reasons_of(self.entries[-1])))
        return found

    def table_values(self) -> dict[str, Any]:
        """What the table of nights shows beyond the summary's `nights`, with one row for each of them."""
        rows = [
            {
                "started": moment(night.started),
                "status": status_text(night),
                "is_unfinished": night.status in UNFINISHED,
                "report": self.link(night.model.report) if night.model else None,
                "model_in_service": model_label(night.model_version_in_service),
                "remarks": [*reasons_of(night), *night.warnings],
            }
            for night in self.entries
        ]
        return {"rows": rows, "has_model": self.trained is not None, "benchmarks": self.benchmarks}

    def link(self, report: str | None) -> str | None:
        """The relative URL of a page in the table's directory; None for any other, and once it is deleted."""
        prefix = f"{self.root}/"
        if report is None or not report.startswith(prefix):
            return None
        relative = report.removeprefix(prefix)
        is_kept = not isinstance(self.root, Path) or (self.root / relative).exists()
        return f"./{quote(relative)}" if is_kept else None

    def lead(self, of_version: str) -> str:
        """The page's first sentences, given those on the newest version."""
        night = self.last
        if night is None:
            return of_version or "No refresh has run yet."
        if night.status in (*UNFINISHED, "running", "busy") or not of_version:
            readers = "have no version yet" if self.latest is None else f"get version {self.latest}"
            return f"{headline(night)} Readers {readers}."
        first = headline(night) if night.status == "unchanged" else ""
        return " ".join(
            filter(
                None, (first, of_version, model_text(night.model) if night.model else "", health_text(night))
            )
        )

    def cards(self, of_version: list[Card]) -> list[Card]:
        """The version's cards; the last gives way to the win rate of the newest model, if there is one."""
        model = self.trained.model if self.trained else None
        if (
            not of_version
            or model is None
            or model.win_rate is None
            or model.low is None
            or model.high is None
        ):
            return of_version
        card = Card(
            f"Win rate of model {model.version}",
            words.percent(model.win_rate),
            detail=f"against its baseline; {model.status.replace('_', ' ')}",
            interval=(model.low, model.win_rate, model.high),
        )
        return [*of_version[:-1], card]

    def summary(self, of_version: dict[str, Any]) -> dict[str, Any]:
        """The table's `summary.json`. `date`, `promoted` and `reasons` follow a night that did not finish."""
        night, success = self.last, self.last_success
        content = {"version": None, "promoted": False, "latest": self.latest, "reasons": []} | of_version
        if night is not None and night.status in UNFINISHED:
            content |= {"date": night.date, "promoted": False, "reasons": reasons_of(night)}
        content |= {
            "status": night and night.status,
            "health": night and night.health,
            "last_night": night and night.to_dict(),
            "last_success": success and success.finished,
            "model_in_service": self.pointer and self.pointer.model,
            "nights": [each.to_dict() for each in self.entries],
        }
        return strict(content)
