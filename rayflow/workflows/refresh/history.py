"""The history of a table: one file for every night and for every operator action, in `history/`.

A night's entry is written when it starts, and again as it goes on. Its process renews `expires` from a thread. An entry
that still says "running" although its process is gone, or has been silent beyond `expires`, is read as "killed".
"""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass, field, fields, replace
from typing import Any, Literal, TypeVar

from rayflow.errors import STORAGE_ERRORS
from rayflow.migrate.door import migrate
from rayflow.pipeline.verdict.decision import BenchmarkChange
from rayflow.runtime.processes import is_alive, is_gone, this_process
from rayflow.runtime.threads import ahead, every
from rayflow.storage.files import create_json, numbers, read_json, write_json
from rayflow.storage.paths import Place, width_of
from rayflow.storage.versions import Format
from rayflow.workflows.refresh.folder import RefreshFolder, VersionRecord
from rayflow.workflows.refresh.model.serving import read_pointer

FORMAT = Format("a table's history", 1)
_Z = 1.96

Action = Literal[
    "refresh", "promote", "rollback", "discard", "delete", "promote_model", "rollback_model", "deploy"
]
Status = Literal[
    "running", "promoted", "held_back", "unchanged", "busy", "failed", "stopped", "killed", "done", "dry_run"
]
Health = Literal["ok", "nothing_better", "stalled", "problem"]
Phase = Literal["checks", "reward", "table", "training", "promotion", "deploy"]
Record = TypeVar("Record")


@dataclass(frozen=True, kw_only=True)
class TableResult:
    """The version of the table that a night wrote or kept.

    Attributes:
        rows, pairs: of the whole version.
        computed, failed: prompts that were computed for it, and those that could not be.
        reward, reward_low, reward_high: mean reward of all candidates, with its 95% interval over prompts.
    """

    version: int
    status: Literal["promoted", "held_back", "unchanged"]
    rows: int = 0
    pairs: int = 0
    computed: int = 0
    failed: int = 0
    reward: float | None = None
    reward_low: float | None = None
    reward_high: float | None = None

    @classmethod
    def of(cls, record: VersionRecord, status: Literal["promoted", "held_back", "unchanged"]) -> TableResult:
        """The figures of a version's record."""
        whole, is_new = record.measures["whole"], status != "unchanged"
        mean, error = whole["reward"]["value"], whole["reward"]["error"]
        has_interval = mean is not None and error is not None
        return cls(
            version=record.version,
            status=status,
            rows=whole["rows"],
            pairs=whole["pairs"],
            computed=sum(record.counts["todo"].values()) if is_new else 0,
            failed=record.counts["failed"] if is_new else 0,
            reward=mean,
            reward_low=mean - _Z * error if has_interval else None,
            reward_high=mean + _Z * error if has_interval else None,
        )


@dataclass(frozen=True, kw_only=True)
class TrainingResult:
    """How a night's model was trained. The next night's settings follow from it.

    Attributes:
        num_rows, num_replayed: all trained rows, and those that the starting model had learned before.
        versions: the table versions of the other rows; None if it trained on the entire table.
        tokens: the cost of sampling the version's new rows, and of the training run (see `computed_tokens`).
        settings: the fingerprint of the user's training settings.
        learning_rate: of the kept model, or else the lowest one that was tried.
        target_kl: None unless that rate was adaptive.
        drift: at that rate, before the update was scaled down.
        failed: the rules and limits for which the gate held the model back.
        base: the configuration's `model` on that night.
        served: the model that it was compared with; None if that was not recorded.
        change: the pointer's `change` at that time.
        continued: the held-back model that it began with; None if that was the served model or the base.
    """

    num_rows: int
    num_replayed: int = 0
    versions: list[int] | None = None
    tokens: int = 0
    settings: str = ""
    learning_rate: float
    target_kl: float | None = None
    stay_close: float = 0.0
    drift: float | None = None
    failed: list[str] = field(default_factory=list)
    base: str | None = None
    served: int | None = None
    change: int | None = None
    continued: int | None = None


@dataclass(frozen=True, kw_only=True)
class Standing:
    """A model's win rate against model 0, with its interval, and whether any measure shows a significant loss.

    Attributes:
        clear_loss: sentences on its losses over all prompts or on a benchmark, unless `refresh.promote` allows them.
    """

    win_rate: float
    low: float
    high: float
    is_worse: bool = False
    clear_loss: str = ""


@dataclass(frozen=True, kw_only=True)
class ModelResult:
    """The model that a night trained, beside its baseline.

    Attributes:
        version: of the table that it was trained on, which is also the model's number.
        status: "promoted" or "held_back" with `refresh.promote`. Without it "trained", or "worse" where the win rate
            or a benchmark is significantly below the baseline's.
        path: its directory.
        baseline: the model it was compared with.
        win_rate, low, high: on the held-out prompts, with the interval; None without `prompts.evaluation`.
        reward, baseline_reward: mean rewards on those prompts.
        reasons: why it was held back, or is worse.
        report: the page of its training run.
        drift, max_drift: from model 0, and its limit.
        standing, baseline_standing: of this model and of its baseline, on this night's held-out prompts.
        warnings: faults that do not hold it back.
    """

    version: int
    status: Literal["promoted", "held_back", "trained", "worse"]
    path: str
    baseline: str
    win_rate: float | None = None
    low: float | None = None
    high: float | None = None
    reward: float | None = None
    baseline_reward: float | None = None
    benchmarks: tuple[BenchmarkChange, ...] = ()
    reasons: tuple[str, ...] = ()
    report: str | None = None
    drift: float | None = None
    max_drift: float | None = None
    standing: Standing | None = None
    baseline_standing: Standing | None = None
    training: TrainingResult | None = None
    warnings: tuple[str, ...] = ()

    @property
    def served_standing(self) -> Standing | None:
        """Of the model that is in service after this night's decision."""
        return self.standing if self.status == "promoted" else self.baseline_standing

    @classmethod
    def from_dict(cls, data: dict[str, Any]) -> ModelResult:
        """The inverse of `asdict`."""
        benchmarks = tuple(_record(BenchmarkChange, each) for each in data["benchmarks"])
        kinds = {"standing": Standing, "baseline_standing": Standing, "training": TrainingResult}
        records: dict[str, Any] = {
            name: _record(kind, data[name]) for name, kind in kinds.items() if data.get(name)
        }
        texts = {name: tuple(data.get(name, ())) for name in ("reasons", "warnings")}
        return _record(cls, data | {"benchmarks": benchmarks, **records, **texts})


@dataclass(frozen=True, kw_only=True)
class Entry:
    """One night, or one operator action.

    Attributes:
        number: its place in the history, from 1; 0 if it is not stored there.
        action: "refresh" for a night.
        date: the day that a night was run for, ISO.
        status: "unchanged" is a night with nothing new, "stopped" one ended by SIGTERM or Ctrl-C, and "done" an
            operator action that succeeded.
        health: whether a night needs a person (see `health_of`); None until it has ended.
        num_held_back: the models that were held back since the model in service.
        phase: how far a night got.
        started, finished: Unix times. A killed night's `finished` is its last heartbeat.
        exit_code: of the command; None while it runs, and if it was killed.
        reasons: why it was held back or failed, or what an operator did. Plain text, which may quote users' data.
        warnings: what deserves attention although the night went on.
        table, model: what the night made; None where it did not get that far, or does not train.
        reward: the fields of the night's `RewardCheck`, with its `sentences`; None without new ratings.
        rolled_back: why the night took the model in service back; "" if it did not.
        deploy: how the deploy hook ended; None if it was not run.
        table_in_service: the version that readers got when it ended.
        model_in_service: the model that the pointer named then; None without `refresh.promote`.
        model_version_in_service: that model's number; 0 for the configuration's own model.
        repeated: the day was done before, and this call did nothing. Such a call is not stored.
        report: the page of the table's version.
        owner, heartbeat, expires: the process, when it last wrote, and when its silence means that it is dead.
    """

    number: int = 0
    action: Action = "refresh"
    date: str | None = None
    status: Status = "running"
    health: Health | None = None
    num_held_back: int = 0
    phase: Phase = "checks"
    started: float = field(default_factory=time.time)
    finished: float | None = None
    exit_code: int | None = None
    reasons: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()
    table: TableResult | None = None
    model: ModelResult | None = None
    reward: dict[str, Any] | None = None
    rolled_back: str = ""
    deploy: Literal["deployed", "failed"] | None = None
    table_in_service: int | None = None
    model_in_service: str | None = None
    model_version_in_service: int | None = None
    repeated: bool = False
    report: str | None = None
    owner: dict[str, Any] = field(default_factory=this_process, repr=False)
    heartbeat: float = field(default=0.0, repr=False)
    expires: float = field(default=0.0, repr=False)

    @property
    def succeeded(self) -> bool:
        """Whether this is a night that ended with exit code 0."""
        return self.action == "refresh" and self.status in ("promoted", "unchanged")

    @property
    def event(self) -> Literal["promoted", "held_back", "failed"] | None:
        """What to notify of; None where there is no news."""
        if self.repeated:
            return None
        if self.status in ("failed", "stopped", "killed"):
            return "failed"
        if self.status == "held_back" or (self.model is not None and self.model.status == "worse"):
            return "held_back"
        return "promoted" if self.status == "promoted" else None

    def to_dict(self) -> dict[str, Any]:
        """As JSON, for scripts."""
        hidden = ("owner", "heartbeat", "expires")
        public = {name: value for name, value in asdict(self).items() if name not in hidden}
        return public | {"host": self.owner.get("host")}


def entries(folder: RefreshFolder, last: int | None = None) -> list[Entry]:
    """The history, oldest first; with `last`, only that many of the newest entries."""
    migrate(folder.root)
    known = sorted(numbers(folder.history))
    chosen = known if last is None else known[max(0, len(known) - last) :]
    return [_as_it_is(each) for each in ahead(lambda n: _read(folder, n), chosen, width_of(folder.root))]


def killed_nights(folder: RefreshFolder, last: int = 50) -> list[Entry]:
    """Nights that were killed and whose files do not say so yet; `store` makes them say it."""
    stored = ahead(lambda n: _read(folder, n), sorted(numbers(folder.history))[-last:], width_of(folder.root))
    return [now for each in stored if (now := _as_it_is(each)).status != each.status]


def in_service(folder: RefreshFolder) -> dict[str, Any]:
    """The fields of an entry that say what readers and servers get now."""
    pointer = read_pointer(folder)
    return {
        "table_in_service": folder.latest,
        "model_in_service": None if pointer is None else pointer.model,
        "model_version_in_service": None if pointer is None else pointer.version,
        "num_held_back": 0
        if pointer is None
        else sum(each > pointer.version for each in numbers(folder.models)),
    }


def store(folder: RefreshFolder, entry: Entry) -> Entry:
    """Write an entry over its file. One without a number gets the next free one."""
    if entry.number:
        write_json(_path(folder, entry.number), _content(entry))
        return entry
    folder.history.mkdir(exist_ok=True)
    entry = replace(entry, number=max(numbers(folder.history), default=0) + 1)
    while not create_json(_path(folder, entry.number), _content(entry)):
        entry = replace(entry, number=entry.number + 1)
    return entry


class Recorder:
    """The entry of the night that this process runs. Nothing is written before `start`.

    Args:
        folder: the table's.
        date: the night's day.
        seconds: of silence after which the night counts as killed.
    """

    def __init__(self, folder: RefreshFolder, date: str, seconds: float) -> None:
        self._folder = folder
        self._seconds = seconds
        self._lock = threading.RLock()
        self.entry = Entry(date=date)

    @property
    def is_started(self) -> bool:
        """Whether the entry is in the history."""
        return self.entry.number > 0

    def start(self) -> None:
        """Put the entry into the history, if it is not there yet."""
        with self._lock:
            if not self.is_started:
                self._write()

    def update(self, **changes: Any) -> None:
        """Change fields of the entry."""
        with self._lock:
            self.entry = replace(self.entry, **changes)
            if self.is_started:
                self._write()

    @contextmanager
    def beating(self) -> Iterator[None]:
        """Renew the entry's expiry while the block runs."""

        def beat() -> bool:
            with suppress(*STORAGE_ERRORS):  # storage may be back for the next beat
                self.update()
            return True

        with every(self._seconds / 4, beat, "history"):
            yield

    def _write(self) -> None:
        now = time.time()
        self.entry = store(self._folder, replace(self.entry, heartbeat=now, expires=now + self._seconds))


def _as_it_is(entry: Entry) -> Entry:
    if entry.status != "running" or is_alive(entry.owner):
        return entry
    if not is_gone(entry.owner) and time.time() <= entry.expires:
        return entry
    reason = (
        f"Process {entry.owner['pid']} on {entry.owner['host']} ended without a result, in the phase "
        f"'{entry.phase}': it was killed, or its node was lost. The next refresh resumes its work on the table. Its "
        "training resumes too, unless new prompts have made a newer version to train on."
    )
    return replace(entry, status="killed", health="problem", finished=entry.heartbeat, reasons=(reason,))


def _read(folder: RefreshFolder, number: int) -> Entry:
    path = _path(folder, number)
    data = FORMAT.checked(read_json(path), path)
    data |= {name: tuple(data[name]) for name in ("reasons", "warnings")}
    data["table"] = data["table"] and _record(TableResult, data["table"])
    data["model"] = data["model"] and ModelResult.from_dict(data["model"])
    return _record(Entry, data)


def _record(kind: type[Record], data: dict[str, Any]) -> Record:
    """Keys that a later release has added are left out."""
    names = {each.name for each in fields(kind)}  # type: ignore[arg-type]
    return kind(**{name: value for name, value in data.items() if name in names})


def _content(entry: Entry) -> dict[str, Any]:
    return asdict(entry) | {"format": FORMAT.number}


def _path(folder: RefreshFolder, number: int) -> Place:
    return folder.history / f"{number:08d}.json"
