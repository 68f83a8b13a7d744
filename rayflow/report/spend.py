"""What a job has spent on endpoints, by stage and source, for its report."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from rayflow.core.formatting import NONE, count
from rayflow.endpoints.ledger import read_ledger, total
from rayflow.endpoints.meter import amount, in_units
from rayflow.endpoints.options import Budget
from rayflow.endpoints.usage import Usage, money
from rayflow.pipeline.accounts import rounds_beside, spent_so_far
from rayflow.report.page import attributes
from rayflow.storage.paths import Place


@dataclass(frozen=True)
class SpendRow:
    """One source in one stage, or the total."""

    stage: str
    source: str
    usage: Usage

    @property
    def cost(self) -> str:
        """A lower bound where a part had no price."""
        usage = self.usage
        if usage.unpriced_requests >= usage.requests:
            return NONE
        return ("≥ " if usage.unpriced_requests else "") + money(usage.cost)


@dataclass(frozen=True)
class SpendSection:
    """The ledger of one job.

    Attributes:
        budget: the job's, if it has one.
        all_rounds: what all rounds have spent; None for a job that is not a round.
    """

    rows: tuple[SpendRow, ...]
    total: SpendRow
    budget: Budget | None = None
    all_rounds: Usage | None = None

    @property
    def notes(self) -> list[str]:
        """Sentences for below the table."""
        usage, notes = self.total.usage, []
        used = in_units(self.all_rounds or usage)
        if self.all_rounds is not None:
            together = SpendRow("", "", self.all_rounds)
            cost = f", cost {together.cost}" if together.cost != NONE else ""
            notes.append(
                f"All rounds so far: {used['requests']:,.0f} requests, {used['tokens']:,.0f} tokens{cost}."
            )
        notes += [
            f"budget.{unit} is {amount(unit, limit)}, of which {amount(unit, used[unit])} is spent."
            for unit, limit in self.budget or ()
            if limit is not None
        ]
        if usage.unpriced_requests:
            notes.append(f"{count(round(usage.unpriced_requests), 'request')} had no price.")
        if usage.estimated_requests:
            notes.append(
                f"The server reported no usage for {count(round(usage.estimated_requests), 'request')}: their tokens "
                "are estimated from the length of the texts."
            )
        return notes

    def section_values(self) -> dict[str, Any]:
        """For the page's table."""
        *rows, total = (
            attributes(each, "stage", "source", "usage", "cost") for each in (*self.rows, self.total)
        )
        return {"rows": rows, "total": total, "notes": self.notes}

    def numbers(self) -> dict[str, Any]:
        """For `summary.json`: `total`, `rows` with `stage` and `source`, and `budget`."""
        return {
            "total": self.total.usage.numbers(),
            "rows": [{"stage": row.stage, "source": row.source, **row.usage.numbers()} for row in self.rows],
            "budget": None if self.budget is None else self.budget.model_dump(),
        }


def spend_section(root: Place, budget: Budget | None = None) -> SpendSection | None:
    """Of the job in `root`; None if it has sent no request."""
    ledger = read_ledger(root)
    if not ledger:
        return None
    return SpendSection(
        rows=tuple(SpendRow(stage, source, usage) for (stage, source), usage in sorted(ledger.items())),
        total=SpendRow("Total", "", total(ledger)),
        budget=budget,
        all_rounds=total(spent_so_far(root)) if len(rounds_beside(root)) > 1 else None,
    )
