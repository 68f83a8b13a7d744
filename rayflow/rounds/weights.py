"""What happens to a round's weights after training: they are scaled back into the drift limit, and later deleted."""

from __future__ import annotations

import math
import secrets
from dataclasses import asdict
from functools import partial

from rayflow.config import RunConfig
from rayflow.core.events import inform
from rayflow.errors import ArtifactError
from rayflow.models.resolve import CHECKSUMS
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

DELETED = "model-deleted.txt"
"""In a train stage, in place of its model."""
_SCALED, _SCALING = "scaled-model", "scaling.json"
_TARGET = 0.9
"""Of the limit. Drift falls only roughly with the square of the scale."""
_MAX_SCALINGS = 3


def scale_back(plan: Plan, runner: Runner) -> bool:
    """Move a model that has passed the drift limit towards the original. True if its drift must be measured again.

    The job's entire update is scaled, and not only this round's: at the limit, that one alone would shrink to nothing.
    """
    from rayflow.training.averaging import why_not_averaged, write_average

    config, train = plan.config, plan.artifacts["train"]
    assert isinstance(config, RunConfig)
    limit, drift, model = config.limits.max_drift, mean_kl(plan.artifacts), train.folder / "model"
    if limit is None or drift is None or drift <= limit:
        return False
    extra = train.manifest().extra
    if extra.get("num_scalings", 0) >= _MAX_SCALINGS:
        return False
    scale = max(0.01, math.floor(100 * math.sqrt(_TARGET * limit / drift)) / 100)
    with open_run(config):
        try:
            runner.start([])
            start = drift_start(config)
            average = partial(write_average, start, model, scale, train.folder / _SCALED)
            if runner.beside_trainers(lambda log: why_not_averaged(start, model) or average(log), inform):
                return False
        finally:
            runner.stop()
        scaling = {
            "scale": round(scale * extra.get("scale", 1.0), 4),
            "unscaled_drift": extra.get("unscaled_drift", drift),
            "num_scalings": extra.get("num_scalings", 0) + 1,
            "drift_seconds": extra.get("drift_seconds", 0.0) + plan.artifacts[POLICY_KL].manifest().seconds,
        }
        write_json(train.folder / _SCALING, scaling)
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
