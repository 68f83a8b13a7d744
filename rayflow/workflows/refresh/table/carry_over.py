"""What a refresh may take over from the table: which rows are trusted, and which prompts are still owed."""

from __future__ import annotations

from rayflow.workflows.refresh.folder import RefreshFolder, VersionRecord
from rayflow.workflows.refresh.table.changes import Attempt, Base
from rayflow.workflows.refresh.table.delta import PreferenceTable

_OF_COUNTS = frozenset({"min_rows", "max_failure_rate", "max_lost"})
"""Checks that say nothing against the rows that are there."""
_OF_RESPONSES = frozenset({"min_distinct", "max_length_drift"})
"""Checks that no other score can change."""


def base_of(folder: RefreshFolder, table: PreferenceTable, date: str) -> Base:
    """What the night of this day starts from."""
    if not table.exists:
        return Base(table)
    head, latest, states = table.head, folder.latest, folder.states()
    record = folder.record(head) if head in states else None
    maker, undone = maker_of(folder, table, head), []
    if record is not None and record.operation is not None:
        made = [each for each in folder.records() if each.operation is None]
        lineage = folder.lineage()
        last_kept = max((each.version for each in made if each.version in lineage), default=0)
        undone = [each.version for each in made if each.version > last_kept and table.readable(each.version)]
        maker = maker_of(folder, table, made[-1].version)
    is_rejected = record is not None and head != latest and (not record.passed or states[head] == "discarded")
    rescores = (
        record is not None and is_rejected and states[head] == "held_back" and _responses_stand(record, date)
    )
    is_suspect = bool(undone) or (is_rejected and not rescores)
    # A refresh that ran after a discard has left its prompts out already.
    oldest = min([head, *undone, *((table.written(maker.name) or 0,) if maker else ())])
    discards = {
        version: each["head"] for version, each in folder.discarded().items() if each["head"] >= oldest
    }
    by_age = sorted(discards, key=discards.__getitem__)
    return Base(
        table=table,
        head=head,
        latest=latest,
        maker=maker,
        unjudged=None if is_rejected or maker is None else table.attempt_of(head),
        undone=tuple(reversed(undone)),
        discarded={key: discards[version] for version in by_age for key in folder.discarded_ids(version)},
        reusable=tuple(dict.fromkeys(v for v in (None if is_suspect else head, latest) if v is not None)),
        is_suspect=is_suspect,
        rescores=rescores,
    )


def maker_of(folder: RefreshFolder, table: PreferenceTable, version: int) -> Attempt | None:
    """The attempt that wrote a version; None of the empty one."""
    name = table.attempt_of(version)
    return None if name is None else Attempt(folder.attempts / name)


def _responses_stand(record: VersionRecord, date: str) -> bool:
    """Whether a held-back version's responses are scored again, which saves sampling them.

    Bad responses move the rewards just as a bad reward does. So after a check of the rewards they get one more chance,
    on their own day, and later nights sample anew.
    """
    failed = {verdict["check"] for verdict in record.verdicts if not verdict["passed"]}
    return failed <= _OF_COUNTS or (record.date == date and not failed & _OF_RESPONSES)
