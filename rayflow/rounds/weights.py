"""What happens to a round's weights after training: they may be scaled back, and are later deleted."""

from __future__ import annotations

import math
import secrets
from collections.abc import Mapping
from dataclasses import asdict
from functools import partial
from typing import Any

from rayflow.config import RunConfig
from rayflow.core.events import inform
from rayflow.errors import ArtifactError
from rayflow.models.resolve import CHECKSUMS, resolve_model
from rayflow.pipeline.plan import Plan, stored_stages
from rayflow.pipeline.run_dir import open_run
from rayflow.pipeline.runners.base import Runner
from rayflow.pipeline.stages.drift import POLICY_KL, mean_kl
from rayflow.plans.drift import drift_start
from rayflow.rounds.decisions import next_start
from rayflow.rounds.history import History
from rayflow.storage.artifact import WHOLE_BY, Artifact
from rayflow.storage.files import read_json, write_json
from rayflow.storage.paths import Place, delete, forget_local, move
from rayflow.training.metrics import TARGET_KL, TASK_KL

DELETED = "model-deleted.txt"
"""In a train stage, in place of its model."""
_SCALED, _SCALING = "scaled-model", "scaling.json"
_TARGET = 0.9
"""Of the limit. Drift falls only roughly with the square of the scale."""
_MAX_SCALINGS = 3
STEP_SCALE = "step_scale"
_MAX_OVERSHOOT = 4.0
"""Times the target KL, which is twice the intended distance."""


def scale_back(plan: Plan, runner: Runner) -> bool:
    """Shrink an update that has passed its target KL by far, or the drift limit. True if drift must be measured again.

    For drift, the job's entire update is scaled, and not only this round's: at the limit, that one alone would shrink
    to nothing.
    """
    config, train = plan.config, plan.artifacts["train"]
    assert isinstance(config, RunConfig)
    if not train.committed:
        return False
    extra = train.manifest().extra
    # A model that has answered held-out prompts may have been kept, and must stay as it is.
    sampled = (name for name in plan.dependents(["train"]) if plan.stages[name].role.task == "sample")
    is_measured = any(
        plan.artifacts[name].committed and plan.stages[name].role.purpose != "drift" for name in sampled
    )
    if (
        not is_measured
        and (scale := overshoot_scale(extra))
        and _average(plan, runner, resolve_model(config.model), scale, {STEP_SCALE: scale})
    ):
        inform(
            f"The training moved the model far beyond its target KL, so its update is multiplied by {scale:g}."
        )
        return True
    limit, drift = config.limits.max_drift, mean_kl(plan.artifacts)
    if limit is None or drift is None or drift <= limit or extra.get("num_scalings", 0) >= _MAX_SCALINGS:
        return False
    scale = _root(_TARGET * limit / drift)
    scaling = {
        "scale": round(scale * extra.get("scale", 1.0), 4),
        "unscaled_drift": extra.get("unscaled_drift", drift),
        "num_scalings": extra.get("num_scalings", 0) + 1,
        "drift_seconds": extra.get("drift_seconds", 0.0) + plan.artifacts[POLICY_KL].manifest().seconds,
    }
    return _average(plan, runner, drift_start(config), scale, scaling)


def overshoot_scale(extra: Mapping[str, Any]) -> float | None:
    """What brings an adaptive training back to its target, by its manifest; None if it is near enough, or scaled.

    The first step's rate is a guess, which later steps cannot take back. A small KL may be mostly rounding noise.
    """
    last = extra.get("last") or {}
    kl, target = last.get(TASK_KL), last.get(TARGET_KL)
    if (
        STEP_SCALE in extra
        or "scale" in extra
        or not (kl and target)
        or kl <= _MAX_OVERSHOOT * max(target, 1.0)
    ):
        return None
    return _root(target / kl)


def _root(fraction: float) -> float:
    """The scale that leaves this fraction of a KL."""
    return max(0.01, math.floor(100 * math.sqrt(fraction)) / 100)


def _average(plan: Plan, runner: Runner, start: str, scale: float, noted: dict[str, Any]) -> bool:
    """Move the trained model towards `start`, and add `noted` to its manifest. False if the two cannot be averaged."""
    from rayflow.training.averaging import why_not_averaged, write_average

    folder = plan.artifacts["train"].folder
    model = folder / "model"
    with open_run(plan.config):
        try:
            runner.start([])
            average = partial(write_average, start, model, scale, folder / _SCALED)
            if runner.beside_trainers(lambda log: why_not_averaged(start, model) or average(log), inform):
                return False
        finally:
            runner.stop()
        write_json(folder / _SCALING, noted)
    finish_scaling(plan)
    return True


def finish_scaling(plan: Plan) -> None:
    """Put the scaled model in the trained one's place. After a kill at any line, another call completes that."""
    train = plan.artifacts["train"]
    if not (train.folder / _SCALING).is_file():
        return
    with open_run(plan.config):
        for name in reversed(plan.dependents(["train"])[1:]):
            plan.artifacts[name].set_aside()
        manifest = asdict(train.manifest())
        manifest["extra"] |= read_json(train.folder / _SCALING)
        write_json(train.folder / "manifest.json", manifest)
        if (train.folder / _SCALED / CHECKSUMS).is_file():
            delete(train.folder / "model", first=(CHECKSUMS,))
            move(train.folder / _SCALED, train.folder / "model", last=(CHECKSUMS,))
        (train.folder / _SCALING).unlink()


def delete_unused(root: Place, history: History) -> None:
    """Delete the checkpoints of finished rounds, and under `auto` the models that nothing will read again.

    The result's own starting model stays, because `rayflow select` and a recomputed stage begin with it. So does the
    warm-up's model, from which the rounds start again under other settings.
    """
    results = {
        number: history.rounds[number - 1] for number in (history.chosen, *history.delivered) if number
    }
    needed = {next_start(history), *results, *(each.start for each in results.values())}
    needed |= {1} if history.has_warm_up else set()
    for round_ in history.rounds:
        for train in stored_stages(root / round_.name).get("train", []) if round_.result else ():
            delete(train / "checkpoints")
            if history.is_auto and round_.number not in needed and (train / "model").exists():
                (train / DELETED).write_text("A better round has superseded this model, so it was deleted.\n")
                forget_local(train / "model")
                delete(train / "model", first=(CHECKSUMS,))


def has_lost_model(run: Place) -> bool:
    """Whether `delete_unused` has deleted a round's model."""
    return any((train / DELETED).is_file() for train in stored_stages(run).get("train", []))


def stored_model(train: Artifact) -> Place:
    """The model of a finished train stage.

    Raises:
        ArtifactError: the stage is not finished, or its round was superseded.
    """
    train.manifest()
    if (train.folder / DELETED).is_file():
        run = train.folder.parent
        raise ArtifactError(
            f"The model of {run} was deleted, because a better round superseded it. {run.parent} means the best round."
        )
    return train.folder / "model"


def set_aside_round(run: Place) -> None:
    """Move a round into the job's `.replaced`, so that its number can be trained again."""
    if run.exists():
        replaced = run.parent / ".replaced"
        replaced.mkdir(exist_ok=True)
        move(run, replaced / f"{run.name}-{secrets.token_hex(4)}", ("run.json", *WHOLE_BY))
