"""Finding a customer's rows in a table's directory, and erasing their copies. `operations.delete_rows` calls it."""

from __future__ import annotations

import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

from rayflow.config.refresh import INITIAL_DAY
from rayflow.core.rows import Prompt
from rayflow.core.schema import schema_of
from rayflow.pipeline.rounds.history import ROUND_NAME
from rayflow.refresh.folder import RefreshFolder
from rayflow.refresh.retention import ERASED, trained_versions, training_run
from rayflow.refresh.table.changes import Attempt
from rayflow.refresh.table.deleted import keys_of, text_key
from rayflow.refresh.table.delta import PreferenceTable
from rayflow.refresh.table.held_out import day_file, stored_days, write_rows
from rayflow.refresh.todo import read_back
from rayflow.sources.columns.paths import MISSING, value_at
from rayflow.sources.dedup import normalized
from rayflow.sources.prompt_template import cell
from rayflow.storage.files import write_json
from rayflow.storage.paths import Place, delete, names_in

_PROMPT_COLUMNS = schema_of(Prompt).names
_OF_RUN = ("config.yaml", "run.json", "summary.json", "verdict.json", "removed.json", "rounds.json", ERASED)
_OF_TRAIN_STAGE = ("model", "stage.json", "manifest.json", "metrics.jsonl")
_OF_ATTEMPT = ("run", "rescore", "dropped.jsonl", "report.html")


@dataclass(frozen=True)
class RowFilter:
    """A text that a row contains, or a row's id. With `column`, the entire value of that column."""

    text: str
    column: str | None = None

    def matches(self, row: Prompt, responses: list[str]) -> bool:
        wanted = normalized(self.text)
        if self.column is not None:
            columns = row.columns
            is_there = value_at(columns, self.column) is not MISSING
            return is_there and normalized(cell(self.column, columns)) == wanted
        texts = _texts([row.prompt, row.messages, row.target, row.columns, responses])
        return row.prompt_id == self.text or any(wanted in normalized(text) for text in texts)


@dataclass
class Matches:
    """The rows that a filter has found.

    Attributes:
        prompts: the last message of each, by `text_key`.
        keys: what `deleted.txt` keeps of them.
        ids, files: those that are rows of the table, and the data files that hold them.
        first_version: the earliest version since which any of them was stored.
        first_trained: the same, of the table's rows alone; 0 for `refresh.initial_data`.
    """

    prompts: dict[str, str] = field(default_factory=dict)
    keys: set[str] = field(default_factory=set)
    ids: set[str] = field(default_factory=set)
    files: set[str] = field(default_factory=set)
    first_version: int = 0
    first_trained: int | None = None


def find_rows(folder: RefreshFolder, wanted: RowFilter) -> Matches:
    """In every data file of the table, the held-out rows, and the prompts that wait to be computed."""
    table, found = PreferenceTable(folder.table), Matches()
    for _, row in table.stored_rows([*_PROMPT_COLUMNS, "responses", "thoughts"]):
        if wanted.matches(prompt := _prompt(row), [*row["responses"], *(row["thoughts"] or ())]):
            found.prompts[text_key(prompt)] = prompt.question
            found.keys.update(keys_of(prompt, wanted.text))
    versions = [table.head]
    for path, day in _prompt_files(folder):
        own = [row for row in read_back(path) if wanted.matches(row, [])]
        found.prompts |= {text_key(row): row.question for row in own}
        found.keys.update(key for row in own for key in keys_of(row, wanted.text))
        versions += [folder.day_record(day).get("first_version", 0)] if own else []
    # A prompt goes with all its rows, also those of an old version in which the text does not occur.
    by_attempt, trained = table.versions_by_attempt(), []
    for file, row in table.stored_rows([*_PROMPT_COLUMNS, "attempt"]):
        if text_key(_prompt(row)) in found.prompts:
            found.ids.add(row["prompt_id"])
            found.files.add(file)
            trained.append(by_attempt.get(row["attempt"], table.head))
    # Retention may have removed the version in which a row was first computed.
    for day in (INITIAL_DAY, *folder.finished_days()):
        if found.ids.intersection(folder.day_ids(day) or ()):
            trained.append(0 if day == INITIAL_DAY else folder.day_record(day)["first_version"])
    for record in folder.records():
        if record.version in trained and record.counts["todo"].keys() - {"new"}:
            trained += [each.version for each in folder.records()[:1] if each.removed]
    found.first_version, found.first_trained = min(versions + trained), min(trained, default=None)
    return found


def erase_copies(folder: RefreshFolder, found: Matches) -> list[int]:
    """Delete all that may hold the rows, except models. Returns the versions that are no longer readable.

    What `find_rows` reads goes last, so that an interrupted deletion can be repeated.
    """
    table = PreferenceTable(folder.table)
    versions = table.versions_by_attempt()
    for attempt in _attempts(folder):
        if versions.get(attempt.name, found.first_version) >= found.first_version:
            if not attempt.done:
                attempt.finish({"abandoned": "rows were deleted"})
            for name in _OF_ATTEMPT:
                _remove(attempt.folder / name)
    for version in trained_versions(folder):
        if version >= found.first_version:
            _erase_run(training_run(folder, version))
            delete(folder.pool(version))
    delete(folder.root / "exports")
    _remove(folder.root / "report.html")
    lost = [
        record.version
        for record in folder.records()
        if record.removed is None and not found.files.isdisjoint(table.data_files(record.version))
    ]
    for version in lost:
        folder.mark_removed(version)
    for path, _ in _prompt_files(folder):
        if any(text_key(row) in found.prompts for row in read_back(path)):
            write_rows(path, (row for row in read_back(path) if text_key(row) not in found.prompts))
    for file in found.files:
        _remove(folder.table / file)
    return lost


def _erase_run(run: Place) -> None:
    write_json(run / ERASED, {"erased": time.time()})
    for name in names_in(run):
        if ROUND_NAME.fullmatch(name):
            _erase_run(run / name)
        elif name.endswith("-train"):
            for inner in set(names_in(run / name)).difference(_OF_TRAIN_STAGE):
                _remove(run / name / inner)
        elif name not in _OF_RUN:
            _remove(run / name)


def _remove(place: Place) -> None:
    if place.is_dir():
        delete(place)
    else:
        place.unlink(missing_ok=True)


def _attempts(folder: RefreshFolder) -> list[Attempt]:
    return [Attempt(folder.attempts / name) for name in names_in(folder.attempts) if name[0].isdigit()]


def _prompt_files(folder: RefreshFolder) -> Iterator[tuple[Place, str]]:
    """Each with its day."""
    yield from ((day_file(folder, day), day) for day in stored_days(folder))
    yield from ((each.todo, each.name[:10]) for each in _attempts(folder) if each.todo.exists())
    for version in trained_versions(folder):
        yield from ((path, folder.record(version).date) for path in folder.pool(version).glob("*.jsonl"))


def _prompt(row: dict[str, Any]) -> Prompt:
    return Prompt(
        **{name: row[name] for name in _PROMPT_COLUMNS} | {"messages": tuple(row["messages"] or ())}
    )


def _texts(value: Any) -> Iterator[str]:
    if isinstance(value, dict):
        value = list(value.values())
    if isinstance(value, list | tuple):
        for each in value:
            yield from _texts(each)
    elif value is not None:
        yield str(value)
