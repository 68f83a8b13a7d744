"""The steps of the schedules' ledger. SQLite's transaction makes them safe under a kill and under other openers."""

from __future__ import annotations

import sqlite3
from pathlib import Path

from rayflow.storage.versions import Format

STEPS = ("ALTER TABLE schedules ADD COLUMN submit TEXT",)
"""Each brings the ledger to the next format, from format 1."""


def ledger_format() -> int:
    """Today's, which is the database's `user_version`."""
    return 1 + len(STEPS)


def migrate_ledger(database: sqlite3.Connection, number: int, path: Path) -> None:
    """Call it inside a transaction.

    Raises:
        ArtifactError: a later release wrote the ledger.
    """
    Format("schedules", ledger_format()).check(number, path)
    for statement in STEPS[number - 1 :]:
        database.execute(statement)
