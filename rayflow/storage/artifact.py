"""A stage's folder on disk: what the stage is, its shards, and a manifest that is written last.

NN-name/
  stage.json                what the stage is: its identity and its number of shards, fixed at the start (by the
                            prompts, which decide it, at their end)
  code.json                 digests of the user's code that the identity names, if it names any
  shards/
    00003-1f2e3d.parquet    the columns of one shard
    00003.json              its marker, with a checksum: the shard is committed once this exists
  failures.jsonl            the rows that failed, with reasons
  seconds.json              of a stage without shards: what all calls have spent on it
  manifest.json             written by rename at the end: the stage is committed once this exists

So a run that was killed finds what is done by looking: a stage with a manifest is skipped, a shard with a
marker is kept, and the rest is computed. A marker names its data file and is created exclusively, so of two
writers of one shard (a worker that was given up and its replacement) exactly one wins and nothing is ever
half there. The fingerprint of the identity tells a stage that another configuration has made.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import secrets
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq

from rayflow.core.rows import Failure
from rayflow.core.schema import amend
from rayflow.errors import ArtifactError
from rayflow.runtime.threads import ahead
from rayflow.storage.bucket.path import Bucket
from rayflow.storage.files import read_json, replacing, write_json, writing
from rayflow.storage.paths import (
    Place,
    as_place,
    create,
    delete_remains,
    move,
    names_in,
    width_of,
    write_new,
)
from rayflow.storage.versions import Format

_AFTER_SCORES = ("range", "beta", "select", "pair", "reference", "train")
"""Stages of a run that `rayflow select` makes, or leaves to be made, from stored samples and scores."""

FORMAT = Format("a run", number=2, first=2)
"""Of `stage.json` and `manifest.json`."""

WHOLE_BY = ("stage.json", "manifest.json")
"""What is copied last, and deleted first, where a folder cannot be renamed."""
COPYING = ".copying"
"""In a bucket, in the folder of a stage that is on its way from another run."""

CODE = "code.json"
CodeDigests = dict[str, dict[str, str]]
"""By "module:name", a digest of each module of the user's that it uses (see `pipeline.user_code`)."""
PATCH_PREFIX = "retry-"
"""Of the directory inside a stage's in which some of its rows are computed again (see `pipeline.retry`)."""

HASHED_BYTES = 8 << 20
"""Up to this size a shard is read whole and held against its SHA-256; of a larger one, read column by column,
the pages carry checksums of their own."""
KNOWN_MARKERS = 20_000
"""Of each stage in a bucket, so many stay in memory: about 10 MB."""


class Artifact:
    """One stage's folder. Cheap to build and to send to a worker; holds no open files.

    Attributes:
        code: of the command that computes the stage; `begin` stores it.
    """

    def __init__(self, folder: Place) -> None:
        self.folder = as_place(folder)
        self.shards = Shards(self.folder / "shards")
        self.code: CodeDigests = {}

    @property
    def name(self) -> str:
        """The stage's name: the folder's, without its number."""
        return self.folder.name.split("-", 1)[-1]

    @property
    def committed(self) -> bool:
        """Whether the whole stage is finished."""
        return (self.folder / "manifest.json").is_file()

    @property
    def exists(self) -> bool:
        """Whether the stage has a folder. In a bucket, what a killed copy or move has left is none."""
        if isinstance(self.folder, Path):
            return self.folder.exists()
        return self.committed or (self.identity is not None and not (self.folder / COPYING).is_file())

    @property
    def identity(self) -> dict[str, Any] | None:
        """What the stored stage was made from, or None if it was never begun."""
        try:
            return read_stored(self.folder / "stage.json")["identity"]
        except ArtifactError:
            if (self.folder / "stage.json").is_file():
                raise
            return None

    @property
    def stored_code(self) -> CodeDigests:
        """The code that the stage was begun with; empty if none is recorded."""
        path = self.folder / CODE
        try:
            return read_json(path) if path.is_file() else {}
        except ArtifactError as error:
            raise ArtifactError(
                f"{error} Delete it: the stage is then assumed to have been computed by the current code."
            ) from error

    def store_code(self) -> None:
        """Write `code` down."""
        write_json(self.folder / CODE, self.code)

    def begin(self, identity: dict[str, Any], num_shards: int | None, shard_size: int | None = None) -> None:
        """Fix what the stage is. Beginning again with the same identity resumes it.

        Args:
            identity: what it is made from.
            num_shards: how many there will be; None if that shows only at the end (see `settle`).
            shard_size: rows per shard, where this stage decides it.

        Raises:
            ArtifactError: the folder holds the stage made from another configuration.
        """
        stored = self.identity
        if stored is None:
            delete_remains(self.folder)  # of a killed move, or of a worker that outlived its run
            with writing(self.shards.folder):
                self.shards.folder.mkdir(parents=True, exist_ok=True)
            if self.code:
                self.store_code()
            sized = {} if shard_size is None else {"shard_size": shard_size}
            stage = {"identity": identity, "num_shards": num_shards, "format": FORMAT.number, **sized}
            write_json(self.folder / "stage.json", stage)
        else:
            self.check(identity)

    def settle(self, num_shards: int) -> None:
        """Fix the number of shards of a stage that was begun without one."""
        stage = self.folder / "stage.json"
        write_json(stage, {**read_stored(stage), "num_shards": num_shards})

    def changes(self, identity: dict[str, Any]) -> str:
        """What another identity would change in the stored stage, a line each; "" for nothing, or if not begun."""
        stored = self.identity
        found = [] if stored is None else differences(stored, identity)
        return "\n".join(f"  {line}" for line in found)

    def check(self, identity: dict[str, Any]) -> None:
        """Refuse a stored stage that another configuration made, naming every field that differs."""
        changes = self.changes(identity)
        if not changes:
            return
        raise ArtifactError(
            f"{self.folder} was made from another configuration:\n{changes}\nGive the run a new name (--set "
            "name=...), or recompute this stage and its downstream stages with --force-stage "
            f"{self.name}.{self._other_way()}"
        )

    def check_still(self, identity: dict[str, Any]) -> None:
        """Refuse a worker that has outlived its run: another one may have set the stage aside, or begun it anew."""
        if self.identity != identity or (self.code and self.stored_code != self.code):
            self.check(identity)
            raise ArtifactError(
                f"{self.folder} was invalidated while this worker was computing one of its shards."
            )

    def _other_way(self) -> str:
        """How to try another setting without losing this run or its samples, where only what follows them changed."""
        run = self.folder.parent
        if self.name not in _AFTER_SCORES or not any(run.glob("[0-9][0-9]-sample/manifest.json")):
            return ""
        return (
            f" To start a new run that reuses this run's samples and scores: rayflow select {run} --name NEW "
            "--set ... (the changed settings)."
        )

    @property
    def num_shards(self) -> int:
        """The shard list's length, fixed when the stage began.

        Raises:
            ArtifactError: the stage was not begun, or settles it only at its end and has not got there.
        """
        found = read_stored(self.folder / "stage.json")["num_shards"]
        if found is None:
            raise ArtifactError(f"Stage {self.folder} is not finished; run it first.")
        return int(found)

    @property
    def shard_size(self) -> int | None:
        """Rows per shard, of a begun stage that decides it; None if it is not written down."""
        return read_stored(self.folder / "stage.json").get("shard_size")

    def pending_shards(self) -> list[int]:
        """Indices of the shards still to do, in order."""
        done = self.shards.committed()
        return [index for index in range(self.num_shards) if index not in done]

    def forget(self, indices: Collection[int]) -> None:
        """Take these shards back, so that they are computed anew; the stage is then no longer finished."""
        (self.folder / "manifest.json").unlink(missing_ok=True)
        self.shards.forget(indices)

    def commit(
        self, started: float, seconds: float, extra: dict[str, Any] | None = None, tally: Tally | None = None
    ) -> Manifest:
        """Write the failures and the manifest; the stage is then finished.

        Args:
            started: Unix time.
            seconds: wall time of the stage.
            extra: JSON values of the stage's own.
            tally: of the markers that were read already.
        """
        num_shards, tally = self.num_shards, tally or Tally()
        for index, marker in self.shards.markers([i for i in range(num_shards) if i not in tally.files]):
            tally.add(index, marker)
        log = self.folder / "failures.jsonl"
        if tally.failed:
            # Never in place: the file may be another run's too (see `reuse`).
            with replacing(log) as pending, open(pending, "w", encoding="utf-8") as sink:
                for _, marker in self.shards.markers(sorted(tally.failed)):
                    sink.writelines(json.dumps(asdict(f), ensure_ascii=False) + "\n" for f in marker.failures)
        else:
            log.unlink(missing_ok=True)
        self.shards.clear_strays(set(tally.files.values()))
        identity = self.identity or {}
        manifest = Manifest(
            name=self.name,
            fingerprint=fingerprint(identity),
            identity=identity,
            num_shards=num_shards,
            num_rows=tally.rows,
            num_failed=sum(tally.failed.values()),
            num_tokens=tally.tokens,
            started=started,
            seconds=seconds,
            extra=extra or {},
        )
        write_json(self.folder / "manifest.json", asdict(manifest))
        return manifest

    def manifest(self) -> Manifest:
        """The manifest of a committed stage.

        Raises:
            ArtifactError: not committed, or written by a version with another format.
        """
        path = self.folder / "manifest.json"
        if not path.is_file():
            raise ArtifactError(f"Stage {self.folder} is not finished; run it first.")
        data = read_stored(path)
        try:
            return Manifest(**data)
        except TypeError as error:
            raise ArtifactError(
                f"{path} is corrupt, or from another version of rayflow ({error}). {remedy(self.folder.parent)}"
            ) from error

    def set_aside(self) -> None:
        """Move the folder out of the way, into the run's `.replaced`, so that the stage starts anew."""
        self.shards.known.clear()
        if self.folder.exists():
            bin_folder = self.folder.parent / ".replaced"
            bin_folder.mkdir(exist_ok=True)
            move(self.folder, bin_folder / f"{self.folder.name}-{secrets.token_hex(4)}", WHOLE_BY)


NUM_OTHER_SPLIT = "num_other_split"
"""The key of `Manifest.extra` that counts the rows of `num_failed` which were not asked for.

They belong to another split, or lack an answer under `require_target`."""


@dataclass(frozen=True)
class Manifest:
    """What is known of a committed stage; `extra` holds what the stage itself adds."""

    name: str
    fingerprint: str
    identity: dict[str, Any]
    num_shards: int
    num_rows: int
    num_failed: int
    num_tokens: int
    started: float
    seconds: float
    extra: dict[str, Any] = field(default_factory=dict)
    format: int = FORMAT.number


def read_stored(path: Place) -> dict[str, Any]:
    """`stage.json` or `manifest.json`, in today's format.

    Raises:
        ArtifactError: unreadable, or a later version's.
    """
    try:
        data = read_json(path)
    except ArtifactError as error:
        raise ArtifactError(f"{error} {remedy(path.parent.parent)}") from error
    return FORMAT.checked(data, path)


def remedy(run: Place) -> str:
    """What to do about damage in a run's folder."""
    return (
        f"`rayflow verify {run} --repair` invalidates corrupt outputs and everything downstream; the next run "
        "recomputes only those."
    )


def fingerprint(identity: dict[str, Any]) -> str:
    """16 hexadecimal digits over the canonical JSON of an identity."""
    canonical = json.dumps(identity, sort_keys=True, separators=(",", ":"))
    return hashlib.sha256(canonical.encode()).hexdigest()[:16]


def differences(stored: Any, wanted: Any, path: str = "") -> list[str]:
    """One line per leaf that differs between two JSON values: "config.beta: stored 0.5, now 0.2"."""
    if isinstance(stored, dict) and isinstance(wanted, dict):
        is_reordered = stored.keys() == wanted.keys() and list(stored) != list(wanted)
        if is_reordered and ".structured_outputs." in path and path.endswith(".properties"):
            return differences(list(stored), list(wanted), path)  # a response has its keys in this order
        keys = [*stored, *(key for key in wanted if key not in stored)]
        missing = "(absent)"
        return [
            line
            for key in keys
            for line in differences(stored.get(key, missing), wanted.get(key, missing), f"{path}.{key}")
        ]
    return [] if stored == wanted else [f"{path.lstrip('.')}: stored {stored!r}, now {wanted!r}"]


@dataclass(frozen=True)
class Marker:
    """What is known of a committed shard.

    Attributes:
        file: name of the data file, beside the marker.
        rows: rows that came out.
        failures: rows that did not, with reasons.
        seconds: time the worker spent on it.
        tokens: tokens generated or processed; 0 where that has no meaning.
        finished: Unix time of the commit.
        size: bytes of the data file; 0 where it was not noted.
        sha256: of the data file; "" where it was not noted.
    """

    file: str
    rows: int
    failures: tuple[Failure, ...] = ()
    seconds: float = 0.0
    tokens: int = 0
    finished: float = 0.0
    size: int = 0
    sha256: str = ""


@dataclass
class Tally:
    """What a stage's markers add up to, so that each is read once.

    Attributes:
        files: the data file of each shard that is counted.
        failed: the number of failures of each shard that has any.
        finished: Unix time of the last commit.
    """

    files: dict[int, str] = field(default_factory=dict)
    failed: dict[int, int] = field(default_factory=dict)
    rows: int = 0
    tokens: int = 0
    finished: float = 0.0

    def add(self, index: int, marker: Marker) -> None:
        """Count one more shard."""
        self.files[index] = marker.file
        if marker.failures:
            self.failed[index] = len(marker.failures)
        self.rows += marker.rows
        self.tokens += marker.tokens
        self.finished = max(self.finished, marker.finished)


def each_shard(sources: Sequence[Artifact]) -> Iterator[int]:
    """Indices for a loop that reads all shards of these stages: from a bucket the next ones are fetched meanwhile."""
    indices = range(sources[-1].num_shards)
    if isinstance(sources[-1].folder, Path):
        yield from indices
        return
    shards = [source.shards for source in sources]
    try:
        for index, found in enumerate(ahead(lambda i: [each.fetch(i) for each in shards], indices, 16)):
            for each, fetched in zip(shards, found, strict=True):
                each.at_hand = {index: fetched}
            yield index
    finally:
        for each in shards:
            each.at_hand = {}


class Shards:
    """The folder of a stage's shards. How many there will be is the stage's affair.

    Args:
        folder: inside the stage's, which is inside the run's.
    """

    def __init__(self, folder: Place) -> None:
        self.folder = as_place(folder)
        self.at_hand: dict[int, tuple[Marker, bytes | None]] = {}  # see `each_shard`
        self.known: dict[int, Marker] = {}  # see `remember`

    def __getstate__(self) -> dict[str, Any]:
        return vars(self) | {"known": {}}  # a worker may outlive the run that has sent it

    def remember(self, index: int, marker: Marker) -> None:
        """Keep a marker that was seen under the run's lock: else more than half of a bucket's reads are of markers."""
        if isinstance(self.folder, Bucket) and not marker.failures and len(self.known) < KNOWN_MARKERS:
            self.known[index] = marker

    def committed(self) -> set[int]:
        """Indices of the shards that are done."""
        return {int(name[:-5]) for name in names_in(self.folder) if name.endswith(".json")}

    def has(self, index: int) -> bool:
        """Whether one shard is done, without listing the others."""
        return self._marker(index).is_file()

    def write(
        self,
        index: int,
        table: pa.Table,
        *,
        failures: Sequence[Failure] = (),
        seconds: float = 0.0,
        tokens: int = 0,
        check: Callable[[], None] = lambda: None,
    ) -> None:
        """Commit one shard; if another writer was first, its version stands and this one is dropped.

        `check` is called between the data and the marker, and may raise to keep the shard from being committed.

        Raises:
            ArtifactError: the storage has no room, or refuses; nothing of the shard is left there.
        """
        data = self.folder / f"{index:05d}-{secrets.token_hex(4)}.parquet"
        buffer = _to_parquet(table)
        digest = hashlib.sha256(buffer).hexdigest()
        marker = Marker(
            data.name, table.num_rows, tuple(failures), seconds, tokens, time.time(), buffer.size, digest
        )
        with writing(data), contextlib.ExitStack() as undo:
            # In a bucket a marker whose request has failed may be there all the same: its data must stay.
            if isinstance(data, Path):
                undo.callback(self._drop_unless_committed, index, data)
            write_new(data, buffer.to_pybytes())
            check()
            if create(self._marker(index), json.dumps(asdict(marker), ensure_ascii=False).encode()):
                self.remember(index, marker)
            else:
                data.unlink(missing_ok=True)
            undo.pop_all()

    def replace(self, index: int, table: pa.Table, marker: Marker) -> None:
        """Give a committed shard other rows, in one step. Only the holder of the run's lock may do so.

        Args:
            index: the shard.
            table: its rows.
            marker: names a new data file; its rows, size and checksum are filled in here.
        """
        data, buffer = self.folder / marker.file, _to_parquet(table)
        digest = hashlib.sha256(buffer).hexdigest()
        self.known.pop(index, None)
        with writing(data):
            data.unlink(missing_ok=True)  # of a killed command; it may be a hard link by now
            write_new(data, buffer.to_pybytes())
        write_json(
            self._marker(index), asdict(replace(marker, rows=len(table), size=buffer.size, sha256=digest))
        )

    def _drop_unless_committed(self, index: int, data: Path) -> None:
        if not self.has(index):
            data.unlink(missing_ok=True)

    def markers(self, indices: Iterable[int]) -> Iterator[tuple[int, Marker]]:
        """These committed shards with their markers, in order."""
        return ahead(lambda index: (index, self.marker(index)), indices, width_of(self.folder))

    def marker(self, index: int) -> Marker:
        """The marker of a committed shard.

        Raises:
            ArtifactError: not committed, damaged, or another version's.
        """
        if known := self.known.get(index):
            return known
        path = self._marker(index)
        try:
            data = read_json(path)
            return Marker(**{**data, "failures": tuple(Failure(**f) for f in data["failures"])})
        except ArtifactError as error:
            raise ArtifactError(f"{error} {self._remedy()}") from error
        except (KeyError, TypeError) as error:
            raise ArtifactError(
                f"{path} is corrupt, or from another version of rayflow ({error}). {self._remedy()}"
            ) from error

    def read(self, index: int, columns: Collection[str] | None = None) -> pa.Table:
        """Those of `columns` that a committed shard has (all if None), and nothing else from disk.

        Raises:
            ArtifactError: the shard is not committed, or its file is missing or damaged.
        """
        marker, content = self.at_hand.get(index) or self.fetch(index)
        with (
            self._reading(marker) as path,
            path.open("rb") if content is None else pa.BufferReader(content) as source,
            pq.ParquetFile(source, page_checksum_verification=True) as file,
        ):
            names = [n for n in file.schema_arrow.names if columns is None or n in columns]
            return file.read(columns=names, use_threads=False)

    def fetch(self, index: int) -> tuple[Marker, bytes | None]:
        """A shard's marker and checked content; no content of one that is too large to be read whole."""
        marker = self.marker(index)
        with self._reading(marker) as path:
            return marker, _checked(path, marker) if marker.size <= HASHED_BYTES else None

    @contextlib.contextmanager
    def _reading(self, marker: Marker) -> Iterator[Place]:
        path = self.folder / marker.file
        try:
            yield path
        except (OSError, pa.ArrowException) as error:
            raise ArtifactError(f"Shard {path} is missing or corrupt ({error}). {self._remedy()}") from error

    def failures(self) -> Iterator[Failure]:
        """The failed rows of the shards that are committed."""
        for _, marker in self.markers(sorted(self.committed())):
            yield from marker.failures

    def damage(self, index: int) -> str:
        """What is wrong with a committed shard, by its whole content, and with which file; "" where nothing is."""
        self.known.pop(index, None)
        try:
            marker = self.marker(index)
        except ArtifactError as error:
            return str(error)
        path = self.folder / marker.file
        try:
            _checked(path, marker)
            self.read(index)
        except OSError as error:
            return f"{path}: {error}."
        except ArtifactError as error:
            return str(error)
        return ""

    def forget(self, indices: Collection[int]) -> None:
        """Take these shards back, so that they are computed anew."""
        self.known.clear()
        for index in indices:
            # Its data file is a stray, cleared when the stage is committed.
            self._marker(index).unlink(missing_ok=True)

    def clear_strays(self, kept: Collection[str]) -> None:
        """Delete the data files that no marker names: left by writers that were killed before their marker.

        Args:
            kept: names of the files that markers name.
        """
        for stray in self.folder.iterdir():
            if stray.suffix != ".json" and stray.name not in kept:
                stray.unlink(missing_ok=True)

    def _marker(self, index: int) -> Place:
        return self.folder / f"{index:05d}.json"

    def _remedy(self) -> str:
        return remedy(self.folder.parent.parent)


def _to_parquet(table: pa.Table) -> pa.Buffer:
    """In memory, as shards are small: so that its digest costs no second reading."""
    sink = pa.BufferOutputStream()
    pq.write_table(table, sink, compression="zstd", write_page_checksum=True)
    return sink.getvalue()


def _checked(path: Place, marker: Marker) -> bytes:
    """A shard's content, held against what was noted at its commit.

    Raises:
        OSError: it cannot be read, or is not what was committed.
    """
    content = path.read_bytes()
    if marker.size and len(content) != marker.size:
        raise OSError(f"{len(content)} bytes, but {marker.size} were committed")
    if marker.sha256 and hashlib.sha256(content).hexdigest() != marker.sha256:
        raise OSError("its SHA-256 does not match the committed checksum")
    return content


class Amended(Artifact):
    """A stage's folder, read with the rows of the stages that amend it. It is written and committed alone.

    Args:
        folder: of the stage.
        by: the stages whose rows take the place of this one's, in order; each holds some of its prompts.
    """

    def __init__(self, folder: Place, by: tuple[Artifact, ...]) -> None:
        super().__init__(folder)
        self.shards = AmendedShards(self.shards.folder, tuple(artifact.shards for artifact in by))


class AmendedShards(Shards):
    """The shards of an `Amended`."""

    def __init__(self, folder: Place, by: tuple[Shards, ...]) -> None:
        super().__init__(folder)
        self._by = by

    def read(self, index: int, columns: Collection[str] | None = None) -> pa.Table:
        """See `Shards.read`; `prompt_id` must be among the columns."""
        table = super().read(index, columns)
        for later in self._by:
            table = amend(table, later.read(index, columns))
        return table


def as_written(artifact: Artifact) -> Artifact:
    """The same folder with its rows as the stage itself wrote them."""
    return Artifact(artifact.folder) if isinstance(artifact, Amended) else artifact
