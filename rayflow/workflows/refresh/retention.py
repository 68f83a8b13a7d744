"""What is removed after a night: the data of old versions, working files, and old models."""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any

from rayflow.config.refresh import RefreshConfig, RetentionOptions
from rayflow.errors import ModelError
from rayflow.models.resolve import base_of, resolve_model
from rayflow.pipeline.verdict.decision import FILE as VERDICT
from rayflow.report.data_set import CARD
from rayflow.report.page import CONTENT
from rayflow.results.result import result_run
from rayflow.storage.files import write_json
from rayflow.storage.paths import Place, delete, names_in
from rayflow.workflows.refresh.folder import RefreshFolder
from rayflow.workflows.refresh.model.deploy import read_deployment
from rayflow.workflows.refresh.model.serving import Pointer, read_pointer
from rayflow.workflows.refresh.table import rescore
from rayflow.workflows.refresh.table.changes import CHECKED, DAYS, FILES, PENDING, TODO
from rayflow.workflows.refresh.table.delta import PreferenceTable

DAY = 86400.0
PROMOTED_MODELS = 5
"""Kept where `retention.models` does not say."""
NUM_CONTINUED = 2
"""A night continues the latest harmless model among so many held-back ones."""
_REMOVED = "removed.json"
ERASED = "erased.json"
"""Marks a training run of which a deletion of rows has left only the model."""
_STAYING = (_REMOVED, "report.html", "summary.json", VERDICT)


def versions_to_keep(
    promoted: Mapping[int, Mapping[str, Any]], options: RetentionOptions, now: float
) -> set[int]:
    """The promoted versions that stay: the newest ones, and all that are young enough.

    Args:
        promoted: promotions by version.
        options: how many, how long.
        now: Unix time.
    """
    newest = sorted(promoted)[-options.versions :]
    young = [v for v, each in promoted.items() if now - each["promoted"] < options.days * DAY]
    return {*newest, *young}


def clean(folder: RefreshFolder, table: PreferenceTable, options: RetentionOptions) -> list[int]:
    """Remove what need not be kept; returns the versions that cannot be read any more.

    The newest version stays even if it was not promoted: the next refresh reads its prompts.
    """
    head = table.head
    keep = versions_to_keep(folder.promoted(), options, time.time())
    known = [record.version for record in folder.records() if record.removed is None]
    gone = [version for version in known if version not in keep and version != head]
    deleted = table.vacuum(
        {*keep, head}, options.grace_hours
    )  # what interrupted writes have left behind, too
    # The old versions of a table that only grows stay readable, and are not all opened again every night.
    has_lost = gone and (deleted or not table.readable(gone[0]) or not table.readable(gone[-1]))
    removed = [version for version in gone if not table.readable(version)] if has_lost else []
    for version in removed:
        folder.mark_removed(version)
    for record in folder.records():
        if record.removed is not None:
            remove_groups(folder, record.version)
    _remove_runs(folder, options.runs, table.attempt_of(head))
    return removed


def remove_groups(folder: RefreshFolder, version: int) -> None:
    """The copy of a version that its training reads, and what is left of one that was not finished."""
    groups = folder.groups(version)
    names = (f"{groups.name}-*", f".{groups.name}.*", f".{groups.name}-*")
    for path in (groups, *(each for name in names for each in groups.parent.glob(name))):
        delete(path, first=(CARD,))


def _remove_runs(folder: RefreshFolder, keep: int, newest: str | None) -> None:
    """Samples, scores and so on of all attempts but the last ones; their plans and reports stay.

    An attempt that was never finished loses its run as well: should it be gone on with, it computes it again. The
    prompts of the one that wrote the newest version stay: the next refresh tries again those that failed. So do the ids
    of held-back versions that may yet be discarded.
    """
    attempts, latest = sorted(folder.attempts.iterdir(), key=_planned), folder.latest or 0
    unpromoted = {folder.record(version).attempt for version in folder.states() if version > latest}
    for old in attempts[: max(0, len(attempts) - keep)]:
        delete(old / "run")
        delete(old / rescore.DIRECTORY)
        (old / CONTENT).unlink(missing_ok=True)
        if (old / "done.json").exists():
            for name in (*FILES, CHECKED):
                if (name, old.name) != (TODO, newest) and not (
                    name in (PENDING, DAYS) and old.name in unpromoted
                ):
                    (old / name).unlink(missing_ok=True)


def _planned(attempt: Place) -> float:
    """When an attempt was planned, Unix time; 0 if it never got so far."""
    plan = attempt / "plan.json"
    return plan.stat().st_mtime if plan.exists() else 0.0


def training_run(folder: RefreshFolder, version: int) -> Place:
    """The directory of the run that trains on a version."""
    return folder.trained / f"version-{version}"


def trained_versions(folder: RefreshFolder) -> list[int]:
    """The versions that have a training run, in order."""
    names = (name.removeprefix("version-") for name in names_in(folder.trained))
    return sorted(int(name) for name in names if name.isdigit())


def is_model_removed(folder: RefreshFolder, version: int) -> bool:
    """Whether retention has removed the model of a version, or has begun to."""
    return (training_run(folder, version) / _REMOVED).exists()


def is_run_gone(folder: RefreshFolder, version: int) -> bool:
    """Whether retention or a deletion has removed the stages of a version's training."""
    return is_model_removed(folder, version) or (training_run(folder, version) / ERASED).exists()


def clean_models(folder: RefreshFolder, config: RefreshConfig) -> list[int]:
    """Remove training runs but for their reports; returns their versions. With `promote`, call under both locks.

    Whatever `retention.models` says, these stay: the newest, the model in service and the one that it replaced, the one
    that was last deployed, those that the configuration names, and the base model of an adapter that stays.
    """
    promotes, number = config.refresh.promote is not None, config.refresh.retention.models
    if number is None and not promotes:
        return []
    versions, pointer = trained_versions(folder), read_pointer(folder)
    served = [] if pointer is None else sorted(each.version for each in pointer.served)
    keep = {*versions[-1:], *(served if promotes else versions)[-(number or PROMOTED_MODELS) :]}
    continual = config.refresh.continual
    if promotes and continual is not None and continual.accumulate:
        # The newest one's start too: its night may be run again.
        keep |= set(versions[-NUM_CONTINUED - 1 :]) - set(served)
    if pointer is not None:
        keep |= {each.version for each in pointer.lineage()[:2]}
        keep |= {read_deployment(folder).version or pointer.version}
    named = (config.model, config.sample.model, config.reference.model, config.evaluate.baseline_model)
    needed = [resolve_model(model) for model in filter(None, named)]
    needed += list(_bases([*needed, *_models(folder, keep, pointer)]))
    removed = []
    for version in versions:
        run = training_run(folder, version)
        doomed = [name for name in names_in(run) if name not in _STAYING]
        # Without `promote` nothing keeps an earlier night from training still.
        may_be_running = not promotes and not (run / "summary.json").exists()
        if (
            not doomed
            or version in keep
            or may_be_running
            or any(each.startswith(f"{run}/") for each in needed)
        ):
            continue
        write_json(run / _REMOVED, {"removed": time.time()})
        for name in doomed:
            delete(run / name) if (run / name).is_dir() else (run / name).unlink(missing_ok=True)
        remove_groups(folder, version)
        delete(folder.pool(version))
        removed.append(version)
    return removed


def _models(folder: RefreshFolder, versions: Iterable[int], pointer: Pointer | None) -> list[str]:
    runs = (result_run(training_run(folder, version)) for version in versions)
    trained = [run / name / "model" for run in runs for name in names_in(run) if name.endswith("-train")]
    return [*map(str, trained), *([] if pointer is None else [pointer.served[0].path])]


def _bases(models: Iterable[str]) -> Iterable[str]:
    for model in models:
        with suppress(ModelError):
            yield from filter(None, [base_of(model)])
