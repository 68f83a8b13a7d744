"""Where a refresh keeps everything, and the small records beside its table.

    <runs_dir>/<name>/
      refresh.json               what this folder is
      code.json                  the digests of the user's code that refreshes have seen (see `code_revisions`)
      table/                     the Delta table; its versions are numbered by its log
      versions/00000003.json     what is known of a version, the gate's verdict included
      promoted/00000003.json     exists once that version was promoted; readers read the highest
      discarded/00000004.json    exists once that version was discarded; 00000004.prompts lists what it computed
      history/00000012.json      a night or an operator action (see `history`)
      serving.json               the model in service (see `serving`); deploy.json: whether it is deployed
      models/00000003.json       the verdict on the model that was trained on that version
      days/2026-11-20.json       exists once that day is done; says which version it has; .prompts lists its rows
      held-out/                  each day's held-out rows, and the pool that each model was evaluated on
      prompt-keys/               hashes of the stored prompts, to find duplicates (see `prompt_keys`)
      summaries/                 what nights know of each data file and held-out file (see `summaries`)
      rewards/                   the checks of the reward, and retrained rewards (see `reward.serving`)
      deleted.txt                the hashes of deleted prompts, which no file brings back
      .lock                      who changes the table
      locks/training, serving    who trains, and who changes the model in service
      attempts/2026-11-20-1/     one try at a date: config.yaml, plan.json, todo.jsonl, run/, done.json, report.html
      trained/version-3/         the run that trained on that version, where `train` is asked for
      exports/groups-3/          the version as that run reads it; there until it is done
      report.html                the last refresh's

A promotion is a file that is created exclusively and named by its version, so that promoting twice is
promoting once, and a straggler can never move readers back. A rollback is a new version with an earlier one's files.
"""

from __future__ import annotations

import time
from collections.abc import Iterable
from contextlib import AbstractContextManager
from dataclasses import asdict, dataclass, field, replace
from typing import Any, Literal

from rayflow.errors import ArtifactError
from rayflow.migrate.door import TABLE, migrate
from rayflow.pipeline.run_dir import locked
from rayflow.storage.bucket.path import Bucket
from rayflow.storage.bucket_lock import PROBE, probe
from rayflow.storage.files import create_json, numbers, read_json, replacing, write_json
from rayflow.storage.lock import Claim
from rayflow.storage.paths import Place, as_place, names_in
from rayflow.storage.versions import Format

FORMAT = Format("a nightly table", 1)
"""Of the versions' records."""
SUMMARIES = "summaries"
_MARK = "refresh.json"

State = Literal["current", "promoted", "held_back", "rolled_back", "discarded"]


@dataclass(frozen=True, kw_only=True)
class VersionRecord:
    """What is known of one version of the table.

    Attributes:
        version: its number in the Delta log.
        date: the day it was made for, ISO.
        attempt: the try that made it, such as "2026-11-20-1".
        created: Unix time.
        recipe: policy, and fingerprints of sampling, reward and selection (see `recipe.Recipe`).
        counts: prompts by what became of them (see `counts` in `changes`).
        measures: numbers of the "whole" version and of the "fresh" rows (see `measure.Measures`).
        verdicts: the gate's checks (see `gate.Verdict`).
        baseline: the promoted version it was compared with; None for the first one.
        passed: whether every check passed.
        settings: what each part of the recipe was made of, by its name.
        removed: Unix time at which retention removed its data; None while it is readable.
        operation: "rollback", "discard" or "deletion" if an operator made it; None if a refresh did.
        restores: of a rollback, the version whose rows it has.
    """

    version: int
    date: str
    attempt: str
    created: float
    recipe: dict[str, str]
    counts: dict[str, Any]
    measures: dict[str, Any]
    verdicts: list[dict[str, Any]]
    baseline: int | None
    passed: bool
    settings: dict[str, dict[str, Any]] = field(default_factory=dict)
    removed: float | None = None
    operation: str | None = None
    restores: int | None = None
    format: int = field(default=FORMAT.number)

    @property
    def reasons(self) -> list[str]:
        """Why the gate held it back, a sentence each."""
        return [verdict["reason"] for verdict in self.verdicts if not verdict["passed"]]


class RefreshFolder:
    """The paths and records of one refresh; cheap, holds nothing open."""

    def __init__(self, root: Place) -> None:
        self.root = as_place(root)
        self.table = self.root / "table"
        self.versions = self.root / "versions"
        self.promotions = self.root / "promoted"
        self.days = self.root / "days"
        self.attempts = self.root / "attempts"
        self.history = self.root / "history"
        self.discards = self.root / "discarded"
        self.models = self.root / "models"
        self.trained = self.root / "trained"
        self.held_out = self.root / "held-out"
        self.prompt_keys = self.root / "prompt-keys"
        self.summaries = self.root / SUMMARIES
        self.rewards = self.root / "rewards"
        self._promotions: dict[int, dict[str, Any]] = {}  # a promotion's file never changes

    @classmethod
    def open(cls, path: Place) -> RefreshFolder:
        """The folder of an existing refresh, or the one that a table lies in.

        Raises:
            ArtifactError: neither; or written by a later version.
        """
        path = as_place(path).absolute()
        for root in (path, path.parent):
            if (root / _MARK).exists():
                migrate(root)
                read_json(root / _MARK)
                return cls(root)
        raise ArtifactError(f"{path} holds no nightly table of `rayflow refresh`: it has no {_MARK}.")

    def check(self) -> None:
        """Look whether a refresh may be kept here; nothing is written.

        Raises:
            ArtifactError: the folder holds something else, such as a run, or a later version's refresh.
        """
        # Looked at before the mark: another refresh may be making the folder at this moment, the mark first.
        found = names_in(self.root)
        if (self.root / _MARK).exists():
            self.open(self.root)
        elif any(not name.startswith((f".{_MARK}", PROBE)) for name in found):
            raise ArtifactError(
                f"{self.root} exists and is not a nightly table. Give the refresh another name (--set "
                "name=...) or another location (--set runs_dir=...)."
            )

    def create(self, name: str) -> None:
        """Make the folder, or check that it is one.

        Raises:
            ArtifactError: as `check`.
        """
        self.check()
        if isinstance(self.root, Bucket):
            probe(self.root)
        if not (self.root / _MARK).exists():
            self.root.mkdir(parents=True, exist_ok=True)
            create_json(self.root / _MARK, {"name": name, "created": time.time(), "format": TABLE.number})
        for folder in (self.versions, self.promotions, self.days, self.attempts):
            folder.mkdir(exist_ok=True)

    def locked(
        self, doing: str, part: Literal["training", "serving"] | None = None
    ) -> AbstractContextManager[Claim]:
        """The lock of the table, or of a part that changes independently: a rollback need not wait for a training.

        Args:
            doing: the date or the command, for another process that finds the lock held.
            part: "serving" is held while the pointer is changed, the hook runs, or models are removed.

        Raises:
            BusyError: another process holds it.
        """
        migrate(self.root, is_own=True)
        directory = self.root if part is None else self.root / "locks" / part
        directory.mkdir(parents=True, exist_ok=True)
        return locked(directory, doing)

    @property
    def last_config(self) -> Place | None:
        """The configuration of the last attempt; None before the first."""
        found: list[Place] = [*self.attempts.glob("*/config.yaml")]
        return max(found, key=lambda path: (path.stat().st_mtime_ns, str(path)), default=None)

    def groups(self, version: int, selection: str = "") -> Place:
        """Where a version is written for its training; `selection` names a part of its rows."""
        return self.root / "exports" / f"groups-{version}-{selection}".rstrip("-")

    def pool(self, version: int) -> Place:
        """The directory of the held-out rows that a version's model is evaluated on."""
        return self.held_out / f"version-{version}"

    def deleted_keys(self) -> list[str]:
        """See `table.deleted`."""
        return _read_lines(self.root / "deleted.txt") or []

    def add_deleted(self, keys: Iterable[str]) -> None:
        _write_lines(self.root / "deleted.txt", {*self.deleted_keys(), *keys})

    @staticmethod
    def is_one(path: Place) -> bool:
        """Whether a folder is a refresh's, or the table in one."""
        path = as_place(path).absolute()
        return any((root / _MARK).exists() for root in (path, path.parent))

    @property
    def name(self) -> str:
        """The refresh's name."""
        return str(read_json(self.root / _MARK)["name"])

    @property
    def fingerprints(self) -> dict[str, str]:
        """By the fingerprint of a recipe's part, the other one that this table's rows have for the same settings."""
        return read_json(self.root / _MARK).get("fingerprints", {}) if (self.root / _MARK).exists() else {}

    def records(self) -> list[VersionRecord]:
        """Every version that has been judged, oldest first."""
        return [self.record(version) for version in _numbers(self.versions)]

    def record(self, version: int) -> VersionRecord:
        """What is known of a version.

        Raises:
            ArtifactError: there is no such version.
        """
        path = _numbered(self.versions, version)
        if not path.exists():
            known = ", ".join(map(str, _numbers(self.versions))) or "none yet"
            raise ArtifactError(f"{self.root} has no version {version}. Versions: {known}.")
        return VersionRecord(**FORMAT.checked(read_json(path), path))

    def write_record(self, record: VersionRecord) -> None:
        """Store what is known of a version; a later verdict on the same version replaces it."""
        write_json(_numbered(self.versions, record.version), asdict(record))

    def mark_removed(self, version: int) -> None:
        """Note that a version's data is gone."""
        self.write_record(replace(self.record(version), removed=time.time()))

    def promoted(self) -> dict[int, dict[str, Any]]:
        """Promotions by version: `promoted` (Unix time), `by` ("gate", "hand", "rollback" or "discard")."""
        versions = _numbers(self.promotions)
        for version in set(versions) - self._promotions.keys():
            self._promotions[version] = read_json(_numbered(self.promotions, version))
        return {version: self._promotions[version] for version in versions}

    def lineage(self) -> list[int]:
        """The promoted versions that the current one builds on, oldest first. A rollback counts as what it restores."""
        parents: dict[int, int | None] = {}
        tip: int | None = None
        for version, promotion in self.promoted().items():
            if (restores := promotion.get("restores")) is None:
                parents[version] = tip
            tip = version if restores is None else restores
        found = []
        while tip is not None:
            found.append(tip)
            tip = parents.get(tip)
        return found[::-1]

    def states(self) -> dict[int, State]:
        """The state of every version that has been judged."""
        promoted, lineage, discarded = self.promoted(), set(self.lineage()), set(numbers(self.discards))
        latest = max(promoted, default=None)

        def state(version: int) -> State:
            if version == latest:
                return "current"
            if version in discarded:
                return "discarded"
            if version not in promoted:
                return "held_back"
            return "promoted" if promoted[version].get("restores", version) in lineage else "rolled_back"

        return {version: state(version) for version in _numbers(self.versions)}

    def state_of(self, version: int) -> State:
        """The state of one version; "held_back" also of one that is not judged yet."""
        return self.states().get(version, "held_back")

    def discarded(self) -> dict[int, dict[str, Any]]:
        """Discards by version: `head`, the newest version then, and `days`, whose files are not read again."""
        return {v: read_json(_numbered(self.discards, v)) for v in _numbers(self.discards)}

    def discarded_ids(self, version: int) -> list[str]:
        """The prompts that a discarded version computed."""
        return _numbered(self.discards, version).with_suffix(".prompts").read_text(encoding="utf-8").split()

    def discard(self, version: int, ids: Iterable[str], days: Iterable[str], head: int) -> None:
        """Note that a version's prompts are not to be computed again, unless later data brings them."""
        self.discards.mkdir(exist_ok=True)
        path = _numbered(self.discards, version)
        _write_lines(path.with_suffix(".prompts"), ids)
        write_json(path, {"version": version, "discarded": time.time(), "head": head, "days": sorted(days)})

    @property
    def latest(self) -> int | None:
        """The version that readers get: the highest one promoted; None before the first."""
        return max(_numbers(self.promotions), default=None)

    def promote(self, version: int, by: str, restores: int | None = None) -> None:
        """Give a version to the readers, in one step; promoting it again changes nothing."""
        data = {"version": version, "promoted": time.time(), "by": by}
        data |= {} if restores is None else {"restores": restores}
        create_json(_numbered(self.promotions, version), data)

    def day(self, date: str) -> int | None:
        """The version that a day has; None while it is not done, or that version is rolled back or discarded."""
        version = self.day_record(date).get("version")
        is_undone = version is not None and self.state_of(version) in ("rolled_back", "discarded")
        return None if is_undone else version

    def day_record(self, date: str) -> dict[str, Any]:
        """See `finish_day`; empty before that."""
        path = self.days / f"{date}.json"
        return read_json(path) if path.is_file() else {}

    def finish_day(self, date: str, version: int, stamp: dict[str, Any], ids: Iterable[str] | None) -> None:
        """Nothing is left to do for a day. A day that was done gets a later version by a retry or a correction.

        `stamp` is that of the day's files before they were read (see `stamp_of`), and `ids` are their rows.
        """
        before = self.day_record(date)
        if before.get("version", version) > version:
            return
        if ids is not None:
            _write_lines(self.days / f"{date}.prompts", ids)
        first = before.get("first_version", before.get("version", version))
        data = {"version": version, "first_version": first, "finished": time.time(), **stamp}
        write_json(self.days / f"{date}.json", data)

    def day_ids(self, date: str) -> list[str] | None:
        """See `finish_day`; None where they were not stored."""
        return _read_lines(self.days / f"{date}.prompts")

    def finished_days(self) -> list[str]:
        """The days that have been done, ISO, in order."""
        from rayflow.config.refresh import INITIAL_DAY  # the viewer starts without the slow settings

        return sorted({name[:-5] for name in names_in(self.days) if name.endswith(".json")} - {INITIAL_DAY})

    @property
    def last_day(self) -> str | None:
        """The latest day that is done, ISO; None before the first."""
        return next((date for date in reversed(self.finished_days()) if self.day(date) is not None), None)


def _numbers(folder: Place) -> list[int]:
    return sorted(numbers(folder))


def _numbered(folder: Place, number: int) -> Place:
    return folder / f"{number:08d}.json"


def _read_lines(path: Place) -> list[str] | None:
    return path.read_text(encoding="utf-8").split() if path.is_file() else None


def _write_lines(path: Place, lines: Iterable[str]) -> None:
    with replacing(path) as pending:
        pending.write_text("".join(f"{each}\n" for each in sorted(lines)), encoding="utf-8")
