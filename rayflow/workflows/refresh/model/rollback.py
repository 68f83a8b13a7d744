"""When a night takes the model in service back by itself: people or the gate have found it clearly worse."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from rayflow.core.verdict_rules import LOSSES
from rayflow.results.rated_models import raters_objection
from rayflow.workflows.refresh.folder import RefreshFolder
from rayflow.workflows.refresh.history import ModelResult
from rayflow.workflows.refresh.model.gate import read_models
from rayflow.workflows.refresh.model.serving import INITIAL, Pointer, ServedModel
from rayflow.workflows.refresh.retention import is_model_removed


@dataclass(frozen=True)
class Rollback:
    """The model to return to, and why."""

    model: ServedModel
    reason: str


def due_rollback(folder: RefreshFolder, pointer: Pointer) -> Rollback | None:
    """It follows from what is stored, so the next night completes a rollback that a kill has prevented."""
    if pointer.version == INITIAL:
        return None
    usable = [
        each
        for each in pointer.lineage()[1:]
        if not is_model_removed(folder, each.version) and not raters_objection(each.location(folder))
    ]
    if usable and (objection := raters_objection(pointer.model)):
        return Rollback(usable[0], objection)
    # The gate has compared it with model 0, and with no model in between.
    if pointer.served[0] in usable:
        loss = _loss_to_initial(pointer, [each.result for each in read_models(folder)])
        return Rollback(pointer.served[0], f"It is clearly worse than model 0. {loss}") if loss else None
    return None


def _loss_to_initial(pointer: Pointer, models: Sequence[ModelResult]) -> str:
    """What the gate has found since the model came into service, unless a person put it there despite a known loss."""
    losses = {
        model.training.change: model.baseline_standing.clear_loss
        for model in models
        if model.training and model.baseline_standing and model.baseline_standing.clear_loss
        if (model.training.served, model.training.base) == (pointer.version, pointer.served[0].path)
    }
    own = (model.training for model in models if model.version == pointer.version)
    was_known = losses.keys() - {pointer.change} or any(each and LOSSES & {*each.failed} for each in own)
    return "" if pointer.by == "hand" and was_known else losses.get(pointer.change, "")
