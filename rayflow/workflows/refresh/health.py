"""Whether a night needs a person. Exit code 3 alone does not say: most held-back models are ordinary results."""

from __future__ import annotations

from rayflow.core.formatting import percent
from rayflow.core.verdict_rules import NO_HARM
from rayflow.results.rated_models import raters_objection
from rayflow.workflows.refresh.history import Entry, Health


def service_warning(entry: Entry) -> str:
    """Of a served model that is worse than model 0, and that the night has not rolled back; "" otherwise."""
    standing = entry.model.served_standing if entry.model else None
    if standing is None or not standing.is_worse or entry.rolled_back:
        return ""
    finding = (
        f"Model {entry.model_version_in_service} is in service, and is worse than model 0: it wins "
        f"{percent(standing.win_rate)} ({percent(standing.low)} to {percent(standing.high)}) of tonight's comparisons."
    )
    advice = "Read its responses. `rayflow table DIRECTORY --rollback-model --version 0` returns to model 0."
    return " ".join(filter(None, (finding, standing.clear_loss, advice)))


def ratings_warnings(entry: Entry) -> list[str]:
    """Of a reward that the raters disagree with, and of a served model that they find worse."""
    found = []
    if entry.reward and entry.reward["fall"] and not entry.reward["digest"]:
        found.append(f"{entry.reward['fall']} Read the responses, and retrain or correct the reward.")
    if entry.model_in_service and (objection := raters_objection(entry.model_in_service)):
        found.append(f"{objection} It is in service, and there is no earlier model to return to.")
    return found


def health_of(entry: Entry, stalled_after: int | None) -> Health:
    """Of a night that ran to its end. `stalled_after` is None without `refresh.promote`."""
    table, model = entry.table, entry.model
    if (table is not None and table.status == "held_back") or (model is not None and model.status == "worse"):
        return "problem"
    if entry.rolled_back or service_warning(entry) or ratings_warnings(entry):
        return "problem"
    if stalled_after is not None and entry.num_held_back >= stalled_after:
        return "stalled"
    if model is None or model.status != "held_back":
        return "ok"
    failed = set(model.training.failed if model.training else ())
    # A model that has failed nothing is held back by a rollback, and waits for a person.
    return "nothing_better" if failed and failed <= NO_HARM else "problem"
