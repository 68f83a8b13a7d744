"""What an operator does to a table and its model: promote by hand, roll back, discard, delete, deploy.

Each function takes the table's directory and returns its entry in the history, whose `reasons` say what was done.
"""

from __future__ import annotations

import os
import secrets
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Any

import pyarrow.compute as pc

from rayflow.core import formatting as words
from rayflow.core.events import inform
from rayflow.errors import ArtifactError, ConfigError
from rayflow.models.resolve import check_model_folder
from rayflow.results.rated_models import raters_objection
from rayflow.storage.lock import Claim
from rayflow.storage.paths import Place, as_place
from rayflow.workflows.refresh import history
from rayflow.workflows.refresh.announce import announce
from rayflow.workflows.refresh.deletion import Matches, RowFilter, erase_copies, find_rows
from rayflow.workflows.refresh.folder import RefreshFolder, VersionRecord
from rayflow.workflows.refresh.history import Entry, TableResult
from rayflow.workflows.refresh.model.deploy import DeployError, deploy, read_deployment
from rayflow.workflows.refresh.model.gate import read_model, read_models
from rayflow.workflows.refresh.model.serving import (
    Pointer,
    ServedModel,
    put_in_service,
    required_pointer,
    store_pointer,
    successor,
)
from rayflow.workflows.refresh.retention import is_model_removed, trained_versions
from rayflow.workflows.refresh.reward.serving import roll_back_reward
from rayflow.workflows.refresh.table.changes import Attempt, rows_of
from rayflow.workflows.refresh.table.delta import PreferenceTable
from rayflow.workflows.refresh.table.measure import COLUMNS, measure

Location = str | os.PathLike[str] | Place
_NUM_LISTED = 20


def promote_version(path: Location, version: int | None) -> Entry:
    """Give a version that was held back to the readers.

    Raises:
        ArtifactError: there is no such version, or retention removed its data.
        BusyError: a refresh is under way, which may promote or remove versions itself.
        ConfigError: no version is named, it was discarded, or readers have a later one already.
    """
    folder, entry = RefreshFolder.open(as_place(path)), Entry(action="promote")
    if version is None:
        raise ConfigError("Specify which version to release: --version N.")
    with folder.locked(f"release of version {version}") as lock:
        record, latest = folder.record(version), folder.latest
        if latest is not None and version <= latest:
            raise ConfigError(
                f"Readers have version {latest}; a version before it cannot be released any more. To return to one "
                "that was released, use --rollback."
            )
        if folder.state_of(version) == "discarded":
            raise ConfigError(
                f"Version {version} was discarded. To compute its day again, refresh --date {record.date}."
            )
        _check_readable(folder, record, "released", "Release a later version, or run the refresh again.")
        lock.check()
        folder.promote(version, by="hand", restores=record.restores)
        Attempt(folder.attempts / record.attempt).finish_days(folder, version)
    return _done(folder, entry, f"Released version {version} manually.", table=_current(folder))


def rollback_table(path: Location, version: int | None = None) -> Entry:
    """Give readers the rows of an earlier promoted version again; by default of the one before the current one.

    They get it as a new version, so the highest number in `promoted/` is still the one to read. No data is copied.

    Raises:
        ArtifactError: there is no such version, or retention removed its data.
        BusyError: a refresh is under way.
        ConfigError: there is no earlier version, or the named one was never promoted.
    """
    folder, entry = RefreshFolder.open(as_place(path)), Entry(action="rollback")
    with folder.locked("rollback") as lock:
        before = folder.lineage()
        told = [_restore(folder, _previous(folder) if version is None else version, lock)]
    if undone := [each for each in before if each not in folder.lineage()]:
        told.append(
            f"The next refresh recomputes the prompts of version {', '.join(map(str, undone))}. To drop them "
            "instead: --discard --version N."
        )
    return _done(folder, entry, *told, *_model_advice(folder), table=_current(folder))


def discard_version(path: Location, version: int | None) -> Entry:
    """Drop the rows that a version computed, and do not compute their prompts again unless later data brings them.

    Where readers have such rows, they get a new version without them, and with the rows that those had replaced.

    Raises:
        ArtifactError: there is no such version, or retention removed data that is needed.
        BusyError: a refresh is under way.
        ConfigError: no version is named, it is the first one, or no refresh made it.
    """
    folder, entry = RefreshFolder.open(as_place(path)), Entry(action="discard")
    if version is None:
        raise ConfigError("Specify which version to discard: --version N.")
    table, told = PreferenceTable(folder.table), []
    with folder.locked(f"discarding version {version}") as lock:
        record, lineage = folder.record(version), folder.lineage()
        if record.operation is not None:
            raise ConfigError(
                f"Version {version} was made by a {record.operation}, and computed no rows. Undo it with --rollback "
                "--version N."
            )
        if lineage[:1] == [version]:
            raise ConfigError(
                f"Version {version} is the first that was released, so there is none to return to. Correct "
                f"the data of {record.date}, and run: rayflow refresh CONFIG --date {record.date} --recompute. "
                "To erase single rows, use --delete."
            )
        attempt = table.attempt_of(version) or record.attempt
        ids = set(Attempt(folder.attempts / attempt).pending())
        ids |= table.ids(version, pc.field("attempt") == attempt) if table.readable(version) else set()
        # A stored table may have carried the rows of a held-back version into promoted ones.
        in_service = (
            set() if folder.latest is None else table.ids(folder.latest, pc.field("attempt") == attempt)
        )
        ids |= in_service
        parent = lineage[lineage.index(version) - 1] if version in lineage else record.baseline
        if parent is not None and (in_service or version in lineage):
            advice = "Recompute the day instead, with --recompute."
            _check_readable(folder, folder.record(parent), "restored", advice)
        if parent is not None and lineage[-1] == version:
            told.append(_restore(folder, parent, lock))
        elif in_service:
            told.append(_remove_rows(folder, attempt, parent or 0, lock))
        # Last: if this is interrupted, the prompts are computed again, which loses nothing.
        lock.check()
        folder.discard(version, ids, _days_of(folder, record), table.head)
    dropped = (
        f"Discarded version {version} of {record.date}. Its {words.count(len(ids), 'computed prompt')} come back "
        "only if the data of a later refresh has them."
    )
    return _done(folder, entry, dropped, *told, *_model_advice(folder), table=_current(folder))


def delete_rows(path: Location, wanted: RowFilter, is_confirmed: bool) -> Entry:
    """Erase rows from the table, its old versions and all working files. Without `is_confirmed`, only list them.

    Raises:
        BusyError: a refresh or its training is under way.
        ConfigError: no row matches, or the deletion is not confirmed.
    """
    folder, entry = RefreshFolder.open(as_place(path)), Entry(action="delete")
    if not wanted.text.strip():
        raise ConfigError("--delete needs a text that the rows contain, or a row's id.")
    with folder.locked("a deletion") as lock, folder.locked("a deletion", "training"):
        found = find_rows(folder, wanted)
        if not (found.prompts or found.is_quoted):
            raise ConfigError(f"No row of {folder.root} matches, so nothing was deleted.")
        prompts = words.count(len(found.prompts), "prompt") if found.prompts else "quotes of the text"
        if not is_confirmed:
            for text in list(found.prompts.values())[:_NUM_LISTED]:
                inform(f"  {text[-200:]!r}")
            raise ConfigError(f"Found {prompts}. Nothing was deleted: add --yes to erase them for good.")
        if found.prompts:
            folder.add_deleted(found.keys)
            _write_without(folder, found.ids, lock)
        lost = erase_copies(folder, found)
    if not found.prompts:
        quoted = "Deleted quotes of the text. No stored row has it, but an earlier model may have learned from one."
        return _done(folder, entry, quoted, table=_current(folder))
    told = [f"Deleted {prompts}. Later refreshes skip them, also if a file still has them."]
    if lost:
        told.append(f"These versions held them, and can no longer be read or restored: {_numbers(lost)}.")
    return _done(folder, entry, *told, _learners(folder, found), table=_current(folder))


def _write_without(folder: RefreshFolder, ids: set[str], lock: Claim) -> None:
    """A new version with the promoted rows, except these. The next refresh recomputes held-back rows."""
    table, latest, records = PreferenceTable(folder.table), folder.latest, folder.records()
    lock.check()
    new = table.replace(ids, (), f"deletion-{secrets.token_hex(4)}", source=latest or 0)
    if not records:
        return
    measures = {"whole": measure(table.batches(new, COLUMNS)).to_dict()}
    source = records[-1] if latest is None else folder.record(latest)
    record = replace(
        source, version=new, measures=measures, operation="deletion", restores=None, removed=None
    )
    if latest is None:
        folder.write_record(replace(record, passed=False))
    else:
        _promote_new(folder, record, lock)


def _learners(folder: RefreshFolder, found: Matches) -> str:
    """A model continues an earlier one, or trains on its rows again. So all later models count."""
    first = found.first_trained
    models = [each for each in (0, *trained_versions(folder)) if first is not None and each >= first]
    if not models:
        return "No model has learned from them."
    served = history.in_service(folder)["model_version_in_service"]
    text = (
        f"These models have learned from them, or may have: {_numbers(models)}. Their weights are unchanged."
    )
    if served in models:
        start = (
            "model set to a model that never saw them" if first == 0 else "refresh.promote.start_from: base"
        )
        text += f" Model {served} is in service. To replace it, refresh once with {start}, and use --promote-model."
    return text


def _numbers(versions: list[int]) -> str:
    return ", ".join(map(str, versions))


def promote_model(path: Location, version: int | None, deploys: bool = True) -> Entry:
    """Put a model in service that was held back, or rolled back.

    Raises:
        ArtifactError: there is no such model, or retention removed it.
        BusyError: the deploy hook of another process is running.
        DeployError: the pointer has changed, and the hook failed.
    """
    folder = RefreshFolder.open(as_place(path))
    if version is None:
        raise ConfigError("Specify which model to promote: --version N.")
    with _changing_model(folder, "promote_model", "hand", deploys) as change:
        model, record = change.pointer.find(version), read_model(folder, version)
        if model is None and record is None:
            known = ", ".join(str(each.result.version) for each in read_models(folder)) or "none yet"
            raise ArtifactError(f"{folder.root} has no evaluated model {version}. Models: {known}.")
        _check_kept(folder, version)
        if model is None and record is not None:
            base = record.result.training.base if record.result.training else None
            model = successor(folder, change.pointer, version, record.result.path, base)
        change.model = model
    return change.entry


def rollback_model(path: Location, version: int | None = None, deploys: bool = True) -> Entry:
    """Put an earlier model in service again; by default the one that the current model replaced. 0 is the initial one.

    Raises:
        ArtifactError: retention removed it.
        BusyError: the deploy hook of another process is running.
        ConfigError: there is no earlier model, or the named one was never in service.
        DeployError: the pointer has changed, and the hook failed.
    """
    folder = RefreshFolder.open(as_place(path))
    with _changing_model(folder, "rollback_model", "rollback", deploys) as change:
        pointer = change.pointer
        change.model = pointer.find(pointer.lineage()[0].parent if version is None else version)
        if change.model is None and version is None:
            raise ConfigError("Model 0 is in service: there is none before it.")
        if change.model is None:
            served = ", ".join(str(each.version) for each in pointer.served)
            raise ConfigError(
                f"Model {version} has never been in service; these have: {served}. See --promote-model."
            )
        _check_kept(folder, change.model.version)
    return change.entry


def deploy_model(path: Location) -> Entry:
    """Run the deploy hook for the model in service, also if it has succeeded before.

    Raises:
        BusyError: the hook of another process is running.
        ConfigError: the last night's configuration has no hook.
        DeployError: it failed.
    """
    folder, entry = RefreshFolder.open(as_place(path)), Entry(action="deploy")
    required_pointer(folder)
    with folder.locked("deployment", "serving"):
        if not read_deployment(folder).command:
            raise ConfigError("There is no deploy hook. Set refresh.promote.deploy, and run a refresh.")
        pointer = required_pointer(folder)
        return _deployed(folder, entry, pointer, f"Ran the deploy hook for model {pointer.version}.")


class _Change:
    """A change of the model in service: the block sets `model`, and finds `entry` filled in afterwards."""

    def __init__(self, pointer: Pointer, entry: Entry) -> None:
        self.pointer, self.entry = pointer, entry
        self.model: ServedModel | None = None


@contextmanager
def _changing_model(
    folder: RefreshFolder, action: history.Action, by: str, deploys: bool
) -> Iterator[_Change]:
    required_pointer(folder)
    with folder.locked("a change of the model in service", "serving") as lock:
        change = _Change(required_pointer(folder), Entry(action=action))
        yield change
        model, before = change.model, change.pointer
        assert model is not None
        if model.version == before.version and (before.by, by) == ("rollback", "hand"):
            store_pointer(folder, replace(before, by=by))
            told = f"Model {model.version} stays in service. Refreshes may promote new models again."
            change.entry = _done(folder, change.entry, told)
            return
        if model.version == before.version:
            raise ConfigError(f"Model {model.version} is in service already. --deploy runs its hook again.")
        check_model_folder(model.location(folder))
        if objection := raters_objection(model.location(folder)):
            raise ConfigError(f"Model {model.version} is not put in service. {objection}")
        lock.check()
        pointer = put_in_service(folder, before, model, by)
        told = f"Model {pointer.version} is in service in place of model {before.version}: {pointer.exported}"
        if by == "rollback":
            told += "\nNew models are held back until --promote-model names one of them, or this one."
            told = "\n".join([told, *roll_back_reward(folder, model.version)])
        if not read_deployment(folder).is_due(pointer):
            change.entry = _done(folder, change.entry, told)
        elif deploys:
            change.entry = _deployed(folder, change.entry, pointer, told)
        else:
            change.entry = _done(folder, change.entry, told, "The next refresh runs the deploy hook.")


def _deployed(folder: RefreshFolder, entry: Entry, pointer: Pointer, told: str) -> Entry:
    """The entry is stored before the hook runs, which may take long and be interrupted."""
    entry = history.store(folder, _finished(folder, entry, (told,), phase="deploy"))
    try:
        deploy(folder, pointer)
    except DeployError as error:
        failed = replace(entry, status="failed", exit_code=1, deploy="failed", reasons=(told, str(error)))
        announce(None, folder, history.store(folder, failed))
        raise
    return _done(folder, entry, told, deploy="deployed")


def _finished(folder: RefreshFolder, entry: Entry, told: tuple[str, ...], **fields: Any) -> Entry:
    fields |= history.in_service(folder)
    return replace(entry, status="done", exit_code=0, finished=time.time(), reasons=told, **fields)


def _done(folder: RefreshFolder, entry: Entry, *told: str, **fields: Any) -> Entry:
    entry = history.store(folder, _finished(folder, entry, told, **fields))
    inform("\n".join(told))
    announce(None, folder, entry)
    return entry


def _current(folder: RefreshFolder) -> TableResult | None:
    return None if folder.latest is None else TableResult.of(folder.record(folder.latest), "promoted")


def _days_of(folder: RefreshFolder, record: VersionRecord) -> list[str]:
    """The days whose data was read for a version."""
    attempt = Attempt(folder.attempts / record.attempt)
    return [record.date] if attempt.plan is None else attempt.days


def _previous(folder: RefreshFolder) -> int:
    discarded = folder.discarded()
    earlier = [version for version in folder.lineage()[:-1] if version not in discarded]
    if not earlier:
        raise ConfigError(f"{folder.root} has no previous released version to roll back to.")
    return earlier[-1]


def _check_readable(folder: RefreshFolder, record: VersionRecord, what: str, advice: str) -> None:
    if record.removed is not None or not PreferenceTable(folder.table).readable(record.version):
        raise ArtifactError(
            f"Version {record.version} cannot be {what}: retention removed its data. {advice}"
        )


def _check_kept(folder: RefreshFolder, version: int) -> None:
    if is_model_removed(folder, version):
        raise ArtifactError(
            f"Retention has removed model {version}. `rayflow table {folder.root}` lists those that are kept; "
            "refresh.retention.models sets how many."
        )


def _restore(folder: RefreshFolder, version: int, lock: Claim) -> str:
    """Promote a new version with the files of an earlier one; returns the sentence for it."""
    record, state = folder.record(version), folder.state_of(version)
    restores = record.restores or version
    if state == "held_back":
        raise ConfigError(f"Version {version} was never released. To release it, use --promote.")
    if "discarded" in (state, folder.state_of(restores)):
        raise ConfigError(
            f"Version {version} was discarded. To compute its day again, refresh --date {record.date}."
        )
    if restores == folder.lineage()[-1]:
        raise ConfigError(f"Readers have the rows of version {version} already.")
    _check_readable(
        folder, record, "restored", f"`rayflow table {folder.root}` lists the versions that are kept."
    )
    lock.check()
    new = PreferenceTable(folder.table).replace((), (), f"rollback-{secrets.token_hex(4)}", source=version)
    _promote_new(folder, replace(record, version=new, operation="rollback", restores=restores), lock)
    told = f"Rolled back to version {version}: readers get its rows as version {new}."
    return " ".join([told, *roll_back_reward(folder, version)])


def _remove_rows(folder: RefreshFolder, attempt: str, parent: int, lock: Claim) -> str:
    """Promote a new version without an attempt's rows, and with those of `parent` that they replaced."""
    table, latest = PreferenceTable(folder.table), folder.latest
    assert latest is not None
    removed = table.ids(latest, pc.field("attempt") == attempt)
    lock.check()
    earlier = rows_of(table, parent, sorted(removed))
    new = table.replace(removed, earlier, f"discard-{secrets.token_hex(4)}", source=latest)
    measures = {"whole": measure(table.batches(new, COLUMNS)).to_dict()}
    record = replace(
        folder.record(latest), version=new, measures=measures, operation="discard", restores=None
    )
    _promote_new(folder, record, lock)
    return f"Readers get version {new}, without {words.count(len(removed), 'row')} of it."


def _promote_new(folder: RefreshFolder, record: VersionRecord, lock: Claim) -> None:
    """Record and promote a version that an operator made. `record` is a copy of its source's."""
    whole = record.measures["whole"]
    counts = {
        "read": 0,
        "dropped": {},
        "carried": whole["rows"],
        "restored": 0,
        "todo": {},
        "gone": 0,
        "failed": 0,
    }
    folder.write_record(
        replace(
            record,
            created=time.time(),
            counts=counts,
            measures={"whole": whole},
            verdicts=[],
            baseline=folder.latest,
            passed=True,
        )
    )
    lock.check()
    folder.promote(record.version, by=str(record.operation), restores=record.restores)


def _model_advice(folder: RefreshFolder) -> list[str]:
    """The table and the model are rolled back separately."""
    version = history.in_service(folder)["model_version_in_service"]
    withdrawn = [v for v, state in folder.states().items() if state in ("rolled_back", "discarded")]
    if not version or not any(v <= version and v in folder.promoted() for v in withdrawn):
        return []
    return [
        f"Model {version} stays in service, and may have learned from withdrawn rows: see --rollback-model."
    ]
