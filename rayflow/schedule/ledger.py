"""The ledger of schedules: one SQLite file, which is whole after a kill -9 or a power cut at any moment.

    <state>/ledger.sqlite     schedules, runs, notes, and the times that have been claimed
    <state>/locks/<name>      held by whoever runs the schedule
    <state>/logs/<name>/      one file per run

It holds names, paths and times, and no setting or secret of a configuration. SQLite and the locks need a disk
of this machine; what the command makes is in its own storage. SQLite's rollback journal, not its write-ahead
log: every commit is on the disk before the command starts.

The kernel keeps the locks: they end with their last owner, also by kill -9, and none is ever stale. A run's
lock is inherited by the process around the command and by the command. So "is it still running?" is one
question to the kernel, whichever of the processes has died, and no process id is ever trusted.
"""

from __future__ import annotations

import contextlib
import fcntl
import json
import os
import re
import sqlite3
import time
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, Literal

from rayflow.errors import ArtifactError, ConfigError
from rayflow.migrate.schedules import ledger_format, migrate_ledger
from rayflow.schedule.times import Times

_BUSY_TIMEOUT_S = 30.0
_MAX_CLAIMS = 100_000

BUSY = 75
RESULTS = {0: "ok", 3: "held back", 4: "over budget", BUSY: "busy"}
"""What the exit codes of a refresh say: done, a table or a model held back, stopped by its budget, another is at it."""

Missed = Literal["run-once", "run-all", "skip"]
Command = Literal["refresh", "run"]
State = Literal["running", "done", "interrupted"]
NoteKind = Literal["down", "busy", "paused", "again", "clock"]

TABLES = """
CREATE TABLE schedules (
    name TEXT PRIMARY KEY, config TEXT, folder TEXT, cron TEXT, timezone TEXT, command TEXT, program TEXT,
    missed TEXT, keep INTEGER, paused INTEGER, cursor REAL, submit TEXT
);
CREATE TABLE runs (
    id INTEGER PRIMARY KEY AUTOINCREMENT, schedule TEXT, scheduled REAL, date TEXT, state TEXT,
    attempts INTEGER, lost INTEGER, started REAL, finished REAL, exit_code INTEGER, pid INTEGER, log TEXT
);
CREATE INDEX runs_by_schedule ON runs (schedule, id);
CREATE TABLE notes (
    id INTEGER PRIMARY KEY AUTOINCREMENT, schedule TEXT, kind TEXT, first REAL, last REAL, count INTEGER
);
CREATE TABLE claims (schedule TEXT, scheduled REAL, PRIMARY KEY (schedule, scheduled)) WITHOUT ROWID;
"""


class Ledger:
    """An open ledger. Several processes may hold one; every change is a transaction. A read-only one can be listed.

    Args:
        folder: made if it is missing, for this user only.

    Raises:
        ArtifactError: it cannot be opened, is damaged, or is a later version's.
    """

    def __init__(self, folder: Path) -> None:
        self.folder = folder.expanduser().absolute()
        self.path = self.folder / "ledger.sqlite"
        self._is_read_only = self.path.exists() and not os.access(self.path, os.W_OK)
        try:
            self._db = self._copy_in_memory() if self._is_read_only else self._connect()
            self._db.row_factory = sqlite3.Row
            with self._transaction():
                self._prepare()
        except (sqlite3.Error, OSError) as error:
            raise self._unusable(str(error)) from error

    def _connect(self) -> sqlite3.Connection:
        for part in (self.folder, self.folder / "locks", self.folder / "logs"):
            part.mkdir(parents=True, exist_ok=True, mode=0o700)
        database = sqlite3.connect(self.path, timeout=_BUSY_TIMEOUT_S, isolation_level=None)
        database.execute("PRAGMA synchronous = FULL")
        self.path.chmod(0o600)
        return database

    def _copy_in_memory(self) -> sqlite3.Connection:
        copy = sqlite3.connect(":memory:", isolation_level=None)
        with contextlib.closing(sqlite3.connect(f"{self.path.as_uri()}?mode=ro", uri=True)) as stored:
            stored.backup(copy)
        return copy

    def _unusable(self, cause: str) -> ArtifactError:
        return ArtifactError(
            f"The schedule database {self.path} cannot be used ({cause}). Its directory must be writable "
            "and on a local disk. Choose another directory with --state."
        )

    def close(self) -> None:
        """Close the file."""
        self._db.close()

    def __enter__(self) -> Ledger:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def transaction(self) -> contextlib.AbstractContextManager[None]:
        """All changes of the block, or none. No other process writes meanwhile."""
        if self._is_read_only:
            raise self._unusable("it is read-only")
        return self._transaction()

    @contextlib.contextmanager
    def _transaction(self) -> Iterator[None]:
        self._db.execute("BEGIN IMMEDIATE")
        try:
            yield
        except BaseException:
            if self._db.in_transaction:  # a full disk has rolled it back already
                self._db.execute("ROLLBACK")
            raise
        self._db.execute("COMMIT")

    def run_lock(self, name: str, patience_s: float = 0.0) -> Lock | None:
        """The right to start a schedule's command; None while its command, or another server, has it."""
        return try_lock(self.folder / "locks" / name, patience_s=patience_s)

    def is_running(self, name: str) -> bool:
        """Whether a command of the schedule is at work, whoever started it."""
        return _is_held(self.folder / "locks" / name)

    def serving(self) -> Lock:
        """A server's sign of life, shared by all servers of this ledger."""
        lock = try_lock(self.folder / "locks" / ".serve", shared=True, patience_s=10.0)
        if lock is None:
            raise ArtifactError(
                f"{self.folder / 'locks' / '.serve'} is held by a process that is not a schedule server."
            )
        return lock

    def is_served(self) -> bool:
        """Whether any server is up."""
        return _is_held(self.folder / "locks" / ".serve")

    # Schedules

    def schedules(self) -> list[Schedule]:
        """All of them, by name."""
        return [schedule_of(row) for row in self._db.execute("SELECT * FROM schedules ORDER BY name")]

    def find(self, name: str) -> Schedule | None:
        """A schedule, if there is one of that name."""
        row = self._db.execute("SELECT * FROM schedules WHERE name = ?", (name,)).fetchone()
        return schedule_of(row) if row else None

    def schedule(self, name: str) -> Schedule:
        """The schedule of that name.

        Raises:
            ConfigError: there is none.
        """
        if found := self.find(name):
            return found
        known = ", ".join(s.name for s in self.schedules()) or "none yet"
        raise ConfigError(f"There is no schedule '{name}' in {self.path}. Known: {known}.")

    def put(self, schedule: Schedule) -> None:
        """Add a schedule, or change the one of its name."""
        values = [plain(getattr(schedule, field)) for field in Schedule.__dataclass_fields__]
        fields = ", ".join(Schedule.__dataclass_fields__)
        self._db.execute(f"INSERT OR REPLACE INTO schedules ({fields}) VALUES ({marks(values)})", values)

    def update(self, name: str, *, paused: bool | None = None, cursor: datetime | None = None) -> None:
        """Change a schedule's state."""
        if paused is not None:
            self._db.execute("UPDATE schedules SET paused = ? WHERE name = ?", (int(paused), name))
        if cursor is not None:
            self._db.execute("UPDATE schedules SET cursor = ? WHERE name = ?", (plain(cursor), name))

    def remove(self, name: str) -> list[Path]:
        """Forget a schedule and its history. Returns the logs, which are the caller's to delete."""
        logs = [run.log for run in self.runs(name)]
        for table in ("runs", "notes", "claims"):
            self._db.execute(f"DELETE FROM {table} WHERE schedule = ?", (name,))
        self._db.execute("DELETE FROM schedules WHERE name = ?", (name,))
        return logs

    # Runs

    def claim(self, schedule: Schedule, scheduled: datetime | None, date: str, now: datetime) -> Run:
        """Begin a run: a scheduled time can be claimed once, ever.

        Raises:
            sqlite3.IntegrityError: it has been.
        """
        if scheduled is not None:
            pair = (schedule.name, plain(scheduled))
            self._db.execute("INSERT INTO claims VALUES (?, ?)", pair)
        added = self._db.execute(
            "INSERT INTO runs (schedule, scheduled, date, started, state, attempts, lost) "
            "VALUES (?, ?, ?, ?, 'running', 1, 0)",
            (schedule.name, plain(scheduled), date, plain(now)),
        )
        stamp = f"{schedule.times.local(scheduled):%Y-%m-%dT%H%M%z}" if scheduled else f"{date}-by-hand"
        log = self.folder / "logs" / schedule.name / f"{stamp}.{added.lastrowid}.log"
        self._db.execute("UPDATE runs SET log = ? WHERE id = ?", (str(log), added.lastrowid))
        return self.run(added.lastrowid)

    def is_claimed(self, name: str, scheduled: datetime) -> bool:
        """Whether a time has been run, or begun."""
        pair = (name, plain(scheduled))
        found = self._db.execute("SELECT 1 FROM claims WHERE schedule = ? AND scheduled = ?", pair)
        return found.fetchone() is not None

    def run(self, run_id: int | None) -> Run:
        """A run by its id.

        Raises:
            ArtifactError: its schedule has been removed meanwhile.
        """
        row = self._db.execute("SELECT * FROM runs WHERE id = ?", (run_id,)).fetchone()
        if row is None:
            raise ArtifactError(f"Run {run_id} is no longer in {self.path}.")
        return run_of(row)

    def runs(self, name: str) -> list[Run]:
        """A schedule's runs, the oldest first."""
        return [
            run_of(r) for r in self._db.execute("SELECT * FROM runs WHERE schedule = ? ORDER BY id", (name,))
        ]

    def unfinished(self, name: str) -> Run | None:
        """The oldest run that has not come to its end."""
        row = self._db.execute(
            "SELECT * FROM runs WHERE schedule = ? AND state != 'done' ORDER BY id LIMIT 1", (name,)
        ).fetchone()
        return run_of(row) if row else None

    def last_run(self, name: str) -> Run | None:
        """The newest run."""
        row = self._db.execute(
            "SELECT * FROM runs WHERE schedule = ? ORDER BY id DESC LIMIT 1", (name,)
        ).fetchone()
        return run_of(row) if row else None

    def set_run(self, run_id: int, **values: Any) -> None:
        """Change columns of a run."""
        pairs = ", ".join(f"{column} = ?" for column in values)
        self._db.execute(f"UPDATE runs SET {pairs} WHERE id = ?", (*map(plain, values.values()), run_id))

    def note(self, name: str, note: Note) -> None:
        """Record times that were not run."""
        values = (name, note.kind, plain(note.first), plain(note.last), note.count)
        self._db.execute(
            "INSERT INTO notes (schedule, kind, first, last, count) VALUES (?, ?, ?, ?, ?)", values
        )

    def notes(self, name: str) -> list[Note]:
        """A schedule's notes, the oldest first."""
        rows = self._db.execute("SELECT * FROM notes WHERE schedule = ? ORDER BY id", (name,))
        return [Note(r["kind"], instant(r["first"]), instant(r["last"]), r["count"]) for r in rows]

    def prune(self, schedule: Schedule) -> list[Path]:
        """Forget what is beyond a schedule's `keep`. Returns logs to delete.

        Claims are kept far longer: they are what stops a time from being run twice.
        """
        name, keep = schedule.name, schedule.keep
        old = (name, name, keep)
        where = "schedule = ? AND id NOT IN (SELECT id FROM {0} WHERE schedule = ? ORDER BY id DESC LIMIT ?)"
        runs = f"{where.format('runs')} AND state = 'done'"
        logs = [Path(r["log"]) for r in self._db.execute(f"SELECT log FROM runs WHERE {runs}", old)]
        self._db.execute(f"DELETE FROM runs WHERE {runs}", old)
        self._db.execute(f"DELETE FROM notes WHERE {where.format('notes')}", old)
        self._db.execute(
            "DELETE FROM claims WHERE schedule = ? AND scheduled <= (SELECT scheduled FROM claims WHERE schedule = ? "
            "ORDER BY scheduled DESC LIMIT 1 OFFSET ?)",
            (name, name, _MAX_CLAIMS),
        )
        return logs

    def _prepare(self) -> None:
        found = self._db.execute("PRAGMA user_version").fetchone()[0]
        if found == 0:  # a new file
            for statement in filter(str.strip, TABLES.split(";")):
                self._db.execute(statement)
        else:
            migrate_ledger(self._db, found, self.path)
        if found != ledger_format():
            self._db.execute(f"PRAGMA user_version = {ledger_format()}")


@dataclass(frozen=True)
class Schedule:
    """One schedule.

    Attributes:
        name: a DNS label, so that every export can carry it.
        config: the configuration, absolute.
        folder: the working directory of the command; relative paths of the configuration start here.
        cron, timezone: see `Times`.
        command: `refresh` is given the day of the scheduled time; `run` is not.
        program: an executable that is given the command's arguments instead of this Python's rayflow.
        missed: what becomes of a time at which nothing could start: "run-once" runs the latest such time as
            soon as possible, "run-all" each of them in order, "skip" waits for the next.
        keep: finished runs whose record and log are kept.
        paused: nothing is started.
        cursor: the times up to here have been dealt with.
        submit: the options of `rayflow submit`, which sends the job to a cluster; None runs it on this machine.
    """

    name: str
    config: Path
    folder: Path
    cron: str
    timezone: str
    command: Command
    program: Path | None
    missed: Missed
    keep: int
    paused: bool
    cursor: datetime
    submit: tuple[str, ...] | None = None

    @property
    def times(self) -> Times:
        """When it runs."""
        return Times(self.cron, self.timezone)

    def arguments(self, date: str | None) -> list[str]:
        """What the program is given; a refresh without a day takes today's."""
        dated = ["--date", date] if self.command == "refresh" and date else []
        if self.submit is not None:
            return ["submit", str(self.config), "--follow", *self.submit, *dated]
        return [self.command, str(self.config), *dated]


@dataclass(frozen=True)
class Run:
    """One scheduled time, or one call by hand, with all attempts at it.

    Attributes:
        scheduled: the time; None for a call by hand.
        date: the day that the command is given, ISO.
        state: "running" also where its processes are gone without a word; who holds the schedule's lock knows.
        attempts: starts so far.
        lost: attempts that vanished or were killed.
        started, finished: of the last attempt.
        exit_code: of the command; 128 and the signal's number where one ended it.
        pid: of the last attempt's command.
    """

    id: int
    schedule: str
    scheduled: datetime | None
    date: str
    state: State
    attempts: int
    lost: int
    started: datetime | None
    finished: datetime | None
    exit_code: int | None
    pid: int | None
    log: Path

    @property
    def result(self) -> str:
        """In a word."""
        if self.state == "interrupted" and self.exit_code == BUSY:
            return "busy, will be retried"
        if self.state != "done":
            return self.state
        return RESULTS.get(self.exit_code or 0, "failed")


@dataclass(frozen=True)
class Note:
    """Times that were not run, and why; or a clock that was set back.

    Attributes:
        kind: "down" (no server, or a machine asleep, or a clock set forward), "busy" (the run before was still
            going), "paused", "again" (they came a second time and had been run), "clock" (it was set back from
            `last` to `first`).
        first, last, count: the times; `count` is at least that where it is `MAX_COUNT`.
    """

    kind: NoteKind
    first: datetime
    last: datetime
    count: int


def check_name(name: str) -> str:
    """A name that files, Kubernetes, systemd and Airflow all accept.

    Raises:
        ConfigError: it is not one.
    """
    if not re.fullmatch(r"[a-z0-9]([a-z0-9-]{0,50}[a-z0-9])?", name):
        raise ConfigError(
            f"'{name}' cannot name a schedule: use up to 52 lower-case letters, digits and dashes, with no dash at "
            "either end."
        )
    return name


def state_folder() -> Path:
    """Where the ledger is kept unless told otherwise, by the XDG rules."""
    base = os.environ.get("XDG_STATE_HOME", "")
    return (Path(base) if base.startswith("/") else Path.home() / ".local" / "state") / "rayflow" / "schedule"


def marks(values: list[Any]) -> str:
    """Placeholders of a statement."""
    return ", ".join("?" * len(values))


def plain(value: Any) -> Any:
    """A value as SQLite stores it; instants in seconds since 1970."""
    if isinstance(value, datetime):
        return value.timestamp()
    if isinstance(value, tuple):
        return json.dumps(value)
    return str(value) if isinstance(value, Path) else value


def instant(seconds: float | None) -> Any:
    """An instant from what is stored, UTC."""
    return None if seconds is None else datetime.fromtimestamp(seconds, UTC)


def schedule_of(row: sqlite3.Row) -> Schedule:
    """A schedule from its row."""
    values = dict(row) | {
        "config": Path(row["config"]),
        "folder": Path(row["folder"]),
        "program": Path(row["program"]) if row["program"] else None,
        "paused": bool(row["paused"]),
        "cursor": instant(row["cursor"]),
        "submit": None if row["submit"] is None else tuple(json.loads(row["submit"])),
    }
    return Schedule(**values)


def run_of(row: sqlite3.Row) -> Run:
    """A run from its row."""
    instants = {key: instant(row[key]) for key in ("scheduled", "started", "finished")}
    return Run(**dict(row) | instants | {"log": Path(row["log"])})


class Lock:
    """An open, locked file. Closing it gives the lock back, unless a child has inherited it."""

    def __init__(self, fd: int) -> None:
        self.fd = fd

    def close(self) -> None:
        """Drop this process's share. No explicit unlock: that would take it from the child, too."""
        os.close(self.fd)

    def __enter__(self) -> Lock:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _is_held(path: Path) -> bool:
    if not path.exists():
        return False
    lock = try_lock(path)
    if lock:
        lock.close()
    return lock is None


def try_lock(path: Path, shared: bool = False, patience_s: float = 0.0) -> Lock | None:
    """Take a lock; None if another process has it.

    Args:
        path: the file; made if it is missing.
        shared: with others who share it.
        patience_s: how long it is tried: somebody may only be looking whether it is held.

    Raises:
        ArtifactError: the file cannot be opened, or its storage has no locks.
    """
    try:
        fd = os.open(path, os.O_RDONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
    except OSError as error:
        raise ArtifactError(f"{path} cannot be opened ({error.strerror}).") from error
    until = time.monotonic() + patience_s
    while True:
        try:
            fcntl.flock(fd, (fcntl.LOCK_SH if shared else fcntl.LOCK_EX) | fcntl.LOCK_NB)
            return Lock(fd)
        except BlockingIOError:
            if time.monotonic() >= until:
                os.close(fd)
                return None
            time.sleep(0.02)
        except OSError as error:
            os.close(fd)
            raise ArtifactError(
                f"{path} cannot be locked ({error.strerror}). Keep the schedules on a local disk (--state)."
            ) from error
