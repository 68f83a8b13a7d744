"""Every reader of a stored directory calls `migrate` first, and then finds today's form.

A step is a function at the end of the `steps` of `RUN`, `ROUNDS` or `TABLE`, which raises that directory's format. It
reads and writes plain JSON and YAML through a `Directory`, which takes care of kills, other processes, buckets and
read-only storage. Look for a file that a step creates with `overlay.is_file`, because it may exist only in memory.

A correcting step calls `correct_config`, and then `restamp` and `correct_study_results` for a run, or `map_recipes`
for a table. Finished stages and rows then stay valid.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from fnmatch import fnmatchcase
from pathlib import Path

from rayflow.errors import STORAGE_ERRORS, LockedError
from rayflow.migrate import rounds, runs, tables, verdicts
from rayflow.migrate.directory import WORK, Directory, commit, unfinished
from rayflow.storage import overlay
from rayflow.storage.bucket_lock import bucket_lock
from rayflow.storage.lock import folder_lock
from rayflow.storage.owner import owner_of
from rayflow.storage.paths import Place
from rayflow.storage.versions import Format


@dataclass(frozen=True)
class Kind:
    """One kind of directory.

    Attributes:
        what: its name in a message.
        mark: the file that holds its format's number.
        first: the oldest format. 0 stands for a directory from before there was a mark.
        steps: each brings a directory to the next number. The runs inside a directory are migrated before it.
        inner: where it holds other runs and jobs.
    """

    what: str
    mark: str
    first: int
    steps: tuple[Callable[[Directory], None], ...]
    inner: tuple[str, ...]

    @property
    def number(self) -> int:
        """Today's format, which whoever writes the mark puts into it."""
        return self.first + len(self.steps)


RUN = Kind(
    "a run",
    "run.json",
    first=2,
    steps=(runs.correct_settings, verdicts.write_verdict),
    inner=("preferences", "proxy*", "shared", "rows/*/*", "gold/*/*"),
)
"""Also a reward model's training, an evaluation, a generation, and a study with its runs."""
ROUNDS = Kind(
    "a job of rounds",
    "rounds.json",
    first=0,
    steps=(rounds.write_history, rounds.correct_settings, verdicts.compare_with_start, rounds.note_warm_up),
    inner=("round-*",),
)
TABLE = Kind(
    "a nightly table",
    "refresh.json",
    first=1,
    steps=(tables.correct_settings, tables.write_history, tables.replace_leases),
    inner=("attempts/*/run", "trained/*", "rewards/work-*/*"),
)
_KINDS = (RUN, ROUNDS, TABLE)
_WAIT_S = 0.2


def migrate(folder: Place, is_own: bool = False) -> None:
    """Bring a directory to today's form, with the job that it is a part of. Any other path stays as it is.

    A directory that cannot be written, or in which an earlier release is at work, is migrated in memory only.

    Args:
        folder: as the user named it. If it is current, this reads only its mark.
        is_own: the caller holds the directory's lock and is about to write, so memory will not do.

    Raises:
        ArtifactError: a later release wrote the directory.
        LockedError: with `is_own`, an earlier release is refreshing the table.
    """
    try:
        kind, number = next(_formats(Directory(folder)), (None, 0))
    except OSError:  # the caller reports what cannot be read
        return
    if kind is None:
        return
    if number == kind.number:
        overlay.forget(folder / kind.mark)  # another process has migrated it since
        return
    job = _outermost(folder.resolve())
    is_leased = tables.is_leased(Directory(job))
    if is_own and is_leased:
        raise LockedError(f"Another process, of an earlier release, is working in {job}. Wait for it.")
    old = _old_jobs(Directory(job))
    if not is_own and (is_leased or any(owner_of(each.root).state == "running" for each in old)):
        _keep_in_memory(job)
        return
    try:
        _store(job)
    except STORAGE_ERRORS:
        if is_own:
            raise
        if overlay.text_of(folder / kind.mark) is None:
            _keep_in_memory(job)
    else:
        overlay.forget(folder / kind.mark)


def _store(job: Place) -> None:
    """The lock is not the job's own, whose record tells `rayflow status` how the job has ended."""
    work = job / WORK
    work.mkdir(exist_ok=True)
    while True:
        try:
            with folder_lock(work) if isinstance(work, Path) else bucket_lock(work):
                commit(_migrated(job), {kind.mark for kind in _KINDS})
            return
        except LockedError:
            time.sleep(_WAIT_S)


def _keep_in_memory(job: Place) -> None:
    # Steps delete only files that matter to a writer.
    overlay.put(job, {name: text for name, text in _migrated(job).changes.items() if text is not None})


def _migrated(job: Place) -> Directory:
    top = unfinished(job)
    for directory in _tree(top):
        for kind, number in list(_formats(directory)):
            for step in kind.steps[number - kind.first :]:
                step(directory)
            directory.write_json(kind.mark, directory.json(kind.mark) | {"format": kind.number})
    return top


def _formats(directory: Directory) -> Iterator[tuple[Kind, int]]:
    """What a directory is, and in which format. A run may have got rounds later, and is then both."""
    for kind in _KINDS:
        if mark := directory.json(kind.mark):
            number = mark.get("format", max(1, kind.first))
            Format(kind.what, kind.number, max(1, kind.first)).check(number, directory.root / kind.mark)
            yield kind, number
        elif kind is ROUNDS and rounds.lacks_history(directory):
            yield kind, kind.first


def _tree(directory: Directory) -> Iterator[Directory]:
    """The runs and jobs inside a directory, and then the directory."""
    for kind, _ in list(_formats(directory)):
        for name in (name for pattern in kind.inner for name in directory.glob(pattern)):
            yield from _tree(directory.inner(name))
    yield directory


def _old_jobs(top: Directory) -> Iterator[Directory]:
    return (each for each in _tree(top) if any(number < kind.number for kind, number in _formats(each)))


def _outermost(folder: Place) -> Place:
    """A job is migrated as a whole, because its runs share stages and settings."""
    for kind in _KINDS:
        for pattern in kind.inner:
            above = folder
            for _ in pattern.split("/"):
                above = above.parent
            is_inside = above != folder and fnmatchcase(str(folder).removeprefix(f"{above}/"), pattern)
            if is_inside and any(each is kind for each, _ in _formats(Directory(above))):
                return _outermost(above)
    return folder
