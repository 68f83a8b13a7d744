"""Finding a customer's rows in a table's directory, and erasing their copies. `operations.delete_rows` calls it."""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from rayflow.config.refresh import INITIAL_DAY
from rayflow.core.rows import Prompt
from rayflow.core.schema import schema_of
from rayflow.plans.held_out import EVALUATION, VALIDATION
from rayflow.report.page import CONTENT
from rayflow.results.reward_job import stored_rows
from rayflow.rounds.history import ROUND_NAME, round_folders
from rayflow.sources.columns.paths import MISSING, value_at
from rayflow.sources.dedup import normalized
from rayflow.sources.prompt_template import cell
from rayflow.storage.files import read_json, write_json
from rayflow.storage.paths import Place, delete, names_in
from rayflow.workflows.refresh.folder import RefreshFolder
from rayflow.workflows.refresh.quotes import Quotes
from rayflow.workflows.refresh.retention import ERASED, trained_versions, training_run
from rayflow.workflows.refresh.table.changes import CHECKED, DAYS, EARLIER, PENDING, TODO, Attempt
from rayflow.workflows.refresh.table.deleted import keys_of, text_key
from rayflow.workflows.refresh.table.delta import PreferenceTable
from rayflow.workflows.refresh.table.held_out import day_file, stored_days, write_rows
from rayflow.workflows.refresh.todo import read_back

_PROMPT_COLUMNS = schema_of(Prompt).names
_OF_EPISODE = ("turns", "errors", "state", "observation")
"""What may hold a customer's data, such as a tool's result."""
_OF_RUN = (
    *("config.yaml", "run.json", "summary.json", "verdict.json", "removed.json", "rounds.json"),
    *("model", ERASED),
)
_OF_TRAIN_STAGE = ("model", "stage.json", "manifest.json", "metrics.jsonl")
_OF_ATTEMPT = (
    *("config.yaml", "plan.json", "done.json", "carried.txt", "restored.txt"),
    *(CHECKED, TODO, PENDING, DAYS, EARLIER),
)
_OF_SUMMARY = (
    *("schema_version", "rayflow_version", "name", "created", "method", "method_name", "model", "reward"),
    *("missing", "evaluation", "training", "timings", "total_seconds", "gpu_hours", "spend", "versions"),
)
"""These four name what stays, so that a new file or section goes unless it is known to hold no rows."""
_PAGES = ("report.html", CONTENT, "summary.json", "dropped.jsonl")
_OF_TABLE = ("report.html", CONTENT, "summary.json", "version-details.json")


@dataclass(frozen=True)
class RowFilter:
    """A text that a row contains, or a row's id. With `column`, the entire value of that column."""

    text: str
    column: str | None = None

    def matches(self, row: Prompt, responses: Sequence[str]) -> bool:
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
        first_version: the earliest version since which any of them was stored or quoted.
        first_trained: the same, of the table's rows alone; 0 for `refresh.initial_data`.
        quotes: the texts by which a sentence is known to quote them.
        is_quoted: whether a report or the history has the text. Its row may be gone, or may never have been readable.
    """

    prompts: dict[str, str] = field(default_factory=dict)
    keys: set[str] = field(default_factory=set)
    ids: set[str] = field(default_factory=set)
    files: set[str] = field(default_factory=set)
    first_version: int = 0
    first_trained: int | None = None
    quotes: Quotes = Quotes()
    is_quoted: bool = False


def find_rows(folder: RefreshFolder, wanted: RowFilter) -> Matches:
    """In every data file of the table, the held-out rows, the prompts that wait to be computed, and the trainings."""
    table, found, values = PreferenceTable(folder.table), Matches(), set[str]()

    def take(row: Prompt, responses: Sequence[str] = ()) -> bool:
        if is_wanted := wanted.matches(row, responses):
            found.prompts[text_key(row)] = row.question
            found.keys.update(keys_of(row, wanted.text))
            values.update(_values(row))
        return is_wanted

    for _, row in table.stored_rows([*_PROMPT_COLUMNS, "responses", "thoughts", "episodes", "episode_start"]):
        episodes = [json.loads(each) for each in (*(row["episodes"] or ()), row["episode_start"]) if each]
        said = _texts([[each.get(name) for name in _OF_EPISODE] for each in episodes])
        take(_prompt(row), [*row["responses"], *(row["thoughts"] or ()), *said])
    versions, trained = [table.head], list[int]()
    for path, day in _prompt_files(folder):
        if sum(map(take, read_back(path))):
            versions.append(folder.day_record(day).get("first_version", 0))
    # A training outlives the versions that it has read, and has its own copy of the evaluation prompts.
    for version, run in _runs(folder):
        for stage, since in (("prompts", trained), (VALIDATION, versions), (EVALUATION, versions)):
            if sum(map(take, stored_rows(run, stage))):
                since.append(version)
    # A prompt goes with all its rows, also those of an old version in which the text does not occur.
    by_attempt, computed = table.versions_by_attempt(), []
    for file, row in table.stored_rows([*_PROMPT_COLUMNS, "attempt"]):
        if text_key(prompt := _prompt(row)) in found.prompts:
            found.ids.add(row["prompt_id"])
            found.files.add(file)
            computed.append(by_attempt.get(row["attempt"], table.head))
        else:
            values.difference_update(_values(prompt))
    # Retention may have removed the version in which a row was first computed.
    for day in (INITIAL_DAY, *folder.finished_days()):
        if found.ids.intersection(folder.day_ids(day) or ()):
            computed.append(0 if day == INITIAL_DAY else folder.day_record(day)["first_version"])
    for record in folder.records():
        if record.version in computed and record.counts["todo"].keys() - {"new"}:
            computed += [each.version for each in folder.records()[:1] if each.removed]
    trained += computed
    # A column's value, such as a number, would be found in any report.
    named = Quotes(normalized(wanted.text) if wanted.column is None else "")
    quoting = [version for version, page in _pages(folder, by_attempt) if named.are_in_file(page)]
    found.quotes = replace(named, values=values)
    found.is_quoted = bool(quoting) or named.are_in_history(folder)
    found.first_version, found.first_trained = min(versions + trained + quoting), min(trained, default=None)
    return found


def erase_copies(folder: RefreshFolder, found: Matches) -> list[int]:
    """Delete all that may hold the rows, except models. Returns the versions that are no longer readable.

    What `find_rows` reads goes last, so that an interrupted deletion can be repeated.
    """
    table = PreferenceTable(folder.table)
    versions = table.versions_by_attempt()
    found.quotes.erase(folder, [run for _, run in _runs(folder)])
    for name in _OF_TABLE:
        _remove(folder.root / name)
    for unfinished in (
        *(each for name in _OF_TABLE for each in folder.root.glob(f".{name}.*")),
        *folder.held_out.glob(".*"),
        *folder.rewards.glob("work-*"),
        *table.unfinished_files(),
    ):
        _remove(unfinished)
    for attempt in _attempts(folder):
        if versions.get(attempt.name, found.first_version) >= found.first_version:
            if not attempt.done:
                attempt.finish({"abandoned": "rows were deleted"})
            for name in set(names_in(attempt.folder)).difference(_OF_ATTEMPT):
                _remove(attempt.folder / name)
    for version in trained_versions(folder):
        if version >= found.first_version:
            _erase_run(training_run(folder, version))
    delete(folder.root / "exports")
    delete(folder.prompt_keys)
    delete(folder.summaries)
    for pool in folder.held_out.glob("version-*"):
        if int(pool.name.removeprefix("version-")) >= found.first_version:
            delete(pool)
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
        elif name == "summary.json":
            summary = read_json(run / name)
            write_json(run / name, {key: summary[key] for key in _OF_SUMMARY if key in summary})
        elif name not in _OF_RUN:
            _remove(run / name)


def _remove(place: Place) -> None:
    if place.is_dir():
        delete(place)
    else:
        place.unlink(missing_ok=True)


def _attempts(folder: RefreshFolder) -> list[Attempt]:
    return [Attempt(folder.attempts / name) for name in names_in(folder.attempts) if name[0].isdigit()]


def _runs(folder: RefreshFolder) -> Iterator[tuple[int, Place]]:
    """Every training run and each of its rounds, with its version."""
    for version in trained_versions(folder):
        run = training_run(folder, version)
        yield from ((version, each) for each in (run, *round_folders(run)))


def _pages(folder: RefreshFolder, by_attempt: dict[str, int]) -> Iterator[tuple[int, Place]]:
    """The reports that retention keeps for ever, each with its version."""
    attempts = ((by_attempt.get(each.name, sys.maxsize), each.folder) for each in _attempts(folder))
    for version, place in (*attempts, *_runs(folder)):
        yield from ((version, place / name) for name in _PAGES if (place / name).is_file())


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


def _values(row: Prompt) -> set[str]:
    return set(map(normalized, _texts([row.prompt, row.messages, row.target, row.columns]))) - {""}


def _texts(value: Any) -> Iterator[str]:
    if isinstance(value, dict):
        value = list(value.values())
    if isinstance(value, list | tuple):
        for each in value:
            yield from _texts(each)
    elif value is not None:
        yield str(value)
