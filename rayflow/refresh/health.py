"""Whether a night needs a person. Exit code 3 alone does not say: most held-back models are ordinary results."""

from __future__ import annotations

from rayflow.core.verdict_rules import Rule
from rayflow.refresh.history import Entry, Health

_NO_HARM = {Rule.NO_GAIN, Rule.LOWER_MEAN, Rule.CONSTANT}


def health_of(entry: Entry, stalled_after: int | None) -> Health:
    """Of a night that ran to its end. `stalled_after` is None without `refresh.promote`."""
    table, model = entry.table, entry.model
    if (table is not None and table.status == "held_back") or (model is not None and model.status == "worse"):
        return "problem"
    if stalled_after is not None and entry.num_held_back >= stalled_after:
        return "stalled"
    if model is None or model.status != "held_back":
        return "ok"
    failed = set(model.training.failed if model.training else ())
    # A model that has failed nothing is held back by a rollback, and waits for a person.
    return "nothing_better" if failed and failed <= _NO_HARM else "problem"
